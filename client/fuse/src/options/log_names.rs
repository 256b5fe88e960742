//! The setting `log_names`.

use std::str::FromStr;

use glob::Pattern;

/// Patterns for the names of files that are logs.
#[derive(Debug, Clone)]
pub struct LogNames(Vec<Pattern>);

impl LogNames {
    /// The default patterns, in the form that is parsed: plain logs, and those of TensorBoard.
    pub const DEFAULT: &str = "*.log:*.tfevents.*";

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
