//! A file or directory of a snapshot, and its line `path,size,etag,mtime`.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::time::SystemTime;

use millpond_proto::FileVersion;
use millpond_ufs::Metadata;
use millpond_ufs::name::find_fault;

/// The first line of a snapshot.
pub(crate) const HEADER: &str = "path,size,etag,mtime\n";

/// Most bytes of a path. S3 allows 1,024 bytes, and Azure as many characters.
pub(crate) const MAX_PATH_LEN: usize = 4096;

/// Most names in a path: as many as a key of S3 has room for. Each has a row with its whole path.
pub(crate) const MAX_DEPTH: usize = 512;

/// Most bytes of an ETag.
const MAX_ETAG_LEN: usize = 256;

/// The beginning of the names of Millpond's own objects, which no snapshot has.
const OWN_PREFIX: &str = ".millpond-";

/// The place of a row in a snapshot: its directory, and then its name. The name of a subdirectory
/// ends in a slash, as object stores sort it.
pub(crate) type RowKey<'a> = (&'a str, &'a str);

/// A file or a directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Row {
    /// Relative to the data set. That of a directory ends in a slash.
    pub(crate) path: String,
    pub(crate) size: u64,
    /// Without quotes. Empty for a directory.
    pub(crate) etag: String,
    pub(crate) mtime: Option<SystemTime>,
}

impl Row {
    pub(crate) const fn directory(path: String) -> Self {
        Self {
            path,
            size: 0,
            etag: String::new(),
            mtime: None,
        }
    }

    /// Returns the row of the file that a store describes so, or `None` if it has no usable ETag.
    pub(crate) fn of_file(path: String, metadata: &Metadata) -> Option<Self> {
        let Some(FileVersion::ETag(etag)) = &metadata.version else {
            return None;
        };
        Some(Self {
            path,
            size: metadata.size,
            etag: bare_etag(etag)?.to_owned(),
            mtime: metadata.mtime,
        })
    }

    pub(crate) fn is_directory(&self) -> bool {
        self.path.ends_with('/')
    }

    pub(crate) fn key(&self) -> RowKey<'_> {
        key_of(&self.path)
    }

    /// Returns the version as its store names it.
    pub(crate) fn version(&self) -> FileVersion {
        FileVersion::ETag(format!("\"{}\"", self.etag).into())
    }

    /// Returns its attributes. Without a time of its own it has that of the snapshot, `created`.
    pub(crate) fn metadata(&self, created: Option<SystemTime>) -> Metadata {
        let mtime = self.mtime.or(created);
        match self.is_directory() {
            true => Metadata {
                mtime,
                ..Metadata::directory()
            },
            false => Metadata::file(self.size, Some(self.version()), mtime),
        }
    }

    /// Appends its line to `text`.
    pub(crate) fn write_line(&self, text: &mut String) {
        let _ = write!(text, "{},{},{},", quoted(&self.path), self.size, self.etag);
        if let Some(mtime) = self.mtime.filter(|time| *time >= SystemTime::UNIX_EPOCH) {
            let _ = write!(text, "{}", humantime::format_rfc3339_millis(mtime));
        }
        text.push('\n');
    }

    /// Parses a line that [`write_line`](Self::write_line) has made, without its end.
    pub(crate) fn parse_line(line: &str) -> Option<Self> {
        let mut fields = line.rsplitn(4, ',');
        let mtime = match fields.next()? {
            "" => None,
            text => Some(humantime::parse_rfc3339(text).ok()?),
        };
        let row = Self {
            etag: fields.next()?.to_owned(),
            size: fields.next()?.parse().ok()?,
            path: unquoted(fields.next()?).into_owned(),
            mtime,
        };
        let name = row.key().1.trim_end_matches('/');
        find_fault(name).is_none().then_some(row)
    }
}

/// Returns the place of the row with this `path`.
pub(crate) fn key_of(path: &str) -> RowKey<'_> {
    match path.strip_suffix('/').unwrap_or(path).rfind('/') {
        Some(slash) => (&path[..slash], &path[slash + 1..]),
        None => ("", path),
    }
}

/// Returns the path in `line`, without parsing the rest.
pub(crate) fn path_in(line: &str) -> Cow<'_, str> {
    unquoted(line.rsplitn(4, ',').last().unwrap_or_default())
}

/// Returns `path` as a field of CSV.
pub(crate) fn quoted(path: &str) -> Cow<'_, str> {
    match path.contains([',', '"']) {
        true => format!("\"{}\"", path.replace('"', "\"\"")).into(),
        false => path.into(),
    }
}

/// Undoes [`quoted`].
pub(crate) fn unquoted(field: &str) -> Cow<'_, str> {
    match field.strip_prefix('"').and_then(|it| it.strip_suffix('"')) {
        Some(inner) => inner.replace("\"\"", "\"").into(),
        None => field.into(),
    }
}

/// Returns `etag` without its quotes, or `None` if it is not one of an object store.
pub(crate) fn bare_etag(etag: &str) -> Option<&str> {
    let bare = etag.trim_matches('"');
    let is_plain = |byte: u8| byte.is_ascii_graphic() && !matches!(byte, b'"' | b',');
    ((1..=MAX_ETAG_LEN).contains(&bare.len()) && bare.bytes().all(is_plain)).then_some(bare)
}

/// Returns the first name in `path` that no snapshot can have, with its position.
pub(crate) fn hidden_name(path: &str) -> Option<(usize, &str)> {
    let mut at = 0;
    for (depth, name) in (1..).zip(path.strip_suffix('/').unwrap_or(path).split('/')) {
        let is_beyond = depth > MAX_DEPTH || at + name.len() > MAX_PATH_LEN;
        if is_beyond || find_fault(name).is_some() || is_own_name(name) {
            return Some((at, name));
        }
        at += name.len() + 1;
    }
    None
}

/// Reports whether `name` is that of an object which Millpond keeps for itself.
pub(crate) fn is_own_name(name: &str) -> bool {
    name.starts_with(OWN_PREFIX)
}
