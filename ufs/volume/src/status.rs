//! The size and the sessions of a volume.

use std::path::PathBuf;
use std::time::Duration;

use futures::future::BoxFuture;
use millpond_ufs::{UfsError, UfsOp};
use serde::Serialize;

use crate::Volume;
use crate::database::nanos;

/// A volume at one moment. Bytes are counted before compression.
#[derive(Debug, Clone, Serialize)]
pub struct VolumeStatus {
    /// The URI by which it is mounted.
    pub uri: String,
    /// The version of its tables and objects.
    pub format: u64,
    /// The path of its database.
    pub database: PathBuf,
    /// True if its blocks are encrypted.
    pub encrypted: bool,
    /// The value of the option `compression`.
    pub compression: String,
    /// Inodes that have a name and are no directories.
    pub files: u64,
    /// Directories, with the root.
    pub directories: u64,
    /// Bytes of the files, without holes.
    pub file_bytes: u64,
    /// Blocks of committed slices.
    pub blocks: u64,
    /// Bytes of all slices, including pending ones and garbage.
    pub stored_bytes: u64,
    /// Processes that have it open, or have died with it open.
    pub sessions: Vec<SessionStatus>,
}

/// A process that has a volume open.
#[derive(Debug, Clone, Serialize)]
pub struct SessionStatus {
    /// Name of its host.
    pub host: String,
    /// Its process id.
    pub process: u32,
    /// Seconds since its last heartbeat.
    pub silent_seconds: u64,
    /// True if its lease has run out.
    pub dead: bool,
    /// True if it compacts and collects garbage.
    pub worker: bool,
}

impl Volume {
    /// Counts the content of the volume. That reads the whole database, and not the store.
    ///
    /// # Errors
    /// Errors of the database.
    pub fn status(&self) -> BoxFuture<'_, Result<VolumeStatus, UfsError>> {
        let (uri, database) = (self.uri().to_owned(), self.database.path().to_owned());
        let (mut descriptor, lease) = (self.descriptor.clone(), nanos(self.lease));
        let status = self.database.read(move |tx| {
            let number = |sql| tx.value::<u64>(sql, ()).map(Option::unwrap_or_default);
            let sessions = tx.rows(
                "SELECT host, process, heartbeat, coalesce(worker = sessions.id, FALSE)
                 FROM sessions, volume ORDER BY host, process",
                (),
                |row| {
                    let silent = (tx.now - row.get::<_, i64>(2)?).max(0);
                    Ok(SessionStatus {
                        host: row.get(0)?,
                        process: row.get(1)?,
                        silent_seconds: Duration::from_nanos(silent.unsigned_abs()).as_secs(),
                        dead: silent > lease,
                        worker: row.get(3)?,
                    })
                },
            )?;
            let compression = descriptor.options.remove("compression");
            Ok(VolumeStatus {
                uri,
                format: descriptor.format,
                database,
                encrypted: descriptor.encrypted,
                compression: compression.unwrap_or_else(|| "none".to_owned()),
                files: number("SELECT count(*) FROM inodes WHERE links > 0 AND kind <> 'd'")?,
                directories: number("SELECT count(*) FROM inodes WHERE links > 0 AND kind = 'd'")?,
                file_bytes: number(
                    "SELECT sum(stop - start) FROM extents JOIN inodes ON number = inode
                     WHERE dropped IS NULL AND links > 0",
                )?,
                blocks: number("SELECT count(*) FROM blocks")?,
                stored_bytes: number("SELECT sum(size) FROM slices")?
                    + number("SELECT sum(size) FROM garbage")?,
                sessions,
            })
        });
        Box::pin(self.call(UfsOp::Stat, "", status))
    }
}
