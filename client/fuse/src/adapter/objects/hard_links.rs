//! Files with several names. Their drafts are written under the first name of the inode.

use std::time::Duration;

use fuser::Errno;
use millpond_client::{ClientError, Draft, LookupAnswer};
use tokio::sync::RwLockReadGuard;

use super::open_readers;
use crate::adapter::MountState;
use crate::adapter::resolve::ObjectIno;
use crate::adapter::target_entry::TargetEntry;
use crate::errno::log_failure;

/// Answers the look-up of `path`, a further name of `ino`, from the first name. Returns `None` if
/// it is the first name, or if the two hold different files by now: it then leaves `ino`.
pub(super) async fn look_up_link(
    mount: &MountState,
    ino: u64,
    path: &str,
) -> Result<Option<LookupAnswer>, ClientError> {
    let mut turn = None;
    loop {
        let first = mount.inodes.lock().current_path(ino);
        let Some(first) = first.filter(|first| first != path) else {
            return Ok(None);
        };
        let held = mount.fs.changing().local_inode(path).await?;
        let is_same = held == mount.fs.changing().local_inode(&first).await?;
        let draft = mount.inodes.lock().draft(ino);
        if is_same
            || draft
                .zip(held)
                .is_some_and(|(draft, held)| draft.replaces_inode(held))
        {
            // Another host may change either name, so the kernel has to ask for each use of this one.
            let attr = mount.fs.look_up(&first).await?.attr;
            return Ok(Some(LookupAnswer {
                attr,
                valid: Duration::ZERO,
            }));
        }
        if turn.is_some() {
            mount.inodes.lock().remove_link(ino, path);
            return Ok(None);
        }
        // The difference may come from a call of this mount that is under way.
        turn = Some(mount.names_turn.write().await);
    }
}

/// Refuses to write `draft`, the file of `ino`, if it has hard links that this mount does not know.
/// These would keep the old content.
pub(super) async fn check_names(mount: &MountState, ino: u64, draft: &Draft) -> Result<(), Errno> {
    let has_unknown = || {
        let known = mount.inodes.lock().hard_link_paths(ino).len();
        draft.has_unknown_links(known.max(1))
    };
    if !has_unknown() {
        return Ok(());
    }
    // The difference may come from a call of this mount that is under way.
    let _turn = mount.names_turn.write().await;
    let Some(path) = draft.path().filter(|_| has_unknown()) else {
        return Ok(());
    };
    let error = ClientError::WouldSplitLinks { path };
    tracing::warn!("{error}");
    Err(log_failure("open", &error))
}

/// Makes the other names of `object` hard links to its new content again, if `draft` was uploaded.
pub(in crate::adapter) async fn link_after_upload(
    mount: &MountState,
    object: ObjectIno,
    draft: &Draft,
) -> Result<(), ClientError> {
    if !draft.has_outdated_links() {
        return Ok(());
    }
    let _turn = mount.names_turn.write().await;
    renew_links(mount, object.get(), draft).await
}

/// Links the further names of `ino` to the file of `draft`, and takes those from `ino` that hold
/// another file. The caller holds [`MountState::names_turn`] alone.
async fn renew_links(mount: &MountState, ino: u64, draft: &Draft) -> Result<(), ClientError> {
    let names = mount.inodes.lock().hard_link_paths(ino);
    let mut lost = Vec::new();
    let others = names.into_iter().skip(1).collect();
    let renewed = draft.renew_links(others, &mut lost).await;
    mount.fs.forget(&lost);
    let mut inodes = mount.inodes.lock();
    for path in lost {
        inodes.remove_link(ino, &path);
    }
    renewed
}

/// Prepares the handles of a file for a call that removes or replaces its name `target`. They go on
/// under another name, or else with what they need of its content.
pub(super) async fn prepare_loss(
    mount: &MountState,
    target: &TargetEntry,
) -> Result<(), ClientError> {
    let ino = target.ino(mount);
    let names = || mount.inodes.lock().hard_link_paths(ino);
    if !names().is_empty() {
        open_readers::attach_draft(mount, ino).await;
        let draft = mount.inodes.lock().draft(ino);
        if let Some(draft) = draft.filter(|it| !it.is_removed() && !it.is_unlinked()) {
            if names().first() == Some(&target.path) {
                draft.flush().await?;
                let _turn = mount.names_turn.write().await;
                renew_links(mount, ino, &draft).await?;
                if let Some(link) = names().get(1) {
                    draft.move_to_link(link).await?;
                    mount.inodes.lock().make_first_name(ino, link);
                }
            }
            if !names().is_empty() {
                return Ok(());
            }
        }
    }
    open_readers::keep_content(mount, ino).await;
    Ok(())
}

/// Returns the hard-linked inodes that have one of the names `targets`.
pub(super) fn linked_inodes(mount: &MountState, targets: &[&TargetEntry]) -> Vec<u64> {
    let inodes = mount.inodes.lock();
    let linked = |it: &&TargetEntry| inodes.hard_linked_inode(it.parent, &it.name);
    targets.iter().filter_map(linked).collect()
}

/// Lets the nodes and the drafts follow a call that has changed one name of each of the `linked`
/// inodes. That has given the files new versions under their first names too.
pub(super) async fn follow_change(mount: &MountState, linked: Vec<u64>) {
    for ino in linked {
        let (first, draft) = {
            let inodes = mount.inodes.lock();
            (inodes.current_path(ino), inodes.draft(ino))
        };
        let Some(first) = first else { continue };
        mount.fs.announce_link_change(&first).await;
        if let Some(draft) = draft {
            draft.follow_link_change().await;
        }
    }
}

/// Takes the shared [turn](MountState::names_turn) for a change of the names `targets`, if a
/// hard-linked file has one of them or lies below.
pub(super) async fn turn_for<'a>(
    mount: &'a MountState,
    targets: &[&TargetEntry],
) -> Option<RwLockReadGuard<'a, ()>> {
    let has_links = |target: &&TargetEntry| {
        mount
            .inodes
            .lock()
            .has_links_at(target.parent, &target.name)
    };
    match targets.iter().any(has_links) {
        true => Some(mount.names_turn.read().await),
        false => None,
    }
}

/// Has the client forget the metadata of all names of `ino`.
pub(super) fn forget_names(mount: &MountState, ino: u64) {
    let names = mount.inodes.lock().hard_link_paths(ino);
    mount.fs.forget(&names);
}
