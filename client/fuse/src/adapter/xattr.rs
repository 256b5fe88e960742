//! Extended attributes: those that a store keeps, and Millpond's own.
//!
//! Millpond's own attributes are returned by name but not listed. Programs copy the attributes that
//! they see listed, and nobody can set these.

use std::ffi::OsStr;
use std::sync::Arc;

use bytes::Bytes;
use fuser::{Errno, INodeNo, XattrFlags};
use millpond_client::{AttributeChange, ClientError};
use millpond_proto::Refusal;

use super::attempt::Attempt;
use super::resolve::{self, Stored};
use super::{MountState, objects, read_only, volume};
use crate::callers::caller;
use crate::errno::log_failure;
use crate::metrics::{FuseOp, FuseOutcome};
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

/// Answers with the value of the attribute `name` of `ino`, which is no control file.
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
    let file = resolve::stored(mount, ino.0);
    reply_when_found(mount, size, reply, async move {
        match &*name {
            LOCATION => location_json(&task, ino, &file).await.map(Some),
            VERSION | SOURCE => own_value(&task, &file, &name).await,
            _ if is_storable(&name) => stored_value(&task, &file, &name).await,
            _ => Ok(None),
        }
    });
}

/// Answers with the names of the attributes that the store keeps.
pub(super) fn listxattr(mount: &Arc<MountState>, ino: INodeNo, size: u32, reply: ReplyXattr) {
    let Some(file) = resolve::inode(mount, ino).into_stored() else {
        return reply.error(Errno::EOPNOTSUPP);
    };
    if !mount.has_xattr {
        return reply.error(Errno::ENOSYS);
    }
    let task = Arc::clone(mount);
    reply_when_found(mount, size, reply, async move {
        stored_names(&task, &file).await.map(Some)
    });
}

/// Returns the names of the attributes that the store keeps, each followed by a zero byte.
async fn stored_names(mount: &MountState, file: &Stored) -> Result<Bytes, Errno> {
    let attributes = match file {
        Stored::Object(object) => objects::xattr::last_attributes(mount, *object).await?,
        Stored::Volume(file) => file.attributes().await.map_err(failure)?,
    };
    let stored = attributes.xattrs.keys().map(String::as_str);
    let stored = stored.filter(|name| is_storable(name));
    let names: String = stored.flat_map(|name| [name, "\0"]).collect();
    Ok(names.into())
}

/// Reports whether a store can keep an attribute with that name.
fn is_storable(name: &str) -> bool {
    name.starts_with(USER_PREFIX) && !name.starts_with(OWN_PREFIX)
}

/// Answers with `value`, or with its length if `size` is 0. An absent value is NO_XATTR, and one
/// that is longer than `size` is ERANGE.
fn reply_when_found(
    mount: &MountState,
    size: u32,
    reply: ReplyXattr,
    value: impl Future<Output = Result<Option<Bytes>, Errno>> + Send + 'static,
) {
    let timer = mount.metrics.start(FuseOp::Xattr);
    mount.tasks.run(async move {
        let (outcome, value) = match value.await {
            Ok(Some(value)) => (FuseOutcome::Miss, Ok(value)),
            Ok(None) => (FuseOutcome::NotFound, Err(Errno::NO_XATTR)),
            Err(errno) => (FuseOutcome::Error, Err(errno)),
        };
        timer.finish(outcome);
        match (value, size as usize) {
            (Ok(value), 0) => reply.succeed().size(value.len() as u32),
            (Ok(value), room) if value.len() <= room => reply.succeed().data(&value),
            (Ok(_), _) => reply.error(Errno::ERANGE),
            (Err(errno), _) => reply.error(errno),
        }
    });
}

/// Returns the value that the store keeps for the attribute `name`.
async fn stored_value(
    mount: &MountState,
    file: &Stored,
    name: &str,
) -> Result<Option<Bytes>, Errno> {
    let mut attributes = match file {
        Stored::Object(object) => objects::xattr::attributes(mount, *object).await?,
        Stored::Volume(file) => file.attributes().await.map_err(failure)?,
    };
    Ok(attributes.xattrs.remove(name))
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
    pub(crate) const fn from_flags(flags: XattrFlags) -> Self {
        if flags.contains(XattrFlags::XATTR_CREATE) {
            Self::Create
        } else if flags.contains(XattrFlags::XATTR_REPLACE) {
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
    let file = resolve::inode(mount, ino).into_stored();
    let Some(file) = file.filter(|_| is_storable(name)) else {
        return reply.error(Errno::EOPNOTSUPP);
    };
    let mode = Attempt::current().xattr_mode(mode);
    let timer = mount.metrics.start(FuseOp::Write);
    let (name, value) = (name.to_owned(), value.map(Bytes::copy_from_slice));
    let (task, tid) = (Arc::clone(mount), caller::current());
    mount.tasks.run_to_end(async move {
        let answer = |changed: Option<_>| match changed.map(|result| timer.count(result)) {
            Some(Ok(())) => reply.succeed().ok(),
            Some(Err(errno)) => reply.error(errno),
            None => reply.error(Errno::EINTR),
        };
        let work = Box::pin(store_change(&task, &file, name, value, mode));
        caller::answer_when_done(tid, work, answer).await;
    });
}

/// Checks the condition and changes the attribute in the store.
async fn store_change(
    mount: &MountState,
    file: &Stored,
    name: String,
    value: Option<Bytes>,
    mode: XattrMode,
) -> Result<(), Errno> {
    match file {
        Stored::Object(object) => objects::xattr::check_writable(mount, *object).await?,
        // The path only selects the volume.
        Stored::Volume(file) => mount
            .fs
            .changing()
            .check_writable(file.path())
            .await
            .map_err(failure)?,
    }
    let is_there = mode != XattrMode::Set && stored_value(mount, file, &name).await?.is_some();
    match (mode, is_there) {
        (XattrMode::Create, true) => return Err(Errno::EEXIST),
        (XattrMode::Replace, false) => return Err(Errno::NO_XATTR),
        _ => {}
    }
    let mut change = AttributeChange::default();
    change.xattrs.insert(name, value);
    match file {
        Stored::Object(object) => objects::xattr::change(mount, *object, &change).await,
        Stored::Volume(file) => file
            .set_attributes(&change)
            .await
            .map(drop)
            .map_err(change_failure),
    }
}

/// Logs a failed call for extended attributes, and returns its errno.
pub(super) fn failure(error: ClientError) -> Errno {
    log_failure("xattr", &error)
}

/// Like [`failure`], for a change.
pub(super) fn change_failure(error: ClientError) -> Errno {
    match error.refusal() {
        // setxattr(2) reports ENOSPC if the file system has no room for the attribute.
        Some(Refusal::TooLarge) => Errno::ENOSPC,
        _ => failure(error),
    }
}

/// Returns the value of [`LOCATION`]: the locations of the file's blocks as JSON, of as many blocks
/// as fit.
async fn location_json(mount: &MountState, ino: INodeNo, file: &Stored) -> Result<Bytes, Errno> {
    let blocks = 0..MAX_LOCATED_BLOCKS;
    let mut report = match file {
        Stored::Object(object) => objects::xattr::location_report(mount, *object, blocks).await?,
        Stored::Volume(file) => volume::location_report(mount, ino.0, file, blocks).await?,
    };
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
async fn own_value(mount: &MountState, file: &Stored, name: &str) -> Result<Option<Bytes>, Errno> {
    let attr = match file {
        Stored::Object(object) => Arc::new(objects::xattr::stat(mount, *object).await?),
        Stored::Volume(file) => file.stat().await.map_err(failure)?.0,
    };
    let value = match name {
        VERSION => attr.version.as_ref().map(ToString::to_string),
        _ => Some(attr.ufs_uri.to_string()).filter(|uri| !uri.is_empty()),
    };
    Ok(value.map(Bytes::from))
}
