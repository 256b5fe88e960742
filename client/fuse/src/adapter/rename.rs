//! The FUSE call `rename`.

use std::ffi::OsStr;
use std::sync::Arc;

use fuser::{Errno, INodeNo, RenameFlags};
use millpond_client::RenameMode;

use super::attempt::Attempt;
use super::changes::change_names;
use super::target_entry::TargetEntry;
use super::{open_readers, volume};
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
            if let (Some(dir), Some(new_dir)) = (&from.dir, &to.dir) {
                // A volume renames in one step, so no attempt leaves a copy.
                return Box::pin(volume::rename(
                    &mount,
                    (&from, dir),
                    (&to, new_dir),
                    wanted,
                    attempt,
                ))
                .await;
            }
            if attempt.has_renamed(&mount, &from, &to).await? {
                return Ok(());
            }
            open_readers::attach_drafts_below(&mount, from.ino(&mount)).await;
            match mode {
                RenameMode::Exchange => {
                    open_readers::attach_drafts_below(&mount, to.ino(&mount)).await
                }
                RenameMode::Replace => open_readers::keep_content(&mount, to.ino(&mount)).await,
                RenameMode::NoReplace => {}
            }
            mount.fs.rename(&from.path, &to.path, mode).await?;
            move_names(&mount, &from, &to, mode);
            Ok(())
        },
    );
}

/// Brings the inode table up to date after a rename.
fn move_names(mount: &MountState, from: &TargetEntry, to: &TargetEntry, mode: RenameMode) {
    mount.note_entry_change(from.parent);
    mount.note_entry_change(to.parent);
    let mut inodes = mount.inodes.lock();
    let concerned = [(from.parent, &from.name), (to.parent, &to.name)];
    // Looked up before the table changes, because the names lead to other inodes after
    // that.
    let others = concerned.map(|(parent, name)| {
        let ino = inodes.peek(parent, name);
        inodes.hard_link_paths(ino)
    });
    match mode {
        RenameMode::Exchange => {
            inodes.exchange((from.parent, &from.name), (to.parent, &to.name));
        }
        RenameMode::Replace | RenameMode::NoReplace => {
            inodes.rename(from.parent, &from.name, to.parent, &to.name);
        }
    }
    drop(inodes);
    mount.fs.forget(&others.concat());
}
