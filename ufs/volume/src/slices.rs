//! The life of a slice: pending while its blocks are sent, committed, and garbage.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use millpond_proto::Refusal;
use rusqlite::types::{Assign, FromSql, FromSqlResult, ToSql, ValueRef};

use crate::Volume;
use crate::blocks::{BLOCK, Block, BlockKey};
use crate::database::Transaction;
use crate::extents::{ExtentMap, Source, len, split};
use crate::failure::{Failure, Result};
use crate::session::Session;

/// The random id of a slice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct SliceId(pub(crate) [u8; 16]);

impl fmt::Display for SliceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl ToSql for SliceId {
    fn to_sql(&self, to: Assign<'_>) -> rusqlite::Result<()> {
        self.0.to_sql(to)
    }
}

impl FromSql for SliceId {
    fn column_result(value: ValueRef<'_>) -> FromSqlResult<Self> {
        FromSql::column_result(value).map(Self)
    }
}

/// A slice that this process has written. Unless it is committed when this is dropped, the next
/// heartbeat makes it garbage.
#[derive(Debug)]
pub(crate) struct PendingSlice {
    id: SliceId,
    size: u64,
    blocks: Vec<Block>,
    session: Arc<Session>,
}

impl PendingSlice {
    /// Stores `data`, the bytes of `ranges` of a file, and returns the extents that they can get.
    pub(crate) async fn write(
        volume: &Volume,
        ranges: &[Range<u64>],
        data: Bytes,
    ) -> Result<(Self, ExtentMap)> {
        let (id, size) = (SliceId(rand::random()), data.len() as u64);
        let session = Arc::clone(&volume.session);
        let slice = Self {
            id,
            size,
            blocks: Vec::new(),
            session,
        };
        let reserved = volume.database.write(move |tx| {
            slice.session.register(tx)?;
            tx.run(
                "INSERT INTO slices VALUES (?1, ?2, ?3, NULL)",
                (id, size, slice.session.id),
            )?;
            Ok(slice)
        });
        let mut slice = reserved.await?;
        // Only the requests keep the bytes, so that an encoded copy takes their place in memory.
        let puts = BlockKey::all(id, size)
            .zip(split(0..size, BLOCK))
            .map(move |(key, at)| {
                volume
                    .blocks
                    .put(key, data.slice(at.start as usize..at.end as usize))
            });
        // All are awaited, so that no block arrives after a failed slice was deleted.
        slice.blocks = join_all(puts).await.into_iter().collect::<Result<_>>()?;

        let (mut extents, mut offset) = (ExtentMap::new(), 0);
        for range in ranges {
            extents.insert(range.clone(), Source::new(id, range.start, offset));
            offset += len(range);
        }
        Ok((slice, extents))
    }

    pub(crate) const fn id(&self) -> SliceId {
        self.id
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = BlockKey> + use<> {
        BlockKey::all(self.id, self.size)
    }

    /// Commits the slice. The same transaction must add an extent that uses it.
    pub(crate) fn commit(&self, tx: &Transaction<'_>) -> Result<()> {
        if tx.run("UPDATE slices SET session = NULL WHERE id = ?1", [self.id])? == 0 {
            let cause = "the written blocks were deleted, because this process had no heartbeat";
            return Err(Failure::Refused(Refusal::InUse, cause.to_owned()));
        }
        self.blocks.iter().try_for_each(|block| block.save(tx))
    }
}

impl Drop for PendingSlice {
    fn drop(&mut self) {
        // Only the database knows the outcome of a commit whose caller was cancelled.
        self.session.finish_slice(self.id, self.size);
    }
}

/// Makes the slice `id` garbage, unless an extent uses it. Its row may be gone already.
pub(crate) fn discard_if_unused(tx: &Transaction<'_>, id: SliceId, size: u64) -> Result<()> {
    if tx.exists("SELECT 1 FROM extents WHERE slice = ?1", [id])? {
        return Ok(());
    }
    tx.run("DELETE FROM slices WHERE id = ?1", [id])?;
    tx.run(
        "INSERT INTO garbage VALUES (?1, ?2, ?3) ON CONFLICT (slice) DO UPDATE SET since = ?3",
        (id, size, tx.now),
    )
    .map(drop)
}

/// Returns the size of the slice `id`, if it is pending or committed.
pub(crate) fn size_of(tx: &Transaction<'_>, id: SliceId) -> Result<Option<u64>> {
    tx.value("SELECT size FROM slices WHERE id = ?1", [id])
}
