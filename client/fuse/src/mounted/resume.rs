//! The steps by which a process takes a mount over.

use std::collections::HashMap;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::BoxFuture;
use millpond_client::{Draft, FileHandle, FileSystem, Record, RecordId, RecordKind, SharedRecords};
use tokio::runtime::Handle;

use super::{MountedFs, SessionThread};
use crate::adapter::{self, Adapter, MountState};
use crate::inode::{Event, OpenInode};
use crate::locks::SavedLocks;

use crate::mounting::mount_error::MountError;
use crate::mounting::own_mount::OwnMount;
use crate::open_files::SavedFile;
use crate::options::MountOptions;
use crate::takeover::{self, KeptMount, SavedMount, SavedState, StandIn, second_descriptor};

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
            options.validate()?;
            let mut saved = self.saved;
            let state = SavedState::resume(self.records, self.id, &mut saved);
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
    (mount.page_cache).set_kernel_support(saved.offer.maps_direct_files());
    let kept = Some(Arc::new(kept));
    mount.kernel.connect(&session, kept.clone());
    mount.passthrough.set_connection(&connection);
    mount.gate.close();
    let session = SessionThread::spawn(session)?;
    stand_in.connect(&mount.gate, connection.as_fd())?;

    restore(&mount).await?;
    mount.gate.open();
    let (inodes, open_files) = (mount.inodes.lock().len(), mount.files.len());
    tracing::info!(mount = %dir.display(), inodes, open_files, "took the mount over");
    let mounted = MountedFs::start_services(dir, Arc::clone(&mount), session, Some(own), kept);
    if !mount.fs.config().coordinators.is_empty() {
        mount.kernel.invalidate_everything();
    }
    Ok(mounted)
}

/// Rebuilds the inodes, drafts and handles of `mount` from its records.
async fn restore(mount: &Arc<MountState>) -> io::Result<()> {
    let Some(records) = mount.saved.as_ref().map(SavedState::records) else {
        return Ok(());
    };
    let open_inodes = mount.inodes.lock().restore(records)?;
    mount.dirs.restore(records)?;
    let locks = SavedLocks::read_all(records)?;
    let mut handles = Vec::new();
    for (id, handle) in records.read_all::<SavedFile<'_>>(RecordKind::FileHandle)? {
        let file = match &handle.version {
            Some(version) => mount
                .fs
                .reading()
                .reopen(version)
                .await
                .map_err(io::Error::other)?,
            None => None,
        };
        let file = file.map(|file| handle.opened.restore(file));
        handles.push((id, handle, file));
    }
    let resumed = mount
        .fs
        .changing()
        .resume_drafts()
        .await
        .map_err(io::Error::other)?;

    // Nothing fails or waits from here on.
    let drafts = resumed
        .iter()
        .map(|it| (it.number, Arc::clone(it.writer.draft())));
    let drafts = drafts.collect();
    let draft_of = |inode: &OpenInode| Some((inode.ino, inode.draft?));
    let inode_drafts: HashMap<u64, u64> = open_inodes.iter().filter_map(draft_of).collect();
    for (id, handle, file) in handles {
        let ino = handle.ino;
        let inode_draft = inode_drafts.get(&ino).copied();
        if !resume_file(
            mount,
            &handle,
            records.adopt(id),
            file,
            inode_draft,
            &drafts,
        ) {
            // The kernel's pages of the inode may have bytes that are lost. A new open gets another one.
            mount.inodes.lock().detach(ino);
            mount.kernel.report(ino, Event::NameLost);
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
    takeover::hold_for_resent_requests(&mount.tasks, awaited.map(|it| it.writer).collect());
    Ok(())
}

/// Continues the handle `saved`, which is in `record` and whose version is `file`. The handles of
/// its inode read the draft with the number `inode_draft`. Returns false if the version or a draft
/// is missing.
fn resume_file(
    mount: &MountState,
    saved: &SavedFile<'_>,
    record: Record,
    file: Option<FileHandle>,
    inode_draft: Option<u64>,
    drafts: &HashMap<u64, Arc<Draft>>,
) -> bool {
    let find = |number: Option<u64>| number.map(|it| drafts.get(&it).ok_or(())).transpose();
    let (Ok(draft), Ok(inode_draft)) = (find(saved.draft), find(inode_draft)) else {
        return false;
    };
    if file.is_none() && draft.is_none() {
        return false;
    }
    let ino = saved.ino;
    let shown = |file: &FileHandle| mount.attr_defaults.file_attr(ino, file.attr());
    let stored = file.as_ref().map(|file| (file.file_id(), shown(file)));
    let group = mount.inodes.lock().resume_open(ino, stored, inode_draft);
    let backing = || file.as_ref()?.backing();
    mount
        .passthrough
        .resume_open(ino, saved.registration(), backing);
    mount.files.resume(saved, record, file, draft, group);
    true
}

const fn failed(source: io::Error) -> MountError {
    MountError::Takeover { source }
}
