//! Answers the kernel's requests: from memory on the thread that received them, or by a task that owns
//! the reply. Each longer call, or small family of calls, has its own file.
//!
//! A handler asks `resolve` what its inode is, and matches on the answer:
//!
//! | inode | served by | reached by |
//! |---|---|---|
//! | a control file | [`control`](crate::control) | its fixed number, or that of a snapshot |
//! | an object | `objects` | its path |
//! | a file of a formatted volume | `volume` | its inode in the volume |
//!
//! The other files hold the handlers, and what objects and volumes share. `state` has the parts of
//! the mount, which only handlers use together.

mod attempt;
mod changes;
mod close;
mod create;
mod entered;
mod entry;
mod fallocate;
mod fsync;
mod getattr;
mod locked_appends;
mod locks;
mod logged;
mod lookup;
mod lookup_by_inode;
mod lseek;
mod new_entry;
mod objects;
mod open;
mod opendir;
mod read;
mod read_direct;
mod read_only;
mod readdir;
mod readlink;
mod rename;
mod resolve;
mod setattr;
mod setid_bits;
mod sqlite_wal;
mod state;
mod statfs;
mod store_outage;
mod target_entry;
mod unlink;
mod volume;
mod write;
mod xattr;

pub(crate) use locked_appends::send_all_locked_appends;
pub(crate) use locks::resume_locks;
pub(crate) use objects::resume_switch;
pub(crate) use state::MountState;
pub(crate) use volume::follow_open_files;
pub(crate) use xattr::LOCATION;

use std::ffi::OsStr;
use std::io;
use std::path::Path;
use std::sync::Arc;

use fuser::{
    CopyFileRangeFlags, Errno, FallocateFlags, FileHandle, FileType, Filesystem, INodeNo,
    IoctlFlags, KernelConfig, LockOwner, LockType, Mode, OpenFlags, Owner, PollEvents,
    PollNotifier, RenameFlags, ReplyAttr, ReplyCopyFileRange, ReplyCreate, ReplyData,
    ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry, ReplyIoctl, ReplyLock, ReplyLseek,
    ReplyOpen, ReplyPoll, ReplyStatfs, ReplyStatx, ReplyWrite, ReplyXattr, Request, RequestId,
    SecurityContext, SetAttr, StatxMask, Whence, WriteFlags, XattrFlags,
};
use millpond_client::{AttributeChange, NewEntry};

use crate::callers::caller;
use crate::kernel_cache::page_cache::ReadKind;
use crate::metrics::{FuseOp, FuseOutcome};
use crate::reply::Reply;
use crate::session;
use crate::takeover::KernelOffer;
use locks::LockRequest;
use logged::Subject;
use new_entry::{Wanted, make_entry, new_attributes};
use setattr::{SetattrRequest, requested_time};
use xattr::XattrMode;

/// Answers the requests of one mount, which fuser reads from `/dev/fuse`.
#[derive(Debug)]
pub(crate) struct Adapter {
    mount: Arc<MountState>,
}

impl Adapter {
    /// Makes the adapter of `mount`.
    pub(crate) const fn new(mount: Arc<MountState>) -> Self {
        Self { mount }
    }
}

impl Filesystem for Adapter {
    /// Negotiates capabilities when the kernel connects. Fails if locks must not stay with the
    /// kernel, and that cannot send lock requests.
    fn init(&mut self, _req: &Request, config: &mut KernelConfig) -> io::Result<()> {
        session::negotiate(config);
        let mount = &self.mount;
        match mount
            .lock_policy
            .gets_requests()
            .then(|| session::negotiate_locks(config))
        {
            Some(Err(error)) if !mount.lock_policy.scope().is_host() => return Err(error),
            Some(Err(_)) => tracing::warn!(
                "this kernel cannot send lock requests, so locks on volumes hold on this host only"
            ),
            Some(Ok(())) | None => {}
        }
        let offer = KernelOffer::new(config);
        mount
            .page_cache
            .set_kernel_support(offer.maps_direct_files());
        if let Some(saved) = &mount.saved {
            saved.note_offer(offer);
        }
        mount.passthrough.negotiate(config);
        mount.metrics.set_passthrough(mount.passthrough.state());
        Ok(())
    }

    /// Answers ENOSYS, after which the kernel sends no more of these. A waiting request looks at its
    /// caller's signals itself: see [`caller`].
    fn interrupt(&self, _req: &Request, _request: RequestId) -> Result<(), Errno> {
        Err(Errno::ENOSYS)
    }

    /// Finds the inode of `name`, or of `parent` itself and its parent for the names `.` and `..`.
    fn lookup(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let (mount, reply) = self.begin(req, "lookup", Subject::Name((parent, name)), reply);
        lookup::lookup(&mount, parent, name, reply);
    }

    /// Takes back `nlookup` look-ups of `ino`. When none is left, drops what is cached for the
    /// inode.
    fn forget(&self, req: &Request, ino: INodeNo, nlookup: u64) {
        let mount = self.enter(req);
        if resolve::is_control(ino) {
            return mount.control.forget(ino);
        }
        let timer = mount.metrics.start(FuseOp::Forget);
        let mut inodes = mount.inodes.lock();
        let gone = inodes.forget(ino.0, nlookup);
        drop(inodes);
        if gone {
            mount.handle_cache.remove(ino.0);
            mount.kernel.listings().forget(ino.0);
            mount.page_cache.forget(ino.0);
        }
        timer.finish(FuseOutcome::Hit);
    }

    /// Answers with the attributes of `ino`.
    fn getattr(&self, req: &Request, ino: INodeNo, _fh: Option<FileHandle>, reply: ReplyAttr) {
        let (mount, reply) = self.begin(req, "getattr", Subject::Inode(ino), reply);
        getattr::getattr(&mount, ino, reply);
    }

    /// Answers with the target of a symbolic link.
    fn readlink(&self, req: &Request, ino: INodeNo, reply: ReplyData) {
        let (mount, reply) = self.begin(req, "readlink", Subject::Inode(ino), reply);
        readlink::readlink(&mount, ino, reply);
    }

    /// Opens a file. A snapshot of the control directory can only be opened for reading.
    fn open(
        &self,
        req: &Request,
        ino: INodeNo,
        flags: OpenFlags,
        _kill_suid_gid: bool,
        reply: ReplyOpen,
    ) {
        let (mount, reply) = self.begin(req, "open", Subject::Inode(ino), reply);
        open::open(&mount, ino, flags, caller::current(), reply);
    }

    /// Answers a read, through an open handle or of a file that the kernel opened itself. A request
    /// that repeats a failed read gets the same errno at once.
    fn read(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        size: u32,
        flags: OpenFlags,
        lock_owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let kind = ReadKind::new(flags, lock_owner);
        let subject = Subject::Range(ino, offset, size.into());
        let (mount, reply) = self.begin(req, "read", subject, reply);
        let tid = caller::current();
        if resolve::is_control(ino) {
            return mount.control.read(ino, offset, size, reply);
        }
        mount.page_cache.note_read(ino.0, (offset, size), kind);
        // The kernel never repeats a direct read.
        if kind != ReadKind::Pages {
            return read_direct::read(&mount, (ino, fh), offset, size, kind, reply);
        }
        match mount.failed_reads.answer_to_repeat(ino.0, offset, tid) {
            Some(errno) => reply.error(errno),
            None => read::read(&mount, (ino, fh), offset, size, kind, reply),
        }
    }

    /// Handles a `close`: uploads what was written and releases the caller's locks.
    fn flush(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        lock_owner: LockOwner,
        reply: ReplyEmpty,
    ) {
        let (mount, reply) = self.begin(req, "flush", Subject::Inode(ino), reply);
        if mount.read_only && !mount.lock_policy.gets_requests() {
            // No file has anything to upload. After ENOSYS the kernel sends no more `flush`.
            return reply.error(Errno::ENOSYS);
        }
        locks::flush(&mount, ino.0, fh, lock_owner.0, reply);
    }

    /// Drops a file handle after its last descriptor was closed.
    fn release(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        _flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        _flush: bool,
        reply: ReplyEmpty,
    ) {
        let (mount, reply) = self.begin(req, "release", Subject::Inode(ino), reply);
        if resolve::is_control(ino) {
            return reply.succeed().ok();
        }
        if mount.page_cache.note_release(ino.0) {
            mount.handle_cache.remove(ino.0);
        }
        locks::release(&mount, ino.0, fh, reply);
    }

    /// Uploads a file and makes it durable.
    fn fsync(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        _datasync: bool,
        reply: ReplyEmpty,
    ) {
        let (mount, reply) = self.begin(req, "fsync", Subject::Inode(ino), reply);
        fsync::fsync(&mount, ino, Some(fh), reply);
    }

    /// Opens a directory.
    fn opendir(&self, req: &Request, ino: INodeNo, _flags: OpenFlags, reply: ReplyOpen) {
        let (mount, reply) = self.begin(req, "opendir", Subject::Inode(ino), reply);
        opendir::opendir(&mount, ino, reply);
    }

    /// Answers with names.
    fn readdir(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        reply: ReplyDirectory,
    ) {
        let (mount, reply) = self.begin(req, "readdir", Subject::Inode(ino), reply);
        if resolve::is_control(ino) {
            return mount.control.readdir(ino, offset, reply);
        }
        readdir::readdir(&mount, ino, fh, offset, reply, FuseOp::Readdir);
    }

    /// Answers with names and attributes.
    fn readdirplus(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        reply: ReplyDirectoryPlus,
    ) {
        let (mount, reply) = self.begin(req, "readdirplus", Subject::Inode(ino), reply);
        if resolve::is_control(ino) {
            return mount
                .control
                .readdirplus(ino, offset, &mount.stats(), reply);
        }
        readdir::readdir(&mount, ino, fh, offset, reply, FuseOp::Readdirplus);
    }

    /// Drops a directory handle.
    fn releasedir(
        &self,
        req: &Request,
        _ino: INodeNo,
        fh: FileHandle,
        _flags: OpenFlags,
        reply: ReplyEmpty,
    ) {
        let mount = self.enter(req);
        mount.dirs.release(fh, mount.kernel.listings());
        reply.ok();
    }

    /// Makes the names of a directory durable.
    fn fsyncdir(
        &self,
        req: &Request,
        ino: INodeNo,
        _fh: FileHandle,
        _datasync: bool,
        reply: ReplyEmpty,
    ) {
        let (mount, reply) = self.begin(req, "fsyncdir", Subject::Inode(ino), reply);
        fsync::fsync(&mount, ino, None, reply);
    }

    /// Answers with the size and the free space of the store.
    fn statfs(&self, req: &Request, ino: INodeNo, reply: ReplyStatfs) {
        let (mount, reply) = self.begin(req, "statfs", Subject::Inode(ino), reply);
        statfs::statfs(&mount, ino, reply);
    }

    /// Answers with the value of an extended attribute.
    fn getxattr(&self, req: &Request, ino: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) {
        let (mount, reply) = self.begin(req, "getxattr", Subject::Inode(ino), reply);
        if resolve::is_control(ino) {
            return reply.error(Errno::NO_XATTR);
        }
        if !mount.has_xattr {
            return reply.error(Errno::ENOSYS);
        }
        xattr::getxattr(&mount, ino, name, size, reply);
    }

    /// Answers with the names of the extended attributes.
    fn listxattr(&self, req: &Request, ino: INodeNo, size: u32, reply: ReplyXattr) {
        let (mount, reply) = self.begin(req, "listxattr", Subject::Inode(ino), reply);
        xattr::listxattr(&mount, ino, size, reply);
    }

    /// Finds the next data or hole. On a read-only mount without volumes answers ENOSYS, after
    /// which the kernel treats files as having no holes.
    fn lseek(
        &self,
        req: &Request,
        _ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        whence: Whence,
        reply: ReplyLseek,
    ) {
        let (mount, reply) = (self.enter(req), Reply::new(reply));
        if mount.read_only && !mount.volumes.is_used() {
            return reply.error(Errno::ENOSYS);
        }
        lseek::lseek(&mount, fh, offset, whence, reply);
    }

    /// Finds a lock that conflicts with the given one.
    fn getlk(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        lock_owner: LockOwner,
        start: u64,
        end: u64,
        kind: LockType,
        reply: ReplyLock,
    ) {
        let wanted = LockRequest {
            ino,
            fh,
            owner: lock_owner.0,
            bytes: (start, end),
            kind,
            pid: 0,
            tid: req.pid(),
        };
        locks::getlk(&self.mount, wanted, reply);
    }

    /// Takes or releases a lock. With `sleep`, waits for it.
    fn setlk(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        lock_owner: LockOwner,
        start: u64,
        end: u64,
        kind: LockType,
        pid: u32,
        sleep: bool,
        reply: ReplyEmpty,
    ) {
        let wanted = LockRequest {
            ino,
            fh,
            owner: lock_owner.0,
            bytes: (start, end),
            kind,
            pid,
            tid: req.pid(),
        };
        let (mount, reply) = self.begin(req, "setlk", Subject::Inode(ino), reply);
        locks::setlk(&mount, wanted, sleep, reply);
    }

    /// Refuses every `ioctl` with ENOTTY, except that for a refresh.
    fn ioctl(
        &self,
        req: &Request,
        ino: INodeNo,
        _fh: FileHandle,
        _flags: IoctlFlags,
        cmd: u32,
        in_data: &[u8],
        _out_size: u32,
        reply: ReplyIoctl,
    ) {
        let mount = self.enter(req);
        mount.control.ioctl(&mount.tasks, ino, cmd, in_data, reply);
    }

    /// Answers ENOSYS, after which the kernel considers files always ready.
    fn poll(
        &self,
        _req: &Request,
        _ino: INodeNo,
        _fh: FileHandle,
        _events: PollEvents,
        _notifier: Option<PollNotifier>,
        reply: ReplyPoll,
    ) {
        reply.error(Errno::ENOSYS);
    }

    /// Answers ENOSYS, after which the kernel asks with [`getattr`](Self::getattr) instead.
    fn statx(
        &self,
        _req: &Request,
        _ino: INodeNo,
        _fh: Option<FileHandle>,
        _mask: StatxMask,
        reply: ReplyStatx,
    ) {
        reply.error(Errno::ENOSYS);
    }

    /// Changes mode, owner, times or size.
    fn setattr(
        &self,
        req: &Request,
        ino: INodeNo,
        changes: SetAttr,
        fh: Option<FileHandle>,
        kill_suid_gid: bool,
        reply: ReplyAttr,
    ) {
        let attributes = AttributeChange {
            mode: changes.mode.map(|mode| mode.bits().into()),
            uid: changes.uid,
            gid: changes.gid,
            atime: changes.atime.map(requested_time),
            mtime: changes.mtime.map(requested_time),
            ..AttributeChange::default()
        };
        let wanted = SetattrRequest {
            size: changes.size,
            clears_setid_bits: kill_suid_gid,
            is_touch: matches!(changes.mtime, Some(fuser::TimeOrNow::Now)),
            attributes,
        };
        let (mount, reply) = self.begin(req, "setattr", Subject::Inode(ino), reply);
        setattr::setattr(&mount, ino, fh, wanted, reply);
    }

    /// Makes an empty file, a pipe, a socket or a device.
    fn mknod(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: Mode,
        _umask: Mode,
        rdev: u32,
        owner: Owner,
        _security_contexts: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let (mount, reply) = self.begin(req, "mknod", Subject::Name((parent, name)), reply);
        new_entry::mknod(
            &mount,
            (parent, name),
            kind,
            rdev,
            new_attributes(owner, mode),
            reply,
        );
    }

    /// Makes a directory.
    fn mkdir(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _umask: Mode,
        owner: Owner,
        _security_contexts: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let (mount, reply) = self.begin(req, "mkdir", Subject::Name((parent, name)), reply);
        let wanted = Wanted::New(NewEntry::Directory, new_attributes(owner, mode));
        make_entry(&mount, "mkdir", (parent, name), wanted, reply);
    }

    /// Removes a file.
    fn unlink(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let (mount, reply) = self.begin(req, "unlink", Subject::Name((parent, name)), reply);
        unlink::remove(&mount, (parent, name), false, reply);
    }

    /// Removes an empty directory.
    fn rmdir(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let (mount, reply) = self.begin(req, "rmdir", Subject::Name((parent, name)), reply);
        unlink::remove(&mount, (parent, name), true, reply);
    }

    /// Makes a symbolic link.
    fn symlink(
        &self,
        req: &Request,
        parent: INodeNo,
        link_name: &OsStr,
        target: &Path,
        owner: Owner,
        _security_contexts: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let new = (parent, link_name);
        let (mount, reply) = self.begin(req, "symlink", Subject::Name(new), reply);
        new_entry::symlink(&mount, owner, new, target, reply);
    }

    /// Renames or exchanges files or directories.
    fn rename(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        newparent: INodeNo,
        newname: &OsStr,
        flags: RenameFlags,
        _owner: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let (from, to) = ((parent, name), (newparent, newname));
        let (mount, reply) = self.begin(req, "rename", Subject::Rename(from, to), reply);
        rename::rename(&mount, from, to, flags, reply);
    }

    /// Makes a hard link.
    fn link(
        &self,
        req: &Request,
        ino: INodeNo,
        newparent: INodeNo,
        newname: &OsStr,
        reply: ReplyEntry,
    ) {
        let new = (newparent, newname);
        let (mount, reply) = self.begin(req, "link", Subject::Link(ino, new), reply);
        make_entry(&mount, "link", new, Wanted::Link(ino), reply);
    }

    /// Makes a file and opens it. Refused on a read-only mount and in the control directory.
    fn create(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _umask: Mode,
        flags: OpenFlags,
        kill_suid_gid: bool,
        owner: Owner,
        _security_contexts: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let (mount, reply) = self.begin(req, "create", Subject::Name((parent, name)), reply);
        if mount.read_only {
            return read_only::refuse(&mount, reply);
        }
        let Some(name) = name.to_str() else {
            return reply.error(Errno::EILSEQ);
        };
        let (attributes, how) = (new_attributes(owner, mode), (flags, kill_suid_gid));
        create::create(&mount, (parent, name.to_owned()), attributes, how, reply);
    }

    /// Writes to an open file, which is uploaded by `close` or `fsync`. Fails with EIO if a
    /// lock that was taken through the handle is lost.
    fn write(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        data: &[u8],
        write_flags: WriteFlags,
        flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let subject = Subject::Range(ino, offset, data.len() as u64);
        let (mount, reply) = self.begin(req, "write", subject, reply);
        if mount.read_only {
            return read_only::refuse(&mount, reply);
        }
        write::write(&mount, (ino, fh), offset, data, (write_flags, flags), reply);
    }

    /// Sets an extended attribute.
    fn setxattr(
        &self,
        req: &Request,
        ino: INodeNo,
        name: &OsStr,
        value: &[u8],
        flags: XattrFlags,
        _position: u32,
        _kill_sgid: bool,
        reply: ReplyEmpty,
    ) {
        let (mount, reply) = self.begin(req, "setxattr", Subject::Inode(ino), reply);
        let mode = XattrMode::from_flags(flags);
        xattr::change_xattr(&mount, ino, name, Some(value), mode, reply);
    }

    /// Removes an extended attribute.
    fn removexattr(&self, req: &Request, ino: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let (mount, reply) = self.begin(req, "removexattr", Subject::Inode(ino), reply);
        xattr::change_xattr(&mount, ino, name, None, XattrMode::Replace, reply);
    }

    /// Allocates space, punches a hole or writes zeros.
    fn fallocate(
        &self,
        req: &Request,
        _ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        length: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let subject = Subject::OpenRange(fh, offset, length);
        let (mount, reply) = self.begin(req, "fallocate", subject, reply);
        if mount.read_only {
            return read_only::refuse(&mount, reply);
        }
        match offset.checked_add(length) {
            Some(end) => {
                // The kernel does not say whether the caller may keep set-user-ID bits, so only
                // root may.
                let how = (mode, caller::CallingUser::current().uid() == Some(0));
                fallocate::fallocate(&mount, fh, offset..end, how, reply);
            }
            None => reply.error(Errno::EFBIG),
        }
    }

    /// Answers ENOSYS, after which the kernel copies by reading and writing, and sends no more of
    /// these requests. EROFS on a read-only mount.
    fn copy_file_range(
        &self,
        _req: &Request,
        _ino_in: INodeNo,
        _fh_in: FileHandle,
        _offset_in: u64,
        _ino_out: INodeNo,
        _fh_out: FileHandle,
        _offset_out: u64,
        _len: u64,
        _flags: CopyFileRangeFlags,
        reply: ReplyCopyFileRange,
    ) {
        if self.mount.read_only {
            return read_only::refuse(&self.mount, Reply::new(reply));
        }
        reply.error(Errno::ENOSYS);
    }
}
