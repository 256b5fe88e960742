//! The attributes in a record, and the write id that a shipped object carries.

use std::time::SystemTime;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use millpond_proto::wire::query::{decode, encode};
use millpond_proto::{ErrorKind, FileVersion};
use millpond_ufs::object_call::{ObjectCall, ObjectHeaders, ObjectInfo, WRITE_ID};
use millpond_ufs::{Abilities, Attributes, EntryKind, Metadata, Ufs};
use millpond_write_log::{Expected, Record, WriteId};
use serde::{Deserialize, Serialize};

use crate::failure::{Failure, Result};

/// Longest details of a record. A file with more is written to the store at once.
const MAX_DETAILS: usize = 16 << 10;

/// The extended attribute that takes the place of [`WRITE_ID`] in local directories.
pub(crate) const WRITE_ID_XATTR: &str = "user.millpond-write-id";

/// The part of a record that coordinators do not read. It is stored as postcard in Base64, so its
/// fields cannot change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Details {
    /// The result of `stat`, without size and version.
    pub(crate) metadata: Metadata,
    /// `None` if only the store has the attributes, with the source of a copy.
    pub(crate) attributes: Option<Attributes>,
    // The two fields that `Attributes` does not serialize.
    pub(crate) headers: Option<Box<ObjectHeaders>>,
    replaces: bool,
    /// The target of a link, or the new path of a renamed directory.
    pub(crate) target: Option<String>,
}

impl Details {
    /// Returns the details of a new entry in a store with `abilities`.
    pub(crate) fn new(kind: EntryKind, attributes: &Attributes, abilities: Abilities) -> Self {
        let now = Some(SystemTime::now());
        let metadata = Metadata {
            kind,
            mtime: now.filter(|_| kind != EntryKind::Directory),
            ..Metadata::directory()
        };
        let mut details = Self {
            attributes: Some(Attributes::default()),
            headers: attributes.headers.clone(),
            replaces: attributes.replaces,
            ..Self::of_stored(metadata)
        };
        if abilities.attributes {
            details.set_attributes(Attributes {
                mtime: attributes.mtime.or(now),
                ..attributes.clone()
            });
        }
        details
    }

    /// Returns the details of an entry that the store has.
    pub(crate) fn of_stored(metadata: Metadata) -> Self {
        Self {
            metadata: Metadata {
                version: None,
                ..metadata
            },
            attributes: None,
            headers: None,
            replaces: false,
            target: None,
        }
    }

    pub(crate) fn set_attributes(&mut self, attributes: Attributes) {
        let Attributes {
            mode,
            uid,
            gid,
            mtime,
            atime,
            ..
        } = attributes;
        self.metadata = Metadata {
            mode,
            uid,
            gid,
            mtime,
            atime,
            ctime: Some(SystemTime::now()),
            ..self.metadata.clone()
        };
        self.attributes = Some(attributes);
    }

    pub(crate) fn of(record: &Record) -> Result<Self> {
        let bytes = BASE64_STANDARD.decode(&record.details);
        Ok(decode(&bytes.map_err(|error| {
            Failure::new(ErrorKind::Corrupt, error.to_string())
        })?)?)
    }

    /// Returns the text for a record; `None` if it would be too long.
    pub(crate) fn to_text(&self) -> Option<String> {
        Some(BASE64_STANDARD.encode(encode(self).ok()?)).filter(|text| text.len() <= MAX_DETAILS)
    }

    /// Returns the result of `stat` for a file or link with this content.
    pub(crate) fn describe(self, id: WriteId, size: u64) -> Metadata {
        let version = (self.metadata.kind == EntryKind::File).then(|| id.version());
        Metadata {
            size,
            version,
            ..self.metadata
        }
    }

    /// Returns the attributes with which the entry is written to the store.
    pub(crate) fn to_attributes(&self) -> Attributes {
        Attributes {
            headers: self.headers.clone(),
            replaces: self.replaces,
            ..self.attributes.clone().unwrap_or_default()
        }
    }
}

/// Returns what `record` leaves at its path.
pub(crate) fn metadata_of(record: &Record) -> Result<Option<Metadata>> {
    Ok(match record.content() {
        Some(content) => Some(Details::of(record)?.describe(content.id, content.size)),
        None if record.change.is_removal() => None,
        None => Some(Details::of(record)?.metadata),
    })
}

/// Returns the state of a path at which the store has `metadata`.
pub(crate) fn state_of(metadata: Option<&Metadata>) -> Expected {
    metadata.map_or(Expected::Absent, |it| {
        it.version
            .clone()
            .map_or(Expected::Unversioned, Expected::Version)
    })
}

/// Adds the write id to the attributes of a file for `store`.
pub(crate) fn add_write_id(store: &dyn Ufs, attributes: &mut Attributes, id: WriteId) {
    if store.abilities().local_files {
        attributes
            .xattrs
            .insert(WRITE_ID_XATTR.to_owned(), stamp(id, attributes.mtime));
    } else {
        attributes
            .headers
            .get_or_insert_default()
            .user
            .insert(WRITE_ID.to_owned(), id.to_string());
    }
}

/// Returns the version of the object at `path` if it carries the write id `id`.
pub(crate) async fn version_with_id(
    store: &dyn Ufs,
    path: &str,
    id: WriteId,
) -> Result<Option<FileVersion>> {
    if store.abilities().local_files {
        let metadata = store.stat(path).await?;
        let found = store.attributes(path).await?.xattrs.remove(WRITE_ID_XATTR);
        return Ok(metadata
            .version
            .filter(|_| found == Some(stamp(id, metadata.mtime))));
    }
    let info = ObjectInfo::try_from(store.object_call(path, &ObjectCall::Describe(None)).await?)?;
    Ok(info
        .metadata
        .version
        .filter(|_| info.headers.user.get(WRITE_ID) == Some(&id.to_string())))
}

// A local file keeps its extended attributes when another program writes into it, but not its time.
fn stamp(id: WriteId, mtime: Option<SystemTime>) -> Bytes {
    let since = mtime.and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok());
    format!("{id} {}", since.unwrap_or_default().as_micros()).into()
}

/// Reports whether two versions have the same bytes. A new name or mode changes only the `ctime`.
pub(crate) fn is_same_content(one: &FileVersion, other: &FileVersion) -> bool {
    let content = |version: &FileVersion| match *version {
        FileVersion::Local { mtime_ns, ino, .. } => Some((mtime_ns, ino)),
        _ => None,
    };
    one == other || content(one).is_some() && content(one) == content(other)
}
