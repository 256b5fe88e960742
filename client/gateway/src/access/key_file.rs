//! Access keys from a file or the environment.

use std::collections::HashMap;
use std::fmt;
use std::io::{self, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwap;
use millpond_proto::text;
use s3s::auth::SecretKey;

use crate::server::file_watch::{FileWatch, INTERVAL};

/// Most bytes of a file of keys.
// A wrong path may name a device that never ends.
const MOST_BYTES: u64 = 1 << 20;

/// Secret keys by their access keys.
type KeyTable = HashMap<String, SecretKey>;

/// The access keys that a gateway accepts, one `ACCESS_KEY:SECRET_KEY` a line. Empty lines and lines that begin with
/// `#` are ignored. Clones share the keys.
#[derive(Clone)]
pub struct AccessKeys {
    keys: Arc<ArcSwap<KeyTable>>,
    /// The file that is read again when it changes.
    file: Option<PathBuf>,
}

/// The error for keys that cannot be used. Never contains a key.
#[derive(Debug, thiserror::Error)]
pub enum KeysError {
    /// The file cannot be read.
    #[error("cannot read the access keys in {}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The error of the system.
        source: io::Error,
    },
    /// Other users can read the file.
    #[error(
        "{} has access keys, and other users can read it (mode {mode:03o}): run `chmod 600` on it",
        path.display()
    )]
    Exposed {
        /// The file.
        path: PathBuf,
        /// Its permission bits.
        mode: u32,
    },
    /// A line is no pair of keys.
    #[error("line {line} of the access keys is not ACCESS_KEY:SECRET_KEY")]
    Line {
        /// Its number, from 1.
        line: usize,
    },
    /// An access key appears twice.
    #[error("line {line} repeats the access key of an earlier line: remove one of them")]
    Twice {
        /// The number of the later line, from 1.
        line: usize,
    },
    /// There is no key.
    #[error("there are no access keys: write one ACCESS_KEY:SECRET_KEY a line")]
    Empty,
}

impl AccessKeys {
    /// Returns the keys in `text`.
    ///
    /// # Errors
    /// The line that is wrong, or [`KeysError::Empty`].
    pub fn parse(text: &str) -> Result<Self, KeysError> {
        Ok(Self {
            keys: Arc::new(ArcSwap::from_pointee(parse(text)?)),
            file: None,
        })
    }

    /// Reads the keys in the file `path`. A running gateway reads it again within seconds after a change.
    ///
    /// # Errors
    /// [`KeysError::Read`], [`KeysError::Exposed`], and the errors of [`parse`](Self::parse).
    pub fn read(path: &Path) -> Result<Self, KeysError> {
        Ok(Self {
            keys: Arc::new(ArcSwap::from_pointee(read(path)?)),
            file: Some(path.to_owned()),
        })
    }

    /// Returns the secret of the access key `id`.
    pub(crate) fn secret(&self, id: &str) -> Option<SecretKey> {
        self.keys.load().get(id).cloned()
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
        let is_changed = {
            let present = self.keys.load();
            let same = |(access, secret): (&String, &SecretKey)| {
                let other = present.get(access).map(SecretKey::expose);
                other == Some(secret.expose())
            };
            keys.len() != present.len() || !keys.iter().all(same)
        };
        if is_changed {
            tracing::info!(count = keys.len(), "the access keys changed");
            self.keys.store(Arc::new(keys));
        }
    }
}

impl fmt::Debug for AccessKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AccessKeys")
            .field("count", &self.keys.load().len())
            .field("file", &self.file)
            .finish_non_exhaustive()
    }
}

/// Reads the keys in the file `path`. Blocks.
fn read(path: &Path) -> Result<KeyTable, KeysError> {
    let failed = |source| KeysError::Read {
        path: path.to_owned(),
        source,
    };
    let file = std::fs::File::open(path).map_err(failed)?;
    let metadata = file.metadata().map_err(failed)?;
    let mode = metadata.permissions().mode() & 0o777;
    if metadata.is_file() && mode & 0o077 != 0 {
        return Err(KeysError::Exposed {
            path: path.to_owned(),
            mode,
        });
    }
    let mut bytes = Vec::new();
    file.take(MOST_BYTES)
        .read_to_end(&mut bytes)
        .map_err(failed)?;
    let text = text::decode(bytes).map_err(|error| failed(error.into()))?;
    parse(&text)
}

/// Returns the keys in `text`.
fn parse(text: &str) -> Result<KeyTable, KeysError> {
    let mut keys = KeyTable::new();
    for (line, text) in (1..).zip(text.lines().map(str::trim)) {
        if text.is_empty() || text.starts_with('#') {
            continue;
        }
        let pair = text.split_once(':');
        let pair = pair.filter(|(access, secret)| !access.is_empty() && !secret.is_empty());
        let Some((access, secret)) = pair.filter(|_| !text.contains(char::is_whitespace)) else {
            return Err(KeysError::Line { line });
        };
        if keys.insert(access.to_owned(), secret.into()).is_some() {
            return Err(KeysError::Twice { line });
        }
    }
    match keys.is_empty() {
        true => Err(KeysError::Empty),
        false => Ok(keys),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_is_a_pair_of_keys() {
        let keys = parse("# team a\r\nA:secret/with:colon\n\n  B:2  \n").unwrap();
        assert_eq!(keys.len(), 2);
        assert_eq!(keys["A"].expose(), "secret/with:colon");
        assert_eq!(keys["B"].expose(), "2");
    }

    #[test]
    fn a_wrong_line_is_named_but_not_shown() {
        for (text, expected) in [
            ("A:1\nsecret", "line 2"),
            ("A:", "line 1"),
            (":secret", "line 1"),
            ("A: secret", "line 1"),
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
