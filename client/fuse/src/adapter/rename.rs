//! The FUSE call `rename`.

use std::ffi::OsStr;
use std::sync::Arc;

use fuser::{Errno, INodeNo, RenameFlags};
use millpond_client::RenameMode;

use super::attempt::Attempt;
use super::changes::run_change;
use super::read_only;
use super::resolve::Stored;
use super::target_entry::TargetEntry;
use super::{MountState, objects, volume};
use crate::metrics::FuseOp;
use crate::reply::ReplyEmpty;

/// Renames a file or directory, or exchanges two.
pub(super) fn rename(
    mount: &Arc<MountState>,
    (parent, name): (INodeNo, &OsStr),
    (new_parent, new_name): (INodeNo, &OsStr),
    flags: RenameFlags,
    reply: ReplyEmpty,
) {
    if mount.read_only {
        return read_only::refuse(mount, reply);
    }
    let attempt = Attempt::current();
    let mode = if flags.is_empty() {
        Ok(RenameMode::Replace)
    } else if flags == RenameFlags::RENAME_NOREPLACE {
        Ok(RenameMode::NoReplace)
    } else if flags == RenameFlags::RENAME_EXCHANGE {
        Ok(RenameMode::Exchange)
    } else {
        // RENAME_WHITEOUT is only used by overlay file systems.
        Err(Errno::EINVAL)
    };
    let names = mode.and_then(|wanted| {
        let from = TargetEntry::new(mount, parent, name)?;
        let to = TargetEntry::new(mount, new_parent, new_name)?;
        Ok((from, to, wanted, attempt.rename_mode(wanted)?))
    });
    let (from, to, wanted, mode) = match names {
        Ok(names) => names,
        Err(errno) => return mount.metrics.start(FuseOp::Write).fail(reply, errno),
    };
    let task = Arc::clone(mount);
    run_change(mount, "rename", reply, async move {
        match (&from.dir, &to.dir) {
            (Stored::Volume(dir), Stored::Volume(new_dir)) => {
                // A volume renames in one step, so no attempt leaves a copy.
                let renaming = volume::rename(&task, (&from, dir), (&to, new_dir), wanted, attempt);
                Box::pin(renaming).await
            }
            // The client refuses a rename between two stores.
            (Stored::Object(_), _) | (_, Stored::Object(_)) => {
                objects::rename(&task, &from, &to, mode, attempt).await
            }
        }
    });
}
