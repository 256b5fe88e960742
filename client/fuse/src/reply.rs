//! Replies to the kernel. The adapter sends them without knowing how the request came: through
//! `/dev/fuse`, where fuser replies, or through a queue.

use std::time::Duration;

use fuser::{Errno, FileAttr, FileHandle, FileType, FopenFlags, Generation, INodeNo};

use crate::access_log::PendingRecord;
use crate::passthrough::KernelFile;
use crate::queues::{Answer, structures};

/// The reply to one request. `D` is fuser's type for the call. Dropped unsent, it replies with EIO.
#[derive(Debug)]
pub(crate) enum Reply<D> {
    /// The request came through `/dev/fuse`.
    Device(D),
    /// The request came through a queue.
    Queue(Answer),
    /// The access log is on.
    Logged(Box<LoggedReply<D>>),
}

/// A reply with the record of its request.
#[derive(Debug)]
pub(crate) struct LoggedReply<D> {
    reply: Reply<D>,
    record: PendingRecord,
}

impl<D> Reply<D> {
    /// Returns `reply`, which completes `record` when it is sent.
    pub(crate) fn logged(reply: Self, record: PendingRecord) -> Self {
        Self::Logged(Box::new(LoggedReply { reply, record }))
    }
}

impl<D> LoggedReply<D> {
    /// Logs the request with its `result`, and returns the reply to send.
    // In this order, so that the record is in the log when the caller goes on.
    fn finish(self, result: Result<Option<u64>, i32>) -> Reply<D> {
        self.record.finish(result);
        self.reply
    }

    /// Logs a success that moved no file data.
    fn succeed(self) -> Reply<D> {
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
        match self {
            Self::Device(reply) => reply.send_error(errno),
            Self::Queue(answer) => answer.send_error(errno),
            Self::Logged(logged) => logged.finish(Err(errno.code())).error(errno),
        }
    }
}

impl ReplyEmpty {
    /// Reports success.
    pub(crate) fn ok(self) {
        match self {
            Self::Device(reply) => reply.ok(),
            Self::Queue(answer) => answer.send(),
            Self::Logged(logged) => logged.succeed().ok(),
        }
    }
}

impl ReplyData {
    /// Replies with `data`.
    pub(crate) fn data(self, data: &[u8]) {
        match self {
            Self::Device(reply) => reply.data(data),
            Self::Queue(answer) => answer.send_bytes(data),
            Self::Logged(logged) => logged.finish(Ok(Some(data.len() as u64))).data(data),
        }
    }
}

impl ReplyEntry {
    /// Replies with an inode. The kernel may cache name and attributes for `valid`.
    pub(crate) fn entry(self, valid: &Duration, attr: &FileAttr, generation: Generation) {
        match self {
            Self::Device(reply) => reply.entry(valid, attr, generation),
            Self::Queue(answer) => {
                answer.send_bytes(structures::entry(*valid, attr, generation).bytes());
            }
            // Inode 0 says that the name does not exist, in a way that the kernel may cache.
            Self::Logged(logged) if attr.ino.0 == 0 => logged
                .finish(Err(libc::ENOENT))
                .entry(valid, attr, generation),
            Self::Logged(logged) => logged.succeed().entry(valid, attr, generation),
        }
    }
}

impl ReplyAttr {
    /// Replies with attributes, which the kernel may cache for `valid`.
    pub(crate) fn attr(self, valid: &Duration, attr: &FileAttr) {
        match self {
            Self::Device(reply) => reply.attr(valid, attr),
            Self::Queue(answer) => {
                answer.send_bytes(structures::attributes(*valid, attr).bytes());
            }
            Self::Logged(logged) => logged.succeed().attr(valid, attr),
        }
    }
}

impl ReplyOpen {
    /// Replies with a handle.
    pub(crate) fn opened(self, fh: FileHandle, flags: FopenFlags) {
        match self {
            Self::Device(reply) => reply.opened(fh, flags),
            Self::Queue(answer) => answer.send_bytes(structures::opened(fh, flags, 0).bytes()),
            Self::Logged(logged) => logged.succeed().opened(fh, flags),
        }
    }

    /// Replies with a handle that the kernel reads from `file`.
    #[allow(unsafe_code, reason = "fuser wants the registration to be its own")]
    pub(crate) fn opened_passthrough(self, fh: FileHandle, flags: FopenFlags, file: &KernelFile) {
        match self {
            Self::Device(reply) => {
                // SAFETY: the kernel issued the number for this mount. `into_raw` leaves its end to
                // `file`.
                let registration = unsafe { reply.wrap_backing(file.id()) };
                reply.opened_passthrough(fh, flags, &registration);
                let _ = registration.into_raw();
            }
            Self::Queue(answer) => {
                let flags = flags | FopenFlags::FOPEN_PASSTHROUGH;
                answer.send_bytes(structures::opened(fh, flags, file.id()).bytes());
            }
            Self::Logged(logged) => logged.succeed().opened_passthrough(fh, flags, file),
        }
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
        match self {
            Self::Device(reply) => reply.created(valid, attr, generation, fh, flags),
            Self::Queue(mut answer) => {
                answer.append(structures::entry(*valid, attr, generation).bytes());
                answer.append(structures::opened(fh, flags, 0).bytes());
                answer.send();
            }
            Self::Logged(logged) => logged.succeed().created(valid, attr, generation, fh, flags),
        }
    }
}

impl ReplyWrite {
    /// Reports that `bytes` were written.
    pub(crate) fn written(self, bytes: u32) {
        match self {
            Self::Device(reply) => reply.written(bytes),
            Self::Queue(answer) => answer.send_written(bytes),
            Self::Logged(logged) => logged.finish(Ok(Some(bytes.into()))).written(bytes),
        }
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
        match self {
            Self::Device(reply) => reply.statfs(
                blocks, free, free, files, files_free, block, name_max, block,
            ),
            Self::Queue(answer) => {
                let numbers =
                    structures::statfs((blocks, free), (files, files_free), block, name_max);
                answer.send_bytes(numbers.bytes());
            }
            Self::Logged(logged) => {
                logged
                    .succeed()
                    .statfs((blocks, free), (files, files_free), block, name_max)
            }
        }
    }
}

impl ReplyXattr {
    /// Replies with the length of the value.
    pub(crate) fn size(self, size: u32) {
        match self {
            Self::Device(reply) => reply.size(size),
            Self::Queue(answer) => answer.send_bytes(structures::xattr_size(size).bytes()),
            Self::Logged(logged) => logged.succeed().size(size),
        }
    }

    /// Replies with the value.
    pub(crate) fn data(self, value: &[u8]) {
        match self {
            Self::Device(reply) => reply.data(value),
            Self::Queue(answer) => answer.send_bytes(value),
            Self::Logged(logged) => logged.succeed().data(value),
        }
    }
}

impl ReplyLseek {
    /// Replies with the offset that was found.
    pub(crate) fn offset(self, offset: i64) {
        match self {
            Self::Device(reply) => reply.offset(offset),
            Self::Queue(answer) => answer.send_bytes(&offset.to_ne_bytes()),
            Self::Logged(logged) => logged.succeed().offset(offset),
        }
    }
}

impl ReplyDirectory {
    /// Adds an entry. `offset` is where the next read begins. Returns true if there was no room.
    pub(crate) fn add(&mut self, ino: INodeNo, offset: u64, kind: FileType, name: &str) -> bool {
        match self {
            Self::Device(reply) => reply.add(ino, offset, kind, name),
            Self::Queue(answer) => {
                let entry = structures::directory_entry(ino, offset, kind, name);
                !answer.append_entry(&[entry.bytes(), name.as_bytes()])
            }
            Self::Logged(logged) => logged.reply.add(ino, offset, kind, name),
        }
    }

    /// Sends the entries.
    pub(crate) fn ok(self) {
        match self {
            Self::Device(reply) => reply.ok(),
            Self::Queue(answer) => answer.send(),
            Self::Logged(logged) => logged.succeed().ok(),
        }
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
        match self {
            Self::Device(reply) => reply.add(attr.ino, offset, name, valid, attr, generation),
            Self::Queue(answer) => {
                let inode = structures::entry(*valid, attr, generation);
                let entry = structures::directory_entry(attr.ino, offset, attr.kind, name);
                !answer.append_entry(&[inode.bytes(), entry.bytes(), name.as_bytes()])
            }
            Self::Logged(logged) => logged.reply.add(offset, name, valid, attr, generation),
        }
    }

    /// Sends the entries.
    pub(crate) fn ok(self) {
        match self {
            Self::Device(reply) => reply.ok(),
            Self::Queue(answer) => answer.send(),
            Self::Logged(logged) => logged.succeed().ok(),
        }
    }
}
