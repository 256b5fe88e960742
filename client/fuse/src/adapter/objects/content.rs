//! The targets of symbolic links among objects, and making objects durable.

use std::sync::Arc;

use fuser::{Errno, INodeNo};
use millpond_client::{ClientError, Draft};

use crate::adapter::MountState;
use crate::adapter::readlink::{LinkTarget, cached_or_read};
use crate::adapter::resolve::ObjectIno;
use crate::errno::log_failure;

/// Returns the target of the symbolic link `object`.
pub(in crate::adapter) async fn link_target(
    mount: &MountState,
    object: ObjectIno,
) -> Result<LinkTarget, Errno> {
    let path = mount.path(INodeNo(object.get()))?;
    let found = mount.fs.look_up(&path).await;
    let found = found.map_err(|error| log_failure("readlink", &error))?;
    let attr = found.attr.ok_or(Errno::ENOENT)?;
    cached_or_read(mount, object.get(), Some(attr), || {
        mount.fs.read_link(&path)
    })
    .await
}

/// Returns the draft with changes that is open on `object`, or else that its name holds.
pub(in crate::adapter) fn draft(mount: &MountState, object: ObjectIno) -> Option<Arc<Draft>> {
    let (open, path) = {
        let inodes = mount.inodes.lock();
        let ino = object.get();
        (inodes.draft(ino), inodes.current_path(ino))
    };
    let open = open.filter(|draft| draft.is_changed() && !draft.is_given_up());
    open.or_else(|| mount.fs.draft(&path?))
}

/// Has the store make `object` durable, unless it has lost its name.
pub(in crate::adapter) async fn sync(
    mount: &MountState,
    object: ObjectIno,
) -> Result<(), ClientError> {
    let Some(path) = mount.inodes.lock().current_path(object.get()) else {
        return Ok(());
    };
    mount.fs.sync(&path).await
}
