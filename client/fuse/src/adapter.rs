//! Answers the kernel's requests: from memory on the thread that received them, or by a task that owns
//! the reply. Each call, or small family of calls, has its own file.

mod attempt;
mod changes;
mod close;
mod create;
mod entry;
mod fallocate;
mod fsync;
mod getattr;
mod getlk;
mod hard_links;
mod kept_locks;
mod link;
mod lock_request;
mod logged;
mod lookup;
mod lookup_by_inode;
mod lseek;
mod mkdir;
mod mknod;
mod new_entry;
mod open;
mod open_readers;
mod opendir;
mod read;
mod read_direct;
mod read_only;
mod read_unopened;
mod readdir;
mod readlink;
mod rename;
mod setattr;
mod setid_bits;
mod setlk;
mod statfs;
mod store_outage;
mod symlink;
mod target_entry;
mod unlink;
mod unlock_on_close;
mod version_switch;
mod volume;
mod write;
mod xattr;

pub(crate) use kept_locks::resume_locks;
pub(crate) use lock_request::LockRequest;
pub(crate) use setattr::SetattrRequest;
pub(crate) use version_switch::resume_switch;
pub(crate) use volume::follow_open_files;
pub(crate) use xattr::{LOCATION, XattrMode};

use std::ffi::OsStr;
use std::path::Path;
use std::sync::Arc;

use fuser::{
    AccessFlags, Errno, FileHandle, FopenFlags, INodeNo, LockOwner, OpenAccMode, OpenFlags, Owner,
    RenameFlags, ReplyLock, WriteFlags,
};

use crate::callers::caller;
use crate::control;
use crate::kernel_cache::page_cache::ReadKind;
use crate::metrics::{FuseOp, FuseOutcome};
use crate::mount_state::MountState;
use crate::reply::{
    ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry,
    ReplyLseek, ReplyOpen, ReplyStatfs, ReplyWrite, ReplyXattr,
};
use logged::Subject;

/// Answers the requests of one mount. Each was received by `device_requests`, which has
/// recorded its caller.
#[derive(Debug, Clone)]
pub(crate) struct Adapter {
    pub(crate) mount: Arc<MountState>,
}

impl Adapter {
    /// Makes the adapter of `mount`.
    pub(crate) const fn new(mount: Arc<MountState>) -> Self {
        Self { mount }
    }

    /// Finds the inode of `name`, or of `parent` itself and its parent for the names `.` and `..`.
    pub(crate) fn lookup(&self, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let reply = self.logged("lookup", Subject::Name((parent, name)), reply);
        if let Some(name) = name.to_str()
            && control::handles_lookup(parent, name)
        {
            return control::lookup(&self.mount, parent, name, reply);
        }
        if let Some(name) = name.to_str().filter(|name| lookup_by_inode::is_dots(name)) {
            return lookup_by_inode::lookup(&self.mount, parent, name, reply);
        }
        lookup::lookup(&self.mount, parent, name, reply);
    }

    /// Takes back `nlookup` look-ups of `ino`. When none is left, drops what is cached for the
    /// inode.
    pub(crate) fn forget(&self, ino: INodeNo, nlookup: u64) {
        if control::is_control(ino) {
            return control::forget(&self.mount, ino);
        }
        let timer = self.mount.metrics.start(FuseOp::Forget);
        let mut inodes = self.mount.inodes.lock();
        let gone = inodes.forget(ino.0, nlookup);
        self.mount.metrics.exported.inodes.set(inodes.len() as i64);
        drop(inodes);
        if gone {
            self.mount.open.handle_cache.remove(ino.0);
            self.mount.kernel.listings.forget(ino.0);
            self.mount.kernel.page_cache.forget(ino.0);
        }
        timer.finish(FuseOutcome::Hit);
    }

    /// Answers with the attributes of `ino`.
    pub(crate) fn getattr(&self, ino: INodeNo, reply: ReplyAttr) {
        let reply = self.logged("getattr", Subject::Inode(ino), reply);
        if control::is_control(ino) {
            return control::getattr(&self.mount, ino, reply);
        }
        getattr::getattr(&self.mount, ino, reply);
    }

    /// Answers with the target of a symbolic link.
    pub(crate) fn readlink(&self, ino: INodeNo, reply: ReplyData) {
        let reply = self.logged("readlink", Subject::Inode(ino), reply);
        readlink::readlink(&self.mount, ino, reply);
    }

    /// Opens a file. A snapshot of the control directory can only be opened for reading.
    pub(crate) fn open(&self, ino: INodeNo, flags: OpenFlags, reply: ReplyOpen) {
        let reply = self.logged("open", Subject::Inode(ino), reply);
        if control::is_control(ino) && flags.acc_mode() == OpenAccMode::O_RDONLY {
            return control::open(reply);
        }
        open::open(&self.mount, ino, flags, caller::current(), reply);
    }

    /// Answers a read, through an open handle or of a file that the kernel opened itself. A request
    /// that repeats a failed read gets the same errno at once.
    pub(crate) fn read(
        &self,
        (ino, fh): (INodeNo, FileHandle),
        offset: u64,
        size: u32,
        kind: ReadKind,
        reply: ReplyData,
    ) {
        let reply = self.logged("read", Subject::Range(ino, offset, size.into()), reply);
        let (mount, tid) = (&self.mount, caller::current());
        if control::is_control(ino) {
            return control::read(mount, ino, offset, size, reply);
        }
        mount
            .kernel
            .page_cache
            .note_read(ino.0, (offset, size), kind);
        // The kernel never repeats a direct read.
        if kind != ReadKind::Pages {
            return read_direct::read(mount, (ino, fh), offset, size, reply);
        }
        match mount
            .kernel
            .failed_reads
            .answer_to_repeat(ino.0, offset, tid)
        {
            Some(errno) => reply.error(errno),
            None => read::read(mount, (ino, fh), offset, size, kind, reply),
        }
    }

    /// Handles a `close`: uploads what was written and releases the caller's locks.
    pub(crate) fn flush(
        &self,
        ino: INodeNo,
        fh: FileHandle,
        lock_owner: LockOwner,
        reply: ReplyEmpty,
    ) {
        let reply = self.logged("flush", Subject::Inode(ino), reply);
        let tid = caller::current();
        if self
            .mount
            .open
            .kept_locks
            .has(ino.0, |owner, _| owner == lock_owner.0)
        {
            return kept_locks::flush(&self.mount, fh, lock_owner.0, tid, reply);
        }
        if self.mount.open.locks.is_some() {
            let file = (ino, fh);
            return unlock_on_close::flush(&self.mount, file, lock_owner.0, tid, reply);
        }
        if self.mount.read_only && !self.mount.open.gets_locks {
            // No file has anything to upload. After ENOSYS the kernel sends no more `flush`.
            return reply.error(Errno::ENOSYS);
        }
        close::flush(&self.mount, fh, tid, reply);
    }

    /// Drops a file handle after its last descriptor was closed.
    pub(crate) fn release(&self, ino: INodeNo, fh: FileHandle, reply: ReplyEmpty) {
        let reply = self.logged("release", Subject::Inode(ino), reply);
        if control::is_control(ino) {
            return reply.ok();
        }
        if self.mount.kernel.page_cache.note_release(ino.0) {
            self.mount.open.handle_cache.remove(ino.0);
        }
        unlock_on_close::release(&self.mount, ino, fh);
        kept_locks::release(&self.mount, ino, fh, reply);
    }

    /// Uploads a file and makes it durable.
    pub(crate) fn fsync(&self, ino: INodeNo, fh: FileHandle, reply: ReplyEmpty) {
        let reply = self.logged("fsync", Subject::Inode(ino), reply);
        fsync::fsync(&self.mount, ino, Some(fh), reply);
    }

    /// Opens a directory.
    pub(crate) fn opendir(&self, ino: INodeNo, reply: ReplyOpen) {
        let reply = self.logged("opendir", Subject::Inode(ino), reply);
        if control::is_control(ino) {
            return reply.opened(FileHandle(0), FopenFlags::empty());
        }
        opendir::opendir(&self.mount, ino, reply);
    }

    /// Answers with names.
    pub(crate) fn readdir(&self, ino: INodeNo, fh: FileHandle, offset: u64, reply: ReplyDirectory) {
        let reply = self.logged("readdir", Subject::Inode(ino), reply);
        if control::is_control(ino) {
            return control::readdir(&self.mount, ino, offset, reply);
        }
        readdir::readdir(&self.mount, ino, fh, offset, reply, FuseOp::Readdir);
    }

    /// Answers with names and attributes.
    pub(crate) fn readdirplus(
        &self,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        reply: ReplyDirectoryPlus,
    ) {
        let reply = self.logged("readdirplus", Subject::Inode(ino), reply);
        if control::is_control(ino) {
            return control::readdirplus(&self.mount, ino, offset, reply);
        }
        readdir::readdir(&self.mount, ino, fh, offset, reply, FuseOp::Readdirplus);
    }

    /// Drops a directory handle.
    pub(crate) fn releasedir(&self, fh: FileHandle, reply: ReplyEmpty) {
        opendir::releasedir(&self.mount, fh, reply);
    }

    /// Makes the names of a directory durable.
    pub(crate) fn fsyncdir(&self, ino: INodeNo, reply: ReplyEmpty) {
        let reply = self.logged("fsyncdir", Subject::Inode(ino), reply);
        fsync::fsync(&self.mount, ino, None, reply);
    }

    /// Answers with the size and the free space of the store.
    pub(crate) fn statfs(&self, ino: INodeNo, reply: ReplyStatfs) {
        let reply = self.logged("statfs", Subject::Inode(ino), reply);
        statfs::statfs(&self.mount, ino, reply);
    }

    /// Answers with the value of an extended attribute.
    pub(crate) fn getxattr(&self, ino: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) {
        let reply = self.logged("getxattr", Subject::Inode(ino), reply);
        if control::is_control(ino) {
            return reply.error(Errno::NO_XATTR);
        }
        if !self.mount.has_xattr {
            return reply.error(Errno::ENOSYS);
        }
        xattr::getxattr(&self.mount, ino, name, size, reply);
    }

    /// Answers with the names of the extended attributes.
    pub(crate) fn listxattr(&self, ino: INodeNo, size: u32, reply: ReplyXattr) {
        let reply = self.logged("listxattr", Subject::Inode(ino), reply);
        if control::is_control(ino) {
            return reply.error(Errno::EOPNOTSUPP);
        }
        if !self.mount.has_xattr {
            return reply.error(Errno::ENOSYS);
        }
        xattr::listxattr(&self.mount, ino, size, reply);
    }

    /// Refuses write access on a read-only mount, and allows everything else. Not called while the
    /// mount option `default_permissions` lets the kernel check modes itself.
    pub(crate) fn access(&self, mask: AccessFlags, reply: ReplyEmpty) {
        if self.mount.read_only && mask.contains(AccessFlags::W_OK) {
            return reply.error(Errno::EROFS);
        }
        reply.ok();
    }

    /// Finds the next data or hole. On a read-only mount without volumes answers ENOSYS, after
    /// which the kernel treats files as having no holes.
    pub(crate) fn lseek(&self, fh: FileHandle, offset: i64, whence: i32, reply: ReplyLseek) {
        if self.mount.read_only && !self.mount.volumes.is_used() {
            return reply.error(Errno::ENOSYS);
        }
        lseek::lseek(&self.mount, fh, offset, whence, reply);
    }

    /// Finds a lock that conflicts with the given one.
    pub(crate) fn getlk(&self, wanted: LockRequest, reply: ReplyLock) {
        getlk::getlk(&self.mount, wanted, reply);
    }

    /// Takes or releases a lock. With `sleep`, waits for it.
    pub(crate) fn setlk(&self, wanted: LockRequest, sleep: bool, reply: ReplyEmpty) {
        let reply = self.logged("setlk", Subject::Inode(wanted.ino), reply);
        setlk::setlk(&self.mount, wanted, sleep, reply);
    }

    /// Changes mode, owner, times or size.
    pub(crate) fn setattr(
        &self,
        ino: INodeNo,
        fh: Option<FileHandle>,
        wanted: SetattrRequest,
        reply: ReplyAttr,
    ) {
        let reply = self.logged("setattr", Subject::Inode(ino), reply);
        setattr::setattr(&self.mount, ino, fh, wanted, reply);
    }

    /// Makes an empty file, a pipe, a socket or a device.
    pub(crate) fn mknod(
        &self,
        new: (INodeNo, &OsStr),
        (mode, rdev): (u32, u32),
        owner: Owner,
        reply: ReplyEntry,
    ) {
        let reply = self.logged("mknod", Subject::Name(new), reply);
        mknod::mknod(&self.mount, owner, new, (mode, rdev), reply);
    }

    /// Makes a directory.
    pub(crate) fn mkdir(&self, new: (INodeNo, &OsStr), mode: u32, owner: Owner, reply: ReplyEntry) {
        let reply = self.logged("mkdir", Subject::Name(new), reply);
        mkdir::mkdir(&self.mount, owner, new, mode, reply);
    }

    /// Removes a file.
    pub(crate) fn unlink(&self, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let reply = self.logged("unlink", Subject::Name((parent, name)), reply);
        unlink::unlink(&self.mount, parent, name, reply);
    }

    /// Removes an empty directory.
    pub(crate) fn rmdir(&self, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let reply = self.logged("rmdir", Subject::Name((parent, name)), reply);
        unlink::rmdir(&self.mount, parent, name, reply);
    }

    /// Makes a symbolic link.
    pub(crate) fn symlink(
        &self,
        new: (INodeNo, &OsStr),
        target: &Path,
        owner: Owner,
        reply: ReplyEntry,
    ) {
        let reply = self.logged("symlink", Subject::Name(new), reply);
        symlink::symlink(&self.mount, owner, new, target, reply);
    }

    /// Renames or exchanges files or directories.
    pub(crate) fn rename(
        &self,
        from: (INodeNo, &OsStr),
        to: (INodeNo, &OsStr),
        flags: RenameFlags,
        reply: ReplyEmpty,
    ) {
        let reply = self.logged("rename", Subject::Rename(from, to), reply);
        rename::rename(&self.mount, from, to, flags, reply);
    }

    /// Makes a hard link.
    pub(crate) fn link(&self, ino: INodeNo, new: (INodeNo, &OsStr), reply: ReplyEntry) {
        let reply = self.logged("link", Subject::Link(ino, new), reply);
        link::link(&self.mount, ino, new, reply);
    }

    /// Makes a file and opens it. Refused on a read-only mount and in the control directory.
    pub(crate) fn create(
        &self,
        (parent, name): (INodeNo, &OsStr),
        mode: u32,
        how: (i32, bool),
        owner: Owner,
        reply: ReplyCreate,
    ) {
        let reply = self.logged("create", Subject::Name((parent, name)), reply);
        if self.mount.read_only {
            return read_only::refuse(&self.mount, |errno| reply.error(errno));
        }
        if name
            .to_str()
            .is_some_and(|name| control::handles_lookup(parent, name))
        {
            return reply.error(Errno::EACCES);
        }
        let by = (owner, caller::current());
        match create::CreateRequest::new(by, (parent, name), mode, how) {
            Ok(creation) => create::create(&self.mount, creation, reply),
            Err(errno) => reply.error(errno),
        }
    }

    /// Writes to an open file, which is uploaded by `close` or `fsync`. Fails with EIO if a
    /// lock that was taken through the handle is lost.
    pub(crate) fn write(
        &self,
        (ino, fh): (INodeNo, FileHandle),
        offset: u64,
        data: &[u8],
        how: (WriteFlags, OpenFlags),
        reply: ReplyWrite,
    ) {
        let reply = self.logged(
            "write",
            Subject::Range(ino, offset, data.len() as u64),
            reply,
        );
        if self.mount.read_only {
            return read_only::refuse(&self.mount, |errno| reply.error(errno));
        }
        if self.mount.is_lost(fh) || lock_request::is_lost(&self.mount, ino, fh) {
            if let Some(draft) = self
                .mount
                .open
                .files
                .get(fh.0)
                .and_then(|open| open.draft())
            {
                draft.note_lost_lock();
            }
            return reply.error(Errno::EIO);
        }
        write::write(&self.mount, fh, offset, data, how, caller::current(), reply);
    }

    /// Sets an extended attribute, or removes it if there is no `value`.
    pub(crate) fn change_xattr(
        &self,
        ino: INodeNo,
        name: &OsStr,
        value: Option<&[u8]>,
        mode: XattrMode,
        reply: ReplyEmpty,
    ) {
        let op = value.map_or("removexattr", |_| "setxattr");
        let reply = self.logged(op, Subject::Inode(ino), reply);
        if !self.mount.has_xattr {
            return reply.error(Errno::ENOSYS);
        }
        xattr::change_xattr(&self.mount, ino, name, value, mode, reply);
    }

    /// Allocates space, punches a hole or writes zeros.
    pub(crate) fn fallocate(
        &self,
        fh: FileHandle,
        (offset, length): (u64, u64),
        mode: i32,
        reply: ReplyEmpty,
    ) {
        let reply = self.logged("fallocate", Subject::OpenRange(fh, offset, length), reply);
        if self.mount.read_only {
            return read_only::refuse(&self.mount, |errno| reply.error(errno));
        }
        match offset.checked_add(length) {
            Some(end) => {
                let how = (mode, setid_bits::caller_may_keep());
                fallocate::fallocate(&self.mount, fh, offset..end, how, reply);
            }
            None => reply.error(Errno::EFBIG),
        }
    }

    /// Answers ENOSYS, after which the kernel copies by reading and writing, and sends no more of
    /// these requests. EROFS on a read-only mount.
    pub(crate) fn copy_file_range(&self, reply: ReplyWrite) {
        if self.mount.read_only {
            return read_only::refuse(&self.mount, |errno| reply.error(errno));
        }
        reply.error(Errno::ENOSYS);
    }
}
