//! Replies to the kernel, which also complete the records of the access log.

use std::time::Duration;

use fuser::{Errno, FileAttr, FileHandle, FileType, FopenFlags, Generation, INodeNo};

use crate::access_log::PendingRecord;
use crate::kernel_cache::passthrough::KernelFile;

/// The reply to one request. `D` is fuser's type for the call. Dropped unsent, it replies with EIO.
#[derive(Debug)]
pub(crate) struct Reply<D> {
    reply: D,
    /// `None` while the access log is off.
    record: Option<Box<PendingRecord>>,
}

impl<D> Reply<D> {
    pub(crate) const fn new(reply: D) -> Self {
        Self {
            reply,
            record: None,
        }
    }

    /// Returns `reply`, which completes `record` when it is sent.
    pub(crate) fn logged(reply: D, record: PendingRecord) -> Self {
        let record = Some(Box::new(record));
        Self { reply, record }
    }

    /// Logs the request with its `result`, and returns the reply to send.
    // In this order, so that the record is in the log when the caller goes on.
    fn finish(self, result: Result<Option<u64>, i32>) -> D {
        if let Some(record) = self.record {
            record.finish(result);
        }
        self.reply
    }

    /// Logs a success that moved no file data.
    fn succeed(self) -> D {
        self.finish(Ok(None))
    }
}

pub(crate) type ReplyAttr = Reply<fuser::ReplyAttr>;
pub(crate) type ReplyCreate = Reply<fuser::ReplyCreate>;
pub(crate) type ReplyData = Reply<fuser::ReplyData>;
pub(crate) type ReplyDirectory = Reply<fuser::ReplyDirectory>;
pub(crate) type ReplyDirectoryPlus = Reply<fuser::ReplyDirectoryPlus>;
pub(crate) type ReplyEmpty = Reply<fuser::ReplyEmpty>;
pub(crate) type ReplyEntry = Reply<fuser::ReplyEntry>;
pub(crate) type ReplyLseek = Reply<fuser::ReplyLseek>;
pub(crate) type ReplyOpen = Reply<fuser::ReplyOpen>;
pub(crate) type ReplyStatfs = Reply<fuser::ReplyStatfs>;
pub(crate) type ReplyWrite = Reply<fuser::ReplyWrite>;
pub(crate) type ReplyXattr = Reply<fuser::ReplyXattr>;

/// A reply of fuser that can be an errno, as all of them can.
pub(crate) trait DeviceReply {
    /// Replies with `errno`.
    fn send_error(self, errno: Errno);
}

macro_rules! device_replies {
    ($($name:ident),*) => {
        $(impl DeviceReply for fuser::$name {
            fn send_error(self, errno: Errno) {
                self.error(errno);
            }
        })*
    };
}

device_replies!(
    ReplyAttr,
    ReplyCopyFileRange,
    ReplyCreate,
    ReplyData,
    ReplyDirectory,
    ReplyDirectoryPlus,
    ReplyEmpty,
    ReplyEntry,
    ReplyLseek,
    ReplyOpen,
    ReplyStatfs,
    ReplyWrite,
    ReplyXattr
);

impl<D: DeviceReply> Reply<D> {
    /// Replies with `errno`.
    pub(crate) fn error(self, errno: Errno) {
        self.finish(Err(errno.code())).send_error(errno);
    }
}

impl ReplyEmpty {
    /// Reports success.
    pub(crate) fn ok(self) {
        self.succeed().ok();
    }
}

impl ReplyData {
    /// Replies with `data`.
    pub(crate) fn data(self, data: &[u8]) {
        self.finish(Ok(Some(data.len() as u64))).data(data);
    }
}

impl ReplyEntry {
    /// Replies with an inode. The kernel may cache name and attributes for `valid`.
    pub(crate) fn entry(self, valid: &Duration, attr: &FileAttr, generation: Generation) {
        // Inode 0 says that the name does not exist, in a way that the kernel may cache.
        let result = match attr.ino.0 {
            0 => Err(libc::ENOENT),
            _ => Ok(None),
        };
        self.finish(result).entry(valid, attr, generation);
    }
}

impl ReplyAttr {
    /// Replies with attributes, which the kernel may cache for `valid`.
    pub(crate) fn attr(self, valid: &Duration, attr: &FileAttr) {
        self.succeed().attr(valid, attr);
    }
}

impl ReplyOpen {
    /// Replies with a handle.
    pub(crate) fn opened(self, fh: FileHandle, flags: FopenFlags) {
        self.succeed().opened(fh, flags);
    }

    /// Replies with a handle that the kernel reads from `file`.
    #[allow(unsafe_code, reason = "fuser wants the registration to be its own")]
    pub(crate) fn opened_passthrough(self, fh: FileHandle, flags: FopenFlags, file: &KernelFile) {
        let reply = self.succeed();
        // SAFETY: the kernel issued the number for this mount. `into_raw` leaves its end to `file`.
        let registration = unsafe { reply.wrap_backing(file.id()) };
        reply.opened_passthrough(fh, flags, &registration);
        let _ = registration.into_raw();
    }
}

impl ReplyCreate {
    /// Replies with the inode of the new file and a handle.
    pub(crate) fn created(
        self,
        valid: &Duration,
        attr: &FileAttr,
        generation: Generation,
        fh: FileHandle,
        flags: FopenFlags,
    ) {
        self.succeed().created(valid, attr, generation, fh, flags);
    }
}

impl ReplyWrite {
    /// Reports that `bytes` were written.
    pub(crate) fn written(self, bytes: u32) {
        self.finish(Ok(Some(bytes.into()))).written(bytes);
    }
}

impl ReplyStatfs {
    /// Replies with the size of the file system: blocks of `block` bytes, and numbers of files.
    pub(crate) fn statfs(
        self,
        (blocks, free): (u64, u64),
        (files, files_free): (u64, u64),
        block: u32,
        name_max: u32,
    ) {
        self.succeed().statfs(
            blocks, free, free, files, files_free, block, name_max, block,
        );
    }
}

impl ReplyXattr {
    /// Replies with the length of the value.
    pub(crate) fn size(self, size: u32) {
        self.succeed().size(size);
    }

    /// Replies with the value.
    pub(crate) fn data(self, value: &[u8]) {
        self.succeed().data(value);
    }
}

impl ReplyLseek {
    /// Replies with the offset that was found.
    pub(crate) fn offset(self, offset: u64) {
        self.succeed().offset(offset);
    }
}

impl ReplyDirectory {
    /// Adds an entry. `offset` is where the next read begins. Returns true if there was no room.
    pub(crate) fn add(&mut self, ino: INodeNo, offset: u64, kind: FileType, name: &str) -> bool {
        self.reply.add(ino, offset, kind, name)
    }

    /// Sends the entries.
    pub(crate) fn ok(self) {
        self.succeed().ok();
    }
}

impl ReplyDirectoryPlus {
    /// Adds an entry with its attributes, which the kernel may cache for `valid`. `offset` is where
    /// the next read begins. Returns true if there was no room.
    pub(crate) fn add(
        &mut self,
        offset: u64,
        name: &str,
        valid: &Duration,
        attr: &FileAttr,
        generation: Generation,
    ) -> bool {
        self.reply.add(offset, name, valid, attr, generation)
    }

    /// Sends the entries.
    pub(crate) fn ok(self) {
        self.succeed().ok();
    }
}
