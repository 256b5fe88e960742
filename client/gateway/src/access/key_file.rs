//! Access keys from a file or the environment.

use std::collections::HashMap;
use std::io::{self, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwap;
use millpond_process::UsageError;
use millpond_proto::text;
use s3s::auth::SecretKey;

use crate::server::file_watch::{FileWatch, INTERVAL};

/// Most bytes of a file of keys.
// A wrong path may name a device that never ends.
const MOST_BYTES: u64 = 1 << 20;

/// The content of a file of keys.
#[derive(Debug, Default, PartialEq)]
struct KeyTable {
    /// Secrets and limits by access key.
    keys: HashMap<String, (Secret, KeyLimits)>,
    /// The buckets that everybody may read.
    public: Vec<String>,
}

/// A secret key that can be compared, and is never printed.
#[derive(Debug)]
struct Secret(SecretKey);

impl PartialEq for Secret {
    fn eq(&self, other: &Self) -> bool {
        self.0.expose() == other.0.expose()
    }
}

/// The limits of one key.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct KeyLimits {
    pub(crate) read_only: bool,
    /// The only buckets that it may use; `None` for all.
    pub(crate) buckets: Option<Vec<String>>,
}

/// The access keys that a gateway accepts, one `ACCESS_KEY:SECRET_KEY` a line. The words `read-only` and `buckets=A,B` may
/// follow. The line `public buckets=A,B` lets everybody read these. Empty lines and lines that begin with `#` are
/// ignored. Clones share the keys.
#[derive(Clone)]
pub struct AccessKeys {
    keys: Arc<ArcSwap<KeyTable>>,
    /// The file that is read again when it changes.
    file: Option<PathBuf>,
}

impl AccessKeys {
    /// Returns the keys in `text`.
    ///
    /// # Errors
    /// The number of the line that is wrong, or that there is no key. No error contains a key.
    pub fn parse(text: &str) -> Result<Self, UsageError> {
        Ok(Self {
            keys: Arc::new(ArcSwap::from_pointee(parse(text)?)),
            file: None,
        })
    }

    /// Reads the keys in the file `path`. A running gateway reads it again within seconds after a change.
    ///
    /// # Errors
    /// The file cannot be read, or other users can read it; the errors of [`parse`](Self::parse).
    pub fn read(path: &Path) -> Result<Self, UsageError> {
        Ok(Self {
            keys: Arc::new(ArcSwap::from_pointee(read(path)?)),
            file: Some(path.to_owned()),
        })
    }

    /// Returns the secret of the access key `id`.
    pub(crate) fn secret(&self, id: &str) -> Option<SecretKey> {
        Some(self.keys.load().keys.get(id)?.0.0.clone())
    }

    /// Returns the limits of the access key `id`.
    pub(crate) fn limits(&self, id: &str) -> Option<KeyLimits> {
        Some(self.keys.load().keys.get(id)?.1.clone())
    }

    /// Reports whether any bucket that everybody may read passes `test`.
    pub(crate) fn is_any_public(&self, test: impl Fn(&str) -> bool) -> bool {
        self.keys.load().public.iter().any(|bucket| test(bucket))
    }

    /// Follows changes of the file, if there is one. Never returns.
    pub(crate) async fn follow_file(&self) {
        let Some(path) = &self.file else {
            return std::future::pending().await;
        };
        let mut watch = FileWatch::new([path.clone()], INTERVAL);
        loop {
            watch.changed().await;
            self.read_again(path).await;
        }
    }

    /// Replaces the keys by those in the file `path`. If it is wrong, the present ones stay.
    async fn read_again(&self, path: &Path) {
        let path = path.to_owned();
        match tokio::task::spawn_blocking(move || read(&path)).await {
            Ok(Ok(keys)) => self.replace(keys),
            Ok(Err(error)) => tracing::warn!(
                error = &error as &dyn std::error::Error,
                "the access keys stay as they are"
            ),
            // The runtime is shutting down.
            Err(_) => {}
        }
    }

    /// Replaces the keys for all requests from now on.
    fn replace(&self, keys: KeyTable) {
        if **self.keys.load() != keys {
            tracing::info!(count = keys.keys.len(), "the access keys changed");
            self.keys.store(Arc::new(keys));
        }
    }
}

millpond_proto::debug_fields!(AccessKeys as it { count: it.keys.load().keys.len(), file });

/// Reads the keys in the file `path`. Blocks.
fn read(path: &Path) -> Result<KeyTable, UsageError> {
    let name = path.display();
    let failed =
        |error: io::Error| UsageError(format!("cannot read the access keys in {name}: {error}"));
    let file = std::fs::File::open(path).map_err(failed)?;
    let metadata = file.metadata().map_err(failed)?;
    let mode = metadata.permissions().mode() & 0o777;
    if metadata.is_file() && mode & 0o077 != 0 {
        return Err(UsageError(format!(
            "{name} has access keys, and other users can read it (mode {mode:03o}): run `chmod 600` \
             on it"
        )));
    }
    let mut bytes = Vec::new();
    file.take(MOST_BYTES)
        .read_to_end(&mut bytes)
        .map_err(failed)?;
    let text = text::decode(&bytes).map_err(|error| failed(error.into()))?;
    parse(&text)
}

/// Returns the keys in `text`.
fn parse(text: &str) -> Result<KeyTable, UsageError> {
    let mut table = KeyTable::default();
    for (line, text) in (1..).zip(text.lines()) {
        let mut words = text.split_whitespace();
        let Some(first) = words.next().filter(|first| !first.starts_with('#')) else {
            continue;
        };
        let wrong = |why: &str| UsageError(format!("line {line} {why}"));
        let unknown_word = || {
            wrong(
                "of the access keys has a word that is not understood: after the key may come \
                 `read-only` and `buckets=NAME,NAME`, and after `public` only the latter",
            )
        };
        let limits = parse_limits(words).ok_or_else(unknown_word);
        if first == "public" {
            table
                .public
                .extend(limits?.buckets.ok_or_else(unknown_word)?);
            continue;
        }
        let pair = first.split_once(':');
        let pair = pair.filter(|(access, secret)| !access.is_empty() && !secret.is_empty());
        let (access, secret) =
            pair.ok_or_else(|| wrong("of the access keys is not ACCESS_KEY:SECRET_KEY"))?;
        let key = (Secret(secret.into()), limits?);
        if table.keys.insert(access.to_owned(), key).is_some() {
            return Err(wrong(
                "repeats the access key of an earlier line: remove one of them",
            ));
        }
    }
    match table == KeyTable::default() {
        true => Err(UsageError::new(
            "there are no access keys: write one ACCESS_KEY:SECRET_KEY a line",
        )),
        false => Ok(table),
    }
}

/// Returns the limits that `words` name; `None` if one of them is not understood.
fn parse_limits<'a>(words: impl Iterator<Item = &'a str>) -> Option<KeyLimits> {
    let mut limits = KeyLimits::default();
    for word in words {
        if word == "read-only" {
            limits.read_only = true;
            continue;
        }
        for name in word.strip_prefix("buckets=")?.split(',') {
            let is_name = !name.is_empty() && !name.contains(['/', '*']);
            (limits.buckets.get_or_insert_default()).push(is_name.then(|| name.to_owned())?);
        }
    }
    Some(limits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_is_a_pair_of_keys() {
        let keys = parse("# team a\r\nA:secret/with:colon\n\n  B:2  \n")
            .unwrap()
            .keys;
        assert_eq!(keys.len(), 2);
        assert_eq!(keys["A"].0.0.expose(), "secret/with:colon");
        assert_eq!(keys["B"], (Secret("2".into()), KeyLimits::default()));
    }

    #[test]
    fn a_wrong_line_is_named_but_not_shown() {
        for (text, expected) in [
            ("A:1\nsecret", "line 2"),
            ("A:", "line 1"),
            (":secret", "line 1"),
            ("A: secret", "line 1"),
            ("A:1 secret", "line 1"),
            ("A:secret buckets=", "line 1"),
            ("public", "line 1"),
            ("A:1\nA:secret", "line 2"),
            ("# secret", "no access keys"),
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.contains(expected), "{text:?}: {error}");
            assert!(!error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn a_file_that_others_can_read_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "A:1").unwrap();
        assert!(AccessKeys::read(file.path()).is_ok());
        let mode = std::fs::Permissions::from_mode(0o644);
        std::fs::set_permissions(file.path(), mode).unwrap();
        let error = AccessKeys::read(file.path()).unwrap_err().to_string();
        assert!(
            error.contains("644") && error.contains("chmod 600"),
            "{error}"
        );
    }

    #[tokio::test]
    async fn keys_are_replaced_only_by_a_right_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "A:1").unwrap();
        let keys = AccessKeys::read(file.path()).unwrap();
        for (text, accepted) in [("no key", "A"), ("A:1\nB:2", "AB"), ("B:3", "B")] {
            std::fs::write(file.path(), text).unwrap();
            keys.read_again(file.path()).await;
            for access in ["A", "B"] {
                let found = keys.secret(access);
                assert_eq!(
                    found.is_some(),
                    accepted.contains(access),
                    "{text}: {access}"
                );
            }
        }
        assert_eq!(keys.secret("B").unwrap().expose(), "3");
    }
}
