//! The directory `.millpond/access`, through which readers poll the access log.
//!
//! A reader draws a number, and opens `NUMBER.0` and `NUMBER.1` in turns. Each has the records since the other was
//! opened. `NUMBER.end` ends the reading.
//!
//! A look-up is the only request that every kind of mount gets for a file, and it needs no privilege. The kernel may
//! look a name up twice for one open, so only a change of the name takes new records.

use std::time::{Duration, Instant};

use bytes::Bytes;
use fuser::{Errno, FileAttr, FileType};

use super::GENERATION;
use crate::mount_state::MountState;
use crate::reply::ReplyEntry;

/// Permission bits of a batch. The directory keeps other users out.
const MODE: u16 = 0o444;

/// Answers a look-up of `name` in the directory.
pub(super) fn lookup(mount: &MountState, name: &str, reply: ReplyEntry) {
    match poll(mount, name) {
        Ok(attr) => reply.entry(&Duration::ZERO, &attr, GENERATION),
        Err(errno) => reply.error(errno),
    }
}

/// Takes a snapshot of the batch that `name` stands for. EBUSY if the log has too many readers.
fn poll(mount: &MountState, name: &str) -> Result<FileAttr, Errno> {
    let (reader, turn) = name.split_once('.').ok_or(Errno::ENOENT)?;
    let reader = reader.parse().map_err(|_| Errno::ENOENT)?;
    let (log, now) = (&mount.control.access_log, Instant::now());
    let batch = match turn {
        "0" | "1" => log.poll(reader, turn == "1", now).ok_or(Errno::EBUSY)?,
        "end" => {
            log.leave(reader, now);
            return Err(Errno::ENOENT);
        }
        _ => return Err(Errno::ENOENT),
    };
    let content = Bytes::from(serde_json::to_vec(&batch).map_err(|_| Errno::EIO)?);
    let size = content.len() as u64;
    let number = mount.control.snapshots.insert(content, MODE);
    let defaults = &mount.attr_defaults;
    Ok(defaults.control_attr(number, FileType::RegularFile, MODE, size))
}
