//! Receives the requests that fuser reads from `/dev/fuse`, and passes them to the adapter.

use std::ffi::OsStr;
use std::io;
use std::ops::Deref;
use std::path::Path;
use std::time::SystemTime;

use fuser::{
    AccessFlags, BsdFileFlags, CopyFileRangeFlags, Errno, FileHandle, Filesystem, INodeNo,
    IoctlFlags, KernelConfig, LockOwner, OpenFlags, Owner, PollEvents, PollFlags, PollNotifier,
    RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty,
    ReplyEntry, ReplyIoctl, ReplyLock, ReplyLseek, ReplyOpen, ReplyPoll, ReplyStatfs, ReplyStatx,
    ReplyWrite, ReplyXattr, Request, StatxMask, TimeOrNow, WriteFlags,
};

use crate::adapter::{Adapter, LockRequest, SetattrRequest, XattrMode};
use crate::callers::caller;
use crate::callers::caller::RequestNumber;
use crate::kernel_cache::page_cache::ReadKind;
use crate::mounting::session;
use crate::reply::Reply;
use crate::takeover;
use crate::takeover::KernelOffer;

/// Implements [`Filesystem`] for one mount.
#[derive(Debug)]
pub(crate) struct DeviceRequests(pub(crate) Adapter);

impl DeviceRequests {
    /// Records `request` and its caller, and returns the adapter.
    fn enter(&self, request: &Request) -> Entered<'_> {
        caller::set_current(request.pid(), request.uid());
        caller::set_request(RequestNumber(request.unique().0));
        let mount = &self.0.mount;
        if mount.saved.is_some() && !mount.read_only {
            takeover::make_buffer_resident(request);
        }
        Entered(&self.0)
    }
}

/// The adapter, for one request. When this is dropped, the thread waits at the mount's gate if that
/// is closed, and so takes no further request.
struct Entered<'a>(&'a Adapter);

impl Deref for Entered<'_> {
    type Target = Adapter;

    fn deref(&self) -> &Adapter {
        self.0
    }
}

impl Drop for Entered<'_> {
    fn drop(&mut self) {
        self.0.mount.gate.pass();
    }
}

impl Filesystem for DeviceRequests {
    /// Negotiates capabilities when the kernel connects. Fails if cluster locks are wanted and the
    /// kernel cannot send lock requests.
    fn init(&mut self, _req: &Request, config: &mut KernelConfig) -> io::Result<()> {
        session::negotiate(config);
        let mount = &self.0.mount;
        match mount
            .open
            .gets_locks
            .then(|| session::negotiate_locks(config))
        {
            Some(Err(error)) if mount.open.locks.is_some() => return Err(error),
            Some(Err(_)) => tracing::warn!(
                "this kernel cannot send lock requests, so locks on volumes hold on this host only"
            ),
            Some(Ok(())) | None => {}
        }
        let offer = KernelOffer::new(config);
        mount
            .kernel
            .page_cache
            .set_kernel_support(offer.maps_direct_files());
        let _ = mount.kernel_offer.set(offer);
        mount.kernel.passthrough.negotiate(config);
        mount
            .metrics
            .set_passthrough(mount.kernel.passthrough.state());
        Ok(())
    }

    fn lookup(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        self.enter(req).lookup(parent, name, Reply::new(reply));
    }

    fn forget(&self, req: &Request, ino: INodeNo, nlookup: u64) {
        self.enter(req).forget(ino, nlookup);
    }

    fn getattr(&self, req: &Request, ino: INodeNo, _fh: Option<FileHandle>, reply: ReplyAttr) {
        self.enter(req).getattr(ino, Reply::new(reply));
    }

    fn readlink(&self, req: &Request, ino: INodeNo, reply: ReplyData) {
        self.enter(req).readlink(ino, Reply::new(reply));
    }

    fn open(
        &self,
        req: &Request,
        ino: INodeNo,
        flags: OpenFlags,
        _kill_suid_gid: bool,
        reply: ReplyOpen,
    ) {
        self.enter(req).open(ino, flags, Reply::new(reply));
    }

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
        let (kind, reply) = (ReadKind::new(flags, lock_owner), Reply::new(reply));
        self.enter(req).read((ino, fh), offset, size, kind, reply);
    }

    fn flush(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        lock_owner: LockOwner,
        reply: ReplyEmpty,
    ) {
        let reply = Reply::new(reply);
        self.enter(req).flush(ino, fh, lock_owner, reply);
    }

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
        self.enter(req).release(ino, fh, Reply::new(reply));
    }

    fn fsync(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        _datasync: bool,
        reply: ReplyEmpty,
    ) {
        self.enter(req).fsync(ino, fh, Reply::new(reply));
    }

    fn opendir(&self, req: &Request, ino: INodeNo, _flags: OpenFlags, reply: ReplyOpen) {
        self.enter(req).opendir(ino, Reply::new(reply));
    }

    fn readdir(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        reply: ReplyDirectory,
    ) {
        let reply = Reply::new(reply);
        self.enter(req).readdir(ino, fh, offset, reply);
    }

    fn readdirplus(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        reply: ReplyDirectoryPlus,
    ) {
        let reply = Reply::new(reply);
        self.enter(req).readdirplus(ino, fh, offset, reply);
    }

    fn releasedir(
        &self,
        req: &Request,
        _ino: INodeNo,
        fh: FileHandle,
        _flags: OpenFlags,
        reply: ReplyEmpty,
    ) {
        self.enter(req).releasedir(fh, Reply::new(reply));
    }

    fn fsyncdir(
        &self,
        req: &Request,
        ino: INodeNo,
        _fh: FileHandle,
        _datasync: bool,
        reply: ReplyEmpty,
    ) {
        self.enter(req).fsyncdir(ino, Reply::new(reply));
    }

    fn statfs(&self, req: &Request, ino: INodeNo, reply: ReplyStatfs) {
        self.enter(req).statfs(ino, Reply::new(reply));
    }

    fn getxattr(&self, req: &Request, ino: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) {
        let reply = Reply::new(reply);
        self.enter(req).getxattr(ino, name, size, reply);
    }

    fn listxattr(&self, req: &Request, ino: INodeNo, size: u32, reply: ReplyXattr) {
        self.enter(req).listxattr(ino, size, Reply::new(reply));
    }

    fn access(&self, _req: &Request, _ino: INodeNo, mask: AccessFlags, reply: ReplyEmpty) {
        self.0.access(mask, Reply::new(reply));
    }

    fn lseek(
        &self,
        req: &Request,
        _ino: INodeNo,
        fh: FileHandle,
        offset: i64,
        whence: i32,
        reply: ReplyLseek,
    ) {
        self.enter(req).lseek(fh, offset, whence, Reply::new(reply));
    }

    fn getlk(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        lock_owner: LockOwner,
        start: u64,
        end: u64,
        typ: i32,
        pid: u32,
        reply: ReplyLock,
    ) {
        let wanted = LockRequest {
            ino,
            fh,
            owner: lock_owner.0,
            bytes: (start, end),
            kind: typ,
            pid,
            tid: req.pid(),
        };
        self.0.getlk(wanted, reply);
    }

    fn setlk(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        lock_owner: LockOwner,
        start: u64,
        end: u64,
        typ: i32,
        pid: u32,
        sleep: bool,
        reply: ReplyEmpty,
    ) {
        let wanted = LockRequest {
            ino,
            fh,
            owner: lock_owner.0,
            bytes: (start, end),
            kind: typ,
            pid,
            tid: req.pid(),
        };
        self.enter(req).setlk(wanted, sleep, Reply::new(reply));
    }

    /// Refuses every `ioctl` with ENOTTY.
    fn ioctl(
        &self,
        _req: &Request,
        _ino: INodeNo,
        _fh: FileHandle,
        _flags: IoctlFlags,
        _cmd: u32,
        _in_data: &[u8],
        _out_size: u32,
        reply: ReplyIoctl,
    ) {
        reply.error(Errno::ENOTTY);
    }

    /// Answers ENOSYS, after which the kernel considers files always ready.
    fn poll(
        &self,
        _req: &Request,
        _ino: INodeNo,
        _fh: FileHandle,
        _ph: PollNotifier,
        _events: PollEvents,
        _flags: PollFlags,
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
        _flags: u32,
        _mask: StatxMask,
        reply: ReplyStatx,
    ) {
        reply.error(Errno::ENOSYS);
    }

    fn setattr(
        &self,
        req: &Request,
        ino: INodeNo,
        mode: Option<u32>,
        uid: Option<u32>,
        gid: Option<u32>,
        size: Option<u64>,
        atime: Option<TimeOrNow>,
        mtime: Option<TimeOrNow>,
        _ctime: Option<SystemTime>,
        fh: Option<FileHandle>,
        _crtime: Option<SystemTime>,
        _chgtime: Option<SystemTime>,
        _bkuptime: Option<SystemTime>,
        _flags: Option<BsdFileFlags>,
        kill_suid_gid: bool,
        reply: ReplyAttr,
    ) {
        let owner = (uid, gid);
        let wanted = SetattrRequest::new(size, mode, owner, (atime, mtime), kill_suid_gid);
        self.enter(req).setattr(ino, fh, wanted, Reply::new(reply));
    }

    fn mknod(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        _umask: u32,
        rdev: u32,
        owner: Owner,
        reply: ReplyEntry,
    ) {
        let reply = Reply::new(reply);
        self.enter(req)
            .mknod((parent, name), (mode, rdev), owner, reply);
    }

    fn mkdir(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        _umask: u32,
        owner: Owner,
        reply: ReplyEntry,
    ) {
        let reply = Reply::new(reply);
        self.enter(req).mkdir((parent, name), mode, owner, reply);
    }

    fn unlink(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.enter(req).unlink(parent, name, Reply::new(reply));
    }

    fn rmdir(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.enter(req).rmdir(parent, name, Reply::new(reply));
    }

    fn symlink(
        &self,
        req: &Request,
        parent: INodeNo,
        link_name: &OsStr,
        target: &Path,
        owner: Owner,
        reply: ReplyEntry,
    ) {
        let reply = Reply::new(reply);
        self.enter(req)
            .symlink((parent, link_name), target, owner, reply);
    }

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
        self.enter(req).rename(from, to, flags, Reply::new(reply));
    }

    fn link(
        &self,
        req: &Request,
        ino: INodeNo,
        newparent: INodeNo,
        newname: &OsStr,
        reply: ReplyEntry,
    ) {
        let reply = Reply::new(reply);
        self.enter(req).link(ino, (newparent, newname), reply);
    }

    fn create(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        _umask: u32,
        flags: i32,
        kill_suid_gid: bool,
        owner: Owner,
        reply: ReplyCreate,
    ) {
        let (new, how) = ((parent, name), (flags, kill_suid_gid));
        let reply = Reply::new(reply);
        self.enter(req).create(new, mode, how, owner, reply);
    }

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
        let (how, reply) = ((write_flags, flags), Reply::new(reply));
        self.enter(req).write((ino, fh), offset, data, how, reply);
    }

    fn setxattr(
        &self,
        req: &Request,
        ino: INodeNo,
        name: &OsStr,
        value: &[u8],
        flags: i32,
        _position: u32,
        reply: ReplyEmpty,
    ) {
        let (mode, reply) = (XattrMode::from_flags(flags), Reply::new(reply));
        self.enter(req)
            .change_xattr(ino, name, Some(value), mode, reply);
    }

    fn removexattr(&self, req: &Request, ino: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let (mode, reply) = (XattrMode::Replace, Reply::new(reply));
        self.enter(req).change_xattr(ino, name, None, mode, reply);
    }

    fn fallocate(
        &self,
        req: &Request,
        _ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        length: u64,
        mode: i32,
        reply: ReplyEmpty,
    ) {
        let reply = Reply::new(reply);
        self.enter(req).fallocate(fh, (offset, length), mode, reply);
    }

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
        reply: ReplyWrite,
    ) {
        self.0.copy_file_range(Reply::new(reply));
    }
}
