//! Moves short slices into packs: out of the database, and out of packs that are mostly unused.
//!
//! The slices keep their ids, so no file changes.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use millpond_proto::ErrorKind;
use tokio::time::{Instant, sleep};

use crate::blocks::BLOCK;
use crate::database::{Access, Transaction, nanos};
use crate::extents::{Extent, Source};
use crate::failure::{Failure, Result};
use crate::slices::{self, PendingSlice, SliceId};
use crate::{Compacted, Volume, reading};

/// Most slices of a pack.
const MAX_MEMBERS: usize = 2048;

/// Leases for which the worker leaves a slice inline. Many files do not live that long.
const INLINE_LEASES: i64 = 2;

/// The slices of the next pack.
#[derive(Default)]
struct Selection {
    members: Vec<Extent>,
    /// For each member, its present pack, or itself if it is inline.
    holders: Vec<SliceId>,
    len: u64,
    /// The time of the last member.
    reached: i64,
}

/// Packs all slices that need it. In the background, that takes at most half of the time. Damaged
/// slices stay where they are, and their failure is returned after all others are packed.
pub(crate) async fn pack_all(volume: &Arc<Volume>, in_background: bool) -> Result<Compacted> {
    let now = volume
        .database
        .transact(Access::LookUp, |tx| Ok(tx.now))
        .await?;
    let before = now - i64::from(in_background) * INLINE_LEASES * nanos(volume.lease);
    let mut damaged = match in_background {
        true => volume.unpackable.lock().clone(),
        false => HashSet::new(),
    };
    let (mut done, mut failed, mut from) = (Compacted::default(), None::<Failure>, 0);
    loop {
        let (begun, skipped) = (Instant::now(), damaged.clone());
        let next = volume.database.transact(Access::Snapshot, move |tx| {
            let selection = select(tx, from, before, &skipped)?;
            match reading::plan(tx, selection.members.clone()) {
                Err(failure) if failure.kind() != ErrorKind::Corrupt => Err(failure),
                fetches => Ok((selection, fetches)),
            }
        });
        let (selection, fetches) = next.await?;
        if selection.members.is_empty() {
            return failed.map_or(Ok(done), Err);
        }
        let data = async { reading::gather(volume, fetches?, &(0..selection.len)).await };
        match data.await {
            Err(failure) if failure.kind() == ErrorKind::Corrupt => {
                let found = find_damaged(volume, selection).await?;
                if found.is_empty() {
                    return Err(failure);
                }
                volume.unpackable.lock().extend(&found);
                damaged.extend(found);
                failed = failed.or(Some(failure));
            }
            data => {
                pack(volume, selection.members, data?).await?;
                done += Compacted {
                    blocks: 1,
                    bytes: selection.len,
                };
                from = selection.reached;
            }
        }
        if in_background {
            sleep(begun.elapsed()).await;
        }
    }
}

/// Selects slices that became inline between `from` and `before`, and then those of sparse packs.
fn select(
    tx: &Transaction<'_>,
    from: i64,
    before: i64,
    skipped: &HashSet<SliceId>,
) -> Result<Selection> {
    // In the order of their writes, which keeps the files of a directory together.
    let mut found: Vec<(SliceId, u64, i64, SliceId)> = tx.rows(
        "SELECT id, size, inlined_at, id FROM slices WHERE inlined_at BETWEEN ?1 AND ?2 AND (
            SELECT count(*) FROM extents JOIN inodes ON number = inode
            WHERE slice = id AND dropped = 0 AND links > 0) > 0
         ORDER BY inlined_at LIMIT ?3",
        (from, before, MAX_MEMBERS + skipped.len()),
    )?;
    found.retain(|(id, ..)| !skipped.contains(id));
    let room = MAX_MEMBERS.saturating_sub(found.len());
    let sparse: Vec<(SliceId,)> = tx.rows(
        "SELECT id FROM slices WHERE unused * 2 > size LIMIT ?1",
        [room + skipped.len()],
    )?;
    for (pack,) in sparse.into_iter().filter(|(id,)| !skipped.contains(id)) {
        if found.len() >= MAX_MEMBERS {
            break;
        }
        let sql = "SELECT id, size, ?1, pack FROM slices WHERE pack = ?2";
        found.extend(tx.rows::<(SliceId, u64, i64, SliceId)>(sql, (before, pack))?);
    }
    let mut selection = Selection::default();
    for (id, size, time, holder) in found.into_iter().take(MAX_MEMBERS) {
        let start = selection.len;
        if start + size > BLOCK {
            break;
        }
        let member = (start..start + size, Source::new(id, start, 0));
        selection.members.push(member);
        selection.holders.push(holder);
        (selection.len, selection.reached) = (start + size, time);
    }
    Ok(selection)
}

/// Reads each holder of `selection` by itself, and returns those that are damaged.
async fn find_damaged(volume: &Arc<Volume>, selection: Selection) -> Result<Vec<SliceId>> {
    let (mut by_holder, mut damaged) = (BTreeMap::<_, Vec<Extent>>::new(), Vec::new());
    for (holder, member) in selection.holders.into_iter().zip(selection.members) {
        by_holder.entry(holder).or_default().push(member);
    }
    for (holder, members) in by_holder {
        // The members of a holder follow each other.
        let window = members[0].0.start..members[members.len() - 1].0.end;
        let plan = move |tx: &Transaction<'_>| reading::plan(tx, members.clone());
        let read = async {
            let fetches = volume.database.transact(Access::Snapshot, plan).await?;
            reading::gather(volume, fetches, &window).await
        };
        match read.await {
            Err(failure) if failure.kind() == ErrorKind::Corrupt => damaged.push(holder),
            read => drop(read?),
        }
    }
    Ok(damaged)
}

/// Stores `data` as the pack of `members`.
async fn pack(volume: &Volume, members: Vec<Extent>, data: Vec<u8>) -> Result<()> {
    let pack = PendingSlice::store(volume, data.into()).await?;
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
