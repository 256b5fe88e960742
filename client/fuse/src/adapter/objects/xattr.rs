//! The sources of the extended attributes of objects.

use std::ops::Range;

use fuser::{Errno, INodeNo};
use millpond_client::{Attr, AttributeChange, Attributes, LocationReport};

use super::hard_links;
use crate::adapter::MountState;
use crate::adapter::resolve::ObjectIno;
use crate::adapter::xattr::{change_failure, failure};

/// Returns the attributes that the last name of `object` has now.
pub(in crate::adapter) async fn stat(mount: &MountState, object: ObjectIno) -> Result<Attr, Errno> {
    let path = mount.path(INodeNo(object.get()))?;
    mount.fs.stat(&path).await.map_err(failure)
}

/// Returns where the `blocks` of the file under the last name of `object` are.
pub(in crate::adapter) async fn location_report(
    mount: &MountState,
    object: ObjectIno,
    blocks: Range<u64>,
) -> Result<LocationReport, Errno> {
    let path = mount.path(INodeNo(object.get()))?;
    mount
        .fs
        .reading()
        .locate(&path, blocks)
        .await
        .map_err(failure)
}

/// Returns the attributes that the store keeps under the last name of `object`.
pub(in crate::adapter) async fn last_attributes(
    mount: &MountState,
    object: ObjectIno,
) -> Result<Attributes, Errno> {
    let path = mount.path(INodeNo(object.get()))?;
    mount.fs.attributes(&path).await.map_err(failure)
}

/// Like [`last_attributes`], but fails with ESTALE if `object` has lost that name.
pub(in crate::adapter) async fn attributes(
    mount: &MountState,
    object: ObjectIno,
) -> Result<Attributes, Errno> {
    let path = current_path(mount, object)?;
    mount.fs.attributes(&path).await.map_err(failure)
}

/// Checks that `object` has its name, and that the options of its store allow a change.
pub(in crate::adapter) async fn check_writable(
    mount: &MountState,
    object: ObjectIno,
) -> Result<(), Errno> {
    let path = current_path(mount, object)?;
    mount
        .fs
        .changing()
        .check_writable(&path)
        .await
        .map_err(failure)
}

/// Makes `change` in the store.
pub(in crate::adapter) async fn change(
    mount: &MountState,
    object: ObjectIno,
    change: &AttributeChange,
) -> Result<(), Errno> {
    let path = current_path(mount, object)?;
    mount
        .fs
        .set_attributes(&path, change)
        .await
        .map_err(change_failure)?;
    hard_links::forget_names(mount, object.get());
    Ok(())
}

fn current_path(mount: &MountState, object: ObjectIno) -> Result<String, Errno> {
    mount
        .inodes
        .lock()
        .current_path(object.get())
        .ok_or(Errno::ESTALE)
}
