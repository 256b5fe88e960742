//! Garbage collection: deletes versions, extents and blocks that nobody can read any more.
//!
//! A session reports its open files with each heartbeat. So data is only deleted if it was replaced
//! before the last heartbeat of every session, and none of them holds it. Blocks also stay as long as
//! the last backup may name them.

use futures::TryStreamExt as _;
use futures::future::BoxFuture;

use millpond_ufs::{UfsError, UfsOp};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::blocks::BlockKey;
use crate::database::{Access, Transaction, nanos};
use crate::{Volume, backup};

use crate::failure::Result;
use crate::session::{self, HEARTBEATS_PER_LEASE};
use crate::slices::{self, SliceId};

/// Rows that one transaction handles. With SQLite, writers wait for it.
const BATCH: usize = 256;

/// The result of a garbage collection.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Collected {
    /// Dead sessions that were ended.
    pub sessions: u64,
    /// Blocks that were deleted.
    pub blocks: u64,
    /// Their bytes, before compression.
    pub bytes: u64,
}

impl Volume {
    /// Deletes all data that no file has and nobody has open, whatever its age. First waits until
    /// each session has sent a heartbeat, or its lease has run out. Renews a backup that needs such data.
    ///
    /// # Errors
    /// Errors of the store and of the database. The next collection does the rest.
    pub fn collect_garbage(&self) -> BoxFuture<'_, Result<Collected, UfsError>> {
        Box::pin(self.call(UfsOp::Remove, "", async {
            let begun = self
                .database
                .transact(Access::LookUp, |tx| Ok(tx.now))
                .await?;
            let (lease, mut sessions) = (nanos(self.lease), 0);
            loop {
                let round = self.database.transact(Access::Housekeeping, move |tx| {
                    Ok((session::end_dead(tx, lease)?, oldest_heartbeat(tx)?))
                });
                let (ended, oldest) = round.await?;
                sessions += ended;
                if oldest >= begun {
                    break;
                }
                sleep(self.lease / HEARTBEATS_PER_LEASE / 10).await;
            }
            delete_rows(self, begun).await?;
            backup::release_garbage(self).await?;
            let deleted = delete_blocks(self, i64::MAX).await?;
            delete_half_written(self).await?;
            Ok(Collected {
                sessions,
                ..deleted
            })
        }))
    }
}

/// Deletes the unused data that is older than the retention, or all of it if the disk is full.
pub(crate) async fn collect_expired(volume: &Volume) -> Result<()> {
    let (now, oldest) = volume
        .database
        .transact(Access::LookUp, |tx| Ok((tx.now, oldest_heartbeat(tx)?)))
        .await?;
    let is_full = volume.blocks.is_nearly_full(2).await?;
    let retention = if is_full { 0 } else { nanos(volume.retention) };
    delete_rows(volume, oldest.min(now - retention)).await?;

    if is_full {
        backup::release_garbage(volume).await?;
    }
    let counted = volume.database.transact(Access::Housekeeping, |tx| {
        tx.run(
            "UPDATE volume SET inline_bytes =
                (SELECT coalesce(sum(size), 0) FROM slices WHERE inlined_at IS NOT NULL)",
            (),
        )
    });
    counted.await?;
    let garbage = volume.database.transact(Access::LookUp, |tx| {
        tx.value("SELECT CAST(sum(size) AS BIGINT) FROM garbage", ())
    });
    let garbage = garbage.await?.unwrap_or_default();
    volume.database.metrics.show_garbage(garbage);
    // A cancelled request may still bring a block, and a read may still want one.
    delete_blocks(volume, now - nanos(volume.lease))
        .await
        .map(drop)
}

fn oldest_heartbeat(tx: &Transaction<'_>) -> Result<i64> {
    Ok(tx
        .value("SELECT min(heartbeat) FROM sessions", ())?
        .unwrap_or(i64::MAX))
}

/// Deletes what was replaced or removed `before` that time, and is not held.
async fn delete_rows(volume: &Volume, before: i64) -> Result<()> {
    let steps: [fn(&Transaction<'_>, i64) -> Result<usize>; 3] =
        [delete_inodes, delete_versions, delete_extents];
    for step in steps {
        loop {
            let begun = Instant::now();
            if volume
                .database
                .transact(Access::Housekeeping, move |tx| step(tx, before))
                .await?
                == 0
            {
                break;
            }
            // Writers in other processes poll for the lock, and need pauses to get it.
            sleep(begun.elapsed()).await;
        }
    }
    Ok(())
}

fn delete_inodes(tx: &Transaction<'_>, before: i64) -> Result<usize> {
    let removed: Vec<(u64,)> = tx.rows(
        "SELECT number FROM inodes WHERE links = 0 AND ctime < ?1
            AND NOT EXISTS (SELECT 1 FROM holds WHERE inode = number)
            AND NOT EXISTS (SELECT 1 FROM entries WHERE inode = number)
            AND NOT EXISTS (SELECT 1 FROM entries WHERE parent = number)
         LIMIT ?2",
        (before, BATCH),
    )?;
    release(
        tx,
        tx.rows_of_each(
            "DELETE FROM extents WHERE inode = ?1 RETURNING slice",
            removed.clone(),
        )?,
    )?;
    for &inode in &removed {
        tx.run("DELETE FROM inodes WHERE number = ?1", inode)?;
    }
    Ok(removed.len())
}

fn delete_versions(tx: &Transaction<'_>, before: i64) -> Result<usize> {
    let replaced: Vec<(u64, u64)> = tx.rows(
        "SELECT inode, generation FROM versions v WHERE replaced_at < ?1 AND NOT EXISTS (
            SELECT 1 FROM holds h WHERE h.inode = v.inode AND h.generation = v.generation)
         LIMIT ?2",
        (before, BATCH),
    )?;
    for &version in &replaced {
        tx.run(
            "DELETE FROM versions WHERE inode = ?1 AND generation = ?2",
            version,
        )?;
    }
    Ok(replaced.len())
}

fn delete_extents(tx: &Transaction<'_>, before: i64) -> Result<usize> {
    let dropped: Vec<(u64, u64, u64, u64)> = tx.rows(
        "SELECT inode, dropped, start, added FROM extents e WHERE dropped_at < ?1 AND NOT EXISTS (
            SELECT 1 FROM versions v
            WHERE v.inode = e.inode AND generation >= added AND generation < dropped)
         LIMIT ?2",
        (before, BATCH),
    )?;
    let slices = tx.rows_of_each(
        "DELETE FROM extents WHERE inode = ?1 AND dropped = ?2 AND start = ?3 AND added = ?4
         RETURNING slice",
        dropped,
    )?;
    release(tx, slices)
}

/// Discards the slices of deleted extents that no other uses. Returns the number of extents.
fn release(tx: &Transaction<'_>, of_extents: Vec<(SliceId,)>) -> Result<usize> {
    slices::release(tx, of_extents.iter().map(|(id,)| *id))?;
    Ok(of_extents.len())
}

/// Deletes the blocks of the slices that became garbage `before` that time.
async fn delete_blocks(volume: &Volume, before: i64) -> Result<Collected> {
    let mut deleted = Collected::default();
    loop {
        let batch = volume.database.transact(Access::LookUp, move |tx| {
            tx.rows(
                "SELECT slice, size, since FROM garbage
                 WHERE since < ?1 AND since < (SELECT coalesce(backed_up, ?1) FROM volume) LIMIT ?2",
                (before, BATCH),
            )
        });
        let mut batch: Vec<(SliceId, u64, i64)> = batch.await?;
        // A process that is ending must get through a batch, also of long slices.
        let mut blocks = 0;
        batch.retain(|&(id, size, _)| {
            let has_room = blocks < BATCH;
            blocks += BlockKey::all(id, size).count();
            has_room
        });
        if batch.is_empty() {
            return Ok(deleted);
        }
        volume.check_ownership().await?;
        // A power failure must not bring back rows whose blocks are gone.
        volume.database.sync().await?;
        let keys: Vec<_> = batch
            .iter()
            .flat_map(|&(id, size, _)| BlockKey::all(id, size))
            .collect();
        deleted.blocks += keys.len() as u64;
        deleted.bytes += batch.iter().map(|(_, size, _)| size).sum::<u64>();
        volume.blocks.delete(keys).await?;
        let forgotten = volume.database.transact(Access::Housekeeping, move |tx| {
            batch.iter().try_for_each(|&(id, _, since)| {
                tx.run(
                    "DELETE FROM garbage WHERE slice = ?1 AND since = ?2",
                    (id, since),
                )
            })
        });
        forgotten.await?;
    }
}

/// Deletes the temporary files of blocks that dead sessions were writing to a local directory.
async fn delete_half_written(volume: &Volume) -> Result<()> {
    if !volume.blocks.is_local {
        return Ok(());
    }
    let ufs = &volume.blocks.ufs;
    for upload in ufs.unfinished_uploads("").try_concat().await? {
        if let Some(key) = BlockKey::parse(&upload.path)
            && volume
                .database
                .transact(Access::LookUp, move |tx| slices::size_of(tx, key.slice))
                .await?
                .is_none()
        {
            ufs.abort_upload(&upload.path, &upload.id).await?;
        }
    }
    Ok(())
}
