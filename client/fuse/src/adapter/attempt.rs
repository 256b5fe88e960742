//! Makes calls safe to repeat. After a takeover the kernel sends the requests again that the dead
//! process had not answered. It may have done all of their work, a part, or nothing.
//!
//! The kernel has checked that each change was possible, and has held the directory's lock ever
//! since. So if the change is found to be made, the first attempt has made it, or another host has.
//! The calls on volumes ask themselves whether a request is repeated; those on objects have further
//! methods in `objects::attempt`.

use std::sync::atomic::Ordering;

use fuser::Errno;
use millpond_client::{ClientError, RenameMode, Writer};
use millpond_proto::ErrorKind;

use super::xattr::XattrMode;
use super::{MountState, close};
use crate::callers::caller::{self, RequestNumber};
use crate::open_files::FuseFile;
use crate::takeover;

/// One attempt at a request: its first, or a repeated one.
#[derive(Debug, Clone, Copy)]
pub(super) struct Attempt(pub(super) RequestNumber);

impl Attempt {
    /// Returns the attempt that this thread serves.
    pub(super) fn current() -> Self {
        Self(caller::request())
    }

    /// Returns the attempt at a request that opens a file. Drops the handle of the attempt before:
    /// the kernel does not know it, and would never release it.
    pub(super) fn opening(mount: &MountState) -> Self {
        let request = caller::request();
        if let Some(fh) = mount.files.take_unanswered(request) {
            let open = mount.files.get(fh);
            if let Some(writer) = open.as_ref().and_then(|open| open.writer.as_ref()) {
                takeover::hold_for_resent_requests(
                    &mount.tasks,
                    vec![Writer::reopen(writer.draft())],
                );
            }
            close::remove_handle(mount, fh);
        }
        Self(request)
    }

    pub(super) const fn is_repeated(self) -> bool {
        self.0.is_resent()
    }

    /// Prepares a write through `open`.
    pub(super) fn begin_write(self, open: &FuseFile) {
        if self.is_repeated() {
            // The dead process may have filled pages while the write was on its way.
            open.group.has_filled_pages.store(true, Ordering::SeqCst);
        }
    }

    /// Returns the mode for a change of an extended attribute. The attempt before may have made the
    /// change, after which the `wanted` condition fails.
    pub(super) const fn xattr_mode(self, wanted: XattrMode) -> XattrMode {
        if self.is_repeated() {
            XattrMode::Set
        } else {
            wanted
        }
    }

    /// Returns the mode for a rename that the program has `wanted`.
    pub(super) const fn rename_mode(self, wanted: RenameMode) -> Result<RenameMode, Errno> {
        match wanted {
            // The kernel has found the name free. A file there is the copy of the attempt before.
            RenameMode::NoReplace if self.is_repeated() => Ok(RenameMode::Replace),
            // Nothing tells whether that took place, and a second exchange would undo it.
            RenameMode::Exchange if self.is_repeated() => Err(Errno::EIO),
            wanted => Ok(wanted),
        }
    }

    /// Returns the result of removing the entry `path`. For a repeated attempt, an entry that is
    /// gone counts as removed.
    pub(super) async fn removed(
        self,
        mount: &MountState,
        path: &str,
        removed: Result<(), ClientError>,
    ) -> Result<(), ClientError> {
        match removed {
            Err(error) if self.is_repeated() && error.kind() == ErrorKind::NotFound => {
                announce(mount, path).await;
                Ok(())
            }
            removed => removed,
        }
    }
}

/// Has all clients forget what they know of `path`. The first attempt may not have told them.
pub(super) async fn announce(mount: &MountState, path: &str) {
    if let Err(error) = mount.fs.refresh(path, false).await {
        tracing::debug!(path, %error, "a change of an earlier process was not announced");
    }
}
