//! The client's patterns, for the files of datasets.

use std::path::PathBuf;

use millpond_client::PathPattern;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

/// Most paths that the braces of one pattern may stand for.
const MAX_ALTERNATIVES: usize = 10_000_000;

/// Returns the texts that a pattern with `{a,b}` and `{000..127}` stands for.
#[pyfunction]
pub(crate) fn expand_braces(pattern: &str) -> PyResult<Vec<String>> {
    millpond_client::expand_braces(pattern, MAX_ALTERNATIVES).ok_or_else(|| {
        PyValueError::new_err(format!(
            "{pattern:?} stands for more than 10,000,000 paths, or for 2.5 GB of them; use a wildcard instead"
        ))
    })
}

/// Returns the positions of the relative `paths` that one of `patterns` matches.
#[pyfunction]
pub(crate) fn match_paths(patterns: Vec<String>, paths: Vec<PathBuf>) -> Vec<usize> {
    let patterns: Vec<_> = patterns.iter().map(|it| PathPattern::new(it)).collect();
    let is_match = |at: &usize| {
        // The names of local files need not be UTF-8.
        let path = paths[*at].to_string_lossy();
        patterns.iter().any(|pattern| pattern.matches(&path))
    };
    (0..paths.len()).filter(is_match).collect()
}

/// Reports whether `text` has to be matched against names.
#[pyfunction]
pub(crate) fn is_pattern(text: PathBuf) -> bool {
    millpond_client::is_pattern(&text.to_string_lossy())
}
