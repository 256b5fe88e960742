//! Lets a draft go on over the version that a rename or a change of attributes has made of its base.
//!
//! Another writer may have come between, and its version can have the same length. So the new
//! version becomes the base only with proof that it has the same bytes. Otherwise the draft keeps
//! the old one, as it does when its file is replaced.

use millpond_proto::FileVersion;
use millpond_ufs::object_call::{ObjectAnswer, ObjectCall};

use crate::reading::file::FileHandle;

/// A version that this client has had the store make of a base version.
#[derive(Debug, Clone)]
pub(super) struct BaseCopy {
    base: FileVersion,
    /// `None` if the store has moved the file, and not told its version.
    copy: Option<FileVersion>,
}

impl BaseCopy {
    /// Returns the proof that `new` is a copy of `base`, if the store has made it of `old`, and that
    /// has the same bytes.
    pub(super) async fn of(
        base: &FileHandle,
        old: &FileVersion,
        new: Option<&FileVersion>,
    ) -> Option<Self> {
        let version = &base.source().version;
        let is_base = has_same_content(version, old)
            || former_version(base, old).await.as_ref() == Some(version);
        is_base.then(|| Self {
            base: version.clone(),
            copy: new.cloned(),
        })
    }
}

/// Reports whether `stored` has the same bytes as `base`, of which `copied` may tell.
pub(super) async fn has_same_bytes(
    base: &FileHandle,
    copied: Option<Box<BaseCopy>>,
    stored: &FileHandle,
) -> bool {
    if base.attr().size != stored.attr().size {
        return false;
    }
    let (old, new) = (&base.source().version, &stored.source().version);
    let copied = copied.filter(|it| it.base == *old);
    let is_proven = |version: &FileVersion| {
        let is_copy = |it: &BaseCopy| match &it.copy {
            Some(copy) => copy == version,
            None => !matches!(version, FileVersion::Local { .. }),
        };
        has_same_content(old, version) || copied.as_deref().is_some_and(is_copy)
    };
    match base.attr().inode() {
        Some(_) => old == new,
        None => {
            base.attr().size == 0
                || is_proven(new)
                || former_version(stored, new)
                    .await
                    .is_some_and(|it| is_proven(&it))
        }
    }
}

/// Reports whether two versions of equal length have the same bytes by their own evidence.
fn has_same_content(one: &FileVersion, other: &FileVersion) -> bool {
    // The time of change of a local file also follows its names and attributes.
    let written = |version: &FileVersion| match version {
        FileVersion::Local { mtime_ns, ino, .. } => Some((*mtime_ns, *ino)),
        _ => None,
    };
    one == other || written(one).is_some_and(|it| Some(it) == written(other))
}

/// Returns the version of which a change of attributes, or the shipping of write-back, has made
/// `version` at the path of `file`.
async fn former_version(file: &FileHandle, version: &FileVersion) -> Option<FileVersion> {
    let (source, call) = (file.source(), ObjectCall::FormerVersion(version.clone()));
    match source.ufs.object_call(&source.below, &call).await {
        Ok(ObjectAnswer::FormerVersion(former)) => Some(former),
        _ => None,
    }
}
