//! Makes, removes and renames objects.

use std::sync::Arc;
use std::time::Duration;

use fuser::{Errno, INodeNo};
use millpond_client::{Attr, ClientError, NewEntry, RenameMode};

use super::{hard_links, open_readers};
use crate::adapter::MountState;
use crate::adapter::attempt::Attempt;
use crate::adapter::entry::{self, KernelEntry};
use crate::adapter::new_entry::Wanted;
use crate::adapter::target_entry::TargetEntry;
use crate::errno::log_failure;
use crate::inode::Event;

/// Makes `target`. Counts a look-up of it, and returns the reply with its validity.
pub(in crate::adapter) async fn make(
    mount: &Arc<MountState>,
    op: &'static str,
    target: &TargetEntry,
    wanted: Wanted,
    attempt: Attempt,
) -> Result<(KernelEntry, Duration), Errno> {
    let (fs, path) = (&mount.fs, &target.path);
    let made = match &wanted {
        Wanted::New(NewEntry::Directory, attributes) => fs.mkdir(path, attributes).await,
        Wanted::New(NewEntry::Symlink(to), attributes) => fs.symlink(path, to, attributes).await,
        Wanted::New(NewEntry::Special(kind), attributes) => {
            fs.make_special(path, *kind, attributes).await
        }
        Wanted::New(_, attributes) => fs.changing().make_file(path, attributes).await,
        Wanted::Link(ino) => link(mount, *ino, target, attempt).await,
    };
    let new_entry = match &wanted {
        Wanted::New(entry, _) => Some(entry),
        Wanted::Link(_) => None,
    };
    let attr = attempt.made(mount, path, new_entry, made).await;
    let attr = attr.map_err(|error| log_failure(op, &error))?;
    mount.note_entry_change(target.parent);
    let valid = fs.look_up_cached(path).map(|found| found.valid);
    let creator = match wanted {
        Wanted::New(_, attributes) => attributes.uid,
        Wanted::Link(_) => None,
    };
    let entry = entry::register_created(mount, target.place(), &attr, creator)?;
    Ok((entry, valid.unwrap_or_default()))
}

/// Makes `target` a name of the file `ino`.
async fn link(
    mount: &MountState,
    ino: INodeNo,
    target: &TargetEntry,
    attempt: Attempt,
) -> Result<Attr, ClientError> {
    let _turn = mount.names_turn.read().await;
    // A file that was removed has no path, nor has a control file.
    let from = mount.inodes.lock().current_path(ino.0);
    let from = from.ok_or_else(|| ClientError::NotFound {
        path: target.path.clone(),
    })?;
    open_readers::attach_draft(mount, ino.0).await;
    let made = mount.fs.hard_link(&from, &target.path).await;
    let attr = attempt.made(mount, &target.path, None, made).await?;
    // With the option `copy_on_link`, the new name is a file of its own.
    if !mount.fs.abilities(&from).await?.hard_links {
        return Ok(attr);
    }
    mount.inodes.lock().link(ino.0, target.parent, &target.name);
    // The link count has changed, and the cached metadata of every name contains it.
    hard_links::forget_names(mount, ino.0);
    Ok(attr)
}

/// Removes `target`. `is_dir` says that it must be an empty directory.
pub(in crate::adapter) async fn remove(
    mount: &MountState,
    target: &TargetEntry,
    is_dir: bool,
    attempt: Attempt,
) -> Result<(), ClientError> {
    if !is_dir {
        hard_links::prepare_loss(mount, target).await?;
    }
    let linked = hard_links::linked_inodes(mount, &[target]);
    let _turn = hard_links::turn_for(mount, &[target]).await;
    let removed = match is_dir {
        true => mount.fs.rmdir(&target.path).await,
        false => mount.fs.unlink(&target.path).await,
    };
    attempt.removed(mount, &target.path, removed).await?;
    forget_name(mount, target);
    hard_links::follow_change(mount, linked).await;
    Ok(())
}

/// Removes the name from the inode table. Has the client forget the metadata of the file's other
/// names, whose link count has changed.
fn forget_name(mount: &MountState, target: &TargetEntry) {
    mount.note_entry_change(target.parent);
    let others = {
        let mut inodes = mount.inodes.lock();
        let ino = inodes.peek(target.parent, &target.name);
        let others = inodes.hard_link_paths(ino);
        inodes.unlink(target.parent, &target.name);
        others
    };
    mount.fs.forget(&others);
}

/// Renames `from` to `to`, or exchanges them. Programs that have the files open can read on.
pub(in crate::adapter) async fn rename(
    mount: &MountState,
    from: &TargetEntry,
    to: &TargetEntry,
    mode: RenameMode,
    attempt: Attempt,
) -> Result<(), ClientError> {
    if attempt.has_renamed(mount, from, to).await? {
        return Ok(());
    }
    let (moved, swapped) = (from.ino(mount), to.ino(mount));
    open_readers::attach_drafts_below(mount, moved).await;
    match mode {
        RenameMode::Exchange => open_readers::attach_drafts_below(mount, swapped).await,
        RenameMode::Replace => hard_links::prepare_loss(mount, to).await?,
        RenameMode::NoReplace => {}
    }
    let linked = hard_links::linked_inodes(mount, &[from, to]);
    let _turn = hard_links::turn_for(mount, &[from, to]).await;
    mount.fs.rename(&from.path, &to.path, mode).await?;
    move_names(mount, from, to, mode);
    expire_if_outdated(mount, to, moved);
    if mode == RenameMode::Exchange {
        expire_if_outdated(mount, from, swapped);
    }
    hard_links::follow_change(mount, linked).await;
    Ok(())
}

/// Has the kernel look `moved` up again if `ino`, to which it gives that name, has another file or
/// version open than was renamed. Whatever found that out has expired only the old name.
fn expire_if_outdated(mount: &MountState, moved: &TargetEntry, ino: u64) {
    if !mount.inodes.lock().is_attached(ino) {
        let name = (moved.parent, moved.name.as_str().into());
        return drop(mount.kernel.expire_names(vec![(name, true)]));
    }
    if !mount.inodes.lock().is_in_use(ino) {
        return;
    }
    let found = mount.fs.look_up_cached(&moved.path);
    let version = found.and_then(|found| found.attr?.file_id);
    if version.is_none_or(|version| mount.inodes.lock().has_other_version(ino, version)) {
        mount.kernel.report(ino, Event::NameLost);
    }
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
    inodes.follow_rename(from.place(), to.place(), mode);
    drop(inodes);
    mount.fs.forget(&others.concat());
}
