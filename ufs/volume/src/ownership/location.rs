//! Tells a store from its copies, by what copying does not keep.
//!
//! A store has a *mark*: an object that is written once. In a bucket, its time is the same through
//! all endpoints, and later in a copy. In a directory, its inode and its time of birth are the same
//! at all mount points and after a rename.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use millpond_proto::{ErrorKind, Refusal};
use millpond_ufs::environment::host_name;
use millpond_ufs::error::if_found;
use millpond_ufs::{Scheme, Ufs, UfsUri};
use serde::{Deserialize, Serialize};

use crate::database::{blocking, pack_time};
use crate::descriptor::local_directory;
use crate::failure::{Failure, Result};
use crate::format::put_new;

const MARK: &str = "store-mark";

const MARK_TEXT: &str =
    "Millpond tells this store from its copies by this object. Leave it alone.\n";

const SECOND: i64 = 1_000_000_000;

/// One way to a store. The table `stores` has it as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Location {
    pub(super) uri: String,
    /// The time at which the mark was made, if the store tells it.
    marked: Option<i64>,
    directory: Option<Directory>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Directory {
    host: String,
    /// Of the directory and of its mark.
    inodes: [u64; 2],
    /// A snapshot has another one. NFS and FUSE have none.
    file_system: Option<u64>,
}

impl Location {
    /// Returns `None` if `store` has no mark.
    pub(super) async fn find(store: &dyn Ufs) -> Result<Option<Self>> {
        let Some(mark) = if_found(store.stat(MARK).await)? else {
            return Ok(None);
        };
        let uri = match UfsUri::parse(store.uri()) {
            // The account is optional in these.
            Ok(uri) if uri.scheme() == Scheme::Azure => {
                format!("az://{}/{}", uri.authority(), uri.root())
            }
            _ => store.uri().to_owned(),
        };
        if let Some(dir) = local_directory(&uri) {
            let unreadable =
                |error| Failure::new(ErrorKind::Unavailable, format!("{MARK}: {error}"));
            return blocking(move || Self::of_directory(uri, &dir).map(Some).map_err(unreadable))
                .await;
        }
        let unit = if counts_seconds(store) { SECOND } else { 1 };
        Ok(Some(Self {
            uri,
            marked: mark.mtime.map(|time| pack_time(time) / unit * unit),
            directory: None,
        }))
    }

    /// Does the same as [`find`](Self::find), but first makes the mark if there is none.
    pub(super) async fn mark(store: &dyn Ufs) -> Result<Self> {
        if Self::find(store).await?.is_none() {
            match put_new(store, MARK, MARK_TEXT.to_owned()).await {
                Err(Failure::Store(error)) if error.refusal() == Some(Refusal::Exists) => {}
                made => made?,
            }
        }
        if counts_seconds(store) {
            // So no later copy has the same time.
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        Self::find(store).await?.ok_or_else(Failure::not_found)
    }

    fn of_directory(uri: String, dir: &Path) -> io::Result<Self> {
        let mark = fs::metadata(dir.join(MARK))?;
        Ok(Self {
            uri,
            marked: mark.created().ok().map(pack_time).filter(|time| *time != 0),
            directory: Some(Directory {
                host: host_name(),
                inodes: [fs::metadata(dir)?.ino(), mark.ino()],
                file_system: Some(rustix::fs::statvfs(dir)?.f_fsid).filter(|id| *id != 0),
            }),
        })
    }

    /// Reports whether both lead to the same objects.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        agree(self.marked, other.marked)
            && match (&self.directory, &other.directory) {
                // Some file systems number their inodes anew each time that they are mounted.
                (Some(a), Some(b)) if self.uri == other.uri => {
                    a.inodes == b.inodes || a.host == b.host
                }
                (Some(a), Some(b)) => a.inodes == b.inodes && agree(a.file_system, b.file_system),
                _ => self.uri == other.uri,
            }
    }
}

fn agree<T: PartialEq>(a: Option<T>, b: Option<T>) -> bool {
    a.zip(b).is_none_or(|(a, b)| a == b)
}

/// Reports whether `store` tells times in HTTP headers, which have whole seconds.
fn counts_seconds(store: &dyn Ufs) -> bool {
    UfsUri::parse(store.uri())
        .is_ok_and(|uri| matches!(uri.scheme(), Scheme::S3 | Scheme::Gcs | Scheme::Azure))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_known_from_other_hosts_and_mount_points_and_its_copies_are_not() {
        let at = |uri: &str, host: &str, inode, marked, file_system| Location {
            uri: uri.to_owned(),
            marked,
            directory: Some(Directory {
                host: host.to_owned(),
                inodes: [2, inode],
                file_system,
            }),
        };
        let original = at("/s", "a", 7, Some(1), Some(1));
        for (case, other, is_same) in [
            ("container", at("/data", "b", 7, Some(1), Some(1)), true),
            ("NFS", at("/net/s", "b", 7, None, None), true),
            ("new device", at("/s", "a", 7, Some(1), Some(2)), true),
            ("copy in place", at("/s", "a", 7, Some(2), Some(1)), false),
            ("copy on NFS", at("/s", "b", 8, None, None), false),
            ("snapshot", at("/snap", "a", 7, Some(1), Some(2)), false),
        ] {
            assert_eq!(other.is_same(&original), is_same, "{case}");
        }
    }
}
