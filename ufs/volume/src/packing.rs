//! Moves short slices into packs: out of the database, and out of packs that are mostly unused.
//!
//! The slices keep their ids, so no file changes.

use std::sync::Arc;

use tokio::time::{Instant, sleep};

use crate::blocks::BLOCK;
use crate::database::{Access, nanos};
use crate::extents::{Extent, Source};
use crate::failure::Result;
use crate::slices::{self, PendingSlice, SliceId};
use crate::{Compacted, Volume, reading};

/// Most slices of a pack.
const MAX_MEMBERS: usize = 2048;

/// Leases for which the worker leaves a slice inline. Many files do not live that long.
const INLINE_LEASES: i64 = 2;

/// Packs all slices that need it. In the background, that takes at most half of the time.
pub(crate) async fn pack_all(volume: &Arc<Volume>, in_background: bool) -> Result<Compacted> {
    let now = volume
        .database
        .transact(Access::LookUp, |tx| Ok(tx.now))
        .await?;
    let before = now - i64::from(in_background) * INLINE_LEASES * nanos(volume.lease);
    let (mut done, mut from) = (Compacted::default(), 0);
    loop {
        let begun = Instant::now();
        let next =
            volume.database.transact(Access::Snapshot, move |tx| {
                // In the order of their writes, which keeps the files of a directory together.
                let mut found: Vec<(SliceId, u64, i64)> = tx.rows(
                "SELECT id, size, inlined_at FROM slices WHERE inlined_at BETWEEN ?1 AND ?2 AND (
                    SELECT count(*) FROM extents JOIN inodes ON number = inode
                    WHERE slice = id AND dropped = 0 AND links > 0) > 0
                 ORDER BY inlined_at LIMIT ?3", (from, before, MAX_MEMBERS))?;
                found.extend(tx.rows::<(SliceId, u64, i64)>(
                    "SELECT id, size, ?1 FROM slices
                 WHERE pack IN (SELECT id FROM slices WHERE unused * 2 > size LIMIT ?2) LIMIT ?2",
                    (before, MAX_MEMBERS - found.len()),
                )?);
                let (mut members, mut len, mut reached) = (Vec::new(), 0, from);
                for (id, size, time) in found {
                    if len + size > BLOCK {
                        break;
                    }
                    members.push((len..len + size, Source::new(id, len, 0)));
                    (len, reached) = (len + size, time);
                }
                Ok((reading::plan(tx, members.clone())?, members, len, reached))
            });
        let (fetches, members, len, reached) = next.await?;
        if members.is_empty() {
            return Ok(done);
        }
        pack(
            volume,
            members,
            reading::gather(volume, fetches, &(0..len)).await?,
        )
        .await?;
        done += Compacted {
            blocks: 1,
            bytes: len,
        };
        from = reached;
        if in_background {
            sleep(begun.elapsed()).await;
        }
    }
}

/// Stores `data` as the pack of `members`.
async fn pack(volume: &Volume, members: Vec<Extent>, data: Vec<u8>) -> Result<()> {
    let pack = PendingSlice::store(volume, data.into()).await?;
    volume.blocks.sync(pack.keys().collect()).await?;
    let moved = volume.database.transact(Access::Housekeeping, move |tx| {
        let former: Vec<(Option<SliceId>,)> = tx.rows_of_each(
            "SELECT pack FROM slices WHERE id = ?1",
            members.iter().map(|(_, source)| [source.slice]),
        )?;
        pack.commit(tx)?;
        for (range, source) in &members {
            tx.run(
                "UPDATE slices SET pack = ?2, pack_offset = ?3, inlined_at = NULL, inline = NULL
                 WHERE id = ?1",
                (source.slice, pack.id(), range.start),
            )?;
        }
        let packs = former
            .into_iter()
            .filter_map(|(pack,)| pack)
            .chain([pack.id()]);
        slices::recount_packs(tx, packs.collect())
    });
    moved.await
}
