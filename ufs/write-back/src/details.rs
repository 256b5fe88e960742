//! The attributes in a record.

use std::time::SystemTime;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use millpond_proto::wire::query::{decode, encode};
use millpond_proto::{ErrorKind, FileVersion};
use millpond_ufs::object_call::{ObjectHeaders, ObjectTags};
use millpond_ufs::{Abilities, AttributeChange, Attributes, EntryKind, Metadata};
use millpond_write_log::{Expected, Record, RecordState, WriteId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::ambient;
use crate::failure::{Failure, Result};

/// Longest details of a record. A file with more is written to the store at once.
const MAX_DETAILS: usize = 16 << 10;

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
        let now = Some(ambient::now());
        let metadata = Metadata {
            kind,
            mtime: now.filter(|_| kind != EntryKind::Directory),
            // Mounts make up the time of a directory without this count. 1 stands for any number.
            nlink: (abilities.local_files && kind == EntryKind::Directory).then_some(1),
            ..Metadata::directory()
        };
        let mut details = Self {
            attributes: Some(Attributes::default()),
            headers: attributes.headers.clone(),
            replaces: attributes.replaces,
            ..Self::of_stored(metadata)
        };
        if abilities.attributes {
            let attributes = Attributes {
                mtime: attributes.mtime.or(now),
                ..attributes.clone()
            };
            details.metadata = Metadata {
                mode: attributes
                    .mode
                    .or_else(|| (kind == EntryKind::Symlink).then_some(0o777)),
                uid: attributes.uid,
                gid: attributes.gid,
                mtime: attributes.mtime,
                atime: attributes.atime,
                ctime: now,
                ..details.metadata
            };
            details.attributes = Some(attributes);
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

    pub(crate) fn amend(&mut self, amendment: &Amendment) {
        amendment.apply(&mut self.metadata);
        if let Some(attributes) = &mut self.attributes {
            attributes.apply(&amendment.change);
        }
        if let Some(tags) = &amendment.tags {
            self.headers.get_or_insert_default().tags.clone_from(tags);
        }
    }

    pub(crate) fn of(record: &Record) -> Result<Self> {
        from_text(&record.details)
    }

    /// Returns the text for a record; `None` if it would be too long.
    pub(crate) fn to_text(&self) -> Option<String> {
        to_text(self)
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

/// The details of a record that changes attributes. They are stored like [`Details`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Amendment {
    pub(crate) change: AttributeChange,
    /// The tags that replace all old ones.
    pub(crate) tags: Option<ObjectTags>,
    at: SystemTime,
}

impl Amendment {
    pub(crate) fn new(change: AttributeChange, tags: Option<ObjectTags>) -> Self {
        let at = ambient::now();
        Self { change, tags, at }
    }

    pub(crate) fn of(record: &Record) -> Result<Self> {
        from_text(&record.details)
    }

    /// Returns the text for a record; `None` if it would be too long.
    pub(crate) fn to_text(&self) -> Option<String> {
        to_text(self)
    }

    pub(crate) fn apply(&self, metadata: &mut Metadata) {
        let change = &self.change;
        metadata.mode = change.mode.or(metadata.mode);
        metadata.uid = change.uid.or(metadata.uid);
        metadata.gid = change.gid.or(metadata.gid);
        metadata.mtime = change.mtime.or(metadata.mtime);
        metadata.atime = change.atime.or(metadata.atime);
        if !change.is_empty() {
            metadata.ctime = Some(self.at);
        }
    }
}

fn from_text<T: DeserializeOwned>(text: &str) -> Result<T> {
    let bytes = BASE64_STANDARD.decode(text);
    let bytes = bytes.map_err(|error| Failure::new(ErrorKind::Corrupt, error.to_string()))?;
    Ok(decode(&bytes)?)
}

fn to_text<T: Serialize>(value: &T) -> Option<String> {
    Some(BASE64_STANDARD.encode(encode(value).ok()?)).filter(|text| text.len() <= MAX_DETAILS)
}

/// Returns the version that the store has given to the file of `record`.
pub(crate) const fn stored_version(record: &Record) -> Option<&FileVersion> {
    match &record.state {
        RecordState::Shipped(Expected::Version(version)) => Some(version),
        _ => None,
    }
}

/// Returns what `record` leaves at its path. It must not be a change of attributes.
pub(crate) fn metadata_of(record: &Record) -> Result<Option<Metadata>> {
    Ok(match record.content() {
        Some(_) if record.is_direct => Some(Metadata {
            version: stored_version(record).cloned(),
            ..Details::of(record)?.metadata
        }),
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

/// Reports whether two versions have the same bytes. A new name or mode changes only the `ctime`.
pub(crate) fn is_same_content(one: &FileVersion, other: &FileVersion) -> bool {
    let content = |version: &FileVersion| match *version {
        FileVersion::Local { mtime_ns, ino, .. } => Some((mtime_ns, ino)),
        _ => None,
    };
    one == other || content(one).is_some() && content(one) == content(other)
}
