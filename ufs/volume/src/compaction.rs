//! Compaction: rewrites parts of files that lie in many slices, or in slices that are mostly unused.
//!
//! It changes no byte, so it makes no new generation, and cached data stays valid.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::ops::{AddAssign, Range};
use std::sync::Arc;

use futures::future::BoxFuture;
use millpond_proto::compiled_once;
use millpond_ufs::inodes::Patch;
use millpond_ufs::{UfsError, UfsOp};
use rangemap::RangeSet;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::blocks::BLOCK;
use crate::database::{Access, Transaction, nanos};
use crate::extents::{self, CHUNK, ExtentMap, len, split, within};
use crate::failure::Result;
use crate::inodes::Inode;
use crate::session::SessionTasks;
use crate::slices::{PendingSlice, SliceId};
use crate::{Volume, packing, reading};

/// Most slices that a window of one block's length keeps. A read needs a request for each.
const MAX_SLICES: usize = 16;

/// Patches of a file after which its writer compacts the chunks that have had half as many, although
/// they are not quiet.
const MAX_PATCHES: u64 = 256;

/// The result of a compaction.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Compacted {
    /// Blocks that were written.
    pub blocks: u64,
    /// Their bytes, before compression.
    pub bytes: u64,
}

impl AddAssign for Compacted {
    fn add_assign(&mut self, more: Self) {
        self.blocks += more.blocks;
        self.bytes += more.bytes;
    }
}

impl Volume {
    /// Compacts all files that need it. The next garbage collection deletes their old blocks.
    ///
    /// # Errors
    /// The first error of the store or the database, after all other files were compacted.
    pub fn compact(self: &Arc<Self>) -> BoxFuture<'_, Result<Compacted, UfsError>> {
        Box::pin(self.call(UfsOp::Put, "", async {
            let session = SessionTasks::start(self).await?;
            let compacted = compact_patched(self, false).await;
            session.close().await?;
            compacted
        }))
    }
}

/// Records the chunks that `patch` is about to change. Returns those that its writer must compact.
pub(crate) fn note_patch(tx: &Transaction<'_>, inode: &Inode, patch: &Patch) -> Result<Vec<u64>> {
    if inode.size == 0 || patch.cut == Some(0) {
        return Ok(Vec::new());
    }
    let written = patch
        .written
        .iter()
        .flat_map(|range| split(range.clone(), CHUNK));
    let changed = written.map(|range| range.start).chain(patch.cut);
    for chunk in changed
        .map(|position| position / CHUNK)
        .collect::<BTreeSet<_>>()
    {
        tx.run(
            "INSERT INTO patched_chunks VALUES (?1, ?2, 1, ?3) ON CONFLICT (inode, chunk)
             DO UPDATE SET patches = patched_chunks.patches + 1, patched_at = ?3",
            (inode.number, chunk, tx.now),
        )?;
    }
    let overdue = tx.rows_of_each(
        "SELECT chunk FROM patched_chunks WHERE inode = ?1 AND patches >= ?2",
        inode
            .generation
            .is_multiple_of(MAX_PATCHES)
            .then_some((inode.number, MAX_PATCHES / 2)),
    )?;
    Ok(overdue.into_iter().map(|(chunk,)| chunk).collect())
}

/// Compacts the chunks that were not patched for a lease, during at most half of the time.
pub(crate) async fn compact_quiet(volume: &Arc<Volume>) -> Result<()> {
    compact_patched(volume, true).await.map(drop)
}

async fn compact_patched(volume: &Arc<Volume>, in_background: bool) -> Result<Compacted> {
    let quiet = if in_background {
        nanos(volume.lease)
    } else {
        0
    };
    let (mut done, mut failed, mut last) = (Compacted::default(), None, (0, 0));
    loop {
        let next = volume.database.transact(Access::Snapshot, move |tx| {
            tx.rows::<(u64, u64)>(
                "SELECT inode, chunk FROM patched_chunks
                 WHERE (inode, chunk) > (?1, ?2) AND patched_at <= ?3 ORDER BY inode, chunk LIMIT 1",
                (last.0, last.1, tx.now - quiet),
            )
        });
        let Some((inode, chunk)) = next.await?.pop() else {
            done += packing::pack_all(volume, in_background).await?;
            return failed.map_or(Ok(done), Err);
        };
        last = (inode, chunk);
        let begun = Instant::now();
        match compact_chunk(volume, inode, chunk).await {
            Ok(more) => done += more,
            Err(failure) if failure.kind().is_transient() => return Err(failure),
            Err(failure) => failed = failed.or(Some(failure)),
        }
        if in_background {
            sleep(begun.elapsed()).await;
        }
    }
}

/// Compacts `chunk` of the inode `number`, as far as that is worth it.
#[compiled_once]
pub(crate) async fn compact_chunk(
    volume: &Arc<Volume>,
    number: u64,
    chunk: u64,
) -> Result<Compacted> {
    let _turn = volume.compacting.lock().await;
    let range = chunk * CHUNK..(chunk + 1) * CHUNK;
    let windows = split(range.clone(), BLOCK);
    let found = volume.database.transact(Access::Snapshot, move |tx| {
        let extents = match Inode::find(tx, number)?.filter(|inode| inode.links > 0) {
            Some(inode) => extents::load(tx, &inode, inode.generation, &range)?,
            None => ExtentMap::new(),
        };
        let patches = tx.value::<u64>(
            "SELECT patches FROM patched_chunks WHERE inode = ?1 AND chunk = ?2",
            (number, chunk),
        )?;
        Ok((mostly_unused(tx, &extents)?, extents, patches))
    });
    let (mostly_unused, extents, patches) = found.await?;
    let mut done = Compacted::default();
    for window in windows {
        let chosen = choose(within(&extents, window.clone()).collect(), &mostly_unused);
        if !chosen.is_empty() {
            done += rewrite(volume, number, window, chosen).await?;
        }
    }
    let marked = volume.database.transact(Access::Change, move |tx| {
        tx.run(
            "DELETE FROM patched_chunks WHERE inode = ?1 AND chunk = ?2 AND patches = ?3",
            (number, chunk, patches),
        )
    });
    marked.await.map(|_| done)
}

fn bytes_by_slice(extents: &ExtentMap) -> HashMap<SliceId, u64> {
    let mut bytes = HashMap::new();
    for (range, source) in extents.iter() {
        *bytes.entry(source.slice).or_default() += len(range);
    }
    bytes
}

/// Returns the slices of which `extents` use less than half.
fn mostly_unused(tx: &Transaction<'_>, extents: &ExtentMap) -> Result<HashSet<SliceId>> {
    let found = tx.rows_of_each(
        "SELECT id FROM slices WHERE id = ?1 AND ?2 * 2 < size",
        bytes_by_slice(extents),
    )?;
    Ok(found.into_iter().map(|(id,)| id).collect())
}

/// Returns the extents of one window that are to be rewritten.
fn choose(extents: ExtentMap, mostly_unused: &HashSet<SliceId>) -> ExtentMap {
    let mut merged: Vec<_> = bytes_by_slice(&extents).into_iter().collect();
    if merged.len() <= MAX_SLICES {
        merged.clear();
    }
    // A slice that is longer than all shorter ones together stays. So each copy of a byte at least
    // doubles its slice, and a growing file is not copied again and again.
    merged.sort_by_key(|(_, bytes)| *bytes);
    let mut total: u64 = merged.iter().map(|(_, bytes)| bytes).sum();
    while let Some((_, bytes)) = merged.pop_if(|(_, bytes)| *bytes * 2 > total) {
        total -= bytes;
    }
    let merged: HashSet<_> = merged.into_iter().map(|(id, _)| id).collect();
    let is_chosen = |id| merged.contains(&id) || mostly_unused.contains(&id);
    extents
        .into_iter()
        .filter(|(_, source)| is_chosen(source.slice))
        .collect()
}

/// Copies the extents `old` of `window` into a new slice, and swaps those that are still unchanged.
async fn rewrite(
    volume: &Arc<Volume>,
    number: u64,
    window: Range<u64>,
    old: ExtentMap,
) -> Result<Compacted> {
    let wanted = old.clone();
    let fetches = volume
        .database
        .transact(Access::Snapshot, move |tx| {
            reading::plan(tx, wanted.clone())
        })
        .await?;
    let mut data = reading::gather(volume, fetches, &window).await?;
    let ranges: Vec<_> = old.iter().map(|(range, _)| range.clone()).collect();
    let mut packed = 0;
    for range in &ranges {
        let from = (range.start - window.start) as usize;
        data.copy_within(from..from + len(range) as usize, packed);
        packed += len(range) as usize;
    }
    data.truncate(packed);
    let slice = PendingSlice::store(volume, data.into()).await?;
    let new = slice.extents(&ranges);

    let swapped = volume.database.transact(Access::Change, move |tx| {
        let Some(inode) = Inode::find(tx, number)? else {
            return Ok(());
        };
        let mut unchanged = RangeSet::new();
        for (range, now) in extents::load(tx, &inode, inode.generation, &window)? {
            unchanged.extend(
                within(&old, range)
                    .filter(|(_, was)| *was == now)
                    .map(|(at, _)| at),
            );
        }
        if !unchanged.is_empty() {
            slice.commit(tx)?;
        }
        extents::replace(tx, &inode, &unchanged, &new)?;
        inode.save(tx)
    });
    swapped.await?;
    Ok(Compacted {
        blocks: 1,
        bytes: packed as u64,
    })
}
