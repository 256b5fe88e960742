//! Reads a version of a file from its blocks.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_proto::{ErrorKind, FileVersion};
use millpond_ufs::UfsError;
use millpond_ufs::ufs::ByteStream;
use parking_lot::Mutex;

use crate::blocks::{BLOCK, Block, BlockKey, PAGE, PARALLEL_REQUESTS};
use crate::database::{Access, FromRow, Row, Transaction};
use crate::extents::{self, Extent, len, overlap, split};
use crate::failure::{Failure, Result};
use crate::inodes::Inode;
use crate::{Volume, block_map, slices};

type Pieces = BoxStream<'static, Result<Bytes>>;

/// One request for a block, which serves all ranges that a read needs of it.
#[derive(Debug)]
pub(crate) struct Fetch {
    block: Block,
    /// Ranges of the block, each with its position in the file.
    parts: Vec<(Range<u64>, u64)>,
}

/// The place of one block's length of a slice.
struct Located {
    key: BlockKey,
    block: Block,
    /// The position of the slice in its pack, else 0.
    offset: u64,
}

impl FromRow for Located {
    fn from_row(row: &Row) -> Result<Self> {
        let key = BlockKey {
            slice: row.get(5)?,
            number: row.get(6)?,
        };
        let block = match row.get(8)? {
            Some(inline) => Block::of_inline(key.slice, inline),
            None => Block::from_row(row).map_err(|_| key.corrupt("not in the database"))?,
        };
        Ok(Self {
            key,
            block,
            offset: row.get(7)?,
        })
    }
}

/// Returns the requests for `extents`, in the order of the file.
pub(crate) fn plan(
    tx: &Transaction<'_>,
    extents: impl IntoIterator<Item = Extent>,
) -> Result<Vec<Fetch>> {
    let mut by_block: BTreeMap<BlockKey, Vec<_>> = BTreeMap::new();
    for (range, source) in extents {
        let skip = source.offset_of(range.start);
        for part in split(skip..skip + len(&range), BLOCK) {
            let key = BlockKey {
                slice: source.slice,
                number: part.start / BLOCK,
            };
            let (start, position) = (part.start % BLOCK, range.start + part.start - skip);
            by_block
                .entry(key)
                .or_default()
                .push((start..start + len(&part), position));
        }
    }
    let located = tx.rows_of_each(
        "SELECT blocks.*, id, ?2, coalesce(pack_offset, 0), inline
         FROM slices LEFT JOIN blocks ON slice = coalesce(pack, id) AND number = ?2 WHERE id = ?1",
        by_block.keys().map(|key| (key.slice, key.number)),
    )?;
    let mut fetches = BTreeMap::new();
    for Located { key, block, offset } in located {
        let moved = by_block.remove(&key).into_iter().flatten();
        let moved =
            moved.map(|(part, position)| (part.start + offset..part.end + offset, position));
        let parts = Vec::new();
        fetches
            .entry(block.key)
            .or_insert(Fetch { block, parts })
            .parts
            .extend(moved);
    }
    if let Some(key) = by_block.keys().next() {
        return Err(key.corrupt("not in the database"));
    }
    let mut fetches: Vec<_> = fetches.into_values().collect();
    fetches.sort_by_key(|fetch| fetch.parts[0].1);
    Ok(fetches)
}

/// Returns the bytes `range` of `version`. At most one block's length of them is in memory.
pub(crate) async fn read(
    volume: &Arc<Volume>,
    version: &FileVersion,
    range: Range<u64>,
) -> Result<Pieces> {
    let (volume, version, end) = (Arc::clone(volume), version.clone(), range.end);
    let mut windows = split(range, BLOCK)
        .map(move |window| read_window(Arc::clone(&volume), version.clone(), window, end));
    let Some(first) = windows.next() else {
        return Ok(stream::empty().boxed());
    };
    let rest = stream::iter(windows).buffered(1).try_flatten();
    Ok(first.await?.chain(rest).boxed())
}

/// Reads `window`, which is part of a read up to `end`.
async fn read_window(
    volume: Arc<Volume>,
    version: FileVersion,
    window: Range<u64>,
    end: u64,
) -> Result<Pieces> {
    let range = window.clone();
    let fetches = volume.database.transact(Access::Snapshot, move |tx| {
        let (inode, generation, size) = match Inode::of_version(tx, &version) {
            Err(gone) if gone.kind() == ErrorKind::Stale => {
                block_map::if_unchanged(tx, &version, &range)?
            }
            found => found?,
        };
        if end > size {
            return Err(Failure::invalid("the range ends beyond the file"));
        }
        plan(tx, extents::load(tx, &inode, generation, &range)?)
    });
    let fetches = fetches.await?;
    // A file that was written in order is passed on as it arrives. A window of it lies in two
    // blocks at most.
    let first_parts: u64 = fetches.iter().map(|fetch| len(&fetch.parts[0].0)).sum();
    if fetches.len() <= 2 && first_parts == len(&window) {
        let reads = stream::iter(fetches).then(move |Fetch { block, mut parts }| {
            read_block(Arc::clone(&volume), block, parts.swap_remove(0).0)
        });
        return Ok(reads.try_flatten().boxed());
    }
    let data = gather(&volume, fetches, &window).await?;
    Ok(stream::iter([Ok(data.into())]).boxed())
}

/// Returns the bytes `window` of a file, with zeros where `fetches` have none.
pub(crate) async fn gather(
    volume: &Arc<Volume>,
    fetches: Vec<Fetch>,
    window: &Range<u64>,
) -> Result<Vec<u8>> {
    // Each request brings at least a page. The semaphore is never closed.
    let pages = fetches.len().min(PARALLEL_REQUESTS) as u64 * PAGE;
    let _memory = volume
        .gathering
        .acquire_many(len(window).max(pages) as u32)
        .await;
    let data = Mutex::new(vec![0; len(window) as usize]);
    let copies = stream::iter(fetches).map(|fetch| copy_parts(volume, fetch, window.start, &data));
    copies
        .buffer_unordered(PARALLEL_REQUESTS)
        .try_collect::<()>()
        .await?;
    Ok(data.into_inner())
}

/// Copies the parts of `fetch` into `data`, which begins at `origin` of the file.
async fn copy_parts(
    volume: &Arc<Volume>,
    Fetch { block, parts }: Fetch,
    origin: u64,
    data: &Mutex<Vec<u8>>,
) -> Result<()> {
    let mut at = parts.iter().map(|(part, _)| part.start).min().unwrap_or(0);
    let end = parts.iter().map(|(part, _)| part.end).max().unwrap_or(0);
    let mut pieces = read_block(Arc::clone(volume), block, at..end).await?;
    while let Some(piece) = pieces.try_next().await? {
        let arrived = at..at + piece.len() as u64;
        for (part, position) in &parts {
            let both = overlap(part, &arrived);
            if !both.is_empty() {
                let bytes = &piece[(both.start - at) as usize..(both.end - at) as usize];
                let to = (position - origin + both.start - part.start) as usize;
                data.lock()[to..][..bytes.len()].copy_from_slice(bytes);
            }
        }
        at = arrived.end;
    }
    Ok(())
}

/// Returns the bytes `wanted` of `block`. The pages around them are fetched, and verified.
pub(crate) async fn read_block(
    volume: Arc<Volume>,
    block: Block,
    wanted: Range<u64>,
) -> Result<Pieces> {
    if wanted.end > block.size {
        return Err(block.key.corrupt("shorter than its extents"));
    }
    let pages = wanted.start / PAGE * PAGE..wanted.end.next_multiple_of(PAGE).min(block.size);
    let body = match request(&volume, &block, pages.clone()).await {
        Ok(body) => body,
        Err(failure) if failure.kind() == ErrorKind::NotFound => {
            let key = block.key;
            let size = volume
                .database
                .transact(Access::Snapshot, move |tx| slices::size_of(tx, key.slice));
            return Err(match size.await? {
                Some(_) => key.corrupt("missing"),
                // The next attempt finds the new extents.
                None => Failure::new(ErrorKind::Unavailable, "it was compacted during the read"),
            });
        }
        Err(failure) => return Err(failure),
    };
    let reader = PageReader {
        block,
        body,
        pages,
        wanted,
        arrived: Bytes::new(),
    };
    Ok(stream::try_unfold(reader, PageReader::next).boxed())
}

async fn request(volume: &Volume, block: &Block, pages: Range<u64>) -> Result<ByteStream> {
    if let Some(bytes) = &block.inline {
        return Ok(stream::iter([Ok(bytes.clone())]).boxed());
    }
    let (ufs, path) = (&volume.blocks.ufs, block.key.to_string());
    if let Some(version) = &block.version {
        match begin(ufs.read(&path, version, pages.clone()).await).await {
            Err(error) if matches!(error.kind(), ErrorKind::Stale | ErrorKind::Invalid) => {}
            body => return Ok(body?),
        }
    }
    let found = ufs.stat(&path).await?;
    let version = found.version.filter(|_| found.size == block.size);
    let version = version.ok_or_else(|| block.key.corrupt("damaged"))?;
    let mut updated = block.clone();
    updated.version = Some(version.clone());
    if let Err(error) = volume
        .database
        .transact(Access::Change, move |tx| updated.save(tx))
        .await
    {
        tracing::debug!(path, %error, "the new version of a block was not saved");
    }
    Ok(begin(ufs.read(&path, &version, pages).await).await?)
}

/// Waits for the first bytes of `body`. Some stores report a missing or changed object only then.
async fn begin(body: Result<ByteStream, UfsError>) -> Result<ByteStream, UfsError> {
    let mut body = body?;
    let first = body.try_next().await?;
    Ok(stream::iter(first.map(Ok)).chain(body).boxed())
}

/// Verifies the pages of a block as they arrive. Copies only those that arrive in several pieces.
struct PageReader {
    block: Block,
    body: ByteStream,
    /// The pages that are not verified yet.
    pages: Range<u64>,
    wanted: Range<u64>,
    arrived: Bytes,
}

impl PageReader {
    async fn next(mut self) -> Result<Option<(Bytes, Self)>> {
        if self.pages.is_empty() {
            // The connection is only used again after the end of its answer.
            self.body.try_next().await?;
            return Ok(None);
        }
        let (at, pages) = (self.pages.start, self.whole_pages().await?);
        self.block.verify(at, &pages)?;
        self.pages.start += pages.len() as u64;
        let part = overlap(&self.wanted, &(at..self.pages.start));
        Ok(Some((
            pages.slice((part.start - at) as usize..(part.end - at) as usize),
            self,
        )))
    }

    async fn whole_pages(&mut self) -> Result<Bytes> {
        let (left, page_len) = (len(&self.pages) as usize, PAGE as usize);
        let whole = match self.receive().await? {
            arrived if arrived >= left => left,
            arrived => arrived - arrived % page_len,
        };
        if whole > 0 {
            return Ok(self.arrived.split_to(whole));
        }
        let page_len = page_len.min(left);
        let mut page = BytesMut::with_capacity(page_len);
        while page.len() < page_len {
            let taken = self.receive().await?.min(page_len - page.len());
            page.extend_from_slice(&self.arrived.split_to(taken));
        }
        Ok(page.freeze())
    }

    /// Waits until bytes have arrived, and returns their number.
    async fn receive(&mut self) -> Result<usize> {
        while self.arrived.is_empty() {
            let piece = self.body.try_next().await?;
            self.arrived = piece.ok_or_else(|| self.block.key.corrupt("damaged"))?;
        }
        Ok(self.arrived.len())
    }
}
