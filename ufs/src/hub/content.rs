//! The versions of the hub's files, and the check of their hashes.

use aws_lc_rs::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use millpond_proto::FileVersion;

use super::place::is_hex;
use crate::metadata::Metadata;

/// The version of a file of the hub. As a [`FileVersion`], it is the ETag `"HASH@COMMIT"`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HubVersion {
    /// The SHA-256 of a file in Git LFS, and otherwise the id of the Git blob.
    pub hash: String,
    /// The commit in which the file was found.
    pub commit: String,
}

/// Compares the bytes of a whole file with the hash that its version names.
pub struct ContentHasher {
    hasher: Context,
    expected: String,
    size: u64,
    position: u64,
}

impl HubVersion {
    /// Returns the version, or `None` if one of its parts is malformed.
    pub(super) fn new(hash: &str, commit: &str) -> Option<Self> {
        ((is_hex(hash, 40) || is_hex(hash, 64)) && is_hex(commit, 40)).then(|| Self {
            hash: hash.to_owned(),
            commit: commit.to_owned(),
        })
    }

    /// Returns the version of a file with `content`.
    pub(super) fn of(content: &[u8], commit: &str) -> Self {
        Self {
            hash: hex::encode(digest(&SHA256, content)),
            commit: commit.to_owned(),
        }
    }

    /// Returns the parts of `version`, or `None` if it is not one of the hub.
    pub fn parse(version: &FileVersion) -> Option<Self> {
        let FileVersion::ETag(tag) = version else {
            return None;
        };
        let (hash, commit) = tag.trim_matches('"').split_once('@')?;
        Self::new(hash, commit)
    }

    /// Returns the attributes of a file with this version and `size` bytes.
    pub(super) fn metadata(&self, size: u64) -> Metadata {
        let tag = format!("\"{}@{}\"", self.hash, self.commit);
        Metadata::file(size, Some(FileVersion::ETag(tag.into())), None)
    }

    /// Returns the id and the length of the Git blob that points to this file of `size` bytes, or
    /// `None` if the file is not in Git LFS.
    pub fn lfs_pointer(&self, size: u64) -> Option<(String, usize)> {
        let hash = Some(&self.hash).filter(|hash| hash.len() == 64)?;
        let pointer =
            format!("version https://git-lfs.github.com/spec/v1\noid sha256:{hash}\nsize {size}\n");
        let mut hasher = blob_hasher(pointer.len() as u64);
        hasher.update(pointer.as_bytes());
        Some((hex::encode(hasher.finish()), pointer.len()))
    }

    /// Begins the check of this file, which has `size` bytes.
    pub(super) fn hasher(self, size: u64) -> ContentHasher {
        ContentHasher {
            hasher: match self.hash.len() {
                64 => Context::new(&SHA256),
                _ => blob_hasher(size),
            },
            expected: self.hash,
            size,
            position: 0,
        }
    }
}

impl ContentHasher {
    /// Begins the check of a file of `size` bytes. Returns `None` if `version` names no hash.
    pub fn of(version: &FileVersion, size: u64) -> Option<Self> {
        Some(HubVersion::parse(version)?.hasher(size))
    }

    /// Returns the number of bytes that were added.
    pub const fn position(&self) -> u64 {
        self.position
    }

    /// Adds the next bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        self.hasher.update(bytes);
        self.position += bytes.len() as u64;
    }

    /// Reports whether the file has its hash. Returns `None` while bytes are missing.
    pub fn is_intact(&self) -> Option<bool> {
        let hash = || hex::encode(self.hasher.clone().finish());
        (self.position >= self.size).then(|| hash() == self.expected)
    }
}

millpond_proto::debug_fields!(ContentHasher { expected, position });

/// Returns the hasher for the content of a Git blob of `size` bytes.
fn blob_hasher(size: u64) -> Context {
    let mut hasher = Context::new(&SHA1_FOR_LEGACY_USE_ONLY);
    hasher.update(format!("blob {size}\0").as_bytes());
    hasher
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pointer_has_the_id_that_the_hub_lists() {
        // model.safetensors of sentence-transformers/all-MiniLM-L6-v2.
        let hash = "53aa51172d142c89d9012cce15ae4d6cc0ca6895895114379cacb4fab128d9db";
        let version = HubVersion::new(hash, &"0".repeat(40)).unwrap();
        let id = "d49eff1e4a6f0e3ba5069f21c6d20aad156dd2c9".to_owned();
        assert_eq!(version.lfs_pointer(90_868_376), Some((id, 133)));
    }
}
