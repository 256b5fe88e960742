//! Tells the kernel to drop cached names and listings, and reports announced changes of files.
//!
//! The kernel answers an invalidation only after it has locked the file or directory, and requests
//! in flight hold these locks. So a thread that serves no request sends the invalidation, with none
//! of our locks held. Only attributes can be dropped from any thread.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use fuser::{INodeNo, Notifier};
use millpond_client::{ChangeMark, Changes, Directory};
use millpond_proto::PathChange;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::KernelCache;
use super::kernel_listings::EXPIRY_MARGIN;
use crate::inode::{AffectedPath, Event};

/// Longest wait for the kernel to expire names that would otherwise show an old state.
// It needs the lock of their directory. A call on this host may hold that while it waits for the
// very host that waits here.
pub(super) const NAME_PATIENCE: Duration = Duration::from_millis(500);

impl KernelCache {
    /// Applies `changes` to the kernel's caches and confirms them.
    pub(crate) async fn follow_changes(self: Arc<Self>, mut changes: Changes) {
        while let Some(first) = changes.next().await {
            let mut batch = vec![first];
            batch.extend(std::iter::from_fn(|| changes.try_next()));
            self.apply_changes(batch).await;
            changes.confirm();
        }
    }

    /// Has the kernel check everything again: after a takeover, because changes that were announced
    /// while no process served the mount have not reached it.
    pub(crate) fn invalidate_everything(self: &Arc<Self>) {
        let task = Arc::clone(self);
        self.tasks.spawn_service(async move {
            task.apply_changes(vec![PathChange::everything()]).await;
        });
    }

    /// Invalidates everything that the kernel may have cached of what `changes` concern.
    ///
    /// Most paths need only their attributes dropped, which takes no lock: the kernel asks for them
    /// before each use, and looks the name up again if they are another file's. Pages belong to a
    /// version, and are dropped when another one is opened.
    async fn apply_changes(self: &Arc<Self>, changes: Vec<PathChange>) {
        let task = Arc::clone(self);
        let dropped = self.tasks.spawn_blocking(move || {
            // The times of directories depend on the order, so the last of equal changes counts.
            let mut seen = HashSet::new();
            let last: Vec<_> = changes.iter().rev().filter(|it| seen.insert(*it)).collect();
            let affected = (last.into_iter().rev()).flat_map(|change| task.find_affected(change));
            task.drop_attributes_of(affected.collect())
        });
        let Some(by_name) = dropped.await.ok().filter(|by_name| !by_name.is_empty()) else {
            return;
        };
        let names = (by_name.iter()).filter_map(|path| Some((path.entry.clone()?, !path.is_dir)));
        if timeout(NAME_PATIENCE, self.expire_names(names.collect()))
            .await
            .is_err()
        {
            // The kernel has made those inodes by now that it did not know.
            let task = Arc::clone(self);
            let _ = self
                .tasks
                .spawn_blocking(move || task.drop_attributes_of(by_name))
                .await;
        }
    }

    /// Returns what the kernel may have cached of `change`, and updates the times of its
    /// directories.
    fn find_affected(self: &Arc<Self>, change: &PathChange) -> Vec<AffectedPath> {
        let inodes = self.inodes.lock();
        let (mut affected, numbers) = (inodes.affected_by(change), inodes.numbers_at(&change.path));
        let directory = inodes.directory_at(&change.path);
        drop(inodes);
        let times = &self.directory_times;
        if let Some((parent, ino)) = numbers {
            parent
                .into_iter()
                .for_each(|parent| times.note_entry_change(parent));
            if !change.recursive {
                times.note_set_time(ino);
            }
        }
        if change.recursive {
            let directories = affected.iter().filter(|path| path.is_dir);
            directories
                .filter_map(|path| path.ino)
                .for_each(|ino| times.note_possible_change(ino));
        }
        if let Some(ino) = directory {
            // The kernel refuses to create a file under this name without asking for attributes.
            affected[0].needs_new_lookup = true;
            self.expire_if_removed(ino, change.path.clone());
        }
        let appends = self.fs.pending_appends(&change.path);
        {
            let mut recent = self.recent_appends();
            if change.recursive || appends.as_ref().is_some_and(Vec::is_empty) {
                recent.forget(change);
            }
            for note in appends.iter().flatten() {
                recent.add(&change.path, note.base, note.bytes.clone());
            }
        }
        if let Some(appends) = appends {
            let mut inodes = self.inodes.lock();
            let in_use = affected.iter().filter(|path| path.needs_new_lookup);
            for ino in in_use.filter_map(|path| path.ino) {
                inodes.note_announced(ino, appends.clone());
            }
        }
        self.queue_file_names(change, &affected);
        affected
    }

    /// Has the names of the unused files that `change` has `affected` expire
    /// [in the background](super::expiry_queue).
    fn queue_file_names(self: &Arc<Self>, change: &PathChange, affected: &[AffectedPath]) {
        let mut queue = self.expiring.lock();
        let is_unused_file =
            |it: &&AffectedPath| it.ino.is_some() && !it.is_dir && !it.needs_new_lookup;
        for name in affected
            .iter()
            .filter(is_unused_file)
            .flat_map(|it| &it.entry)
        {
            if let Some(lane) = queue.push(name.clone(), !change.recursive) {
                let task = Arc::clone(self);
                self.tasks.spawn_to_end(async move {
                    let next_batch = || task.expiring.lock().next_batch(lane);
                    while let Some(names) = next_batch() {
                        let _ = task.expire_names(names).await;
                    }
                });
            }
        }
    }

    /// Has the kernel drop the attributes of the `affected` paths, and the listings that have them.
    /// Returns those whose names have to expire too.
    fn drop_attributes_of(self: &Arc<Self>, mut affected: Vec<AffectedPath>) -> Vec<AffectedPath> {
        let is_needed = !affected.is_empty() && !self.awaits_first_use();
        let Some(notifier) = self.notifier.get().filter(|_| is_needed) else {
            return Vec::new();
        };
        let mut directories = HashSet::new();
        affected.retain(|path| {
            directories.extend(path.entry.as_ref().map(|(parent, _)| *parent));
            let Some(ino) = path.ino else {
                return self.caches_absence();
            };
            directories.extend(path.is_dir.then_some(ino));
            let mut inodes = self.inodes.lock();
            let mut actions = inodes.on(ino, Event::ChangedElsewhere);
            // The names of one change expire together.
            let expires = std::mem::take(&mut actions.expire_name);
            // The kernel does not know an inode yet while it handles the answer to its look-up.
            let are_dropped = self.carry_out(&inodes, ino, actions).has_dropped_attributes;
            !are_dropped || expires || path.needs_new_lookup
        });
        // An inode that the kernel does not know has nothing cached.
        let drop_all = |to: &Notifier, offset| {
            (directories.iter()).for_each(|ino| drop(to.inval_inode(INodeNo(*ino), offset, 0)));
            Ok(())
        };
        // The kernel caches listings only on read-only mounts.
        let sent = match self.read_only {
            true => notifier.send(|to| drop_all(to, 0)),
            false => drop_all(notifier.for_attributes(), -1),
        };
        if let Err(error) = sent {
            tracing::debug!(%error, "the kernel did not drop changed listings");
        }
        affected
    }

    /// Has the kernel forget the name of the directory `ino` if there is no directory at `path` any
    /// more. This is for kernels that cannot expire names: nobody on their host could make
    /// something new with that name.
    fn expire_if_removed(self: &Arc<Self>, ino: u64, path: String) {
        let task = Arc::clone(self);
        self.tasks.spawn(async move {
            let found = task.fs.look_up(&path).await;
            if found.is_ok_and(|found| found.attr.is_none_or(|attr| !attr.is_dir())) {
                task.report(ino, Event::NameLost);
            }
        });
    }

    /// Expires the name of the file `ino`, which was just opened, if a client is changing it or has
    /// done so since the open `began`. The kernel gets the attributes of the open version from now
    /// on, and would show them for the name, too. Returns the wait for that.
    pub(crate) fn expire_if_changing(
        self: &Arc<Self>,
        ino: u64,
        began: ChangeMark,
    ) -> Option<impl Future<Output = ()> + use<>> {
        // In this order, because the end of a change is published before it stops being pending. A
        // later change finds the file in use.
        let path = || self.inodes.lock().current_path(ino);
        let is_changing =
            self.fs.is_being_changed(path) || self.fs.metadata().has_changed_since(began, path);
        let expired = is_changing.then(|| self.report(ino, Event::NameLost))?;
        // The change was announced before there was an open version to compare it with.
        let path = self.inodes.lock().current_path(ino);
        let appends = path.and_then(|path| self.fs.pending_appends(&path));
        if let Some(appends) = appends.filter(|it| !it.is_empty()) {
            self.inodes.lock().note_announced(ino, appends);
        }
        Some(async move { drop(timeout(NAME_PATIENCE, expired.done()).await) })
    }

    /// Has the kernel look up `names` again, which hold other files by now. Waits for that, but not
    /// for the lock of a directory that the caller's own request may hold.
    pub(crate) async fn forget_names(self: &Arc<Self>, names: Vec<Name>) {
        let names = names.into_iter().map(|name| (name, true)).collect();
        let _ = timeout(NAME_PATIENCE, self.expire_names(names)).await;
    }

    /// Has the kernel look up `names` again before it uses them. A kernel that cannot do that drops
    /// those that come with `true`. The returned handle ends when it has.
    pub(crate) fn expire_names(self: &Arc<Self>, names: Vec<(Name, bool)>) -> JoinHandle<()> {
        let expire_all = move |to: &Notifier| {
            for ((parent, name), may_drop) in &names {
                let (parent, name) = (INodeNo(*parent), OsStr::new(&**name));
                // Before Linux 6.2 a name can only be dropped, which unmounts what is mounted on
                // it. Any other error means that the kernel does not know the name.
                let expired = to.expire_entry(parent, name);
                if *may_drop
                    && expired.is_err_and(|error| error.kind() == io::ErrorKind::Unsupported)
                {
                    let _ = to.inval_entry(parent, name);
                }
            }
            Ok(())
        };
        // The kernel needs the lock of the directory, which look-ups in flight hold.
        let task = Arc::clone(self);
        self.tasks
            .spawn_blocking(move || task.notify("names", expire_all))
    }

    /// Runs `send`, which may block. A failure is logged with `dropped`, the things it was about.
    pub(super) fn notify(
        &self,
        dropped: &'static str,
        send: impl FnOnce(&Notifier) -> io::Result<()> + Send,
    ) {
        if let Some(notifier) = self.notifier.get()
            && let Err(error) = notifier.send(send)
        {
            tracing::debug!(%error, "the kernel did not drop {dropped}");
        }
    }

    /// Has the kernel drop the cached listings that expire within [`EXPIRY_MARGIN`]: open handles
    /// could go on reading them after that.
    pub(crate) fn drop_expiring_listings(self: &Arc<Self>) {
        let soon = Instant::now() + EXPIRY_MARGIN;
        let over = |listing: &Directory| listing.valid(soon).is_zero();
        let dirs = self.listings.open_dirs_where(over);
        if dirs.is_empty() {
            return;
        }
        let task = Arc::clone(self);
        self.tasks.spawn_blocking(move || {
            for ino in dirs {
                task.notify("a listing", |to| to.inval_inode(INodeNo(ino), 0, 0));
            }
        });
    }
}

/// The inode of a directory, and a name in it.
pub(crate) type Name = (u64, Box<str>);
