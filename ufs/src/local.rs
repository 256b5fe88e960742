//! A directory of this machine.
//!
//! - Modes, owners, link counts, times and links are those of the inodes.
//! - The kernel resolves every path below the root (`openat2` with `RESOLVE_BENEATH`). A link that
//!   leads out of the root, an absolute one included, is `Denied`, even if the tree changes at the
//!   same time. `stat` describes a link itself, `read_link` returns its target wherever that is,
//!   and `read` follows it within the root.
//! - Pipes, sockets and devices are never opened; only their attributes are shown. Names that are
//!   not UTF-8 are hidden, with one warning for each directory.
//! - A listing is sorted by the bytes of the names. The names of a directory are read and sorted at
//!   once, so memory grows with their number. Their inodes are read page by page.
//! - A directory that is mounted on the root or takes its name becomes the root within 0.1 s, unless
//!   it is a mount of Millpond.
//!
//! # Writing
//!
//! - A file is written under a temporary name in its directory, which listings hide, and renamed
//!   when it is complete: readers find the old file or the new one. `unfinished_uploads` finds what
//!   a crash leaves behind.
//! - A file that replaces another one is flushed to the disk first, so a power failure leaves one
//!   of the two. Other new files and changed names survive a power failure only after `sync`:
//!   flushing each would make a tree of many small files a hundred times slower.
//! - In a process that [serves objects](crate::UfsContext::serves_objects), every change is flushed
//!   before it returns, data before name, and a file has no name at all until it is complete.
//!   A [cache node](crate::UfsContext::serves_clients) flushes in the same way.
//! - The new file is another inode. It gets the mode, owner and extended attributes of the old one
//!   unless others are given, as if the old file had been changed in place. Other names of the old
//!   inode keep the old content. Writing in place would show half-written files to readers, and
//!   leave them after a power failure.
//! - Names are changed by single system calls below the open directory. `rename` is atomic, for
//!   directories too.
//! - [`Condition::Version`] is checked right before the rename, under a lock on the directory that
//!   all Millpond processes take. It does not keep out other programs that write to the directory
//!   at the same moment.
//!
//! # Versions
//! The version is (mtime, ctime, inode). It is compared on the open descriptor before a read, and
//! after each piece of it before the piece is returned. The kernel stamps times with a coarse clock
//! (up to 10 ms), so a file that changed within the last 20 ms could change again without a new
//! version. `stat` waits until that time has passed, and a listing returns no version for such a
//! file. A file that this process wrote needs no wait: it has a modification time to the
//! nanosecond, and any later write gets one of the coarse clock, which differs. Two kinds of
//! changes are not detected: writes through a shared memory mapping between two flushes of its
//! pages, and changes within the resolution of a file system whose times are coarser than 20 ms.

mod attributes;
mod failure;
mod followed_dir;
mod fsync;
mod headers;
mod inode;
mod joining;
mod key_listing;
mod leftovers;
mod listing;
mod long_headers;
mod name_in_dir;
mod names;
mod reading;
mod root;
mod unfinished;
mod unfinished_scan;
mod unnamed;
mod upload;

use std::fs::File;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use millpond_proto::{ErrorKind, FileVersion, Refusal, SpecialFile};

use crate::context::UfsContext;
use crate::error::{UfsError, UfsOp};
use crate::held::HeldVersion;
use crate::local::root::{Role, Root};
use crate::local::upload::LocalUpload;
use crate::metadata::Metadata;
use crate::name::{self, UNFINISHED};
use crate::object_call::{ObjectAnswer, ObjectCall};
use crate::options::OptionSet;
use crate::ufs::{ByteStream, EntryStream, PathErrors, Ufs};
use crate::uri::{UfsUri, encode_path};
use crate::write::{
    Abilities, AttributeChange, Attributes, Condition, PartRules, RemoveMode, RenameMode, Space,
    UnfinishedStream, Upload,
};

/// A directory of this machine as a store.
#[derive(Debug)]
pub(crate) struct LocalUfs {
    root: Arc<Root>,
}

impl LocalUfs {
    /// Opens the directory in `uri`, which must exist.
    pub(crate) async fn open(
        uri: &UfsUri,
        options: &OptionSet<'_>,
        context: &UfsContext,
    ) -> Result<Self, UfsError> {
        let (text, path) = (uri.to_string(), uri.root().to_owned());
        let role = Role {
            serves_objects: Arc::clone(&context.serves_objects),
            serves_clients: context.serves_clients,
            syncs: options.flag("gateway_sync", true)?,
        };
        let open = move || Root::open(text, &path, role);
        let root = blocking(UfsOp::Open, &uri.to_string(), open).await?;
        Ok(Self {
            root: Arc::new(root),
        })
    }

    /// Refuses malformed paths and temporary names. The root is allowed.
    fn check_form(&self, op: UfsOp, path: &str) -> Result<(), UfsError> {
        let error = |kind, cause| self.error(kind, op, path, cause);
        name::check_form(op, path, || self.object_uri(path))?;
        let reserved = path.split('/').any(|name| name.starts_with(UNFINISHED));
        match (reserved, op.changes()) {
            (false, _) => Ok(()),
            (true, false) => Err(error(ErrorKind::NotFound, "the name is reserved")),
            (true, true) => Err(error(ErrorKind::Invalid, "the name is reserved")),
        }
    }

    /// Refuses malformed paths and temporary names, and changes of the root.
    fn check(&self, op: UfsOp, path: &str) -> Result<(), UfsError> {
        self.check_form(op, path)?;
        if !op.changes() || !path.is_empty() {
            return Ok(());
        }
        let refusal = match op {
            UfsOp::CreateDir | UfsOp::Link | UfsOp::MakeSpecial => Refusal::Exists,
            UfsOp::Rename | UfsOp::RemoveDir => Refusal::InUse,
            _ => Refusal::IsADirectory,
        };
        Err(self.refused(refusal, op, path, "it is the root of the mount"))
    }

    /// Checks a path whose last name may also be temporary, as [`name::temporary_path`] returns it.
    fn check_link(&self, op: UfsOp, path: &str) -> Result<(), UfsError> {
        // Renames into place begin at a temporary name, which all other calls refuse.
        let (dir, name) = path.rsplit_once('/').unwrap_or(("", path));
        match unfinished::parse_reserved(name) {
            Some(_) => self.check_form(op, dir),
            None => self.check(op, path),
        }
    }

    /// Checks `path` and runs `work` on it on a thread that may block.
    async fn run_checked<T: Send + 'static>(
        &self,
        op: UfsOp,
        path: &str,
        work: impl FnOnce(&Root, &str) -> Result<T, UfsError> + Send + 'static,
    ) -> Result<T, UfsError> {
        self.check(op, path)?;
        self.root.run(op, path, work).await
    }
}

#[async_trait]
impl Ufs for LocalUfs {
    fn uri(&self) -> &str {
        self.root.uri()
    }

    fn object_uri(&self, path: &str) -> String {
        self.root.uri_of(path)
    }

    async fn stat(&self, path: &str) -> Result<Metadata, UfsError> {
        self.check(UfsOp::Stat, path)?;
        inode::stat_settled(&self.root, UfsOp::Stat, path).await
    }

    fn list(&self, dir: &str) -> EntryStream {
        match self.check(UfsOp::List, dir) {
            Ok(()) => listing::list(Arc::clone(&self.root), dir.to_owned()),
            Err(error) => futures::stream::iter([Err(error)]).boxed(),
        }
    }

    async fn read(
        &self,
        path: &str,
        version: &FileVersion,
        range: Range<u64>,
    ) -> Result<ByteStream, UfsError> {
        if range.is_empty() {
            return Ok(futures::stream::empty().boxed());
        }
        self.check(UfsOp::Read, path)?;
        reading::read(&self.root, path, version.clone(), range).await
    }

    async fn read_link(&self, path: &str) -> Result<String, UfsError> {
        self.run_checked(UfsOp::ReadLink, path, Root::read_link)
            .await
    }

    fn abilities(&self) -> Abilities {
        if !self.root.is_writable() {
            return Abilities::default();
        }
        Abilities {
            write: true,
            attributes: true,
            symlinks: true,
            hard_links: true,
            special_files: true,
            atomic_rename: true,
            local_files: true,
            exchange: true,
            if_absent: true,
            if_version: true,
            copy_parts: true,
            parts: PartRules {
                min: 1,
                max: MAX_FILE,
                count: u32::MAX,
                object: self.root.max_file_size(),
                equal: false,
            },
        }
    }

    async fn put(
        &self,
        path: &str,
        data: Bytes,
        attributes: &Attributes,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        let (attributes, condition) = (attributes.clone(), condition.clone());
        let known = self.run_checked(UfsOp::Put, path, move |root, path| {
            upload::put(root, path, &data, &attributes, &condition)
        });
        inode::known_or_settled(known.await?, &self.root, UfsOp::Put, path).await
    }

    async fn upload(
        &self,
        path: &str,
        attributes: &Attributes,
        _: bool,
    ) -> Result<Box<dyn Upload>, UfsError> {
        self.check(UfsOp::Upload, path)?;
        let upload = LocalUpload::begin(&self.root, path, attributes).await?;
        Ok(Box::new(upload))
    }

    fn unfinished_uploads(&self, dir: &str) -> UnfinishedStream {
        match self.check(UfsOp::List, dir) {
            Ok(()) => unfinished_scan::list(Arc::clone(&self.root), dir.to_owned()),
            Err(error) => futures::stream::iter([Err(error)]).boxed(),
        }
    }

    async fn abort_upload(&self, path: &str, id: &str) -> Result<(), UfsError> {
        let id = id.to_owned();
        self.run_checked(UfsOp::Upload, path, move |root, path| {
            unfinished::abort(root, path, &id)
        })
        .await
    }

    async fn copy(
        &self,
        from: &str,
        _: Option<&Metadata>,
        to: &str,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        self.check(UfsOp::Copy, from)?;
        self.check(UfsOp::Copy, to)?;
        let (target, condition) = (to.to_owned(), condition.clone());
        let known = self.root.run(UfsOp::Copy, from, move |root, from| {
            upload::copy(root, from, &target, &condition)
        });
        inode::known_or_settled(known.await?, &self.root, UfsOp::Copy, to).await
    }

    async fn rename(&self, from: &str, to: &str, mode: RenameMode) -> Result<(), UfsError> {
        self.check(UfsOp::Rename, to)?;
        self.check_link(UfsOp::Rename, from)?;
        let to = to.to_owned();
        self.root
            .run(UfsOp::Rename, from, move |root, from| {
                names::rename(root, from, &to, mode)
            })
            .await
    }

    async fn remove(&self, path: &str, mode: RemoveMode<'_>) -> Result<(), UfsError> {
        let plain = self.run_checked(UfsOp::Remove, path, |root, path| {
            names::remove(root, path, None)
        });
        crate::ufs::remove_if_unchanged(self, path, mode, Box::pin(plain)).await
    }

    async fn create_dir(&self, path: &str, attributes: &Attributes) -> Result<(), UfsError> {
        let attributes = attributes.clone();
        self.run_checked(UfsOp::CreateDir, path, move |root, path| {
            names::create_dir(root, path, &attributes)
        })
        .await
    }

    async fn remove_dir(&self, path: &str) -> Result<(), UfsError> {
        self.run_checked(UfsOp::RemoveDir, path, names::remove_dir)
            .await
    }

    async fn symlink(
        &self,
        path: &str,
        target: &str,
        attributes: &Attributes,
    ) -> Result<(), UfsError> {
        let (target, attributes) = (target.to_owned(), attributes.clone());
        self.run_checked(UfsOp::Link, path, move |root, path| {
            names::symlink(root, path, &target, &attributes)
        })
        .await
    }

    async fn hard_link(&self, from: &str, to: &str) -> Result<(), UfsError> {
        self.check_link(UfsOp::Link, to)?;
        let to = to.to_owned();
        self.run_checked(UfsOp::Link, from, move |root, from| {
            names::hard_link(root, from, &to)
        })
        .await
    }

    async fn make_special(
        &self,
        path: &str,
        special: SpecialFile,
        attributes: &Attributes,
    ) -> Result<(), UfsError> {
        let attributes = attributes.clone();
        self.run_checked(UfsOp::MakeSpecial, path, move |root, path| {
            names::make_special(root, path, special, &attributes)
        })
        .await
    }

    async fn space(&self) -> Result<Option<Space>, UfsError> {
        self.root
            .run(UfsOp::Stat, "", |root, _| root.space().map(Some))
            .await
    }

    async fn sync(&self, path: &str) -> Result<(), UfsError> {
        self.run_checked(UfsOp::Sync, path, fsync::sync).await
    }

    async fn hold(
        &self,
        path: &str,
        version: &FileVersion,
    ) -> Result<Option<HeldVersion>, UfsError> {
        let version = version.clone();
        self.run_checked(UfsOp::Read, path, move |root, path| {
            reading::hold(root, path, version).map(Some)
        })
        .await
    }

    async fn open_local(
        &self,
        path: &str,
        version: &FileVersion,
    ) -> Result<Option<File>, UfsError> {
        let version = version.clone();
        self.run_checked(UfsOp::Read, path, move |root, path| {
            reading::open_version(root, path, version).map(Some)
        })
        .await
    }

    async fn attributes(&self, path: &str, _: Option<&Metadata>) -> Result<Attributes, UfsError> {
        self.run_checked(UfsOp::GetAttributes, path, attributes::read)
            .await
    }

    async fn object_call(&self, path: &str, call: &ObjectCall) -> Result<ObjectAnswer, UfsError> {
        headers::answer(self, path, call).await
    }

    async fn check_attributes(&self, path: &str, attributes: &Attributes) -> Result<(), UfsError> {
        let attributes = attributes.clone();
        self.run_checked(UfsOp::SetAttributes, path, move |root, path| {
            attributes::check(root, path, &attributes)
        })
        .await
    }

    async fn set_attributes(
        &self,
        path: &str,
        _: Option<&Metadata>,
        change: &AttributeChange,
    ) -> Result<Metadata, UfsError> {
        let op = UfsOp::SetAttributes;
        // Unlike other changes, this one is also allowed for the root, which has a mode and an
        // owner too.
        self.check_form(op, path)?;
        let change = change.clone();
        let known = self.root.run(op, path, move |root, path| {
            attributes::change(root, path, &change)
        });
        inode::known_or_settled(known.await?, &self.root, op, path).await
    }
}

/// Runs `work` on a thread that may block.
async fn blocking<T: Send + 'static>(
    op: UfsOp,
    uri: &str,
    work: impl FnOnce() -> Result<T, UfsError> + Send + 'static,
) -> Result<T, UfsError> {
    tokio::task::spawn_blocking(work).await.map_err(|error| {
        let cause = format!("the thread of the call failed: {error}");
        UfsError::new(ErrorKind::Internal, op, uri, cause)
    })?
}

/// Longest file of Linux in bytes.
const MAX_FILE: u64 = i64::MAX.unsigned_abs();

/// Appends `path` to the `file://` URI `root`.
fn join(root: &str, path: &str) -> String {
    match path {
        "" => root.to_owned(),
        path => format!(
            "{}/{}",
            root.strip_suffix('/').unwrap_or(root),
            encode_path(path)
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uris_join_with_one_slash() {
        assert_eq!(join("file:///", "a b"), "file:///a%20b");
        assert_eq!(join("file:///d", "a/b"), "file:///d/a/b");
        assert_eq!(join("file:///d", ""), "file:///d");
    }
}
