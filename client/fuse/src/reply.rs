//! Replies to the kernel, which also complete the records of the access log.

use std::time::Duration;

use fuser::{Errno, FileAttr, FileHandle, FopenFlags, Generation};

use crate::access_log::PendingRecord;
use crate::linux::backing_file::BackingFile;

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

    /// Logs a success that moved no file data, and returns the reply to send.
    pub(crate) fn succeed(self) -> D {
        self.finish(Ok(None))
    }

    /// Returns the reply, to fill it before it is sent.
    pub(crate) const fn body(&mut self) -> &mut D {
        &mut self.reply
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

impl ReplyOpen {
    /// Replies with a handle that the kernel reads from `file`.
    #[allow(unsafe_code, reason = "fuser wants the registration to be its own")]
    pub(crate) fn opened_passthrough(self, fh: FileHandle, flags: FopenFlags, file: &BackingFile) {
        let reply = self.succeed();
        // SAFETY: the kernel issued the number for this mount. `into_raw` leaves its end to `file`.
        let registration = unsafe { reply.wrap_backing(file.id()) };
        reply.opened_passthrough(fh, flags, &registration);
        let _ = registration.into_raw();
    }
}

impl ReplyWrite {
    /// Reports that `bytes` were written.
    pub(crate) fn written(self, bytes: u32) {
        self.finish(Ok(Some(bytes.into()))).written(bytes);
    }
}
