//! Paths as people write them: with wildcards, braces and stray blanks. Pure.

/// Most paths that the braces of one pattern may stand for.
const MAX_ALTERNATIVES: usize = 1_000_000;

/// A shell pattern for one name.
///
/// `*` stands for any characters, `?` for one, `[a-z]` for one of a set, `[!a-z]` for one outside
/// it. `\` takes the next character literally. A `[` without `]` is an ordinary character.
#[derive(Debug)]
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

/// The part of a path's pattern that applies to the entries of one directory.
#[derive(Debug)]
pub(super) struct PatternPart {
    name: NamePattern,
    takes_hidden: bool,
    /// True after `**`: the part also applies in all subdirectories.
    pub(super) is_deep: bool,
}

impl PatternPart {
    /// Splits the absolute `pattern` into the directory before its first wildcard and the rest.
    pub(super) fn split(pattern: &str) -> (&str, Vec<Self>) {
        let dir = directory_before(pattern, is_pattern);
        let (mut parts, mut is_deep) = (Vec::new(), false);
        let mut names = pattern[dir.len()..]
            .split('/')
            .filter(|name| !name.is_empty())
            .peekable();
        while let Some(name) = names.next() {
            if name == "**" && names.peek().is_some() {
                is_deep = true;
                continue;
            }
            parts.push(Self {
                name: NamePattern::new(name),
                takes_hidden: name.starts_with('.'),
                is_deep: std::mem::take(&mut is_deep),
            });
        }
        (dir, parts)
    }

    /// Reports whether the part matches `name`. As in a shell, a leading dot must be spelled out.
    pub(super) fn matches(&self, name: &str) -> bool {
        (self.takes_hidden || !name.starts_with('.')) && self.name.matches(name)
    }
}

/// Reports whether `text` contains a wildcard.
pub fn is_pattern(text: &str) -> bool {
    text.contains(['*', '?', '['])
}

/// Returns the longest beginning of `path` that can only mean itself.
pub(super) fn literal_prefix(path: &str) -> &str {
    directory_before(path, |name| {
        is_pattern(name) || name.contains(['{', '\\']) || trim(name) != name
    })
}

/// Returns `path` up to the first name that `is_special`; all of it if there is none.
fn directory_before(path: &str, is_special: fn(&str) -> bool) -> &str {
    let plain = path.split('/').skip(1).take_while(|name| !is_special(name));
    match plain.map(|name| name.len() + 1).sum::<usize>() {
        0 => "/",
        len => &path[..len],
    }
}

/// Returns `path` without the blanks, empty cells and backslashes that spreadsheets and Windows add.
pub(super) fn tidy(path: &str) -> String {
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

/// Returns the texts that `{a,b}` and `{000..127}` in `pattern` stand for; `None` for too many.
pub(super) fn expand_braces(pattern: &str) -> Option<Vec<String>> {
    let mut texts = vec![String::new()];
    for piece in pattern.split_inclusive('}') {
        let group = piece
            .strip_suffix('}')
            .and_then(|open| open.rsplit_once('{'));
        let group = group.and_then(|(before, inside)| Some((before, choices(inside)?)));
        let (before, choices) = group.unwrap_or_else(|| (piece, vec![String::new()]));
        if texts.len() * choices.len() > MAX_ALTERNATIVES {
            return None;
        }
        texts = (texts.iter())
            .flat_map(|text| {
                choices
                    .iter()
                    .map(move |choice| format!("{text}{before}{choice}"))
            })
            .collect();
    }
    Some(texts)
}

/// Returns the choices of the text `inside` braces; `None` if the braces are ordinary characters.
fn choices(inside: &str) -> Option<Vec<String>> {
    if inside.contains(',') {
        return Some(inside.split(',').map(str::to_owned).collect());
    }
    let (first, last) = inside.split_once("..")?;
    let width = if first.starts_with('0') {
        first.len()
    } else {
        0
    };
    let (first, last) = (first.parse::<u64>().ok()?, last.parse::<u64>().ok()?);
    let numbers = (first.min(last)..=first.max(last)).take(MAX_ALTERNATIVES + 1);
    Some(numbers.map(|number| format!("{number:0width$}")).collect())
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
