//! The steps by which a process takes a mount over.

use std::collections::HashMap;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use millpond_client::{FileSystem, RecordId, RecordKind, SharedRecords, Writer};
use tokio::runtime::Handle;

use super::kept::second_descriptor;
use super::replay::StandIn;
use super::saved_files::SavedFile;
use super::saved_mount::SavedMount;
use super::{KeptMount, SavedState};
use crate::adapter::{self, Adapter};
use crate::inode::{Event, OpenInode};
use crate::kernel_cache::notifier::KernelNotifier;
use crate::kernel_cache::{files, invalidation};
use crate::mount_state::MountState;
use crate::mounting::mounted::{self, MountError, MountedFs, SessionThread};
use crate::mounting::options::MountOptions;
use crate::mounting::own_mount::OwnMount;
use crate::open_files::locks::SavedLocks;

/// A mount whose process has ended, and which this one can continue.
#[derive(Debug)]
pub struct Takeover {
    connection: OwnedFd,
    records: Arc<SharedRecords>,
    id: RecordId,
    saved: SavedMount,
}

impl Takeover {
    /// Opens the state in `kept`. The process that has saved it must have ended.
    ///
    /// # Errors
    /// [`MountError::Takeover`] if the state has another format or is incomplete.
    pub fn open(kept: KeptMount) -> Result<Self, MountError> {
        let records = SharedRecords::open(kept.records).map_err(failed)?;
        let mut mounts = records.read_all(RecordKind::Mount).map_err(failed)?;
        let (id, saved) =
            (mounts.pop()).ok_or_else(|| failed(io::ErrorKind::InvalidData.into()))?;
        Ok(Self {
            connection: kept.connection,
            records,
            id,
            saved,
        })
    }

    /// Returns the mount point. It must not be accessed before [`resume`](Self::resume) has
    /// returned, because nobody would answer.
    pub fn dir(&self) -> &Path {
        Path::new(&self.saved.dir)
    }

    /// Reports whether the mount is read-only.
    pub const fn is_read_only(&self) -> bool {
        self.saved.read_only
    }

    /// Serves the mount from `fs`, with the inodes, open files and drafts of the earlier process.
    /// Of the `options`, those that the kernel relies on stay as they were.
    ///
    /// # Errors
    /// [`MountError::Takeover`]. The saved state is unchanged then, and the caller must end the
    /// process without shutting `fs` down: that would put the drafts aside.
    pub fn resume(
        self,
        fs: FileSystem,
        runtime: Handle,
        options: &MountOptions,
    ) -> BoxFuture<'static, Result<MountedFs, MountError>> {
        let options = self.saved.apply_to(options, &fs);
        Box::pin(async move {
            let options = options.map_err(|error| failed(io::Error::other(error)))?;
            mounted::validate(&options)?;
            let mut saved = self.saved;
            saved.takeovers += 1;
            let state = SavedState::new(self.records, saved.takeovers, saved.started);
            state.mount.lock().0 = state.records.adopt(self.id);
            state.update_mount(&saved);
            let dir = PathBuf::from(&saved.dir);
            let mount = Arc::new(MountState::new(fs, runtime, &dir, &options, Some(state)));
            // Dropping the state would remove its records and send unfinished files. That is right
            // after an unmount, but not if this attempt fails or is cancelled.
            let kept_alive = std::mem::ManuallyDrop::new(Arc::clone(&mount));
            let mounted = serve(mount, &saved, self.connection, &options).await;
            let mounted = mounted.map_err(failed)?;
            drop(std::mem::ManuallyDrop::into_inner(kept_alive));
            Ok(mounted)
        })
    }
}

/// Rebuilds the state of `mount`, and begins to answer the requests of the connection `kept`.
async fn serve(
    mount: Arc<MountState>,
    saved: &SavedMount,
    kept: OwnedFd,
    options: &MountOptions,
) -> io::Result<MountedFs> {
    let dir = PathBuf::from(&saved.dir);
    let connection = Arc::new(second_descriptor(&kept, saved.resend)?);
    let own = OwnMount::inherited(dir.clone(), saved.device, connection.try_clone()?);
    let requests = Adapter::new(Arc::clone(&mount));
    let (session, stand_in) = StandIn::greet(requests, saved.offer, options)?;
    // The process that has mounted may be of a release that did not ask for it.
    (mount.kernel.page_cache).set_kernel_support(saved.offer.maps_direct_files());
    let kept = Some(Arc::new(kept));
    let _ = mount
        .kernel
        .notifier
        .set(KernelNotifier::new(&session, kept.clone()));
    mount.kernel.passthrough.set_connection(&connection);
    mount.gate.close();
    let session = SessionThread::spawn(session)?;
    stand_in.connect(&mount.gate, connection.as_fd())?;

    restore(&mount).await?;
    mount.gate.open();
    let (inodes, open_files) = (mount.inodes.lock().len(), mount.open.files.len());
    mount.metrics.exported.inodes.set(inodes as i64);
    mount.metrics.exported.open_files.set(open_files as i64);
    tracing::info!(mount = %dir.display(), inodes, open_files, "took the mount over");
    let mounted = MountedFs::start_services(dir, Arc::clone(&mount), session, Some(own), kept);
    if !mount.fs.config().coordinators.is_empty() {
        invalidation::invalidate_everything(&mount);
    }
    Ok(mounted)
}

/// Rebuilds the inodes, drafts and handles of `mount` from its records.
async fn restore(mount: &Arc<MountState>) -> io::Result<()> {
    let Some(saved) = &mount.saved else {
        return Ok(());
    };
    let open_inodes = mount.inodes.lock().restore(&saved.records)?;
    saved.restore_dirs()?;
    let locks = SavedLocks::read_all(&saved.records)?;
    let mut handles = Vec::new();
    for (id, handle) in saved
        .records
        .read_all::<SavedFile<'_>>(RecordKind::FileHandle)?
    {
        let file = match &handle.version {
            Some(version) => mount.fs.reopen(version).await.map_err(io::Error::other)?,
            None => None,
        };
        let file = file.map(|file| handle.opened.restore(file));
        handles.push(((id, handle), file));
    }
    let resumed = mount.fs.resume_drafts().await.map_err(io::Error::other)?;

    // Nothing fails or waits from here on.
    let drafts = resumed
        .iter()
        .map(|it| (it.number, Arc::clone(it.writer.draft())));
    let drafts = drafts.collect();
    let draft_of = |inode: &OpenInode| Some((inode.ino, inode.draft?));
    let inode_drafts: HashMap<u64, u64> = open_inodes.iter().filter_map(draft_of).collect();
    for (handle, file) in handles {
        let ino = handle.1.ino;
        if !saved.resume_file(
            mount,
            handle,
            file,
            inode_drafts.get(&ino).copied(),
            &drafts,
        ) {
            // The kernel's pages of the inode may have bytes that are lost. A new open gets another one.
            mount.inodes.lock().detach(ino);
            files::report(mount, ino, Event::NameLost);
        }
    }
    adapter::resume_locks(mount, locks);
    for inode in open_inodes {
        if let Some(end) = inode.next_end {
            adapter::resume_switch(mount, inode.ino, end);
        }
    }
    // The others are dropped here, which sends files that were closed.
    let is_awaited = |it: &millpond_client::ResumedDraft| it.was_open && !it.writer.is_shared();
    let awaited = resumed.into_iter().filter(is_awaited);
    hold_for_resent_requests(mount, awaited.map(|it| it.writer).collect());
    Ok(())
}

/// Keeps `writers` for a moment. They belong to calls that the dead process had begun, such as an
/// `open` that empties a file. Their files must not be sent before the kernel has repeated the calls.
pub(crate) fn hold_for_resent_requests(mount: &MountState, writers: Vec<Writer>) {
    if !writers.is_empty() {
        mount.spawn_to_end(async move {
            tokio::time::sleep(RESEND_TIME).await;
            drop(writers);
        });
    }
}

/// Time within which a repeated request has opened its file.
const RESEND_TIME: Duration = Duration::from_secs(1);

const fn failed(source: io::Error) -> MountError {
    MountError::Takeover { source }
}
