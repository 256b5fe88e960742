//! Finds out by path what the first attempt at a repeated request has done.

use millpond_client::{Attr, ClientError, EntryKind, NewEntry};
use millpond_proto::Refusal;

use crate::adapter::MountState;
use crate::adapter::attempt::{Attempt, announce};
use crate::adapter::target_entry::TargetEntry;

impl Attempt {
    /// Reports whether `create` with `flags` must make sure that there is no file at `path`. The
    /// draft of the attempt before is exclusive already.
    pub(super) fn is_exclusive(self, mount: &MountState, path: &str, flags: i32) -> bool {
        flags & libc::O_EXCL != 0 && !(self.is_repeated() && mount.fs.draft(path).is_some())
    }

    /// Returns the result of making `entry` at `path`; `None` stands for a hard link. For a repeated
    /// attempt, what exists there counts as made, unless it differs from `entry`.
    pub(super) async fn made(
        self,
        mount: &MountState,
        path: &str,
        entry: Option<&NewEntry>,
        made: Result<Attr, ClientError>,
    ) -> Result<Attr, ClientError> {
        match made {
            Err(error) if self.is_repeated() && error.refusal() == Some(Refusal::Exists) => {
                announce(mount, path).await;
                let found = mount.fs.stat(path).await?;
                let is_wanted = match entry {
                    None => true,
                    Some(NewEntry::Directory) => found.is_dir(),
                    Some(NewEntry::Symlink(target)) => {
                        found.kind == EntryKind::Symlink
                            && mount.fs.read_link(path).await? == *target
                    }
                    Some(NewEntry::Special(kind)) => found.kind == EntryKind::Special(*kind),
                    Some(_) => found.is_file() && found.size == 0,
                };
                is_wanted.then_some(found).ok_or(error)
            }
            made => made,
        }
    }

    /// Reports whether the attempt before has made a rename in the store, and does the rest of it.
    pub(super) async fn has_renamed(
        self,
        mount: &MountState,
        from: &TargetEntry,
        to: &TargetEntry,
    ) -> Result<bool, ClientError> {
        if !self.is_repeated() {
            return Ok(false);
        }
        let ino = from.ino(mount);
        let (is_known, draft) = {
            let inodes = mount.inodes.lock();
            (inodes.parent(ino).is_some(), inodes.draft(ino))
        };
        // The table is changed last.
        if !is_known {
            return Ok(true);
        }
        announce(mount, &from.path).await;
        if mount.fs.look_up(&from.path).await?.attr.is_some() {
            return Ok(false);
        }
        announce(mount, &to.path).await;
        if mount.fs.look_up(&to.path).await?.attr.is_none() {
            return Ok(false);
        }
        let moved = draft.as_ref();
        mount
            .fs
            .changing()
            .complete_rename(&from.path, &to.path, moved)
            .await?;
        let mut inodes = mount.inodes.lock();
        inodes.rename(from.parent, &from.name, to.parent, &to.name);
        Ok(true)
    }
}
