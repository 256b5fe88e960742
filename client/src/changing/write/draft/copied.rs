//! Lets a draft go on over the version that a rename or a change of attributes has made of its base.
//!
//! Another writer may have come between, and its version can have the same length. So the new
//! version becomes the base only with proof that it has the same bytes. Otherwise the draft keeps
//! the old one, as it does when its file is replaced.

use millpond_proto::FileVersion;
use millpond_ufs::object_call::{ObjectAnswer, ObjectCall};

use crate::reading::file::FileHandle;

use super::Draft;

/// A version that this client has had the store make of a base version.
#[derive(Debug, Clone)]
pub(super) struct BaseCopy {
    base: FileVersion,
    /// `None` if the store has moved the file, and not told its version.
    copy: Option<FileVersion>,
}

impl Draft {
    /// Records that the store has made the version `new` of the version `old` at the draft's path.
    pub(crate) async fn note_copy(&self, old: &FileVersion, new: Option<&FileVersion>) {
        let Some(base) = self.state().base.clone() else {
            return;
        };
        let version = &base.source().version;
        if has_same_content(version, old)
            || former_version(&base, old).await.as_ref() == Some(version)
        {
            self.state().base_copy = Some(Box::new(BaseCopy {
                base: version.clone(),
                copy: new.cloned(),
            }));
        }
    }

    /// Makes the version at the draft's path its base, if it has the same bytes. The caller has
    /// locked the draft.
    pub(crate) async fn rebase_at_path(&self) {
        let Some(path) = self.path() else { return };
        let reading = &self.service.reading;
        match reading.open_file(&path).await {
            Ok((file, attr)) => self.update_base(reading.handle(file, attr)).await,
            // The next read from the base version reports this.
            Err(error) => {
                tracing::debug!(path, %error, "a file is missing at its path after a change of its names")
            }
        }
    }

    /// Makes `stored` the base version, if it has the same bytes. The caller has locked the draft.
    pub(crate) async fn update_base(&self, stored: FileHandle) {
        let (base, copied) = {
            let mut state = self.state();
            (state.base.clone(), state.base_copy.take())
        };
        let Some(base) = base.filter(|base| base.attr().size == stored.attr().size) else {
            return;
        };
        let (old, new) = (&base.source().version, &stored.source().version);
        let copied = copied.filter(|it| it.base == *old);
        let is_proven = |version: &FileVersion| {
            let is_copy = |it: &BaseCopy| match &it.copy {
                Some(copy) => copy == version,
                None => !matches!(version, FileVersion::Local { .. }),
            };
            has_same_content(old, version) || copied.as_deref().is_some_and(is_copy)
        };
        let has_same_bytes = match self.inode() {
            Some(_) => old == new,
            None => {
                base.attr().size == 0
                    || is_proven(new)
                    || former_version(&stored, new)
                        .await
                        .is_some_and(|it| is_proven(&it))
            }
        };
        if has_same_bytes {
            let mut state = self.state();
            state.shown = stored.attr().clone();
            state.base = Some(stored.into());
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
