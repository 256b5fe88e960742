//! Applies the client's patterns to the files of this host, the namespace and stores.

use std::collections::{BTreeSet, HashSet};
use std::str::FromStr;

use anyhow::bail;
use futures::stream::{self, StreamExt, TryStreamExt};
use millpond_client::{
    FileSystem, MAX_ALTERNATIVES, NamePattern, PathPattern, expand_braces, is_pattern,
};
use millpond_process::UsageError;
use millpond_proto::path::join;

use super::tree_path::FileTree;
use crate::connect::{ClusterArgs, StoreUriArgs};

/// Number of directories that are listed at once.
const PARALLEL_LISTINGS: usize = 16;

/// Runs `work` on the store or namespace that contains `texts`, with the paths that they stand for.
pub(super) async fn with_matches<T>(
    target: &StoreUriArgs,
    cluster: &ClusterArgs,
    texts: &[String],
    work: impl AsyncFnOnce(&FileSystem, Vec<String>) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let (session, paths) = target.open_paths(cluster, texts).await?;
    let done = session.run(async |fs| work(fs, expand_all(fs, &paths).await?).await);
    done.await
}

/// Does the same as [`expand`] for each of `paths` in `fs`.
pub(super) async fn expand_all(fs: &FileSystem, paths: &[String]) -> anyhow::Result<Vec<String>> {
    let (tree, mut found) = (FileTree::Remote(fs.clone()), Vec::new());
    for path in paths {
        found.extend(expand(&tree, path).await?);
    }
    Ok(found)
}

/// Returns the paths in `tree` for which `path` stands: in the order of its braces, and then sorted.
///
/// Names may contain the characters of patterns, and must stay reachable. So `path` stands for
/// itself if it exists, and braces are expanded only if that finds something and the text does not.
///
/// # Errors
/// If a path with wildcards matches nothing.
pub(super) async fn expand(tree: &FileTree, path: &str) -> anyhow::Result<Vec<String>> {
    if !is_pattern(path) && !path.contains('{') {
        return Ok(vec![path.to_owned()]);
    }
    let found = find_matches(tree, path).await?;
    if !found.is_empty() {
        return Ok(found);
    }
    let mut texts = alternatives(path)?;
    texts.retain(|text| text != path);
    let searches = stream::iter(&texts).map(|text| find_matches(tree, text));
    let matches: Vec<_> = searches.buffered(PARALLEL_LISTINGS).try_collect().await?;
    if matches.iter().all(Vec::is_empty) {
        if is_pattern(path) {
            bail!("nothing matches {path}");
        }
        return Ok(vec![path.to_owned()]);
    }
    // A missing name stays in the list, so that the command reports it.
    let paths = texts.into_iter().zip(matches);
    let paths = paths.flat_map(|(text, found)| if is_pattern(&text) { found } else { vec![text] });
    let mut seen = HashSet::new();
    Ok(paths.filter(|path| seen.insert(path.clone())).collect())
}

/// Returns the texts for which the braces in `pattern` stand.
fn alternatives(pattern: &str) -> Result<Vec<String>, UsageError> {
    expand_braces(pattern, MAX_ALTERNATIVES).ok_or_else(|| {
        UsageError(format!(
            "the braces of {pattern} stand for too many paths; use a wildcard"
        ))
    })
}

/// Returns `path` if it exists, and else the paths that its wildcards match, sorted.
async fn find_matches(tree: &FileTree, path: &str) -> anyhow::Result<Vec<String>> {
    if !is_too_long(path) && tree.find_attr(path).await?.is_some() {
        return Ok(vec![path.to_owned()]);
    }
    if !is_pattern(path) {
        return Ok(Vec::new());
    }
    let top = if path.starts_with('/') { "/" } else { "" };
    let pattern = PathPattern::new(path.strip_prefix("./").unwrap_or(path));
    let (mut found, mut ahead) = (BTreeSet::new(), vec![(top.to_owned(), pattern)]);
    while !ahead.is_empty() {
        let mut searches = stream::iter(std::mem::take(&mut ahead))
            .map(|(dir, pattern)| search(tree, dir, pattern))
            .buffer_unordered(PARALLEL_LISTINGS);
        while let Some(entries) = searches.try_next().await? {
            for (path, rest) in entries {
                match rest {
                    Some(rest) => ahead.push((path, rest)),
                    None => drop(found.insert(path)),
                }
            }
        }
    }
    Ok(found.into_iter().collect())
}

/// Reports whether `path` exceeds the limits of Linux and the namespace, as a list in braces may.
fn is_too_long(path: &str) -> bool {
    path.len() > 4096 || path.split('/').any(|name| name.len() > 255)
}

/// Returns the entries of `dir` that `pattern` leads to, each with the pattern that applies below it.
async fn search(
    tree: &FileTree,
    dir: String,
    pattern: PathPattern,
) -> anyhow::Result<Vec<(String, Option<PathPattern>)>> {
    let (mut found, rest) = (Vec::new(), pattern.rest());
    // A name without wildcards needs no listing, and may be `..` or a link.
    if let Some(name) = pattern.literal() {
        let path = join(&dir, name);
        if !is_too_long(&path) && (rest.is_some() || tree.find_attr(&path).await?.is_some()) {
            found.push((path, rest.clone()));
        }
        if !pattern.is_deep() {
            return Ok(found);
        }
    }
    // `dir` may end in names that were added without a look-up. It may not exist, or be a file.
    if !matches!(&*dir, "" | "/") && !tree.find_attr(&dir).await?.is_some_and(|it| it.is_dir()) {
        return Ok(found);
    }
    let mut pages = tree.list(&dir);
    while let Some(page) = pages.try_next().await? {
        for entry in page {
            let (name, is_dir) = (&*entry.name, entry.attr.is_dir());
            if is_dir && pattern.enters(name) {
                found.push((join(&dir, name), Some(pattern.clone())));
            }
            let is_match = pattern.literal().is_none() && pattern.matches_first(name);
            if is_match && (is_dir || rest.is_none()) {
                found.push((join(&dir, name), rest.clone()));
            }
        }
    }
    Ok(found)
}

/// A pattern that selects among the files of a tree, hidden ones too.
///
/// Without `/` it is compared with each name in a path, and else with the path from its beginning.
/// It holds the names of each alternative, with `None` for `**`.
#[derive(Debug, Clone)]
pub(super) struct FilterPattern(Vec<Vec<Option<NamePattern>>>);

impl FilterPattern {
    /// Reports whether the pattern matches the relative `path` or a directory above it.
    pub(super) fn covers(&self, path: &str) -> bool {
        let names: Vec<&str> = path.split('/').collect();
        self.0.iter().any(|parts| begins_with(&names, parts))
    }
}

impl FromStr for FilterPattern {
    type Err = UsageError;

    fn from_str(pattern: &str) -> Result<Self, UsageError> {
        // Braces may also be part of a name.
        let mut texts: BTreeSet<String> = alternatives(pattern)?.into_iter().collect();
        texts.insert(pattern.to_owned());
        let compile = |text: &String| match text.trim_end_matches('/') {
            name if !name.contains('/') => vec![None, Some(NamePattern::new(name))],
            path => (path.trim_start_matches('/').split('/'))
                .map(|name| (name != "**").then(|| NamePattern::new(name)))
                .collect(),
        };
        Ok(Self(texts.iter().map(compile).collect()))
    }
}

/// Reports whether `pattern` matches the first of `names`, one by one.
fn begins_with(names: &[&str], pattern: &[Option<NamePattern>]) -> bool {
    match (pattern, names) {
        ([], _) => true,
        ([None, rest @ ..], _) => (0..=names.len()).any(|at| begins_with(&names[at..], rest)),
        ([Some(part), rest @ ..], [name, below @ ..]) => {
            part.matches(name) && begins_with(below, rest)
        }
        (_, []) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(pattern: &str, name: &str) -> bool {
        NamePattern::new(pattern).matches(name)
    }

    #[test]
    fn patterns_match_as_in_a_shell() {
        let yes = [
            ("*", ""),
            ("*", "a.b"),
            ("*.tar", "x.tar"),
            ("a*b*c", "aXbYbZc"),
            ("?", "é"),
            ("[a-c]1", "b1"),
            ("[!a-c]1", "d1"),
            ("[^é]{a,b}", "ü{a,b}"),
            ("a**b", "ab"),
            ("[]x]", "]"),
            ("[-a]", "-"),
            ("[", "["),
            ("a[", "a["),
            ("\\*", "*"),
            ("**", "x"),
        ];
        for (pattern, name) in yes {
            assert!(matches(pattern, name), "{pattern} {name}");
        }
        let no = [
            ("", "a"),
            ("?", ""),
            ("*.tar", "x.tar.gz"),
            ("[a-c]1", "d1"),
            ("[!a-c]1", "a1"),
            ("\\*", "x"),
            ("a*b", "ac"),
            ("A", "a"),
        ];
        for (pattern, name) in no {
            assert!(!matches(pattern, name), "{pattern} {name}");
        }
    }

    #[test]
    fn a_pattern_for_a_directory_covers_everything_below_it() {
        for (pattern, path, expected) in [
            ("*.log", "a/b/x.log", true),
            ("tmp", "a/tmp/x", true),
            ("tmp/", "a/tmp/x", true),
            ("tmp", "a/tmp2", false),
            ("/a/*.log", "a/x.log", true),
            ("a/*.log", "b/a/x.log", false),
            ("a/*", "a/b/c", true),
            ("a/**/x", "a/x", true),
            ("a/**/x", "a/b/c/x", true),
            ("a/**/x", "a/b/c/y", false),
            ("a/b", "a", false),
            ("*", "a/.x", true),
            ("", "a", false),
            ("*.{jpg,png}", "a/x.png", true),
            ("*.{jpg,png}", "a/x.gif", false),
            ("{a,b}", "c/{a,b}/x", true),
        ] {
            assert_eq!(
                pattern.parse::<FilterPattern>().unwrap().covers(path),
                expected,
                "{pattern} {path}"
            );
        }
    }

    #[tokio::test]
    async fn paths_are_found_as_in_a_shell() {
        let dir = tempfile::tempdir().unwrap();
        for name in [
            "l-1/x1.gz",
            "l-1/x22.gz",
            "l-2/x2.gz",
            "m/x3.gz",
            "l-2/.x4.gz",
            "[a]",
            "{m,n}/y",
        ] {
            let path = dir.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, "").unwrap();
        }
        let top = dir.path().to_str().unwrap();
        let found = async |pattern: &str| {
            let found = expand(&FileTree::Local, &format!("{top}/{pattern}")).await;
            let found = found.map_err(|error| error.to_string())?;
            let names = found.iter().map(|path| path[top.len() + 1..].to_owned());
            Ok::<Vec<String>, String>(names.collect())
        };
        assert_eq!(
            found("l-*/x?.gz").await.unwrap(),
            ["l-1/x1.gz", "l-2/x2.gz"]
        );
        assert_eq!(found("l-*/x1.gz").await.unwrap(), ["l-1/x1.gz"]);
        assert_eq!(
            found("**/x[23].gz").await.unwrap(),
            ["l-2/x2.gz", "m/x3.gz"]
        );
        assert_eq!(found("l-2/.*").await.unwrap(), ["l-2/.x4.gz"]);
        assert_eq!(found("[a]").await.unwrap(), ["[a]"]);
        let long = format!("{{{}m}}/*", "none,".repeat(60));
        for (pattern, paths) in [
            ("l-1/x{22,1,1}.gz", &["l-1/x22.gz", "l-1/x1.gz"][..]),
            ("l-{2..3}", &["l-2", "l-3"]),
            ("{m,l-2,none}/x*", &["m/x3.gz", "l-2/x2.gz"]),
            (&long, &["m/x3.gz"]),
            ("**/x3.gz", &["m/x3.gz"]),
            ("l-2/**", &["l-2/x2.gz"]),
            ("l-2*/../m/*", &["l-2/../m/x3.gz"]),
            // Braces as parts of names, of which the last is yet to be made.
            ("{m,n}", &["{m,n}"]),
            ("{m,n}/*", &["{m,n}/y"]),
            ("{x,y}", &["{x,y}"]),
        ] {
            assert_eq!(found(pattern).await.unwrap(), paths, "{pattern}");
        }
        assert!(found("l-*/none*").await.unwrap_err().contains("l-*/none*"));
    }

    #[test]
    fn a_pattern_with_many_stars_is_fast() {
        let pattern = "*a".repeat(30);
        assert!(!matches(&pattern, &("a".repeat(29) + &"b".repeat(5000))));
    }
}
