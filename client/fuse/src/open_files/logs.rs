//! Decides which files are logs. They are sent while they are open, and when their writer is killed.

use std::str::FromStr;

use fuser::OpenFlags;
use glob::Pattern;
use millpond_client::Writer;

use crate::callers::caller;

/// Patterns for the names of files that are logs.
#[derive(Debug, Clone)]
pub struct LogNames(Vec<Pattern>);

impl LogNames {
    /// The default patterns, in the form that is parsed: plain logs, and those of TensorBoard.
    pub const DEFAULT: &str = "*.log:*.tfevents.*";

    /// Makes the file of `writer` a log if its name or the `flags` of its handle say so. All files
    /// of a volume are logs.
    pub(crate) fn apply(&self, writer: &Writer, flags: OpenFlags) {
        if flags.0 & libc::O_APPEND != 0
            || writer.inode().is_some()
            || has_name(writer, |name| self.matches(name))
        {
            writer.make_log();
        }
    }

    /// Reports whether the file `ino` of `writer` would be a log also without `O_APPEND`: by its
    /// name, or as the standard output or error of the thread `tid`.
    pub(crate) fn is_plain_log(&self, writer: &Writer, ino: u64, tid: u32) -> bool {
        has_name(writer, |name| {
            self.matches(name) || (caller::has_as_output(tid, ino, name) && !is_dd(tid))
        })
    }

    /// Reports whether a file with this `name` is a log.
    pub(crate) fn matches(&self, name: &str) -> bool {
        self.0.iter().any(|pattern| pattern.matches(name))
    }
}

impl FromStr for LogNames {
    type Err = String;

    // Not commas, which separate the options of fstab and of Kubernetes.
    fn from_str(patterns: &str) -> Result<Self, String> {
        let parse = |pattern: &str| match pattern.contains('/') {
            true => Err(format!(
                "takes patterns for names without a directory, not {pattern:?}"
            )),
            false => Pattern::new(pattern)
                .map_err(|error| format!("has the wrong pattern {pattern:?}: {}", error.msg)),
        };
        let patterns = patterns.split(':').filter(|pattern| !pattern.is_empty());
        patterns.map(parse).collect::<Result<_, _>>().map(Self)
    }
}

impl Default for LogNames {
    fn default() -> Self {
        Self::DEFAULT.parse().unwrap_or_else(|_| Self(Vec::new()))
    }
}

/// Reports whether the file `ino` of `writer` is the standard output or error of the thread `tid`,
/// and then makes it a log.
pub(crate) fn note_output(writer: &Writer, ino: u64, tid: u32) -> bool {
    let is_output = has_name(writer, |name| caller::has_as_output(tid, ino, name));
    if is_output && !is_dd(tid) {
        writer.make_log();
    }
    is_output
}

/// Reports whether the thread `tid` runs `dd`, which makes the file of `of=` its standard output.
fn is_dd(tid: u32) -> bool {
    caller::program_name(tid).starts_with(b"dd\n")
}

/// Reports whether the file of `writer` has a name that passes `test`.
fn has_name(writer: &Writer, test: impl FnOnce(&str) -> bool) -> bool {
    let path = writer.path();
    path.as_ref()
        .and_then(|path| path.rsplit('/').next())
        .is_some_and(test)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_matched_by_any_pattern() {
        let default = LogNames::default();
        assert!(default.matches("train.log") && default.matches("events.out.tfevents.17.host"));
        assert!(!default.matches("last.ckpt") && !default.matches("log"));
        assert!("".parse::<LogNames>().unwrap().0.is_empty());
        for (wrong, cause) in [("*.log:[a", "\"[a\""), ("logs/*", "directory")] {
            assert!(wrong.parse::<LogNames>().unwrap_err().contains(cause));
        }
    }
}
