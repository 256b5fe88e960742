//! Removes secrets from texts that people read.

use std::sync::Arc;

use parking_lot::RwLock;

/// Replaces known secrets, and signatures in URLs, by `***`. Clones share the secrets. Debug output
/// shows only their number.
#[derive(Clone, Default)]
pub(crate) struct Redactor {
    secrets: Arc<RwLock<Vec<String>>>,
}

impl Redactor {
    /// Creates a redactor that knows `secrets`.
    pub(crate) fn new(secrets: impl IntoIterator<Item = String>) -> Self {
        let redactor = Self::default();
        redactor.add(secrets);
        redactor
    }

    /// Adds secrets that were issued later, and forgets the oldest beyond the limit.
    pub(crate) fn add(&self, more: impl IntoIterator<Item = String>) {
        let mut secrets = self.secrets.write();
        for secret in more {
            if secret.len() >= SHORTEST && !secrets.contains(&secret) {
                secrets.push(secret);
            }
        }
        let surplus = secrets.len().saturating_sub(MOST);
        secrets.drain(..surplus);
    }

    /// Returns `text` with all secrets replaced by `***`.
    pub(crate) fn scrub(&self, text: &str) -> String {
        let mut text = text.to_owned();
        let mut secrets = self.secrets.read().clone();
        // Longer secrets come first, so that no part of one remains that contains another.
        secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
        for secret in &secrets {
            if text.contains(secret.as_str()) {
                text = text.replace(secret.as_str(), "***");
            }
        }
        for parameter in SIGNED_PARAMETERS {
            text = blank_parameter(&text, parameter);
        }
        text
    }
}

millpond_proto::debug_fields!(Redactor as it { secrets: it.secrets.read().len() });

/// Replaces the value after each `parameter`, such as `sig=`, by `***`.
fn blank_parameter(text: &str, parameter: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find(parameter) {
        let value = at + parameter.len();
        let end = rest[value..]
            .find(|c: char| c == '&' || c.is_whitespace() || matches!(c, ')' | '"' | '\''))
            .map_or(rest.len(), |len| value + len);
        out.push_str(&rest[..value]);
        out.push_str("***");
        rest = &rest[end..];
    }
    out.push_str(rest);
    out
}

/// Most secrets that are remembered.
// A source that issues a key each minute reaches this after some hours.
const MOST: usize = 200;

/// Shortest secret in bytes that is replaced.
// Shorter texts are part of ordinary words, and no store issues such secrets.
const SHORTEST: usize = 6;

/// URL parameters whose values grant access.
const SIGNED_PARAMETERS: [&str; 4] = [
    "sig=",
    "X-Amz-Signature=",
    "X-Amz-Security-Token=",
    "X-Goog-Signature=",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_and_signatures_are_replaced() {
        let redactor = Redactor::new(["hunter2hunter2".into(), "hunter2".into()]);
        assert_eq!(
            redactor.scrub("key hunter2hunter2 and hunter2, https://h/x?sv=1&sig=abc%3D&y=2 end"),
            "key *** and ***, https://h/x?sv=1&sig=***&y=2 end"
        );
        assert!(!format!("{redactor:?}").contains("hunter2"));
    }
}
