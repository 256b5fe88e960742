//! The directory `.millpond/access`, through which readers poll the access log.
//!
//! A reader draws a number, and opens `NUMBER.0` and `NUMBER.1` in turns. Each has the records since the other was
//! opened. `NUMBER.end` ends the reading.
//!
//! A look-up is the only request that every kind of mount gets for a file, and it needs no privilege. The kernel may
//! look a name up twice for one open, so only a change of the name takes new records.

use std::time::Instant;

use bytes::Bytes;
use fuser::{Errno, FileAttr};

use super::Control;

/// Permission bits of a batch. The directory keeps other users out.
const MODE: u16 = 0o444;

impl Control {
    /// Takes a snapshot of the batch that `name` stands for. EBUSY if the log has too many readers.
    pub(super) fn poll_access_log(&self, name: &str) -> Result<FileAttr, Errno> {
        let (reader, turn) = name.split_once('.').ok_or(Errno::ENOENT)?;
        let reader = reader.parse().map_err(|_| Errno::ENOENT)?;
        let (log, now) = (&self.access_log, Instant::now());
        let batch = match turn {
            "0" | "1" => log.poll(reader, turn == "1", now).ok_or(Errno::EBUSY)?,
            "end" => {
                log.leave(reader, now);
                return Err(Errno::ENOENT);
            }
            _ => return Err(Errno::ENOENT),
        };
        let content = Bytes::from(serde_json::to_vec(&batch).map_err(|_| Errno::EIO)?);
        Ok(self.add_snapshot(content, MODE))
    }
}
