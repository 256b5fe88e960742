//! The ETags of encoded files: those of their objects, followed by `-1`.
//!
//! S3 programs take an ETag without a hyphen for the MD5 of the content, and report damage if it
//! differs. The store's ETag is the MD5 of the encoded bytes.

use millpond_proto::FileVersion;

use crate::metadata::Metadata;
use crate::write::Condition;

/// Returns the metadata of a file of `size` bytes whose object has the metadata `stored`.
pub(super) fn shown_metadata(stored: Metadata, size: u64) -> Metadata {
    let version = stored.version.as_ref().map(shown_version);
    Metadata {
        size,
        version,
        ..stored
    }
}

/// Returns the version of a file whose object has `version`.
pub(super) fn shown_version(version: &FileVersion) -> FileVersion {
    replace_end(version, "\"", "-1\"")
}

/// Returns the version of the object behind a file in `version`.
pub(super) fn stored_version(version: &FileVersion) -> FileVersion {
    replace_end(version, "-1\"", "\"")
}

/// Converts a condition on a file to the one on its object.
pub(super) fn stored_condition(condition: &Condition) -> Condition {
    match condition {
        Condition::Version(version) => Condition::Version(stored_version(version)),
        other => other.clone(),
    }
}

fn replace_end(version: &FileVersion, old: &str, new: &str) -> FileVersion {
    let mut replaced = version.clone();
    // The version id `null` ends with an ETag, too.
    if let FileVersion::ETag(text) | FileVersion::Id(text) = &mut replaced
        && let Some(start) = text.strip_suffix(old)
    {
        *text = format!("{start}{new}").into();
    }
    replaced
}

/// The version of every file whose size could not be read.
// Its size is a guess. When the missing key arrives, readers must not get a file of that size.
const UNREADABLE: &str = "\"unreadable\"";

/// Returns the metadata of a file whose object, with the metadata `stored`, cannot be decoded.
pub(super) fn unreadable_metadata(stored: Metadata) -> Metadata {
    let version = Some(FileVersion::ETag(UNREADABLE.into()));
    Metadata {
        size: stored.size.max(1),
        version,
        ..stored
    }
}

/// Reports whether `version` comes from [`unreadable_metadata`].
pub(super) fn is_unreadable(version: &FileVersion) -> bool {
    matches!(version, FileVersion::ETag(etag) if &**etag == UNREADABLE)
}
