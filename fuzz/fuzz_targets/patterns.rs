//! Wildcards and braces: no pattern panics or takes long, and an escaped name matches only itself.
#![no_main]

use millpond_client::{NamePattern, PathPattern, expand_braces};

const MAX_ALTERNATIVES: usize = 100;

libfuzzer_sys::fuzz_target!(|text: &str| {
    let (pattern, path) = text.split_once('\n').unwrap_or((text, text));
    NamePattern::new(pattern).matches(path);
    PathPattern::new(pattern).matches(path);
    if let Some(texts) = expand_braces(pattern, MAX_ALTERNATIVES) {
        assert!((1..=MAX_ALTERNATIVES).contains(&texts.len()));
    }

    let escaped: String = pattern.chars().flat_map(|c| ['\\', c]).collect();
    let literal = NamePattern::new(&escaped);
    assert!(literal.matches(pattern));
    assert_eq!(literal.matches(path), path == pattern);

    // A name that matches the rest of a pattern matches it after a star too.
    if NamePattern::new(pattern).matches(path) {
        assert!(NamePattern::new(&format!("*{pattern}")).matches(&format!("x{path}")));
    }
});
