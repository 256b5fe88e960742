//! Join tokens: credentials for processes that have no certificate yet.

use std::path::Path;
use std::str::FromStr;

use crate::{NetError, file};

/// A join token: an id, a secret, and the fingerprint of the cluster's authority.
///
/// Its text is `millpond.ID.SECRET.FINGERPRINT`, each part in hexadecimal. Whoever has it can request a certificate of
/// the token's role. `Debug` does not print the secret.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// The public id, under which operators list and revoke the token.
    pub id: String,
    /// The secret: 32 hexadecimal digits.
    pub secret: String,
    /// SHA-256 of the certificate of the cluster's authority.
    // With it a process checks that it speaks to the right coordinator before it sends the secret.
    pub fingerprint: [u8; 32],
}

/// The first part of a token's text.
const SCHEME: &str = "millpond";

impl JoinToken {
    /// Reads the token in the file `path`.
    ///
    /// # Errors
    /// Fails when the file cannot be read, or does not contain a token (`Invalid`).
    pub fn read(path: &Path) -> Result<Self, NetError> {
        let no_token =
            |why: String| NetError::Invalid(format!("no token in {}: {why}", path.display()));
        let missing = || {
            let why = "there is no such file; write what `millpond token create` prints into it, or name \
                       the file that has the token";
            no_token(why.to_owned())
        };
        let text = file::read(path)?.ok_or_else(missing)?;
        text.trim().parse().map_err(no_token)
    }

    /// Returns the token's text, secret included.
    pub fn text(&self) -> String {
        let Self {
            id,
            secret,
            fingerprint,
        } = self;
        format!("{SCHEME}.{id}.{secret}.{}", hex::encode(fingerprint))
    }

    /// Returns the value of the `authorization` header for calls to coordinators. Only for connections with TLS.
    pub fn bearer(&self) -> String {
        format!("Bearer {}.{}", self.id, self.secret)
    }

    /// Returns the id and the secret from the value of an `authorization` header; `None` if it has no token.
    pub fn from_bearer(text: &str) -> Option<(&str, &str)> {
        text.strip_prefix("Bearer ")?.split_once('.')
    }
}

impl FromStr for JoinToken {
    type Err = String;

    /// Parses `millpond.ID.SECRET.FINGERPRINT`.
    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || {
            "it is not a token (millpond.ID.SECRET.FINGERPRINT); `millpond token create` makes one"
                .to_owned()
        };
        let parts: Vec<_> = text.split('.').collect();
        let [SCHEME, id, secret, encoded] = parts.as_slice() else {
            return Err(wrong());
        };
        let is_hex = |part: &str| !part.is_empty() && part.bytes().all(|b| b.is_ascii_hexdigit());
        if !is_hex(id) || !is_hex(secret) {
            return Err(wrong());
        }
        let mut fingerprint = [0; 32];
        hex::decode_to_slice(encoded, &mut fingerprint).map_err(|_| wrong())?;
        Ok(Self {
            id: (*id).to_owned(),
            secret: (*secret).to_owned(),
            fingerprint,
        })
    }
}

millpond_proto::debug_fields!(JoinToken { id });

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_names_a_missing_token_file() {
        let path = Path::new("/nowhere/node.token");
        let error = JoinToken::read(path).unwrap_err().to_string();
        assert!(
            error.contains("/nowhere/node.token: there is no such file"),
            "{error}"
        );
        assert!(
            error.contains("token create") && !error.contains("damaged"),
            "{error}"
        );
    }

    #[test]
    fn a_token_is_read_from_its_text_and_prints_without_its_secret() {
        let token = JoinToken {
            id: "0a1b".into(),
            secret: "c0ffee".repeat(5),
            fingerprint: [0xab; 32],
        };
        let text = token.text();
        assert_eq!(text.parse::<JoinToken>().unwrap(), token);
        assert!(!format!("{token:?}").contains("c0ffee"));
        let file = tempfile::NamedTempFile::new().unwrap();
        let saved: Vec<u8> = format!("\u{feff}{text} \r\n")
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect();
        std::fs::write(file.path(), saved).unwrap();
        assert_eq!(JoinToken::read(file.path()).unwrap(), token);
        let bearer = token.bearer();
        assert_eq!(
            JoinToken::from_bearer(&bearer),
            Some(("0a1b", &*token.secret))
        );
        let short = &text[..text.len() - 1];
        for wrong in [
            "",
            "millpond.a.b",
            "other.0a.0b.0c",
            short,
            &text.replace("0a1b", "é"),
        ] {
            assert!(wrong.parse::<JoinToken>().is_err(), "{wrong}");
        }
    }
}
