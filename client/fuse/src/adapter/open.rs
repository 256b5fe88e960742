//! The FUSE call `open`.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use fuser::{Errno, FileAttr, INodeNo, OpenAccMode, OpenFlags};
use millpond_client::{Draft, FileHandle, Writer};
use millpond_proto::FileId;
use tracing::Instrument;

use super::attempt::Attempt;
use super::objects::{self, read_unopened};
use super::resolve::{self, Stored};
use super::{MountState, read_only, volume};
use crate::callers::caller::RequestNumber;
use crate::callers::writer_processes::WriterProcesses;
use crate::control;
use crate::inode::{Actions, Event, InodeTable, Replaced};
use crate::kernel_cache::page_cache::{OpenedVersion, is_usually_mapped};
use crate::metrics::{FuseOp, FuseOutcome};
use crate::open_files::{FuseFile, logs};
use crate::reply::ReplyOpen;
use crate::session;

/// Opens the current version of the file, or its draft if this mount is writing it.
///
/// The kernel keeps its cached pages if they belong to this version. If another version is still
/// open on the inode, the answer is ESTALE. The kernel then looks the name up again, gets a new
/// inode and opens that, all within one `open` call of the application.
pub(super) fn open(
    mount: &Arc<MountState>,
    ino: INodeNo,
    flags: OpenFlags,
    pid: u32,
    reply: ReplyOpen,
) {
    let writes = flags.acc_mode() != OpenAccMode::O_RDONLY;
    if writes && mount.read_only {
        return read_only::refuse(mount, reply);
    }
    if mount.kernel_opens && !resolve::is_control(ino) {
        return open_without_handle(mount, ino.0, (flags, pid), reply);
    }
    let Some(file) = resolve::inode(mount, ino).into_stored() else {
        return match writes {
            true => mount.metrics.start(FuseOp::Open).fail(reply, Errno::ESTALE),
            false => control::open(reply),
        };
    };
    let timer = mount.metrics.start(FuseOp::Open);
    let (task, Attempt(number)) = (Arc::clone(mount), Attempt::opening(mount));
    let began = mount.fs.metadata().change_mark();
    let request = async move {
        let opened = match file {
            Stored::Object(object) if writes => {
                let appends = flags.0 & libc::O_APPEND != 0;
                Box::pin(objects::open_for_writing(&task, object, appends)).await
            }
            Stored::Object(object) => objects::open_for_reading(&task, object).await,
            Stored::Volume(file) => {
                Box::pin(volume::open(&task, (ino.0, &file), writes, pid)).await
            }
        };
        match opened {
            Ok(mut opened) => {
                note_opener(&task, &mut opened, (flags, pid));
                timer.finish(FuseOutcome::Miss);
                let Some(expired) = task.kernel.expire_if_changing(ino.0, began) else {
                    return reply_opened(&task, opened, (flags, pid), number, reply);
                };
                // The handle is counted, so it must reach the kernel even if the caller is killed.
                Arc::clone(&task).tasks.spawn_to_end(async move {
                    expired.await;
                    reply_opened(&task, opened, (flags, pid), number, reply);
                });
            }
            Err(errno) => timer.fail(reply, errno),
        }
    };
    mount
        .tasks
        .run(request.instrument(tracing::debug_span!("open", ino = ino.0)));
}

/// Records that the thread `pid` has opened `opened` with these `flags`.
pub(super) fn note_opener(
    mount: &MountState,
    opened: &mut FuseFile,
    (flags, pid): (OpenFlags, u32),
) {
    // A handle that only reads may hold the lock under which its opener appends.
    if !mount.read_only {
        opened.writer_processes = WriterProcesses::opened_by(pid, &mount.process_ids);
    }
    if let Some(writer) = &opened.writer {
        logs::note_open(&mount.log_names, writer, flags);
    }
}

/// Answers an open on a mount whose inodes are bound to versions. The answer only tells whether the
/// file bypasses the page cache.
fn open_without_handle(mount: &MountState, ino: u64, by: (OpenFlags, u32), reply: ReplyOpen) {
    let bound = read_unopened::note_open(mount, ino);
    let file = bound.map(|(version, FileAttr { size, .. })| OpenedVersion { ino, version, size });
    let size = file.map_or(0, |file| file.size);
    if mount.page_cache.leaves_opens_to_kernel(size) {
        // After ENOSYS the kernel opens files itself and sends no more `open`.
        return reply.error(Errno::ENOSYS);
    }
    let timer = mount.metrics.start(FuseOp::Open);
    let is_direct = file.is_some_and(|file| choose_for_version(mount, file, by))
        || must_not_fill_pages(mount, ino, by.0);
    timer.finish(FuseOutcome::Hit);
    let flags = session::open_flags(true, false) | session::direct_flag(is_direct);
    reply
        .succeed()
        .opened(read_unopened::stand_in_handle(size), flags);
}

/// Reports whether a new reader of `ino` bypasses the page cache, because earlier descriptors would
/// find bytes there that are [hidden](crate::inode::UncomparedStart) from them.
fn must_not_fill_pages(mount: &MountState, ino: u64, flags: OpenFlags) -> bool {
    let hides_start = mount.inodes.lock().partly_hidden(ino).is_some();
    hides_start && mount.page_cache.is_direct(flags, || true)
}

/// Decides whether `file` bypasses the page cache if it is opened `by` these flags and this thread.
fn choose_for_version(mount: &MountState, file: OpenedVersion, by: (OpenFlags, u32)) -> bool {
    mount.page_cache.open_version(file, by, || {
        if mount.model_pages.is_filler(by.1) {
            return true;
        }
        let inodes = mount.inodes.lock();
        (inodes.name_of(file.ino)).is_some_and(|(_, name)| is_usually_mapped(name))
    })
}

/// Decides whether `opened`, a handle of a draft, bypasses the page cache. `size` is `None` for a new
/// file. Tells the draft if the handle may read.
pub(super) fn choose_for_draft(
    mount: &MountState,
    opened: &FuseFile,
    flags: OpenFlags,
    size: Option<u64>,
) -> bool {
    if flags.0 & libc::O_ACCMODE != libc::O_WRONLY
        && let Some(draft) = opened.draft()
    {
        draft.note_readers();
    }
    let shared = &opened.group.is_direct;
    let has_others = mount.inodes.lock().has_several_handles(opened.ino);
    let others = has_others.then(|| shared.load(Ordering::Relaxed));
    let is_direct = mount.page_cache.open_draft(flags, size, others);
    shared.fetch_or(is_direct, Ordering::Relaxed);
    is_direct
}

/// Registers the handle and answers the open. Decides whether the kernel reads the file itself.
fn reply_opened(
    mount: &MountState,
    opened: FuseFile,
    (flags, pid): (OpenFlags, u32),
    request: RequestNumber,
    reply: ReplyOpen,
) {
    let keep_pages = opened.keeps_pages();
    let (ino, writes) = (opened.ino, opened.writer.is_some());
    let needs = needs_of_open(mount, ino);
    // The first open decides whether the inode is passed through. Later ones get the same answer,
    // until all handles are released.
    let passed = mount.passthrough.count_open(
        ino,
        // The content of a draft is not in the disk tier, and a file of a volume changes in place.
        || {
            opened
                .file
                .as_ref()
                .filter(|file| opened.draft().is_none() && file.attr().inode().is_none())
                .filter(|file| needs.allows_passthrough && !file.is_being_verified())?
                .backing()
        },
    );
    if passed.is_some() && opened.draft().is_some() {
        // Other handles read the inode from the disk tier and must go on to. After ESTALE the
        // kernel opens a new inode.
        mount.inodes.lock().detach(ino);
        undo_open(mount, opened);
        return reply.error(Errno::ESTALE);
    }
    let registration = passed.as_ref().map(|passed| passed.kernel_file.id());
    let is_direct = passed.is_none()
        && match (opened.draft(), &opened.file) {
            (Some(_), _) if !writes && must_not_fill_pages(mount, ino, flags) => true,
            (Some(draft), _) => choose_for_draft(mount, &opened, flags, Some(draft.size())),
            (None, Some(file)) => {
                let (version, size) = (file.file_id(), file.attr().size);
                choose_for_version(mount, OpenedVersion { ino, version, size }, (flags, pid))
            }
            (None, None) => false,
        };
    let fh = mount.files.add(opened, request, registration);
    match passed {
        Some(passed) => {
            mount.metrics.exported.passthrough_opens.inc();
            let flags = session::open_flags(false, needs.reports_close);
            reply.opened_passthrough(fh, flags, &passed.kernel_file);
        }
        None => {
            mount.metrics.set_passthrough(mount.passthrough.state());
            // The kernel has to report each `close`, because that uploads the file or releases
            // locks.
            let is_told = writes || needs.reports_close;
            let flags = session::open_flags(keep_pages, is_told);
            reply
                .succeed()
                .opened(fh, flags | session::direct_flag(is_direct));
        }
    }
}

/// Opens `file`, a stored version of `ino`. Fails with ESTALE if another version is open.
pub(super) fn open_stored(
    mount: &MountState,
    inodes: &mut InodeTable,
    ino: INodeNo,
    file: Arc<FileHandle>,
) -> Result<FuseFile, Errno> {
    let attr = mount.attr_defaults.file_attr(ino.0, file.attr());
    let actions = inodes.open(ino.0, file.file_id(), attr);
    let mut opened = new_handle(mount, inodes, ino.0, actions)?;
    opened.opened_size = file.attr().size;
    opened.file = Some(file);
    Ok(opened)
}

/// Carries out the `actions` of an open that `inodes` has counted, and returns its handle.
fn new_handle(
    mount: &MountState,
    inodes: &mut InodeTable,
    ino: u64,
    actions: Result<Actions, Replaced>,
) -> Result<FuseFile, Errno> {
    let actions = actions.map_err(|Replaced| Errno::ESTALE)?;
    let keeps_pages = actions.keep_pages;
    mount.kernel.carry_out(inodes, ino, actions);
    Ok(FuseFile::new(ino, inodes.handle_group(ino), keeps_pages))
}

/// Opens the draft of `ino`: for writing with `writer`, else for reading. `event` is that of an
/// `open` or a `create`.
pub(super) fn open_draft(
    mount: &MountState,
    ino: INodeNo,
    draft: Arc<Draft>,
    writer: Option<Writer>,
    event: fn(Option<FileId>) -> Event,
) -> Result<FuseFile, Errno> {
    let mut inodes = mount.inodes.lock();
    let actions = inodes.open_draft(ino.0, &draft, event);
    let mut opened = new_handle(mount, &mut inodes, ino.0, actions)?;
    drop(inodes);
    opened.opened_size = draft.size();
    opened.draft = Some(draft);
    opened.writer = writer;
    Ok(opened)
}

/// Takes back an open that was counted but will not be answered with success.
pub(super) fn undo_open(mount: &MountState, open: FuseFile) {
    mount.passthrough.count_release(open.ino);
    mount.inodes.lock().release(open.ino);
}

/// The demands of locks on a handle that is being opened.
#[derive(Debug, Clone, Copy)]
pub(super) struct OpenNeeds {
    /// True if the kernel must report each `close`, which ends the caller's `fcntl` locks.
    /// Otherwise they end with the handle.
    pub(super) reports_close: bool,
    /// False if a lock may have to move the handle to another version.
    allows_passthrough: bool,
}

/// Returns the demands of locks on a new handle of `ino`.
fn needs_of_open(mount: &MountState, ino: u64) -> OpenNeeds {
    if !mount.lock_policy.scope().spares_readers() {
        return OpenNeeds {
            reports_close: mount.lock_policy.gets_requests(),
            allows_passthrough: true,
        };
    }
    let locks = &mount.locks;
    let path = mount.inodes.lock().path(ino);
    let common = path.filter(|path| mount.lock_policy.is_cluster_wide(path, false));
    OpenNeeds {
        reports_close: common.is_some() || mount.volumes.is_used() || locks.keeper(ino).is_some(),
        allows_passthrough: common.is_none_or(|path| !locks.may_have_writers(&path)),
    }
}
