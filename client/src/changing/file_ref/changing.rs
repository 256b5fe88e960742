//! Changes of names, attributes and locks by inode.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use millpond_net::clock;
use millpond_proto::{Lock, PathChange, Refusal, SpecialFile, compiled_once};
use millpond_ufs::inodes::LockOutcome;
use millpond_ufs::{AttributeChange, Attributes, Condition, RemoveMode, RenameMode, UfsError};

use super::{FileRef, Place};
use crate::attr::Attr;
use crate::changing::names::{entry_changes, rename_changes};
use crate::coherence::reader::Scope;
use crate::error::ClientError;
use crate::metadata::cache::PathState;
use crate::metadata::change_of;

/// The kind of a directory entry that is to be made.
#[derive(Debug, Clone)]
pub enum NewEntry {
    /// An empty file.
    File,
    /// A directory.
    Directory,
    /// A symbolic link with this target.
    Symlink(String),
    /// A pipe, socket or device.
    Special(SpecialFile),
}

impl FileRef {
    /// Makes `entry` under the free `name` in this directory, and returns its attributes.
    #[compiled_once]
    pub async fn make(
        &self,
        name: &str,
        entry: &NewEntry,
        attributes: &Attributes,
    ) -> Result<Arc<Attr>, ClientError> {
        let metadata = &self.service.metadata;
        let (seq, begun) = (metadata.coherence.seq(), clock::now());
        let dir = self.locate("make a file in").await?;
        let new = dir.child(name)?;
        let (ufs, at) = (&new.target.ufs, &new.address);
        let call = async {
            let made = match entry {
                NewEntry::File => {
                    let put = ufs.put(at, Bytes::new(), attributes, &Condition::Absent);
                    return put.await.map(Some);
                }
                NewEntry::Directory => ufs.create_dir(at, attributes),
                NewEntry::Symlink(target) => ufs.symlink(at, target, attributes),
                NewEntry::Special(special) => ufs.make_special(at, *special, attributes),
            };
            made.await.map(|()| None)
        };
        let changes = entry_changes(&new.target);
        // Programs look for each file before they make it, which an empty listing answers.
        let is_listed = matches!(entry, NewEntry::Directory) && new.is_confirmed;
        if is_listed {
            metadata.watch(Scope::Entries(&new.target.path)).await;
        }
        let made = self.commit("making", &[&new, &dir], &changes, call).await?;
        if is_listed {
            metadata.cache_empty_directory(&new.target, begun, seq);
        }
        self.announce_if_moved(&dir, seq).await;
        match made {
            Some(made) => Ok(new.attr(made)),
            None => self.stat_since(&new, begun).await,
        }
    }

    /// Gives `file` the free `name` in this directory, and returns its new attributes. Its draft is
    /// flushed first.
    #[compiled_once]
    pub async fn link(&self, name: &str, file: &Self) -> Result<Arc<Attr>, ClientError> {
        if let Some(draft) = file.draft() {
            draft.flush().await?;
        }
        let (seq, begun) = (self.service.metadata.coherence.seq(), clock::now());
        let (dir, old) = (self.locate("link").await?, file.locate("link").await?);
        let new = dir.child(name)?;
        check_same_mount("link", &old, &new)?;
        let mut changes = entry_changes(&new.target);
        changes.push(change_of(&old.target.path));
        let call = new.target.ufs.hard_link(&old.address, &new.address);
        self.commit("linking", &[&new, &dir], &changes, call)
            .await?;
        self.announce_if_moved(&dir, seq).await;
        file.announce_if_moved(&old, seq).await;
        self.stat_since(&old, begun).await
    }

    /// Removes `name` from this directory. It must be that of an empty directory if `is_dir`, and
    /// otherwise of none.
    #[compiled_once]
    pub async fn remove(&self, name: &str, is_dir: bool) -> Result<(), ClientError> {
        let seq = self.service.metadata.coherence.seq();
        let dir = self.locate("remove a file in").await?;
        let old = dir.child(name)?;
        let call = match is_dir {
            true => old.target.ufs.remove_dir(&old.address),
            false => old.target.ufs.remove(&old.address, RemoveMode::Any),
        };
        self.service.trace_before_removal(&old.target).await;
        self.commit("removing", &[&old, &dir], &entry_changes(&old.target), call)
            .await?;
        self.service.staging.lost.note_removal(&old.target.path);
        self.announce_if_moved(&dir, seq).await;
        Ok(())
    }

    /// Moves `name` in this directory to `new_name` in `to`. `is_dir` says that it is a directory.
    #[compiled_once]
    pub async fn rename(
        &self,
        name: &str,
        (to, new_name): (&Self, &str),
        mode: RenameMode,
        is_dir: bool,
    ) -> Result<(), ClientError> {
        let seq = self.service.metadata.coherence.seq();
        let (dir, new_dir) = (self.locate("rename").await?, to.locate("rename").await?);
        let (old, new) = (dir.child(name)?, new_dir.child(new_name)?);
        check_same_mount("rename", &old, &new)?;
        let recursive = is_dir || mode == RenameMode::Exchange;
        let changes = rename_changes(&old.target, &new.target, recursive);
        let call = old.target.ufs.rename(&old.address, &new.address, mode);
        (self.service)
            .trace_before_rename(&old.target, &new.target, mode)
            .await;
        self.commit("renaming", &[&new, &dir, &new_dir], &changes, call)
            .await?;
        self.service
            .drafts
            .move_last_paths(&old.target.path, &new.target.path, mode);
        let lost = &self.service.staging.lost;
        if mode != RenameMode::Exchange {
            lost.note_removal(&new.target.path);
        }
        lost.note_rename(&old.target.path, &new.target.path, mode);
        self.announce_if_moved(&dir, seq).await;
        to.announce_if_moved(&new_dir, seq).await;
        Ok(())
    }

    /// Commits `change`, and returns the new attributes. Bytes that were written before are
    /// committed with it, so that their flush does not set the time again.
    #[compiled_once]
    pub async fn set_attributes(&self, change: &AttributeChange) -> Result<Arc<Attr>, ClientError> {
        // An extended attribute that is refused must not keep the bytes from being stored.
        if let Some(draft) = self.draft().filter(|_| change.xattrs.is_empty())
            && draft.flush_with(change).await?
        {
            return Ok(Arc::new(draft.stored_attr()));
        }
        let seq = self.service.metadata.coherence.seq();
        let file = self.locate("change the attributes of").await?;
        let call = file.target.ufs.set_attributes(&file.address, None, change);
        let (action, changes) = ("changing the attributes of", [change_of(&file.target.path)]);
        let changed = self.commit(action, &[&file], &changes, call).await?;
        self.announce_if_moved(&file, seq).await;
        Ok(file.attr(changed))
    }

    /// Makes the stored bytes or names survive a power failure. Does not flush the draft.
    #[compiled_once]
    pub async fn sync(&self) -> Result<(), ClientError> {
        let place = self.place().await?;
        self.ask(place.target.ufs.sync(&place.address)).await
    }

    /// Replaces all locks of `client` on this file by `locks`, unless one conflicts with those of
    /// another client. They end unless they are set again within the time that is returned.
    ///
    /// # Cancel safety
    /// None: the locks may still be set, also after those of a later call.
    #[compiled_once]
    pub async fn set_locks(&self, client: u64, locks: &[Lock]) -> Result<LockOutcome, ClientError> {
        let place = self.place().await?;
        Ok(place
            .volume()?
            .set_locks(self.number()?, client, locks)
            .await?)
    }

    /// Returns the lock for which [`set_locks`](Self::set_locks) would refuse `locks`.
    #[compiled_once]
    pub async fn test_locks(
        &self,
        client: u64,
        locks: &[Lock],
    ) -> Result<Option<Lock>, ClientError> {
        let place = self.place().await?;
        self.ask(place.volume()?.test_locks(self.number()?, client, locks))
            .await
    }

    /// Returns the place of the file for a change. In a cluster it has the present path, under which
    /// other clients have to hear of the change.
    async fn locate(&self, action: &'static str) -> Result<Place, ClientError> {
        let (cluster, metadata) = (&self.service.cluster, &self.service.metadata);
        let mut place = self.place_in(Some(cluster.writable_target(action, &self.path).await?))?;
        let Some((_, number)) = self.inode.filter(|_| cluster.peers.is_some()) else {
            return Ok(place);
        };
        if let PathState::Present(attr) = Box::pin(metadata.find(&self.path)).await?.known
            && attr.inode_id() == self.inode
        {
            (place.is_confirmed, place.is_dir) = (true, attr.is_dir());
            return Ok(place);
        }
        let paths = self.ask(place.volume()?.paths_of(number)).await?;
        if let Some(below) = paths.into_iter().next() {
            place.target.path = place.target.path_of(&below);
            (place.target.below, place.is_confirmed) = (below, true);
        }
        Ok(place)
    }

    /// Makes `changes` by `call`, and caches what its commit has returned for the `changed` places.
    async fn commit<T>(
        &self,
        action: &'static str,
        changed: &[&Place],
        changes: &[PathChange],
        call: impl Future<Output = Result<T, UfsError>>,
    ) -> Result<T, ClientError> {
        let (metadata, target) = (&self.service.metadata, &changed[0].target);
        let (seq, begun) = (metadata.coherence.seq(), clock::now());
        let limited = self.service.within_deadline(action, target, call);
        let done = self.service.make_long_change(changes, limited).await?;
        for place in changed.iter().filter(|place| place.is_confirmed) {
            if let Some(found) = place.volume()?.seen_since(&place.address, begun) {
                metadata.cache_written(&place.target.path, place.attr(found), seq);
            }
        }
        Ok(done)
    }

    /// Announces a change once more, if the file has left `place` since the change number `seq`.
    async fn announce_if_moved(&self, place: &Place, seq: u64) {
        if self.inode.is_none() || self.service.cluster.peers.is_none() {
            return;
        }
        let (metadata, path) = (&self.service.metadata, &place.target.path);
        let coherence = &metadata.coherence;
        // The own change is logged at its beginning and at its end.
        let is_disturbed = || {
            coherence.count_changes(seq, path) != Some(2) || coherence.is_changed_by_others(path)
        };
        let may_have_moved = coherence.changed_since(seq, |it| it.recursive && it.concerns(path))
            || (!place.is_dir && is_disturbed());
        if may_have_moved
            && let Ok(now) = Box::pin(self.locate("change")).await
            && now.target.path != *path
        {
            let (path, recursive) = (now.target.path, true);
            Box::pin(metadata.announce(&[PathChange { path, recursive }])).await;
        }
    }

    /// Returns the attributes of `place`, without a query if a commit has returned them `since` then.
    async fn stat_since(&self, place: &Place, since: Instant) -> Result<Arc<Attr>, ClientError> {
        let found = match place.volume()?.seen_since(&place.address, since) {
            Some(returned) => returned,
            None => self.ask(place.target.ufs.stat(&place.address)).await?,
        };
        Ok(place.attr(found))
    }
}

fn check_same_mount(action: &'static str, old: &Place, new: &Place) -> Result<(), ClientError> {
    match old.target.mount == new.target.mount {
        true => Ok(()),
        false => Err(new.target.refusal(action, Refusal::OtherMount)),
    }
}
