//! The size and the sessions of a volume.

use std::time::Duration;

use futures::future::BoxFuture;
use millpond_ufs::{UfsError, UfsOp};
use serde::Serialize;

use crate::Volume;
use crate::database::{Access, nanos};

/// A volume at one moment. Bytes are counted before compression.
#[derive(Debug, Clone, Serialize)]
pub struct VolumeStatus {
    /// The URI by which it is mounted.
    pub uri: String,
    /// The version of its tables and objects.
    pub format: u64,
    /// The path or URL of its database, without a password.
    pub database: String,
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
    /// Bytes of all slices, including inline and pending ones, and garbage.
    pub stored_bytes: u64,
    /// Bytes of short writes that are in the database.
    pub inline_bytes: u64,
    /// Seconds since the last backup began, if there is one.
    pub backup_age_seconds: Option<u64>,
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
        let (uri, database) = (self.uri().to_owned(), self.database.address.to_string());
        let (descriptor, lease) = (self.descriptor.clone(), nanos(self.lease));
        let status = self.database.transact(Access::Survey, move |tx| {
            let number = |sql| tx.value::<u64>(sql, ()).map(Option::unwrap_or_default);
            let sessions = tx.rows(
                "SELECT host, process, heartbeat, coalesce(worker = sessions.id, FALSE)
                 FROM sessions, volume ORDER BY host, process",
                (),
            )?;
            let age =
                |time: i64| Duration::from_nanos((tx.now - time).max(0).unsigned_abs()).as_secs();
            let session = |(host, process, heartbeat, worker)| SessionStatus {
                host,
                process,
                silent_seconds: age(heartbeat),
                dead: heartbeat < tx.now - lease,
                worker,
            };
            let compression = descriptor.options.get("compression").cloned();
            Ok(VolumeStatus {
                uri: uri.clone(),
                format: descriptor.format,
                database: database.clone(),
                encrypted: descriptor.encrypted,
                compression: compression.unwrap_or_else(|| "none".to_owned()),
                files: number("SELECT count(*) FROM inodes WHERE links > 0 AND kind <> 'd'")?,
                directories: number("SELECT count(*) FROM inodes WHERE links > 0 AND kind = 'd'")?,
                file_bytes: number(
                    "SELECT CAST(sum(stop - start) AS BIGINT)
                     FROM extents JOIN inodes ON number = inode
                     WHERE dropped = 0 AND links > 0",
                )?,
                blocks: number("SELECT count(*) FROM blocks")?,
                stored_bytes: number(
                    "SELECT CAST(sum(size) AS BIGINT) FROM slices WHERE pack IS NULL",
                )? + number("SELECT CAST(sum(size) AS BIGINT) FROM garbage")?,
                inline_bytes: number(
                    "SELECT CAST(sum(size) AS BIGINT) FROM slices WHERE inlined_at IS NOT NULL",
                )?,
                backup_age_seconds: tx
                    .value("SELECT nullif(backed_up, 0) FROM volume", ())?
                    .map(age),
                sessions: sessions.into_iter().map(session).collect(),
            })
        });
        Box::pin(self.call(UfsOp::Stat, "", status))
    }
}
