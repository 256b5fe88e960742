//! The life of a slice: pending while its blocks are sent, committed, and garbage.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use millpond_proto::Refusal;
use millpond_proto::checksum::crc32c;

use crate::Volume;
use crate::blocks::{BLOCK, Block, BlockKey};
use crate::database::{Access, FromValue, Transaction, Value};
use crate::extents::{ExtentMap, Source, len, split};
use crate::failure::{Failure, Result};
use crate::session::Session;

/// Most bytes of a slice that is stored in its row, and so needs no request to the store.
const MAX_INLINE: u64 = 32 << 10;

/// The random id of a slice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct SliceId(pub(crate) [u8; 16]);

impl fmt::Display for SliceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl From<SliceId> for Value {
    fn from(id: SliceId) -> Self {
        Bytes::copy_from_slice(&id.0).into()
    }
}

impl FromValue for SliceId {
    fn from_value(value: &Value) -> Option<Self> {
        Bytes::from_value(value)?[..].try_into().ok().map(Self)
    }
}

/// A slice that this process has written, and not committed.
#[derive(Debug)]
pub(crate) struct PendingSlice {
    id: SliceId,
    size: u64,
    blocks: Vec<Block>,
    content: Content,
}

#[derive(Debug)]
enum Content {
    /// The bytes with their checksum. The row is only made by the commit.
    Inline(Bytes),
    InBlocks {
        _row: Arc<Reservation>,
    },
}

/// The row of a pending slice. Unless that is committed when this is dropped, the next heartbeat
/// makes it garbage.
#[derive(Debug)]
struct Reservation {
    id: SliceId,
    size: u64,
    session: Arc<Session>,
}

impl PendingSlice {
    /// Keeps `data` for the commit if it may be inline, and stores it otherwise.
    pub(crate) async fn write(volume: &Volume, data: Bytes) -> Result<Self> {
        let size = data.len() as u64;
        // The database is not encrypted.
        if size > MAX_INLINE
            || volume.descriptor.encrypted
            || volume.blocks.is_nearly_full(1).await?
            || !volume.session.take_inline_room(size)
        {
            return Self::store(volume, data).await;
        }
        let stored = [&data[..], &crc32c(&data).to_le_bytes()].concat();
        Ok(Self {
            id: SliceId(rand::random()),
            size,
            blocks: Vec::new(),
            content: Content::Inline(stored.into()),
        })
    }

    /// Stores `data` as blocks.
    pub(crate) async fn store(volume: &Volume, data: Bytes) -> Result<Self> {
        let (id, size) = (SliceId(rand::random()), data.len() as u64);
        let session = Arc::clone(&volume.session);
        let row = Arc::new(Reservation { id, size, session });
        let reserved = volume.database.transact(Access::Change, move |tx| {
            row.session.register(tx)?;
            tx.run(
                "INSERT INTO slices (id, size, session) VALUES (?1, ?2, ?3)",
                (id, size, row.session.id),
            )?;
            Ok(Arc::clone(&row))
        });
        let content = Content::InBlocks {
            _row: reserved.await?,
        };
        // Only the requests keep the bytes, so that an encoded copy takes their place in memory.
        let puts = BlockKey::all(id, size)
            .zip(split(0..size, BLOCK))
            .map(move |(key, at)| {
                volume
                    .blocks
                    .put(key, data.slice(at.start as usize..at.end as usize))
            });
        // All are awaited, so that no block arrives after a failed slice was deleted.
        let blocks = join_all(puts).await.into_iter().collect::<Result<_>>()?;
        Ok(Self {
            id,
            size,
            blocks,
            content,
        })
    }

    /// Returns the extents of `ranges` of a file, whose bytes follow each other in the slice.
    pub(crate) fn extents(&self, ranges: &[Range<u64>]) -> ExtentMap {
        let (mut extents, mut offset) = (ExtentMap::new(), 0);
        for range in ranges {
            extents.insert(range.clone(), Source::new(self.id, range.start, offset));
            offset += len(range);
        }
        extents
    }

    pub(crate) const fn id(&self) -> SliceId {
        self.id
    }

    /// Commits the slice. The same transaction must add an extent or a slice that uses it.
    pub(crate) fn commit(&self, tx: &Transaction<'_>) -> Result<()> {
        if let Content::Inline(stored) = &self.content {
            return tx.run(
                "INSERT INTO slices (id, size, inlined_at, inline) VALUES (?1, ?2, ?3, ?4)
                 ON CONFLICT DO NOTHING",
                (self.id, self.size, tx.now, stored.clone()),
            );
        }
        // If the row is gone, a foreign key refuses the first attempt, and the second tells why.
        if tx.guesses().is_none() && size_of(tx, self.id)?.is_none() {
            let cause = "the written blocks were deleted, because this process had no heartbeat";
            return Err(Failure::Refused(Refusal::InUse, cause.to_owned()));
        }
        tx.run("UPDATE slices SET session = NULL WHERE id = ?1", [self.id])?;
        self.blocks.iter().try_for_each(|block| block.save(tx))
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        // Only the database knows the outcome of a commit whose caller was cancelled.
        self.session.finish_slice(self.id, self.size);
    }
}

/// Makes the slice `id` garbage, unless it was committed. Its row may be gone already.
pub(crate) fn discard_pending(tx: &Transaction<'_>, id: SliceId, size: u64) -> Result<()> {
    tx.run(
        "DELETE FROM slices WHERE id = ?1 AND session IS NOT NULL",
        [id],
    )?;
    add_garbage(tx, id, size)
}

/// Deletes those of the committed slices `ids` that nothing uses any more.
pub(crate) fn release(tx: &Transaction<'_>, ids: impl IntoIterator<Item = SliceId>) -> Result<()> {
    let deleted: Vec<(SliceId, u64, Option<SliceId>, Option<i64>)> = tx.rows_of_each(
        "DELETE FROM slices WHERE id = ?1
            AND NOT EXISTS (SELECT 1 FROM extents WHERE slice = ?1)
            AND NOT EXISTS (SELECT 1 FROM slices WHERE pack = ?1)
         RETURNING id, size, pack, inlined_at",
        ids.into_iter().map(|id| [id]),
    )?;
    for slice in &deleted {
        if let &(id, size, None, None) = slice {
            add_garbage(tx, id, size)?;
        }
    }
    recount_packs(
        tx,
        deleted.iter().filter_map(|(_, _, pack, _)| *pack).collect(),
    )
}

/// Counts the unused bytes of `packs`, and releases the empty ones.
pub(crate) fn recount_packs(tx: &Transaction<'_>, packs: BTreeSet<SliceId>) -> Result<()> {
    if packs.is_empty() {
        return Ok(());
    }
    for &pack in &packs {
        tx.run(
            "UPDATE slices SET unused = size - (SELECT sum(size) FROM slices WHERE pack = ?1)
             WHERE id = ?1",
            [pack],
        )?;
    }
    release(tx, packs)
}

fn add_garbage(tx: &Transaction<'_>, id: SliceId, size: u64) -> Result<()> {
    tx.run("INSERT INTO garbage SELECT ?1, ?2, ?3 WHERE NOT EXISTS (SELECT 1 FROM slices WHERE id = ?1)
         ON CONFLICT (slice) DO UPDATE SET since = ?3", (id, size, tx.now))
}

/// Returns the size of the slice `id`, if it is pending or committed.
pub(crate) fn size_of(tx: &Transaction<'_>, id: SliceId) -> Result<Option<u64>> {
    tx.value("SELECT size FROM slices WHERE id = ?1", [id])
}
