//! Backups of the database, which lie beside the blocks and are encrypted as they are.
//!
//! Garbage stays until a later backup exists, so the last one has all its blocks.

mod dump;
mod restore;

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use millpond_proto::Refusal;
use millpond_proto::clock::from_unix_ns;
use millpond_ufs::error::if_found;
use millpond_ufs::parts::{abort_on_error, equal_parts, send_parts};
use millpond_ufs::ufs::entries_if_any;
use millpond_ufs::{Condition, RemoveMode, Ufs, UfsError, UfsOp, Upload};
use serde::Serialize;

use crate::Volume;
use crate::blocks::private;
use crate::database::{Access, blocking, nanos};
use crate::extents::len;
use crate::failure::{Failure, Result};
use crate::ownership::history;
use dump::in_temporary_file;
pub use restore::{RestoreOptions, restore};

/// The directory of the backups. Their names are their times.
const BACKUPS_DIR: &str = "backups";

const SUFFIX: &str = ".dump";

/// Backups that are kept. The earlier ones help if the last one is damaged.
const KEPT: usize = 3;

/// Longest time for which a backup keeps garbage in a volume without regular backups. It is then
/// renewed. Deleting its blocks instead would damage even files that were only compacted since.
const MAX_GARBAGE_AGE: Duration = Duration::from_secs(24 * 3600);

/// Bytes of a part of the upload, unless the store allows too few parts.
const PART: u64 = 8 << 20;

/// A backup in the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Backup {
    /// Its name in the directory `backups`.
    pub name: String,
    /// Its size.
    pub bytes: u64,
}

impl Volume {
    /// Stores one consistent state of the database beside the blocks. Writers go on meanwhile.
    ///
    /// # Errors
    /// Errors of the store, the database and the temporary file.
    pub fn back_up(&self) -> BoxFuture<'_, Result<Backup, UfsError>> {
        Box::pin(self.call(UfsOp::Put, "", make(self)))
    }
}

pub(crate) async fn make_if_due(volume: &Volume) -> Result<()> {
    let _turn = volume.backing_up.lock().await;
    let is_due = volume.database.transact(Access::LookUp, |tx| {
        tx.exists(
            "SELECT 1 FROM volume
             WHERE backup_interval BETWEEN 1 AND ?1 - coalesce(backed_up, created)
                OR backup_interval = 0
                    AND EXISTS (SELECT 1 FROM garbage WHERE since BETWEEN backed_up AND ?2)",
            [tx.now, tx.now - nanos(MAX_GARBAGE_AGE)],
        )
    });
    if is_due.await? {
        make(volume).await?;
    }
    Ok(())
}

/// Makes a backup if a file has changed since the last one, unless regular backups are turned off.
pub(crate) async fn make_if_changed(volume: &Volume) -> Result<()> {
    let _turn = volume.backing_up.lock().await;
    // The ctime tells of processes that were killed. It is that of a write, and not of its commit.
    let own = volume.database.last_change();
    let is_changed = volume.database.transact(Access::Survey, move |tx| {
        tx.exists(
            "SELECT 1 FROM (SELECT coalesce(backed_up, created) AS since FROM volume
                WHERE backup_interval > 0) AS backup
             WHERE ?1 > since OR EXISTS (SELECT 1 FROM inodes WHERE ctime > since)",
            [own],
        )
    });
    if is_changed.await? {
        make(volume).await?;
    }
    Ok(())
}

/// Reports whether the store has the last backup of the database, or there is none.
pub(crate) async fn has_last(volume: &Volume) -> Result<bool> {
    let last = volume.database.transact(Access::LookUp, |tx| {
        tx.value("SELECT nullif(backed_up, 0) FROM volume", ())
    });
    let Some(begun) = last.await? else {
        return Ok(true);
    };
    volume.blocks.has(&path_of(&name_of(begun))).await
}

/// Makes a new backup if the last one keeps garbage from being deleted.
pub(crate) async fn release_garbage(volume: &Volume) -> Result<()> {
    let is_kept = volume.database.transact(Access::LookUp, |tx| {
        tx.exists(
            "SELECT 1 FROM garbage WHERE since >= (SELECT backed_up FROM volume) LIMIT 1",
            (),
        )
    });
    if !is_kept.await? {
        return Ok(());
    }
    match make(volume).await {
        Err(Failure::Store(error)) if error.refusal() == Some(Refusal::NoSpace) => {
            tracing::warn!(%error, "no room for a new backup; the last one loses the removed files");
            let given_up = volume.database.transact(Access::Housekeeping, |tx| {
                tx.run("UPDATE volume SET backed_up = NULL", ())
            });
            given_up.await
        }
        made => made.map(drop),
    }
}

async fn make(volume: &Volume) -> Result<Backup> {
    volume.check_ownership().await?;
    let (database, store) = (&volume.database, &*volume.blocks.ufs);
    let begun = database.transact(Access::Housekeeping, |tx| {
        tx.run("UPDATE volume SET backed_up = coalesce(backed_up, 0)", ())?;
        Ok(tx.now)
    });
    let begun = begun.await?;
    let dump = database.transact(Access::Survey, dump::write).await?;
    let name = name_of(begun);
    let path = path_of(&name);
    if volume.blocks.is_local {
        volume.blocks.make_directory(BACKUPS_DIR).await?;
    }
    let upload = store.upload(&path, &private(0o600), false).await?;
    let sent = send(volume, dump, &*upload).await;
    let bytes = abort_on_error(&*upload, &path, sent).await?;
    store.sync(&path).await?;
    let noted = database.transact(Access::Housekeeping, move |tx| {
        tx.run(
            "UPDATE volume SET backed_up = ?1 WHERE backed_up < ?1",
            [begun],
        )
    });
    noted.await?;
    history::advance(volume).await;
    for old in names(store).await?.into_iter().rev().skip(KEPT) {
        if_found(store.remove(&path_of(&old), RemoveMode::Member).await)?;
    }
    Ok(Backup { name, bytes })
}

async fn send(volume: &Volume, dump: File, upload: &dyn Upload) -> Result<u64> {
    let size = dump.metadata().map_err(in_temporary_file)?.len();
    let most_parts = u64::from(volume.blocks.ufs.abilities().parts.count);
    let parts = equal_parts(size, size.div_ceil(most_parts).next_multiple_of(PART));
    let dump = &Arc::new(dump);
    let send = |(number, range): (u32, Range<u64>)| async move {
        let (dump, start) = (Arc::clone(dump), range.start);
        let data = blocking(move || {
            let mut data = vec![0; len(&range) as usize];
            dump.read_exact_at(&mut data, start)
                .map_err(in_temporary_file)?;
            Ok(data)
        });
        Ok::<_, Failure>(upload.part(number, start, data.await?.into()).await?)
    };
    send_parts(parts, 1, send).await?;
    volume.check_ownership().await?;
    Ok(upload.complete(size, &Condition::Any).await?.size)
}

/// Returns the names of the backups, the oldest first.
async fn names(store: &dyn Ufs) -> Result<Vec<String>> {
    let entries = entries_if_any(store, BACKUPS_DIR).await?;
    let mut names: Vec<_> = entries.into_iter().map(|entry| entry.name).collect();
    names.retain(|name| name.starts_with(|c: char| c.is_ascii_digit()) && name.ends_with(SUFFIX));
    names.sort();
    Ok(names)
}

/// Returns the name of the backup that has `begun` then.
fn name_of(begun: i64) -> String {
    let time = humantime::format_rfc3339_micros(from_unix_ns(begun));
    time.to_string().replace(':', "-") + SUFFIX
}

fn path_of(name: &str) -> String {
    format!("{BACKUPS_DIR}/{name}")
}
