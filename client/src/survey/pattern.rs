//! Paths as people write them: with wildcards, braces and stray blanks. Pure.

use std::sync::Arc;

use super::braces::Alternatives;

/// Most paths that the braces of one pattern may stand for in a command or a job.
pub const MAX_ALTERNATIVES: usize = 1_000_000;

/// A shell pattern for one name.
///
/// `*` stands for any characters, `?` for one, `[a-z]` for one of a set, `[!a-z]` for one outside
/// it. `\` takes the next character literally. A `[` without `]` is an ordinary character.
#[derive(Debug, Clone)]
pub struct NamePattern(Option<glob::Pattern>);

impl NamePattern {
    /// Compiles `pattern`.
    pub fn new(pattern: &str) -> Self {
        Self(glob::Pattern::new(&for_library(pattern)).ok())
    }

    /// Reports whether the pattern matches the whole of `name`.
    pub fn matches(&self, name: &str) -> bool {
        self.0.as_ref().is_some_and(|pattern| pattern.matches(name))
    }
}

/// A shell pattern for the paths below a directory: a [`NamePattern`] for each name, and `**` for
/// directories at any depth. As in a shell, the leading dot of a hidden name must be spelled out.
///
/// A search applies it to the entries of one directory, and its rest to the next.
#[derive(Debug, Clone)]
pub struct PathPattern {
    parts: Arc<[PatternPart]>,
    at: usize,
}

/// The part of a path's pattern that applies to the entries of one directory.
#[derive(Debug)]
struct PatternPart {
    text: String,
    name: NamePattern,
    is_deep: bool,
}

impl PathPattern {
    /// Compiles the relative `pattern`. Braces are ordinary characters: see [`expand_braces`].
    pub fn new(pattern: &str) -> Self {
        let (mut parts, mut is_deep) = (Vec::new(), false);
        let mut names = pattern.trim_end_matches('/').split('/').peekable();
        while let Some(name) = names.next() {
            is_deep |= name == "**";
            if !matches!(name, "" | "**") || names.peek().is_none() {
                parts.push(PatternPart {
                    text: name.to_owned(),
                    name: NamePattern::new(name),
                    is_deep: std::mem::take(&mut is_deep),
                });
            }
        }
        Self {
            parts: parts.into(),
            at: 0,
        }
    }

    /// Returns the first name if it has no wildcard.
    pub(super) fn literal(&self) -> Option<&str> {
        Some(&*self.parts[self.at].text).filter(|text| !is_pattern(text))
    }

    /// Reports whether the pattern begins with `**`.
    pub(super) fn is_deep(&self) -> bool {
        self.parts[self.at].is_deep
    }

    /// Reports whether the whole pattern applies in the subdirectory `name`, too.
    pub(super) fn enters(&self, name: &str) -> bool {
        self.is_deep() && !name.starts_with('.')
    }

    /// Reports whether the pattern's first name matches `name`.
    pub(super) fn matches_first(&self, name: &str) -> bool {
        let part = &self.parts[self.at];
        (part.text.starts_with('.') || !name.starts_with('.')) && part.name.matches(name)
    }

    /// Returns the number of names that a search has matched to get here.
    pub(super) const fn position(&self) -> usize {
        self.at
    }

    /// Returns the pattern without its first name; `None` if that is the only one.
    pub(super) fn rest(&self) -> Option<Self> {
        (self.at + 1 < self.parts.len()).then(|| Self {
            parts: Arc::clone(&self.parts),
            at: self.at + 1,
        })
    }

    /// Reports whether the pattern matches the whole of the relative `path`.
    pub fn matches(&self, path: &str) -> bool {
        // The rests of the pattern that apply to the next name, each once. Trying one after the
        // other would take exponential time with many `**`.
        let mut rests = vec![self.clone()];
        let mut names = path.split('/');
        let last = names.next_back().unwrap_or_default();
        for name in names {
            let below = |pattern: &Self| {
                let same = pattern.enters(name).then(|| pattern.clone());
                let rest = pattern.matches_first(name).then(|| pattern.rest());
                [same, rest.flatten()]
            };
            rests = rests.iter().flat_map(below).flatten().collect();
            rests.dedup_by_key(|rest| rest.at);
        }
        let is_match = |pattern: &Self| pattern.rest().is_none() && pattern.matches_first(last);
        rests.iter().any(is_match)
    }
}

/// Reports whether `text` contains a wildcard, or escaped braces such as `\{a,b\}`.
pub fn is_pattern(text: &str) -> bool {
    text.contains(['*', '?', '[']) || text.contains("\\}")
}

/// Returns the longest beginning of `path` that can only mean itself.
pub(super) fn literal_prefix(path: &str) -> &str {
    let is_special =
        |name: &str| is_pattern(name) || name.contains(['{', '\\']) || trim(name) != name;
    let plain = path.split('/').skip(1).take_while(|name| !is_special(name));
    match plain.map(|name| name.len() + 1).sum::<usize>() {
        0 => "/",
        len => &path[..len],
    }
}

/// Reports whether `path` is no pattern, and has blanks, empty cells or backslashes that a search
/// takes out of it if it does not exist.
pub fn has_stray_characters(path: &str) -> bool {
    let tidied = tidy(path);
    tidied != path && !tidied.is_empty() && !is_pattern(path) && !path.contains('{')
}

/// Returns `path` without the blanks, empty cells and backslashes that spreadsheets and Windows add.
pub(crate) fn tidy(path: &str) -> String {
    let is_escaped = is_pattern(path);
    let names = path
        .split(|c| c == '/' || (c == '\\' && !is_escaped))
        .map(trim);
    names
        .filter(|name| !matches!(*name, "" | "."))
        .flat_map(|name| ["/", name])
        .collect()
}

fn trim(name: &str) -> &str {
    name.trim_start()
        .trim_end_matches(|c: char| c.is_whitespace() || c == ',' || c == ';')
}

/// Returns the texts that `{a,b}` and `{000..127}` in `pattern` stand for; `None` if they
/// are more than `limit`, or if they have over 1 MiB and over 256 bytes for each of `limit`.
pub fn expand_braces(pattern: &str, limit: usize) -> Option<Vec<String>> {
    Some(Alternatives::of(pattern, limit)?.collect())
}

/// Rewrites what the library spells otherwise than a shell, or refuses: `\`, `[^`, `**` and a `[` without `]`.
fn for_library(pattern: &str) -> String {
    let (mut out, mut chars) = (String::new(), pattern.chars());
    while let Some(c) = chars.next() {
        let rest = chars.as_str();
        let members = rest.strip_prefix(['!', '^']).unwrap_or(rest);
        // A `]` in the first place is a member.
        let set_end = || members.char_indices().skip(1).find(|(_, c)| *c == ']');
        match c {
            '*' if out.ends_with('*') => {}
            '*' | '?' => out.push(c),
            '[' if let Some((end, _)) = set_end() => {
                out.push_str(if members.len() < rest.len() {
                    "[!"
                } else {
                    "["
                });
                out.push_str(&members[..=end]);
                chars = members[end + 1..].chars();
            }
            '\\' => out.push_str(&glob::Pattern::escape(
                &chars.next().unwrap_or(c).to_string(),
            )),
            _ => out.push_str(&glob::Pattern::escape(&c.to_string())),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_deep_wildcards_are_matched_in_one_pass() {
        let pattern = PathPattern::new(&format!("{}b", "**/a/".repeat(30)));
        let dirs = "a/".repeat(100);
        assert!(pattern.matches(&format!("{dirs}b")));
        assert!(!pattern.matches(&format!("{dirs}c")));
    }

    #[test]
    fn a_range_with_more_digits_than_any_name_is_ordinary_text() {
        let pattern = format!("{{{}..1}}", "0".repeat(70_000));
        assert_eq!(expand_braces(&pattern, 10), Some(vec![pattern]));
    }

    #[test]
    fn braces_stand_for_a_limited_number_of_bytes() {
        let count = |dir_len| {
            let pattern = format!("{}/{{0000..9999}}.tar", "d".repeat(dir_len));
            expand_braces(&pattern, 10_000).map(|paths| paths.len())
        };
        assert_eq!(count(247), Some(10_000));
        assert_eq!(count(248), None);
        let long = "d".repeat(4000);
        assert!(expand_braces(&format!("{long}{{a,b}}"), 2).is_some());
    }

    #[test]
    fn a_path_matches_name_by_name() {
        for (pattern, path, expected) in [
            ("*.jpg", "a.jpg", true),
            ("*.jpg", "d/a.jpg", false),
            ("*", "d/a", false),
            ("*/a", "d", false),
            ("d//?", "d/a", true),
            ("**/*.jpg", "a.jpg", true),
            ("**/*.jpg", "d/e/a.jpg", true),
            ("**/*.jpg", ".d/a.jpg", false),
            ("**/e/*", "d/e/e/a", true),
            ("d/**", "d/e/a", true),
            ("d/**", "d/e/.a", false),
            ("d/**", "d", false),
            ("d/.*", "d/.a", true),
            ("", "a", false),
        ] {
            let is_match = PathPattern::new(pattern).matches(path);
            assert_eq!(is_match, expected, "{pattern} {path}");
        }
    }
}
