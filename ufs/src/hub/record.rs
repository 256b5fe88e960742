//! The records of a commit, as files that a cluster can cache. Pure.
//!
//! A commit has two records: its tree and its description. A reader has to find them without the
//! hub, so it cannot know their lengths. Each therefore begins in a file of fixed length, its head.
//!
//! | file | holds |
//! |---|---|
//! | `.git/tree`, `.git/description` | the record's length (8 bytes, big-endian), its SHA-256, its beginning, and zeros up to 16 KiB |
//! | `.git/tree.rest`, `.git/description.rest` | the bytes that the head has no room for, if there are any |
//!
//! No repository can have a directory `.git`, and no listing shows it. These names work below every
//! path of a revision, so a pin of any such path can cover the records.

use aws_lc_rs::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use bytes::{BufMut as _, Bytes};
use millpond_proto::FileVersion;

use crate::metadata::Metadata;

/// Length of a head.
pub(super) const HEAD_LEN: usize = 16 << 10;

/// Bytes of a head before the beginning of its record.
const HEADER_LEN: usize = 8 + SHA256_OUTPUT_LEN;

/// Bytes of a record that its head holds.
const ROOM: usize = HEAD_LEN - HEADER_LEN;

/// The beginning of each version of these files. It names their format.
const FORMAT: &str = "record-1";

/// The content of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Subject {
    Tree,
    Description,
}

/// One of the files of a commit's records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RecordFile {
    pub(super) subject: Subject,
    pub(super) is_rest: bool,
}

/// The bytes of a record, with their hash.
#[derive(Debug, Clone)]
pub(super) struct Record {
    pub(super) bytes: Bytes,
    hash: Bytes,
}

/// A head that was read.
#[derive(Debug)]
pub(super) struct Head {
    len: u64,
    hash: Bytes,
    beginning: Bytes,
}

/// The version of a head. That of a rest adds the hash of the record.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct HeadVersion(String);

impl RecordFile {
    const ALL: [Self; 4] = [
        Self::head(Subject::Tree),
        Self::rest(Subject::Tree),
        Self::head(Subject::Description),
        Self::rest(Subject::Description),
    ];

    pub(super) const fn head(subject: Subject) -> Self {
        Self {
            subject,
            is_rest: false,
        }
    }

    pub(super) const fn rest(subject: Subject) -> Self {
        Self {
            subject,
            is_rest: true,
        }
    }

    pub(super) const fn name(self) -> &'static str {
        match (self.subject, self.is_rest) {
            (Subject::Tree, false) => ".git/tree",
            (Subject::Tree, true) => ".git/tree.rest",
            (Subject::Description, false) => ".git/description",
            (Subject::Description, true) => ".git/description.rest",
        }
    }

    /// Returns the file that `path` names, and the part of `path` before its name.
    pub(super) fn at(path: &str) -> Option<(Self, &str)> {
        Self::ALL.into_iter().find_map(|file| {
            let dir = path.strip_suffix(file.name())?;
            (dir.is_empty() || dir.ends_with('/')).then_some((file, dir))
        })
    }
}

impl Record {
    pub(super) fn new(bytes: Bytes) -> Self {
        let hash = Bytes::copy_from_slice(digest(&SHA256, &bytes).as_ref());
        Self { bytes, hash }
    }

    /// Returns the content of its head.
    pub(super) fn head(&self) -> Bytes {
        let mut head = Vec::with_capacity(HEAD_LEN);
        head.put_u64(self.bytes.len() as u64);
        head.put_slice(&self.hash);
        head.put_slice(&self.bytes[..self.bytes.len().min(ROOM)]);
        head.resize(HEAD_LEN, 0);
        head.into()
    }

    /// Returns the attributes and the content of its rest; `None` if it needs none.
    pub(super) fn rest(&self, head: &HeadVersion) -> Option<(Metadata, Bytes)> {
        let metadata = head.rest(self.bytes.len() as u64, &self.hash)?;
        Some((metadata, self.bytes.slice(ROOM..)))
    }
}

impl Head {
    /// Returns `None` if `head` has the wrong length.
    pub(super) fn parse(head: &Bytes) -> Option<Self> {
        let len = u64::from_be_bytes(*head.first_chunk()?);
        (head.len() == HEAD_LEN).then(|| Self {
            len,
            hash: head.slice(8..HEADER_LEN),
            beginning: head.slice(HEADER_LEN..HEADER_LEN + len.min(ROOM as u64) as usize),
        })
    }

    /// Returns the attributes of its rest; `None` if it needs none.
    pub(super) fn rest(&self, version: &HeadVersion) -> Option<Metadata> {
        version.rest(self.len, &self.hash)
    }

    /// Returns the whole record; `None` if that does not have the hash which the head names.
    pub(super) fn join(&self, rest: &[u8]) -> Option<Record> {
        let record = Record::new([&self.beginning, rest].concat().into());
        (record.hash == self.hash).then_some(record)
    }
}

impl HeadVersion {
    /// Returns the version for `commit`. `source` names the repository, and the rights with which
    /// it is read: a mount without a token must not find what another has fetched with one.
    pub(super) fn new(subject: Subject, commit: &str, source: &str) -> Self {
        let source = format!("{}\n{source}", RecordFile::head(subject).name());
        let source = hex::encode(&digest(&SHA256, source.as_bytes()).as_ref()[..16]);
        Self(format!("{FORMAT}.{commit}.{source}"))
    }

    /// Returns the commit that the `version` of a head or rest names.
    pub(super) fn commit_in(version: &FileVersion) -> Option<&str> {
        let FileVersion::ETag(tag) = version else {
            return None;
        };
        let mut parts = tag.split('.');
        parts.next().filter(|format| *format == FORMAT)?;
        parts.next().filter(|it| super::place::is_hex(it, 40))
    }

    /// Returns the attributes of the head.
    pub(super) fn metadata(&self) -> Metadata {
        file(HEAD_LEN as u64, self.0.clone())
    }

    fn rest(&self, record_len: u64, hash: &[u8]) -> Option<Metadata> {
        let len = record_len.checked_sub(ROOM as u64).filter(|len| *len > 0)?;
        Some(file(len, format!("{}.{}", self.0, hex::encode(hash))))
    }
}

/// Reports whether `version` is that of the head with the version `head`, or of a rest of it.
pub(super) fn belongs_to(version: &FileVersion, head: &FileVersion) -> bool {
    matches!((version, head), (FileVersion::ETag(own), FileVersion::ETag(head)) if own.starts_with(&**head))
}

fn file(size: u64, version: String) -> Metadata {
    Metadata::file(size, Some(FileVersion::ETag(version.into())), None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_of_any_length_comes_back_from_its_files() {
        let version = HeadVersion::new(Subject::Tree, &"0".repeat(40), "org/m");
        for len in [0, 1, ROOM, ROOM + 1, 5 * HEAD_LEN] {
            let record = Record::new((0..len).map(|at| at as u8).collect());
            let head = Head::parse(&record.head()).unwrap();
            let (metadata, rest) = record.rest(&version).unzip();
            assert_eq!(head.rest(&version), metadata);
            assert_eq!(metadata.is_some(), len > ROOM);
            let rest = rest.unwrap_or_default();
            assert_eq!(head.join(&rest).unwrap().bytes, record.bytes);
            assert!(head.join(&[&rest[..], b"x"].concat()).is_none());
        }
    }
}
