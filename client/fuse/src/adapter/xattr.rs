//! Extended attributes: those that a store keeps, and Millpond's own.
//!
//! Millpond's own attributes are returned by name but not listed. Programs copy the attributes that
//! they see listed, and nobody can set these.

use std::ffi::OsStr;
use std::sync::Arc;

use bytes::Bytes;
use fuser::{Errno, INodeNo};
use millpond_client::{AttributeChange, Attributes};
use millpond_proto::Refusal;

use super::attempt::Attempt;
use super::{hard_links, read_only, volume};
use crate::callers::caller;
use crate::control;
use crate::metrics::{FuseOp, FuseOutcome};
use crate::mount_state::{MountState, log_failure};
use crate::reply::{ReplyEmpty, ReplyXattr};

/// The version of the object, as the store names it.
const VERSION: &str = "user.millpond.version";

/// The URI of the object in its store.
const SOURCE: &str = "user.millpond.source";

/// Shows where the blocks of a file belong, and where they are cached, as JSON. Asks every node.
/// Covers only the first blocks of a large file.
pub(crate) const LOCATION: &str = "user.millpond.location";

/// The most blocks in the value of [`LOCATION`].
const MAX_LOCATED_BLOCKS: u64 = 256;
/// The longest value of [`LOCATION`]. The kernel's limit for a value is 64 KiB.
const MAX_LOCATION_BYTES: usize = 60 << 10;

/// Access control lists and security labels, which no store has. They are refused as unsupported,
/// because `ls -l` then stops requesting them. After "no such attribute" it would request them for
/// each entry.
const UNSUPPORTED: [&str; 2] = ["system.posix_acl_", "security.selinux"];

/// Attributes with this prefix can be kept by stores.
const USER_PREFIX: &str = "user.";
/// Attributes with this prefix are Millpond's own.
const OWN_PREFIX: &str = "user.millpond.";

/// Answers with the value of the attribute `name`.
pub(super) fn getxattr(
    mount: &Arc<MountState>,
    ino: INodeNo,
    name: &OsStr,
    size: u32,
    reply: ReplyXattr,
) {
    let name = name.to_str().unwrap_or_default();
    if !name.starts_with(USER_PREFIX) {
        mount
            .metrics
            .start(FuseOp::Xattr)
            .finish(FuseOutcome::NotFound);
        let is_unsupported = UNSUPPORTED.iter().any(|kind| name.starts_with(kind));
        // The kernel requests `security.capability` and similar ones often. They are refused
        // without asking the store.
        return reply.error(if is_unsupported {
            Errno::EOPNOTSUPP
        } else {
            Errno::NO_XATTR
        });
    }
    let (task, name) = (Arc::clone(mount), name.to_owned());
    reply_when_found(mount, size, reply, async move {
        match &*name {
            LOCATION => location_json(&task, ino).await.map(Some),
            VERSION | SOURCE => own_value(&task, ino, &name).await,
            _ if is_storable(&name) => stored_value(&task, ino, &name).await,
            _ => Ok(None),
        }
    });
}

/// Answers with the names of the attributes that the store keeps.
pub(super) fn listxattr(mount: &Arc<MountState>, ino: INodeNo, size: u32, reply: ReplyXattr) {
    let task = Arc::clone(mount);
    reply_when_found(mount, size, reply, async move {
        stored_names(&task, ino).await.map(Some)
    });
}

/// Returns the names of the attributes that the store keeps, each followed by a zero byte.
async fn stored_names(mount: &MountState, ino: INodeNo) -> Result<Bytes, Errno> {
    let attributes = stored_attributes(mount, ino, mount.path(ino).ok()).await?;
    let stored = attributes.xattrs.keys().map(String::as_str);
    let stored = stored.filter(|name| is_storable(name));
    let names: String = stored.flat_map(|name| [name, "\0"]).collect();
    Ok(names.into())
}

/// Returns the attributes that the store keeps for `ino`. Outside of volumes that needs its `path`.
async fn stored_attributes(
    mount: &MountState,
    ino: INodeNo,
    path: Option<String>,
) -> Result<Attributes, Errno> {
    let attributes = match volume::file_of(mount, ino.0) {
        Some(file) => file.attributes().await,
        None => mount.fs.attributes(&path.ok_or(Errno::ESTALE)?).await,
    };
    attributes.map_err(|error| log_failure("xattr", &error))
}

/// Reports whether a store can keep an attribute with that name.
fn is_storable(name: &str) -> bool {
    name.starts_with(USER_PREFIX) && !name.starts_with(OWN_PREFIX)
}

/// Answers with `value`, or with its length if `size` is 0. An absent value is NO_XATTR, and one
/// that is longer than `size` is ERANGE.
fn reply_when_found(
    mount: &Arc<MountState>,
    size: u32,
    reply: ReplyXattr,
    value: impl Future<Output = Result<Option<Bytes>, Errno>> + Send + 'static,
) {
    let timer = mount.metrics.start(FuseOp::Xattr);
    mount.run(async move {
        let (outcome, value) = match value.await {
            Ok(Some(value)) => (FuseOutcome::Miss, Ok(value)),
            Ok(None) => (FuseOutcome::NotFound, Err(Errno::NO_XATTR)),
            Err(errno) => (FuseOutcome::Error, Err(errno)),
        };
        timer.finish(outcome);
        match (value, size as usize) {
            (Ok(value), 0) => reply.size(value.len() as u32),
            (Ok(value), room) if value.len() <= room => reply.data(&value),
            (Ok(_), _) => reply.error(Errno::ERANGE),
            (Err(errno), _) => reply.error(errno),
        }
    });
}

/// Returns the value that the store keeps for the attribute `name`.
async fn stored_value(
    mount: &MountState,
    ino: INodeNo,
    name: &str,
) -> Result<Option<Bytes>, Errno> {
    let path = mount.inodes.lock().current_path(ino.0);
    Ok(stored_attributes(mount, ino, path)
        .await?
        .xattrs
        .remove(name))
}

/// The condition for setting an attribute.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum XattrMode {
    /// No condition.
    Set,
    /// The attribute must not exist.
    Create,
    /// The attribute must exist.
    Replace,
}

impl XattrMode {
    /// Converts the flags of `setxattr(2)`.
    pub(crate) const fn from_flags(flags: i32) -> Self {
        if flags & libc::XATTR_CREATE != 0 {
            Self::Create
        } else if flags & libc::XATTR_REPLACE != 0 {
            Self::Replace
        } else {
            Self::Set
        }
    }
}

/// Sets the attribute `name`, or removes it if `value` is `None`.
pub(super) fn change_xattr(
    mount: &Arc<MountState>,
    ino: INodeNo,
    name: &OsStr,
    value: Option<&[u8]>,
    mode: XattrMode,
    reply: ReplyEmpty,
) {
    if !mount.has_xattr {
        return reply.error(Errno::ENOSYS);
    }
    if mount.read_only {
        return read_only::refuse(mount, reply);
    }
    let name = name.to_str().unwrap_or_default();
    if name.starts_with(OWN_PREFIX) {
        return reply.error(Errno::EPERM);
    }
    if !is_storable(name) || control::is_control(ino) {
        return reply.error(Errno::EOPNOTSUPP);
    }
    let mode = Attempt::current().xattr_mode(mode);
    let timer = mount.metrics.start(FuseOp::Write);
    let (name, value) = (name.to_owned(), value.map(Bytes::copy_from_slice));
    let (task, tid) = (Arc::clone(mount), caller::current());
    mount.run_to_end(async move {
        let answer = |changed: Option<_>| match changed.map(|result| timer.count(result)) {
            Some(Ok(())) => reply.ok(),
            Some(Err(errno)) => reply.error(errno),
            None => reply.error(Errno::EINTR),
        };
        let work = Box::pin(store_change(&task, ino, name, value, mode));
        caller::answer_when_done(tid, work, answer).await;
    });
}

/// Checks the condition and changes the attribute in the store.
async fn store_change(
    mount: &MountState,
    ino: INodeNo,
    name: String,
    value: Option<Bytes>,
    mode: XattrMode,
) -> Result<(), Errno> {
    let failed = |error| log_failure("xattr", &error);
    let file = volume::file_of(mount, ino.0);
    let path = match &file {
        Some(file) => file.path().to_owned(),
        None => mount
            .inodes
            .lock()
            .current_path(ino.0)
            .ok_or(Errno::ESTALE)?,
    };
    mount.fs.check_writable(&path).await.map_err(failed)?;
    let is_there = mode != XattrMode::Set && stored_value(mount, ino, &name).await?.is_some();
    match (mode, is_there) {
        (XattrMode::Create, true) => return Err(Errno::EEXIST),
        (XattrMode::Replace, false) => return Err(Errno::NO_XATTR),
        _ => {}
    }
    let mut change = AttributeChange::default();
    change.xattrs.insert(name, value);
    let set = match &file {
        Some(file) => file.set_attributes(&change).await.map(drop),
        None => mount.fs.set_attributes(&path, &change).await.map(drop),
    };
    set.map_err(|error| match error.refusal() {
        // setxattr(2) reports ENOSPC if the file system has no room for the attribute.
        Some(Refusal::TooLarge) => Errno::ENOSPC,
        _ => failed(error),
    })?;
    hard_links::forget_names(mount, ino.0);
    Ok(())
}

/// Returns the value of [`LOCATION`]: the locations of the file's blocks as JSON, of as many blocks
/// as fit.
async fn location_json(mount: &MountState, ino: INodeNo) -> Result<Bytes, Errno> {
    let path = mount.path(ino)?;
    let report = mount.fs.location_report(&path, 0..MAX_LOCATED_BLOCKS).await;
    let mut report = report.map_err(|error| log_failure("xattr", &error))?;
    loop {
        let value = serde_json::to_vec(&report).map_err(|_| Errno::EIO)?;
        if value.len() <= MAX_LOCATION_BYTES || report.blocks.is_empty() {
            return Ok(value.into());
        }
        report.blocks.truncate(report.blocks.len() / 2);
    }
}

/// Returns the value of [`VERSION`] or [`SOURCE`]. `None` if the file has none, as a directory has
/// no version.
async fn own_value(mount: &MountState, ino: INodeNo, name: &str) -> Result<Option<Bytes>, Errno> {
    let attr = match volume::file_of(mount, ino.0) {
        Some(file) => file.stat().await.map(|(attr, _)| attr),
        None => mount.fs.stat(&mount.path(ino)?).await.map(Arc::new),
    };
    let attr = attr.map_err(|error| log_failure("xattr", &error))?;
    let value = match name {
        VERSION => attr.version.as_ref().map(ToString::to_string),
        _ => Some(attr.ufs_uri.to_string()).filter(|uri| !uri.is_empty()),
    };
    Ok(value.map(Bytes::from))
}
