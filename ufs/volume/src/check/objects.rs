//! Compares the blocks in the database with those in the store, one directory at a time.
//!
//! Mounts change both meanwhile, so each difference is looked at again before it is reported.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_proto::ErrorKind;
use millpond_ufs::ufs::entries_if_any;

use super::{CheckReport, Problem};
use crate::Volume;
use crate::blocks::{BLOCK, BLOCKS_DIR, Block, BlockKey, PARALLEL_REQUESTS, directory};
use crate::database::{Access, Transaction};
use crate::failure::Result;
use crate::reading::read_block;
use crate::slices::SliceId;

pub(super) async fn check(
    volume: &Arc<Volume>,
    read_data: bool,
    report: &mut CheckReport,
) -> Result<()> {
    let mut directories = list(volume, BLOCKS_DIR).await?;
    for byte in 0..=u8::MAX {
        let bound = |rest| SliceId(std::array::from_fn(|at| if at == 0 { byte } else { rest }));
        let ids = (bound(0), bound(u8::MAX));
        let known = volume.database.transact(Access::LookUp, move |tx| {
            tx.rows::<Block>("SELECT * FROM blocks WHERE slice BETWEEN ?1 AND ?2", ids)
        });
        let (mut known, dir) = (known.await?, directory(byte));
        let mut stored = match directories.remove(&dir) {
            Some(_) => list(volume, &dir).await?,
            None => BTreeMap::new(),
        };
        report.blocks += known.len() as u64;
        known
            .retain(|block| stored.remove(&block.key.to_string()) != Some(block.size) || read_data);
        let checks = stream::iter(known).map(|block| check_block(volume, block));
        report
            .problems
            .extend(checks.buffered(PARALLEL_REQUESTS).try_concat().await?);
        for path in stored.into_keys() {
            if is_unknown(volume, &path).await? {
                report.unknown_objects.push(path);
            }
        }
    }
    report.unknown_objects.extend(directories.into_keys());
    if read_data {
        report.problems.extend(
            volume
                .database
                .transact(Access::Survey, check_inline)
                .await?,
        );
    }
    Ok(())
}

/// Returns the sizes of the entries of `dir` by their paths.
async fn list(volume: &Volume, dir: &str) -> Result<BTreeMap<String, u64>> {
    let entries = entries_if_any(&*volume.blocks.ufs, dir).await?;
    Ok(entries
        .into_iter()
        .map(|it| (format!("{dir}/{}", it.name), it.metadata.size))
        .collect())
}

async fn is_unknown(volume: &Volume, path: &str) -> Result<bool> {
    let Some(key) = BlockKey::parse(path) else {
        return Ok(true);
    };
    let has_row = volume.database.transact(Access::LookUp, move |tx| {
        let sql = "SELECT 1 FROM slices WHERE id = ?1 UNION SELECT 1 FROM garbage WHERE slice = ?1";
        tx.exists(sql, [key.slice])
    });
    Ok(!has_row.await? && volume.blocks.has(path).await?)
}

/// Reads `block`. If that fails, returns a problem for each file that needs it.
async fn check_block(volume: &Arc<Volume>, block: Block) -> Result<Vec<Problem>> {
    let (key, size) = (block.key, block.size);
    let pieces = stream::once(read_block(Arc::clone(volume), block, 0..size)).try_flatten();
    let Err(failure) = pieces.map_ok(drop).try_collect::<()>().await else {
        return Ok(Vec::new());
    };
    let state = match volume.blocks.has(&key.to_string()).await? {
        false => "missing",
        true if failure.kind() == ErrorKind::Corrupt => "damaged",
        true => return Err(failure),
    };
    let fault = format!("the block {key}, which is {state}");
    volume
        .database
        .transact(Access::Snapshot, move |tx| {
            problems_of_users(tx, key, &fault)
        })
        .await
}

fn check_inline(tx: &Transaction<'_>) -> Result<Vec<Problem>> {
    let (mut damaged, mut problems) = (Vec::new(), Vec::new());
    tx.scan(
        "SELECT id, inline FROM slices WHERE inlined_at IS NOT NULL",
        |row| {
            let block = Block::of_inline(row.get(0)?, row.get(1)?);
            if block
                .verify(0, block.inline.as_deref().unwrap_or_default())
                .is_err()
            {
                damaged.push(block.key);
            }
            Ok(())
        },
    )?;
    for key in damaged {
        problems.extend(problems_of_users(
            tx,
            key,
            "a row of the database, which is damaged",
        )?);
    }
    Ok(problems)
}

/// Returns a problem for each file that needs the block `key`.
fn problems_of_users(tx: &Transaction<'_>, key: BlockKey, fault: &str) -> Result<Vec<Problem>> {
    let users = tx.rows(
        "SELECT inode, min(CASE WHEN skip < ?2 THEN start - skip + ?2 ELSE start END),
            max(CASE WHEN start - skip + ?3 < stop THEN start - skip + ?3 ELSE stop END)
         FROM extents JOIN inodes ON number = inode
         WHERE slice IN (SELECT ?1 UNION SELECT id FROM slices WHERE pack = ?1)
            AND dropped = 0 AND links > 0 AND skip < ?3 AND skip + stop - start > ?2
         GROUP BY inode",
        (key.slice, key.number * BLOCK, (key.number + 1) * BLOCK),
    )?;
    let report = |(inode, start, stop): (u64, u64, u64)| {
        Problem::of_inode(
            tx,
            inode,
            format!("bytes {start}..{stop} need {fault}"),
            false,
        )
    };
    users.into_iter().map(report).collect()
}
