//! Keeps files readable for programs that have them open when this mount changes their names or
//! attributes.
//!
//! A store identifies a version by its path and its validator, and such a change alters them. So
//! before the change the readers get a draft of the file, as if it were about to be written. A
//! draft follows the changes that this mount makes.

use std::collections::BTreeSet;

use super::same_file;
use crate::adapter::MountState;
use crate::adapter::resolve::{self, Stored};

/// Prepares the readers of `ino`, and if it is a directory of everything below it, for a rename.
pub(super) async fn attach_drafts_below(mount: &MountState, ino: u64) {
    attach_draft(mount, ino).await;
    // Collected first, because the table cannot stay locked while a draft is opened.
    let below: BTreeSet<u64> = {
        let inodes = mount.inodes.lock();
        if !inodes.has_known_children(ino) {
            return;
        }
        let open = mount.files.all().into_iter().map(|file| file.ino);
        open.filter(|at| inodes.is_below(*at, ino)).collect()
    };
    for reader in below {
        attach_draft(mount, reader).await;
    }
}

/// Lets the readers of the file `ino` continue through a draft. Called before the file gets another
/// name or other attributes.
pub(super) async fn attach_draft(mount: &MountState, ino: u64) {
    match resolve::stored(mount, ino) {
        Stored::Object(_) => {}
        // It can lie below a directory of objects. Its handles do not depend on its name.
        Stored::Volume(_) => return,
    }
    let path = {
        let inodes = mount.inodes.lock();
        inodes
            .reads_stored_version(ino)
            .then(|| inodes.current_path(ino))
            .flatten()
    };
    // The kernel continues to read files that it reads from the disk tier itself.
    let Some(path) = path.filter(|_| !mount.passthrough.is_passed_through(ino)) else {
        return;
    };
    if same_file::detach_unlinked_readers(mount, ino, &path).await {
        return;
    }
    // If this fails, the readers keep their version, as far as its bytes can still be found.
    if let Ok(writer) = mount.fs.open_for_writing(&path, false).await {
        mount.inodes.lock().join_draft(ino, writer.draft());
    }
}

/// Fetches what the readers of `ino` may still want to read. Called before the file loses its name,
/// because its store then no longer has it.
pub(super) async fn keep_content(mount: &MountState, ino: u64) {
    attach_draft(mount, ino).await;
    let draft = mount.inodes.lock().draft(ino);
    if let Some(draft) = draft
        && let Err(error) = draft.keep().await
    {
        tracing::info!(
            path = draft.path(),
            error = &error as &dyn std::error::Error,
            "an open file was removed, and the rest of it could not be fetched: reading on may fail"
        );
    }
}
