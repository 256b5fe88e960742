//! The object of a snapshot, in version 1: a CSV file in frames of zstd, with an index.
//!
//! | part | content |
//! |---|---|
//! | header | a frame with the names of the columns |
//! | frame | 256 [rows](crate::row), in the order of their keys |
//! | page | follows 256 frames, and has a [`Part`] for each |
//! | root | comes last: the version, a [`Root`], the hash of both, the length of all and [`MAGIC`] |
//!
//! Pages and root are postcard in skippable frames, so any decoder of zstd yields the CSV file. The
//! hash of the root is the snapshot's id, and so covers all rows.

mod writer;

use std::fmt;
use std::ops::Range;

use serde::{Deserialize, Serialize};

pub(crate) use self::writer::SnapshotWriter;
use crate::row::{RowKey, key_of};

/// The version of the format that this release writes.
const VERSION: u32 = 1;

/// The last bytes of the object.
const MAGIC: &[u8; 8] = b"MPSNAPSH";

/// Bytes of the root's length and [`MAGIC`].
const TRAILER_LEN: usize = 4 + MAGIC.len();

/// Most bytes of a root.
const MAX_ROOT_LEN: u64 = 64 << 20;

/// Most bytes of a page, and of a frame or its text.
const MAX_PART_LEN: u64 = 4 << 20;

/// The first half of the BLAKE3 of some bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hash([u8; 16]);

/// The entry of a frame or page in the index.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Part {
    /// The path of its first row.
    pub(crate) first: String,
    offset: u64,
    len: u32,
    hash: Hash,
}

/// The facts about a whole snapshot.
#[derive(Debug, Default, Clone, Serialize, Deserialize)]
pub(crate) struct Root {
    /// Canonical URI of the data set.
    pub(crate) source: String,
    pub(crate) files: u64,
    pub(crate) directories: u64,
    /// Sum of the sizes of the files.
    pub(crate) bytes: u64,
    /// True if the bucket kept old versions when the snapshot was made.
    pub(crate) keeps_versions: bool,
    /// True if the store itself has told all sizes. Otherwise reads check them.
    pub(crate) has_true_sizes: bool,
    pub(crate) pages: Vec<Part>,
}

/// The reason why bytes are not the expected part of a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Damage {
    #[error("the snapshot is damaged: its end is missing")]
    NoRoot,
    #[error("the snapshot is damaged: a part of it has the wrong checksum")]
    WrongHash,
    #[error("the snapshot is damaged: a part of it cannot be decoded")]
    Undecodable,
    #[error("the snapshot has version {0} of the format, which needs a later release of Millpond")]
    LaterVersion(u32),
}

impl Hash {
    fn of(bytes: &[u8]) -> Self {
        let mut half = [0; 16];
        half.copy_from_slice(&blake3::hash(bytes).as_bytes()[..16]);
        Self(half)
    }

    /// Parses 32 hexadecimal digits.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut bytes = [0; 16];
        hex::decode_to_slice(text, &mut bytes).ok()?;
        Some(Self(bytes))
    }
}

impl fmt::Display for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl Part {
    /// Returns its bytes' place in an object of `size` bytes.
    pub(crate) fn range(&self, size: u64) -> Result<Range<u64>, Damage> {
        let len = u64::from(self.len);
        let fits = len <= MAX_PART_LEN && self.offset <= size && len <= size - self.offset;
        fits.then(|| self.offset..self.offset + len)
            .ok_or(Damage::NoRoot)
    }

    /// Returns the entries of the page that has these `bytes`.
    pub(crate) fn decode_page(&self, bytes: &[u8]) -> Result<Vec<Self>, Damage> {
        self.check(bytes)?;
        postcard::from_bytes(bytes).map_err(|_| Damage::Undecodable)
    }

    /// Returns the lines of the frame that has these `bytes`.
    pub(crate) fn decode_frame(&self, bytes: &[u8]) -> Result<String, Damage> {
        self.check(bytes)?;
        let len = zstd::zstd_safe::get_frame_content_size(bytes)
            .ok()
            .flatten();
        let len = len.filter(|len| *len <= MAX_PART_LEN);
        let text = len.and_then(|len| zstd::bulk::decompress(bytes, len as usize).ok());
        let text = text.and_then(|text| String::from_utf8(text).ok());
        text.ok_or(Damage::Undecodable)
    }

    fn check(&self, bytes: &[u8]) -> Result<(), Damage> {
        match Hash::of(bytes) == self.hash {
            true => Ok(()),
            false => Err(Damage::WrongHash),
        }
    }
}

/// Returns the position in `index` of the part in which the rows from `key` on begin.
pub(crate) fn part_with(index: &[Part], key: RowKey<'_>) -> usize {
    let later = index.partition_point(|part| key_of(&part.first) <= key);
    later.saturating_sub(1)
}

impl Root {
    /// Returns the length of the root, from the `tail` of an object of `size` bytes.
    pub(crate) fn len_in(tail: &[u8], size: u64) -> Result<u64, Damage> {
        let len = tail.strip_suffix(MAGIC).and_then(<[u8]>::last_chunk);
        let len = len.map(|len| u64::from(u32::from_le_bytes(*len)));
        len.filter(|len| *len <= size.min(MAX_ROOT_LEN))
            .ok_or(Damage::NoRoot)
    }

    /// Returns the root with these `bytes`, and the snapshot's id.
    pub(crate) fn decode(bytes: &[u8]) -> Result<(Self, Hash), Damage> {
        let (version, rest) = bytes.split_first_chunk().ok_or(Damage::NoRoot)?;
        let version = u32::from_le_bytes(*version);
        if version != VERSION {
            return Err(Damage::LaterVersion(version));
        }
        let ((root, hash), _): ((Self, Hash), _) =
            postcard::take_from_bytes(rest).map_err(|_| Damage::Undecodable)?;
        // A mount that names no id has nothing else to compare the root with.
        let hashed = bytes.len().saturating_sub(size_of::<Hash>() + TRAILER_LEN);
        match Hash::of(&bytes[..hashed]) == hash {
            true => Ok((root, hash)),
            false => Err(Damage::WrongHash),
        }
    }

    /// Returns its bytes, and the snapshot's id, which follows the root in them.
    fn encode(&self) -> std::io::Result<(Vec<u8>, Hash)> {
        let mut bytes = VERSION.to_le_bytes().to_vec();
        postcard::to_extend(self, &mut bytes).map_err(std::io::Error::other)?;
        let id = Hash::of(&bytes);
        bytes.extend(id.0);
        bytes.extend(((bytes.len() + TRAILER_LEN) as u32).to_le_bytes());
        bytes.extend(MAGIC);
        Ok((bytes, id))
    }
}

/// Decodes `bytes` as each part of a snapshot, as if their hash were right. Nothing may panic.
#[cfg(any(test, fuzzing))]
#[cfg_attr(
    not(fuzzing),
    expect(unreachable_pub, reason = "only the fuzzer needs it")
)]
pub fn check_untrusted(bytes: &[u8]) {
    let size = bytes.len() as u64;
    if let Ok(len) = Root::len_in(bytes, size) {
        let _ = Root::decode(&bytes[(size - len) as usize..]);
    }
    let part = Part {
        first: String::new(),
        offset: 0,
        len: 0,
        hash: Hash::of(bytes),
    };
    let index = part.decode_page(bytes).unwrap_or_default();
    if let Some(found) = index.get(part_with(&index, ("a", "b"))) {
        assert!(!found.range(size).is_ok_and(|range| range.end > size));
    }
    let text = part.decode_frame(bytes);
    let text = text.unwrap_or_else(|_| String::from_utf8_lossy(bytes).into_owned());
    for line in text.lines() {
        let path = crate::row::path_in(line);
        assert!(crate::row::Row::parse_line(line).is_none_or(|row| row.path == path));
    }
}
