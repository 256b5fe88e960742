//! The file with the keys of an encrypted mount: a cleartext keyset of Tink in JSON
//! (<https://developers.google.com/tink/design/keysets>), with keys for AES-GCM-HKDF streaming.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use millpond_disk::LockableFile;
use prost::Message;
use rustix::fs::{FsWord, StatVfsMountFlags, fstatfs, fstatvfs};
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

/// The only type of key that is supported.
const TYPE_URL: &str = "type.googleapis.com/google.crypto.tink.AesGcmHkdfStreamingKey";

/// The status of a key that may be used.
const ENABLED: &str = "ENABLED";

/// Tink's number for SHA-256.
const SHA256: i32 = 3;

/// Bytes of an AES-256 key.
const KEY_LEN: usize = 32;

/// Bytes of an encrypted segment in a new keyset.
// A read fetches whole segments. With this size, their tags take 0.1 %, and a file can have 63 TiB.
const NEW_SEGMENT: u32 = 16 << 10;

/// Most bytes of a keyset file, enough for thousands of keys.
const LONGEST_FILE: u64 = 1 << 20;

/// The keys of a mount, oldest first. The primary one encrypts, and all enabled ones decrypt.
///
/// All keys have the same segment size, so that the size of a file follows from that of its object.
#[derive(Debug, Clone)]
pub struct Keyset {
    keys: Vec<ContentKey>,
    /// Index of the primary key.
    primary: usize,
    segment: u32,
}

/// One key of a [`Keyset`]. Its `Debug` output does not show the secret.
#[derive(Clone)]
pub struct ContentKey {
    /// The number that names the key.
    pub id: u32,
    /// False if another tool has disabled or destroyed the key.
    pub is_enabled: bool,
    pub(crate) secret: Vec<u8>,
}

/// The error for a keyset file that cannot be used. It never contains a key.
#[derive(Debug, thiserror::Error)]
#[error("keyset {}: {problem}", path.display())]
pub struct KeysetError {
    path: PathBuf,
    problem: String,
}

impl Keyset {
    /// Creates a keyset with one random key.
    pub fn generate() -> Self {
        let mut keyset = Self {
            keys: Vec::new(),
            primary: 0,
            segment: NEW_SEGMENT,
        };
        keyset.add_key();
        keyset
    }

    /// Reads the file at `path`. Blocks.
    ///
    /// # Errors
    /// The file is missing, open to all users, or no keyset with supported keys.
    pub fn read(path: &Path) -> Result<Self, KeysetError> {
        let text = read_private(path).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => "there is no such file on this host; copy it here, or make a new one with `millpond keys create`".to_owned(),
            _ => error.to_string(),
        });
        let keyset = text.and_then(|text| Self::parse(&text));
        keyset.map_err(|problem| KeysetError {
            path: path.to_owned(),
            problem,
        })
    }

    /// Writes the keyset to a new file at `path`, which only its owner can read. Blocks.
    ///
    /// # Errors
    /// The file exists, or cannot be written.
    pub fn create(&self, path: &Path) -> Result<(), KeysetError> {
        let written = self.write(path, |new| Ok(new.persist_noclobber(path)?));
        written.map_err(|error| write_error(path, &error))
    }

    /// Applies `change` to the keyset in the file at `path`, and returns its result. Other changes
    /// wait, so that no new key is lost. The file keeps its owner and permissions. Blocks.
    ///
    /// # Errors
    /// The errors of [`read`](Self::read); the file cannot be written.
    pub fn update<T>(path: &Path, change: impl FnOnce(&mut Self) -> T) -> Result<T, KeysetError> {
        // For the message about a missing file.
        Self::read(path)?;
        let failed = |error| write_error(path, &error);
        let real = path.canonicalize().map_err(failed)?;
        // The file itself is replaced, so a lock on it would not hold.
        let lock = LockableFile::from(File::open(directory_of(&real)).map_err(failed)?);
        lock.lock().map_err(failed)?;
        let mut keyset = Self::read(&real)?;
        let result = change(&mut keyset);
        let replace = |new: NamedTempFile| {
            let old = real.metadata()?;
            fchown(new.as_file(), Some(old.uid()), Some(old.gid()))?;
            new.as_file().set_permissions(old.permissions())?;
            Ok(new.persist(&real)?)
        };
        keyset.write(&real, replace).map_err(failed)?;
        Ok(result)
    }

    /// Returns all keys, oldest first.
    pub fn keys(&self) -> &[ContentKey] {
        &self.keys
    }

    /// Returns the key that encrypts.
    pub fn primary(&self) -> &ContentKey {
        &self.keys[self.primary]
    }

    /// Adds a random key that does not encrypt yet, and returns its id.
    pub fn add_key(&mut self) -> u32 {
        loop {
            // Tink for Java reads ids as signed numbers.
            let id = rand::random_range(1..1 << 31);
            if self.keys.iter().all(|key| key.id != id) {
                let secret = rand::random::<[u8; KEY_LEN]>().to_vec();
                self.keys.push(ContentKey {
                    id,
                    is_enabled: true,
                    secret,
                });
                return id;
            }
        }
    }

    /// Makes the key `id` the primary one. Returns `false` if there is no such enabled key.
    pub fn promote(&mut self, id: u32) -> bool {
        let found = self
            .keys
            .iter()
            .position(|key| key.id == id && key.is_enabled);
        self.primary = found.unwrap_or(self.primary);
        found.is_some()
    }

    /// Returns the bytes of an encrypted segment.
    pub(crate) const fn segment(&self) -> u32 {
        self.segment
    }

    /// Parses Tink's JSON. The error says what is wrong.
    fn parse(text: &str) -> Result<Self, String> {
        // The parser's own message may quote a key.
        let json: KeysetJson = serde_json::from_str(text).map_err(|error| {
            let line = error.line();
            format!(
                "line {line} is not that of a cleartext keyset; `millpond keys create` makes one"
            )
        })?;
        let mut keyset = Self {
            keys: Vec::new(),
            primary: 0,
            segment: 0,
        };
        for key in json.key {
            let id = key.key_id;
            // A destroyed key has no data.
            let Some(data) = key.key_data else {
                if keyset.keys.is_empty() {
                    return Err(format!(
                        "its first key {id} is destroyed, but the key for names is derived from it; restore it, with the status DISABLED"
                    ));
                }
                if key.status == ENABLED {
                    return Err(format!("key {id} is enabled, but has no keyData"));
                }
                keyset.keys.push(ContentKey {
                    id,
                    is_enabled: false,
                    secret: Vec::new(),
                });
                continue;
            };
            let (secret, segment) = data.decode().ok_or_else(|| {
                format!("key {id} is not for AES-256-GCM-HKDF streaming with SHA-256 and segments of 1 KiB to 1 MiB")
            })?;
            if !keyset.keys.is_empty() && segment != keyset.segment {
                return Err(format!(
                    "key {id} has another segment size than the first key"
                ));
            }
            keyset.segment = segment;
            keyset.keys.push(ContentKey {
                id,
                is_enabled: key.status == ENABLED,
                secret,
            });
        }
        match keyset.promote(json.primary_key_id) {
            true => Ok(keyset),
            false => Err(format!(
                "its primary key {} is missing or disabled",
                json.primary_key_id
            )),
        }
    }

    /// Writes a temporary file beside `path`, and lets `rename` move it there. The file survives a
    /// power failure, since data that is encrypted with a lost key is lost, too.
    fn write(
        &self,
        path: &Path,
        rename: impl FnOnce(NamedTempFile) -> io::Result<File>,
    ) -> io::Result<()> {
        let to_json = |key: &ContentKey| KeyJson {
            key_data: (!key.secret.is_empty())
                .then(|| KeyDataJson::encode(&key.secret, self.segment)),
            status: match key.is_enabled {
                true => ENABLED,
                false if key.secret.is_empty() => "DESTROYED",
                false => "DISABLED",
            }
            .to_owned(),
            key_id: key.id,
            output_prefix_type: "RAW".to_owned(),
        };
        let json = KeysetJson {
            primary_key_id: self.primary().id,
            key: self.keys.iter().map(to_json).collect(),
        };
        let mut new = NamedTempFile::new_in(directory_of(path))?;
        writeln!(new, "{}", serde_json::to_string_pretty(&json)?)?;
        new.as_file().sync_all()?;
        rename(new)?;
        File::open(directory_of(path))?.sync_all()
    }
}

millpond_proto::debug_fields!(ContentKey { id });

/// Reads a text file, unless all users of the host can read or change it.
fn read_private(path: &Path) -> io::Result<String> {
    let file = File::open(path)?;
    let metadata = file.metadata()?;
    if metadata.is_file() && metadata.mode() & 0o006 != 0 && !is_mounted_secret(&file) {
        return Err(io::Error::other(
            "all users of this host have access to it; run `chmod o-rw` on it, or give its volume in Kubernetes `defaultMode: 0440`",
        ));
    }
    let mut bytes = Vec::new();
    file.take(LONGEST_FILE).read_to_end(&mut bytes)?;
    Ok(millpond_proto::text::decode(&bytes)?)
}

/// Reports whether `file` is on a read-only tmpfs, as the Secrets of a pod are. Only that pod sees
/// them, and it cannot change their mode.
fn is_mounted_secret(file: &File) -> bool {
    const TMPFS_MAGIC: FsWord = 0x0102_1994;
    fstatfs(file).is_ok_and(|found| found.f_type == TMPFS_MAGIC)
        && fstatvfs(file).is_ok_and(|found| found.f_flag.contains(StatVfsMountFlags::RDONLY))
}

fn directory_of(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

fn write_error(path: &Path, error: &io::Error) -> KeysetError {
    let problem = match error.kind() {
        io::ErrorKind::AlreadyExists => "the file exists, and its keys may be in use; `millpond keys rotate` adds a new key to it".to_owned(),
        _ => format!("cannot write it: {error}"),
    };
    KeysetError {
        path: path.to_owned(),
        problem,
    }
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct KeysetJson {
    primary_key_id: u32,
    key: Vec<KeyJson>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct KeyJson {
    #[serde(skip_serializing_if = "Option::is_none")]
    key_data: Option<KeyDataJson>,
    status: String,
    key_id: u32,
    output_prefix_type: String,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct KeyDataJson {
    type_url: String,
    /// A [`StreamingKeyMessage`] in Base64.
    value: String,
    key_material_type: String,
}

/// Tink's message `AesGcmHkdfStreamingKey`.
#[derive(Message)]
struct StreamingKeyMessage {
    #[prost(uint32, tag = "1")]
    version: u32,
    #[prost(message, required, tag = "2")]
    params: StreamingParams,
    #[prost(bytes = "vec", tag = "3")]
    secret: Vec<u8>,
}

/// Tink's message `AesGcmHkdfStreamingParams`.
#[derive(PartialEq, Message)]
struct StreamingParams {
    #[prost(uint32, tag = "1")]
    segment: u32,
    #[prost(uint32, tag = "2")]
    key_len: u32,
    #[prost(int32, tag = "3")]
    hash: i32,
}

impl StreamingParams {
    const fn supported(segment: u32) -> Self {
        Self {
            segment,
            key_len: KEY_LEN as u32,
            hash: SHA256,
        }
    }
}

impl KeyDataJson {
    fn encode(secret: &[u8], segment: u32) -> Self {
        let params = StreamingParams::supported(segment);
        let message = StreamingKeyMessage {
            version: 0,
            params,
            secret: secret.to_vec(),
        };
        Self {
            type_url: TYPE_URL.to_owned(),
            value: BASE64_STANDARD.encode(message.encode_to_vec()),
            key_material_type: "SYMMETRIC".to_owned(),
        }
    }

    /// Returns the secret and the segment size; `None` for a key that is not supported.
    fn decode(&self) -> Option<(Vec<u8>, u32)> {
        let bytes = BASE64_STANDARD.decode(&self.value).ok()?;
        let key = StreamingKeyMessage::decode(&*bytes).ok()?;
        let segment = key.params.segment;
        let is_supported = self.type_url == TYPE_URL
            && key.version == 0
            && key.params == StreamingParams::supported(segment)
            && key.secret.len() >= KEY_LEN
            && (1 << 10..=1 << 20).contains(&segment);
        is_supported.then_some((key.secret, segment))
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn no_command_loses_a_key() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("keys.json");
        let first = Keyset::generate();
        first.create(&path).unwrap();
        let refused = Keyset::generate().create(&path).unwrap_err();
        assert!(refused.to_string().contains("the file exists"), "{refused}");
        fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
        std::thread::scope(|threads| {
            for _ in 0..8 {
                threads.spawn(|| Keyset::update(&path, Keyset::add_key).unwrap());
            }
        });
        let read = Keyset::read(&path).unwrap();
        assert_eq!(read.keys().len(), 9);
        assert_eq!(read.primary().secret, first.primary().secret);
        assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o640);
    }

    #[test]
    fn a_destroyed_key_stays_in_the_file_and_is_not_used() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("keys.json");
        Keyset::generate().create(&path).unwrap();
        let mut json: serde_json::Value =
            serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        let destroyed =
            serde_json::json!({"status": "DESTROYED", "keyId": 7, "outputPrefixType": "RAW"});
        json["key"].as_array_mut().unwrap().push(destroyed);
        fs::write(&path, json.to_string()).unwrap();
        assert!(!Keyset::update(&path, |keyset| keyset.promote(7)).unwrap());
        let written: serde_json::Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        assert_eq!(written, json);
        json["key"].as_array_mut().unwrap().reverse();
        assert!(
            Keyset::parse(&json.to_string())
                .unwrap_err()
                .contains("first key 7")
        );
    }

    #[test]
    fn a_wrong_file_is_refused_without_showing_its_content() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("keys.json");
        let problem = || Keyset::read(&path).unwrap_err().problem;
        assert!(problem().contains("no such file"));
        Keyset::generate().create(&path).unwrap();
        let good = fs::read_to_string(&path).unwrap();
        for (text, expected) in [
            ("\"topsecret\"".to_owned(), "line 1"),
            (
                good.replace("AesGcmHkdf", "AesCtrHmac"),
                "is not for AES-256-GCM",
            ),
            (good.replace(ENABLED, "DISABLED"), "primary key"),
        ] {
            fs::write(&path, text).unwrap();
            assert!(
                problem().contains(expected) && !problem().contains("topsecret"),
                "{}",
                problem()
            );
        }
        fs::write(&path, format!("\u{feff}{}", good.replace('\n', "\r\n"))).unwrap();
        Keyset::read(&path).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
        assert!(problem().contains("chmod"));
    }
}
