//! The FUSE call `rename`.

use std::ffi::OsStr;
use std::sync::Arc;

use fuser::{Errno, INodeNo, RenameFlags};
use millpond_client::RenameMode;

use super::attempt::Attempt;
use super::changes::change_names;
use super::resolve::Stored;
use super::target_entry::TargetEntry;
use super::{objects, volume};
use crate::mount_state::MountState;
use crate::reply::ReplyEmpty;

/// Renames a file or directory, or exchanges two.
pub(super) fn rename(
    mount: &Arc<MountState>,
    (parent, name): (INodeNo, &OsStr),
    (new_parent, new_name): (INodeNo, &OsStr),
    flags: RenameFlags,
    reply: ReplyEmpty,
) {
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
        Ok((
            from,
            TargetEntry::new(mount, new_parent, new_name)?,
            (wanted, attempt.rename_mode(wanted)?),
        ))
    });
    change_names(
        mount,
        reply,
        "rename",
        names,
        move |mount, (from, to, (wanted, mode))| async move {
            match (&from.dir, &to.dir) {
                (Stored::Volume(dir), Stored::Volume(new_dir)) => {
                    // A volume renames in one step, so no attempt leaves a copy.
                    let renaming =
                        volume::rename(&mount, (&from, dir), (&to, new_dir), wanted, attempt);
                    Box::pin(renaming).await
                }
                // The client refuses a rename between two stores.
                (Stored::Object(_), _) | (_, Stored::Object(_)) => {
                    objects::rename(&mount, &from, &to, mode, attempt).await
                }
            }
        },
    );
}
