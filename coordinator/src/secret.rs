//! The secret that the coordinators of one group share.
//!
//! Two keys are derived from it (HKDF-SHA256, RFC 5869), each under its own label, so that neither reveals anything
//! about the other:
//! - the key that seals the log and its snapshots on disk;
//! - the key of the authority that signs the certificates which the coordinators show each other.
//!
//! Nodes and clients never see the secret.

use std::fs::OpenOptions;
use std::io::{self, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use anyhow::{anyhow, ensure};
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::hkdf::{HKDF_SHA256, KeyType, Prk, Salt};

/// Fewest characters of a secret. A generated one has 64, from 256 random bits.
pub const MIN_CHARS: usize = 32;

/// Largest number of bytes that are read from a secret's file.
const MAX_BYTES: u64 = 4096;

/// Name of the secret's file in the data directory, where `--secret-file` is not given.
const SECRET_FILE: &str = "group.secret";

/// The secret of a group of coordinators. Its `Debug` output does not show it.
#[derive(Clone)]
pub struct GroupSecret {
    key: Prk,
}

impl GroupSecret {
    /// Reads the secret in the file `path`.
    ///
    /// # Errors
    /// The file cannot be read, other users can read it, or its text is too short.
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        // `openssl` and editors end the file with a newline.
        Self::read_text(path).map(|text| Self::from_text(text.trim().as_bytes()))
    }

    /// Returns the secret that a file with `text` holds, or `None` if the text is too short.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        (text.chars().count() >= MIN_CHARS).then(|| Self::from_text(text.as_bytes()))
    }

    /// Returns the text of a new secret.
    pub fn generate_text() -> String {
        hex::encode(rand::random::<[u8; 32]>())
    }

    /// Returns the secret that an earlier release derived from the file `path`, if that differs: it took a byte order
    /// mark for a part of the text. Groups that were founded with such a file are opened with it, and change to the
    /// secret that [`read`](Self::read) returns. `None` means that the file has no such mark.
    ///
    /// # Errors
    /// As for [`read`](Self::read).
    pub(crate) fn read_with_byte_order_mark(path: &Path) -> anyhow::Result<Option<Self>> {
        let text = Self::read_text(path)?;
        // Read again, because decoding the text has removed the mark.
        let has_mark =
            std::fs::read(path).is_ok_and(|bytes| bytes.starts_with("\u{feff}".as_bytes()));
        let marked = || Self::from_text(format!("\u{feff}{}", text.trim_end()).as_bytes());
        Ok(has_mark.then(marked))
    }

    /// Reads the text of the file `path`, and checks its permissions and its length.
    fn read_text(path: &Path) -> anyhow::Result<String> {
        let failed = |error: io::Error| unusable(path, &error);
        let file = OpenOptions::new().read(true).open(path).map_err(failed)?;
        // The mode of the open file, not of the path, which may name another file by now.
        let mode = file.metadata().map_err(failed)?.permissions().mode() & 0o777;
        ensure!(
            mode & 0o077 == 0,
            "the group's secret in {} can be read by others (mode {mode:o}); chmod 600 it, and \
             make a new one if somebody may have seen it",
            path.display()
        );
        let mut bytes = Vec::new();
        // Limited, because a wrong path may name a device that never ends.
        file.take(MAX_BYTES)
            .read_to_end(&mut bytes)
            .map_err(failed)?;
        let text = millpond_proto::text::decode(&bytes).map_err(|error| failed(error.into()))?;
        ensure!(
            text.trim().chars().count() >= MIN_CHARS,
            "the group's secret in {} has fewer than {MIN_CHARS} characters; make one with: \
             openssl rand -hex 32",
            path.display()
        );
        Ok(text)
    }

    /// Reads the secret in the data directory `dir`. If there is none, creates one that only its owner can read.
    ///
    /// # Errors
    /// As for [`read`](Self::read).
    pub(crate) fn read_or_create(dir: &Path) -> anyhow::Result<Self> {
        let path = dir.join(SECRET_FILE);
        // The data directory is locked, so no other process can create the file after this check.
        if !path.exists() {
            let text = format!("{}\n", Self::generate_text());
            write_new_file(&path, &text).map_err(|error| unusable(&path, &error))?;
            tracing::info!(path = %path.display(), "new secret of the group of coordinators");
        }
        Self::read(&path)
    }

    /// Derives the master key from the characters of a secret.
    fn from_text(text: &[u8]) -> Self {
        Self {
            key: Salt::new(HKDF_SHA256, b"millpond coordinators").extract(text),
        }
    }

    /// Returns the key that seals data on disk.
    pub fn sealer(&self) -> Sealer {
        Sealer {
            key: Arc::new(LessSafeKey::new(UnboundKey::from(
                self.key
                    .expand(&[b"at rest"], &AES_256_GCM)
                    .unwrap_or_else(|_| unreachable!("the length is that of a key")),
            ))),
        }
    }

    /// Returns the seed of the key that signs the coordinators' own certificates.
    pub(crate) fn authority_seed(&self) -> [u8; 32] {
        let mut seed = [0; 32];
        self.key
            .expand(&[b"authority"], AuthoritySeed)
            .and_then(|okm| okm.fill(&mut seed))
            .unwrap_or_else(|_| unreachable!("32 bytes can be drawn from SHA-256"));
        seed
    }
}

/// Writes `text` to a temporary file and renames it to `path`: a crash leaves the whole secret or none.
fn write_new_file(path: &Path, text: &str) -> io::Result<()> {
    // The directory is not synced here. Opening the database does that, before anything is sealed with a new secret.
    millpond_disk::replace_private(path, |mut file| file.write_all(text.as_bytes()))
}

/// Returns the error for a secret's file that cannot be read or created.
fn unusable(path: &Path, error: &io::Error) -> anyhow::Error {
    anyhow!(
        "cannot use the group's secret in {}: {error}",
        path.display()
    )
}

/// The length of an Ed25519 seed, as HKDF wants to know it.
struct AuthoritySeed;

impl KeyType for AuthoritySeed {
    fn len(&self) -> usize {
        32
    }
}

millpond_proto::debug_fields!(GroupSecret {});

/// The key that seals values on disk: AES-256-GCM with a random nonce for each value. That is safe for 2³² values (NIST
/// SP 800-38D, 8.3), more than any log will have.
#[derive(Clone)]
pub struct Sealer {
    key: Arc<LessSafeKey>,
}

/// First byte of a sealed value. Earlier releases wrote plain JSON, which never begins with it.
const SEALED_MARK: u8 = 1;

impl Sealer {
    /// Encrypts `plain`. The result is the mark, the nonce and the ciphertext with its tag.
    pub fn seal(&self, plain: &[u8]) -> Vec<u8> {
        let nonce: [u8; NONCE_LEN] = rand::random();
        let mut body = plain.to_vec();
        self.key
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut body)
            .unwrap_or_else(|_| unreachable!("values are far shorter than 64 GiB"));
        let mut sealed = Vec::with_capacity(1 + NONCE_LEN + body.len());
        sealed.push(SEALED_MARK);
        sealed.extend_from_slice(&nonce);
        sealed.extend_from_slice(&body);
        sealed
    }

    /// Returns the value sealed with this key, if `stored` was sealed with `old`. `None` means that it needs no change,
    /// or that neither key opens it.
    pub(crate) fn reseal(&self, old: &Self, stored: &[u8]) -> Option<Vec<u8>> {
        match self.open(stored) {
            Some(_) => None,
            None => old.open(stored).map(|plain| self.seal(&plain)),
        }
    }

    /// Decrypts a stored value. A value of an earlier release, which did not encrypt, is returned as it is. `None`
    /// means that it was sealed with another secret, or is damaged.
    pub fn open(&self, stored: &[u8]) -> Option<Vec<u8>> {
        let Some((&SEALED_MARK, sealed)) = stored.split_first() else {
            return Some(stored.to_vec());
        };
        let (nonce, body) = sealed.split_at_checked(NONCE_LEN)?;
        let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
        let mut body = body.to_vec();
        let plain = self
            .key
            .open_in_place(nonce, Aad::empty(), &mut body)
            .ok()?;
        let len = plain.len();
        body.truncate(len);
        Some(body)
    }
}

millpond_proto::debug_fields!(Sealer {});

#[cfg(test)]
mod tests {
    use super::*;

    fn secret(text: &str) -> GroupSecret {
        GroupSecret::from_text(text.as_bytes())
    }

    #[test]
    fn only_the_same_secret_opens_sealed_data() {
        let sealed = secret("a").sealer().seal(b"{\"plain\":1}");
        assert!(!sealed.windows(5).any(|w| w == b"plain"));
        let open = |text: &str, bytes: &[u8]| secret(text).sealer().open(bytes);
        assert_eq!(open("a", &sealed).unwrap(), b"{\"plain\":1}");
        assert_eq!(open("b", &sealed), None);
        for at in 1..sealed.len() {
            let mut damaged = sealed.clone();
            damaged[at] ^= 1;
            assert_eq!(open("a", &damaged), None, "byte {at}");
        }
        assert_eq!(open("a", &sealed[..5]), None);
        let renewed = |old: &str| secret("c").sealer().reseal(&secret(old).sealer(), &sealed);
        assert_eq!(open("c", &renewed("a").unwrap()).unwrap(), b"{\"plain\":1}");
        assert_eq!((renewed("b"), renewed("c")), (None, None));
        assert_eq!(open("a", b"{}").unwrap(), b"{}", "of an earlier release");
    }

    #[test]
    fn each_secret_gives_one_authority_of_its_own() {
        assert_eq!(secret("a").authority_seed(), secret("a").authority_seed());
        assert_ne!(secret("a").authority_seed(), secret("b").authority_seed());
    }

    #[test]
    fn a_generated_secret_is_private_and_a_readable_or_short_one_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let drawn = GroupSecret::read_or_create(dir.path()).unwrap();
        let again = GroupSecret::read_or_create(dir.path()).unwrap();
        assert_eq!(drawn.authority_seed(), again.authority_seed());
        let path = dir.path().join(SECRET_FILE);
        let set_mode = |mode| {
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
        };
        assert_eq!(
            std::fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o600
        );
        set_mode(0o640);
        let error = GroupSecret::read(&path).unwrap_err();
        assert!(error.to_string().contains("chmod 600"), "{error}");
        set_mode(0o600);
        // An editor on Windows adds a byte order mark and a carriage return.
        let text = std::fs::read_to_string(&path).unwrap();
        std::fs::write(&path, format!("\u{feff}{}\r\n", text.trim())).unwrap();
        let copied = GroupSecret::read(&path).unwrap();
        assert_eq!(copied.authority_seed(), drawn.authority_seed());
        let marked = GroupSecret::read_with_byte_order_mark(&path)
            .unwrap()
            .unwrap();
        let released = secret(&format!("\u{feff}{}", text.trim()));
        assert_eq!(marked.authority_seed(), released.authority_seed());
        std::fs::write(&path, &text).unwrap();
        assert!(
            GroupSecret::read_with_byte_order_mark(&path)
                .unwrap()
                .is_none()
        );
        std::fs::write(&path, "short").unwrap();
        let error = GroupSecret::read(&path).unwrap_err();
        assert!(error.to_string().contains("fewer than 32"), "{error}");
        let missing = GroupSecret::read(&dir.path().join("none")).unwrap_err();
        assert!(missing.to_string().contains("No such file"), "{missing}");
    }
}
