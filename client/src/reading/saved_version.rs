//! The version that a handle reads, in a form from which another process opens it again.

use std::borrow::Cow;
use std::sync::Arc;

use millpond_proto::wire::query::PathAttr;
use millpond_proto::{FileId, FileVersion};
use serde::{Deserialize, Serialize};

use crate::attr::{Attr, FileKind};
use crate::error::ClientError;
use crate::reading::ReadService;
use crate::reading::file::FileHandle;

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

impl FileHandle {
    /// Describes the version that this handle reads, for [`FileSystem::reopen`](crate::FileSystem::reopen).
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
    pub(crate) async fn reopen(
        self: &Arc<Self>,
        saved: &SavedVersion<'_>,
    ) -> Result<Option<FileHandle>, ClientError> {
        let Some(target) = self.cluster.find_target(&saved.path).await? else {
            return Ok(None);
        };
        let [mtime, atime, ctime] = saved.times.map(|time| time.and_then(PathAttr::unpack_time));
        let attr = Attr {
            kind: FileKind::File,
            size: saved.size,
            mtime,
            atime,
            ctime,
            mode: saved.mode,
            uid: saved.uid,
            gid: saved.gid,
            nlink: saved.nlink,
            version: Some(FileVersion::clone(&saved.version)),
            file_id: Some(saved.id),
            mount: Some(target.mount),
            ufs_uri: target.ufs.object_uri(&target.below).into(),
        };
        self.open_target(&target, Arc::new(attr)).map(Some)
    }
}
