//! Describes requests for the access log.

use std::ffi::OsStr;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use fuser::{FileHandle, INodeNo, Request};

use super::Adapter;
use super::entered::Entered;
use crate::access_log::{AccessRecord, PendingRecord};
use crate::callers::caller;
use crate::control;
use crate::reply::Reply;

/// The file that a request is about.
#[derive(Debug, Clone, Copy)]
pub(super) enum Subject<'a> {
    Inode(INodeNo),
    /// An inode with an offset and a size.
    Range(INodeNo, u64, u64),
    /// An open file with an offset and a size.
    OpenRange(FileHandle, u64, u64),
    /// A name in a directory.
    Name((INodeNo, &'a OsStr)),
    /// The old and the new name.
    Rename((INodeNo, &'a OsStr), (INodeNo, &'a OsStr)),
    /// An inode and its further name.
    Link(INodeNo, (INodeNo, &'a OsStr)),
}

impl Adapter {
    /// Like [`enter`](Self::enter). Also returns `reply`, which adds a record to the access log
    /// when it is sent, if the log is on.
    #[inline]
    pub(super) fn begin<D>(
        &self,
        request: &Request,
        op: &str,
        subject: Subject<'_>,
        reply: D,
    ) -> (Entered<'_>, Reply<D>) {
        let mount = self.enter(request);
        mount.kernel.note_request(op);
        if mount.control.access_log().is_on()
            && let Some(record) = self.begin_record(op, subject)
        {
            return (mount, Reply::logged(reply, record));
        }
        (mount, Reply::new(reply))
    }

    /// Describes a request. `None` for the control directory: the reader's own polls would fill the log.
    #[cold]
    fn begin_record(&self, op: &str, subject: Subject<'_>) -> Option<PendingRecord> {
        let ((ino, name), to, range) = match subject {
            Subject::Inode(ino) => ((ino, None), None, None),
            Subject::Range(ino, offset, size) => ((ino, None), None, Some((offset, size))),
            Subject::OpenRange(fh, offset, size) => {
                let ino = INodeNo(self.mount.files.get(fh.0)?.ino);
                ((ino, None), None, Some((offset, size)))
            }
            Subject::Name((dir, name)) => ((dir, Some(name)), None, None),
            Subject::Rename((dir, name), to) => ((dir, Some(name)), Some(to), None),
            Subject::Link(ino, to) => ((ino, None), Some(to), None),
        };
        if control::handles_lookup(ino, name.and_then(OsStr::to_str).unwrap_or_default()) {
            return None;
        }
        let time = SystemTime::now().duration_since(UNIX_EPOCH);
        let record = AccessRecord {
            time_us: time.unwrap_or_default().as_micros() as u64,
            pid: self.mount.process_ids.process_of(caller::current()),
            op: op.to_owned(),
            path: self.path_below_root(ino, name).unwrap_or_default(),
            to: to.and_then(|(dir, name)| self.path_below_root(dir, Some(name))),
            offset: range.map(|(offset, _)| offset),
            size: range.map(|(_, size)| size),
            ..AccessRecord::default()
        };
        let log = Arc::clone(self.mount.control.access_log());
        Some(PendingRecord::new(log, record))
    }

    /// Returns the path of `ino`, or of `name` in it, below the mount point.
    fn path_below_root(&self, ino: INodeNo, name: Option<&OsStr>) -> Option<String> {
        let inodes = self.mount.inodes.lock();
        let path = match name {
            Some(name) => inodes.child_path(ino.0, &name.to_string_lossy())?,
            None => inodes.path(ino.0)?,
        };
        Some(match path.strip_prefix(inodes.root())? {
            "" => "/".to_owned(),
            below => below.to_owned(),
        })
    }
}
