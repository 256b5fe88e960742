//! The version that a handle reads, in a form from which another process opens it again.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use millpond_net::clock::{self, Age as _, BootTime};
use millpond_proto::wire::query::PathAttr;
use millpond_proto::{FileId, FileVersion, compiled_once};
use millpond_ufs::{EntryKind, Metadata};
use serde::{Deserialize, Deserializer, Serialize};

use crate::attr::Attr;
use crate::error::ClientError;
use crate::reading::ReadService;
use crate::reading::file::FileHandle;
use crate::records::read_if_there;

/// One version of one file, with its attributes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SavedVersion<'a> {
    path: Cow<'a, str>,
    version: Cow<'a, FileVersion>,
    id: FileId,
    size: u64,
    /// Modification, access and change time.
    times: [Option<(i64, u32)>; 3],
    mode: Option<u32>,
    uid: Option<u32>,
    gid: Option<u32>,
    nlink: Option<u32>,
}

/// The time at which a handle was opened, by a clock that all processes of a host share. It is the
/// last field of its record, because releases up to 0.7.0 neither write nor read it.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub struct SavedOpenTime(Option<Duration>);

impl SavedOpenTime {
    /// Returns the time of `file`, if there is one.
    pub fn of(file: Option<&FileHandle>) -> Self {
        Self::from_time(file.map(|file| *file.opened_at.lock()))
    }

    pub(crate) fn from_time(time: Option<Instant>) -> Self {
        Self(time.map(|time| BootTime::now().0.saturating_sub(time.age())))
    }

    /// Returns the time by the clock of this process.
    pub(crate) fn time(self) -> Option<Instant> {
        clock::now().checked_sub(BootTime::now().0.saturating_sub(self.0?))
    }

    /// Reports whether there is nothing to save.
    pub const fn is_none(&self) -> bool {
        self.0.is_none()
    }

    /// Gives the time to `file`, which was opened again, so that renames since then still concern it.
    pub fn restore(self, mut file: FileHandle) -> FileHandle {
        if let Some(opened_at) = self.time() {
            *file.opened_at.get_mut() = opened_at;
        }
        file
    }
}

impl<'de> Deserialize<'de> for SavedOpenTime {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        read_if_there(from).map(Self)
    }
}

impl FileHandle {
    /// Describes the version that this handle reads, for [`crate::ReadService::reopen`](crate::ReadService::reopen).
    pub fn saved_version(&self) -> SavedVersion<'_> {
        let (file, attr) = (self.source(), self.attr());
        SavedVersion {
            path: Cow::Borrowed(&file.path),
            version: Cow::Borrowed(&file.version),
            id: file.id,
            size: file.size,
            times: [attr.mtime, attr.atime, attr.ctime].map(|time| time.map(PathAttr::pack_time)),
            mode: attr.mode,
            uid: attr.uid,
            gid: attr.gid,
            nlink: attr.nlink,
        }
    }
}

impl ReadService {
    /// Opens the version `saved` without asking its store. Returns `None` if no mount holds its path any more.
    ///
    /// # Errors
    /// The error by which the store could not be opened.
    #[compiled_once]
    pub async fn reopen(
        self: &Arc<Self>,
        saved: &SavedVersion<'_>,
    ) -> Result<Option<FileHandle>, ClientError> {
        let Some(target) = self.cluster.find_target(&saved.path).await? else {
            return Ok(None);
        };
        let [mtime, atime, ctime] = saved.times.map(|time| time.and_then(PathAttr::unpack_time));
        let metadata = Metadata {
            kind: EntryKind::File,
            size: saved.size,
            mtime,
            atime,
            ctime,
            mode: saved.mode,
            uid: saved.uid,
            gid: saved.gid,
            nlink: saved.nlink,
            version: Some(FileVersion::clone(&saved.version)),
        };
        let attr = Attr {
            metadata,
            file_id: Some(saved.id),
            mount: Some(target.mount),
            ufs_uri: target.ufs.object_uri(&target.below).into(),
        };
        self.open_target(&target, Arc::new(attr)).map(Some)
    }
}
