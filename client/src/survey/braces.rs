//! The texts that the braces of a pattern stand for, made one at a time. Pure.

use std::fmt::Write as _;
use std::ops::Range;

/// Most bytes of the paths that braces stand for, for each path that is allowed.
const BYTES_PER_ALTERNATIVE: usize = 256;

/// So many bytes are allowed with any limit of paths.
const LEAST_BYTES: usize = 1 << 20;

/// The texts of one pattern, in the order of a shell. It takes about as much memory as the pattern.
#[derive(Debug)]
pub(super) struct Alternatives {
    /// Each group of several choices, with the text before it.
    groups: Vec<(String, Choices)>,
    /// The text after the last group.
    end: String,
    /// The numbers of the texts that are still to come.
    left: Range<usize>,
}

/// The choices in one pair of braces.
#[derive(Debug)]
enum Choices {
    Texts(Vec<String>),
    Numbers {
        first: u64,
        count: usize,
        width: usize,
    },
}

impl Alternatives {
    /// Returns the texts of `pattern`; `None` if they exceed the limits of
    /// [`expand_braces`](super::expand_braces).
    pub(super) fn of(pattern: &str, limit: usize) -> Option<Self> {
        let max_bytes = limit.saturating_mul(BYTES_PER_ALTERNATIVE).max(LEAST_BYTES);
        let mut groups = Vec::new();
        let mut end = String::new();
        let mut count = 1_usize;
        let mut bytes = 0_usize;
        for piece in pattern.split_inclusive('}') {
            let group = piece
                .strip_suffix('}')
                .and_then(|open| open.rsplit_once('{'))
                .filter(|(before, inside)| !before.ends_with('\\') && !inside.ends_with('\\'));
            let group = group.and_then(|(before, inside)| Some((before, Choices::of(inside)?)));
            let none = || (piece, Choices::Texts(vec![String::new()]));
            let (before, choices) = group.unwrap_or_else(none);
            let all = count
                .checked_mul(choices.len())
                .filter(|all| *all <= limit)?;
            let added = (0..choices.len()).map(|at| before.len() + choices.bytes_of(at));
            let added = added.sum::<usize>().checked_mul(count)?;
            bytes = bytes.checked_mul(choices.len())?.checked_add(added)?;
            if bytes > max_bytes {
                return None;
            }
            count = all;
            end.push_str(before);
            match choices.len() {
                1 => choices.append(0, &mut end),
                _ => groups.push((std::mem::take(&mut end), choices)),
            }
        }
        let left = 0..count;
        Some(Self { groups, end, left })
    }
}

impl Iterator for Alternatives {
    type Item = String;

    fn next(&mut self) -> Option<String> {
        let number = self.left.next()?;
        let mut text = String::new();
        // The number of texts in a row that have the same choice of a group.
        let mut run = self.left.end;
        for (before, choices) in &self.groups {
            run /= choices.len();
            text.push_str(before);
            choices.append(number / run % choices.len(), &mut text);
        }
        Some(text + &self.end)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.left.size_hint()
    }
}

impl Choices {
    /// Parses the text `inside` braces. Returns `None` if the braces are ordinary characters.
    fn of(inside: &str) -> Option<Self> {
        if inside.contains(',') {
            return Some(Self::Texts(inside.split(',').map(str::to_owned).collect()));
        }
        let (first, last) = inside.split_once("..")?;
        // No file name is longer, and all numbers get this width.
        let width = match first.starts_with('0') {
            true => u8::try_from(first.len()).ok()?.into(),
            false => 0,
        };
        let first = first.parse::<u64>().ok()?;
        let last = last.parse::<u64>().ok()?;
        let steps = usize::try_from(first.abs_diff(last)).unwrap_or(usize::MAX);
        Some(Self::Numbers {
            first: first.min(last),
            count: steps.saturating_add(1),
            width,
        })
    }

    const fn len(&self) -> usize {
        match self {
            Self::Texts(texts) => texts.len(),
            Self::Numbers { count, .. } => *count,
        }
    }

    /// Returns the length of the choice `at`.
    fn bytes_of(&self, at: usize) -> usize {
        match self {
            Self::Texts(texts) => texts[at].len(),
            Self::Numbers { first, width, .. } => {
                let digits = (first + at as u64).checked_ilog10().unwrap_or(0) + 1;
                (*width).max(digits as usize)
            }
        }
    }

    /// Appends the choice `at` to `text`.
    fn append(&self, at: usize, text: &mut String) {
        match self {
            Self::Texts(texts) => text.push_str(&texts[at]),
            // Writing to a string cannot fail.
            Self::Numbers { first, width, .. } => {
                let _ = write!(text, "{:0width$}", first + at as u64);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_come_in_the_order_of_a_shell() {
        let texts = Alternatives::of("{a,}-{7..7}{x}{09..10}.tar", 4).unwrap();
        let expected = ["a-7{x}09.tar", "a-7{x}10.tar", "-7{x}09.tar", "-7{x}10.tar"];
        assert_eq!(texts.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn too_many_texts_are_refused_before_any_is_made() {
        let endless = format!("{{0..{}}}", u64::MAX);
        for pattern in [&endless, "{0..1000000}", "{0..999}{0..999}{a,b}"] {
            assert!(Alternatives::of(pattern, 1_000_000).is_none(), "{pattern}");
        }
    }
}
