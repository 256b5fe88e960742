//! Removes secrets from text and JSON.
//!
//! A secret is recognised by its value if this command knows it, else by its name (`password=…`) or its shape (a
//! private key, a token, the user or query of a URI). In doubt, too much is removed.

use millpond_proto::credentials::is_credential_option;
use serde_json::Value;

/// The text that stands for a secret.
const MASK: &str = "***";

/// Shorter values are removed only where their name stands before them. Otherwise they would match ordinary words.
const MIN_KNOWN_LEN: usize = 6;

/// Parts of names whose values are credentials, beside those of store options. Names are compared without `_` and `-`.
const CREDENTIAL_WORDS: [&str; 13] = [
    "accesskey",
    "accountkey",
    "apikey",
    "authorization",
    "clientid",
    "cookie",
    "credential",
    "gatewaykeys",
    "keyid",
    "otlpheaders",
    "passw",
    "signature",
    "username",
];

/// A filter for secrets. It has no `Debug`, because it holds some.
#[derive(Default)]
pub(super) struct Redactor {
    /// The known values, longest first, so that none is replaced within another.
    known: Vec<String>,
}

impl Redactor {
    /// Removes `secret` wherever it appears from now on.
    pub(super) fn learn(&mut self, secret: &str) {
        if secret.len() >= MIN_KNOWN_LEN {
            let at = self
                .known
                .partition_point(|known| known.len() > secret.len());
            self.known.insert(at, secret.to_owned());
        }
    }

    /// Learns the value of an option or variable if its `name` is that of a credential.
    pub(super) fn learn_setting(&mut self, name: &str, value: &str) {
        if is_credential(name) {
            self.learn(value);
            // A value such as ID:SECRET or a signed query may be quoted in parts.
            let parts = value.split([':', ',', '&', '=', ' ', '\n']);
            for part in parts.filter(|part| part.len() >= 2 * MIN_KNOWN_LEN) {
                self.learn(part);
            }
        }
    }

    /// Returns `text` without secrets.
    pub(super) fn text(&self, text: &str) -> String {
        let mut text = mask_private_keys(text);
        for secret in &self.known {
            text = text.replace(secret, MASK);
        }
        mask_words(&mask_uris(&text))
    }

    /// Removes the secrets from all strings in `value`.
    pub(super) fn json(&self, value: &mut Value) {
        match value {
            Value::String(text) => *text = self.text(text),
            Value::Array(items) => items.iter_mut().for_each(|item| self.json(item)),
            Value::Object(fields) => {
                for (name, mut field) in std::mem::take(fields) {
                    match field.is_string() && is_credential(&name) {
                        true => field = MASK.into(),
                        false => self.json(&mut field),
                    }
                    fields.insert(self.text(&name), field);
                }
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }
}

/// Reports whether the value of the option, field or variable `name` is part of a credential.
fn is_credential(name: &str) -> bool {
    let plain = name.to_ascii_lowercase().replace(['_', '-'], "");
    let has_word = CREDENTIAL_WORDS.iter().any(|word| plain.contains(word));
    is_credential_option(name) || plain == "sig" || (has_word && !plain.ends_with("file"))
}

/// Masks private keys in PEM, also one whose beginning or end is cut off.
fn mask_private_keys(text: &str) -> String {
    const LABEL: &str = "PRIVATE KEY-----";
    let (mut clean, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once(LABEL) {
        // Without a beginning, the label is that of an end, and the key stands before it.
        let begin = before.rfind("-----BEGIN ");
        clean.extend([&before[..begin.unwrap_or(0)], MASK]);
        rest = match begin {
            Some(_) => after.split_once(LABEL).map_or("", |(_, rest)| rest),
            None => after,
        };
    }
    clean + rest
}

/// Masks the user, the password and the query of each URI.
fn mask_uris(text: &str) -> String {
    let (mut clean, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once("://") {
        let end = after.find(|c: char| c.is_whitespace() || c == '"');
        let uri;
        (uri, rest) = after.split_at(end.unwrap_or(after.len()));
        let (place, query) = uri
            .split_once('?')
            .map_or((uri, ""), |(place, _)| (place, "?***"));
        clean.extend([before, "://"]);
        match place.rsplit_once('@') {
            // A password may contain `/`, but an `@` after a plain host is part of the path.
            Some((user, host)) if user.contains(':') || !user.contains('/') => {
                clean.extend([MASK, "@", host, query])
            }
            _ => clean.extend([place, query]),
        }
    }
    clean + rest
}

/// Masks words that have the shape of a secret, and the values that follow the names of credentials.
fn mask_words(text: &str) -> String {
    let in_word = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.');
    let (mut clean, mut rest) = (String::with_capacity(text.len()), text);
    while let Some(start) = rest.find(in_word) {
        let (before, from_word) = rest.split_at(start);
        let word;
        (word, rest) =
            from_word.split_at(from_word.find(|c| !in_word(c)).unwrap_or(from_word.len()));
        clean.extend([before, if has_secret_shape(word) { MASK } else { word }]);
        if let Some((start, len)) = secret_after(word, rest) {
            clean.extend([&rest[..start], MASK]);
            rest = &rest[start + len..];
        }
    }
    clean + rest
}

/// Reports whether `word` is a token of Millpond or the id of an AWS access key.
fn has_secret_shape(word: &str) -> bool {
    let is_hex = |part: &str| part.len() >= 16 && part.bytes().all(|byte| byte.is_ascii_hexdigit());
    let is_token = word.contains("millpond.") && word.split('.').any(is_hex);
    is_token || (word.len() >= 20 && (word.starts_with("AKIA") || word.starts_with("ASIA")))
}

/// Returns the start and the length of the secret in `rest`, if the `word` before it announces one.
fn secret_after(word: &str, rest: &str) -> Option<(usize, usize)> {
    let after_name = rest.trim_start_matches(['\\', '"', '\'', ' ']);
    let value = match after_name.strip_prefix(['=', ':', '>']) {
        // `::` is part of a module's name in a log line.
        Some(value) if !value.starts_with(':') && is_credential(word) => value,
        _ if word == "Bearer" && rest.starts_with(' ') => rest,
        _ => return None,
    };
    let value = value.trim_start_matches(' ');
    let line = value.split('\n').next().unwrap_or_default();
    let start = rest.len() - value.len();
    let (start, len) = match line.strip_prefix('"') {
        Some(quoted) => (start + 1, quoted_len(quoted)),
        // The value of this header has several words, and so may one in other quotes.
        None if word.eq_ignore_ascii_case("authorization") || line.starts_with(['\'', '\\']) => {
            (start, line.len())
        }
        None => (start, line.find(char::is_whitespace).unwrap_or(line.len())),
    };
    (len > 0).then_some((start, len))
}

/// Returns the length of `text` up to its first quote that is not escaped.
fn quoted_len(text: &str) -> usize {
    let mut is_escaped = false;
    let end = text.find(|c| {
        let ends = c == '"' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        ends
    });
    end.unwrap_or(text.len())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn secrets_are_recognised_by_name_and_by_shape() {
        for (text, clean) in [
            ("a secret_access_key=hush b", "a secret_access_key=*** b"),
            (
                r#"{"password": "hu \" sh", "n": 1}"#,
                r#"{"password": "***", "n": 1}"#,
            ),
            (
                r#"e="{\"sas_token\":\"hu sh\"}""#,
                r#"e="{\"sas_token\":***"#,
            ),
            (
                "<AWSAccessKeyId>hush</AWSAccessKeyId> x",
                "<AWSAccessKeyId>*** x",
            ),
            (
                "Authorization: Basic hush\nnext",
                "Authorization: ***\nnext",
            ),
            ("sent Bearer hush é", "sent Bearer *** é"),
            (
                "at https://me:hu/sh@host/a?sig=hush now",
                "at https://***@host/a?*** now",
            ),
            ("key AKIAABCDEFGHIJKLMNOP.", "key ***"),
            ("millpond.0a.00112233445566778899aabbccddeeff.ab", "***"),
            (
                "a\n-----BEGIN EC PRIVATE KEY-----\nhush\n-----END EC PRIVATE KEY-----\nb",
                "a\n***\nb",
            ),
            ("hush\n-----END PRIVATE KEY-----\nb", "***\nb"),
            ("a -----BEGIN PRIVATE KEY-----\nhush", "a ***"),
        ] {
            assert_eq!(Redactor::default().text(text), clean);
        }
    }

    #[test]
    fn ordinary_text_stays() {
        let text = "millpond_net::token::x: s3://bucket/a@b token_file=/etc/millpond.token\n\
                    calls_total{rpc=\"create_token\"} 3\n";
        assert_eq!(Redactor::default().text(text), text);
    }

    #[test]
    fn known_values_are_removed_everywhere() {
        let mut redactor = Redactor::default();
        redactor.learn_setting("MILLPOND_GATEWAY_KEYS", "reader-key-id:reader-s3cr3t");
        redactor.learn_setting("region", "eu-central-1");
        let mut value = json!([{"why": "bad reader-s3cr3t in eu-central-1", "access_key_id": "x", "tokens": 2}]);
        redactor.json(&mut value);
        assert_eq!(
            value,
            json!([{"why": "bad *** in eu-central-1", "access_key_id": "***", "tokens": 2}])
        );
    }
}
