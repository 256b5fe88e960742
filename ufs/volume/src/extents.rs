//! The map from the bytes of a file to slices, in each of its generations.

use std::ops::Range;

use rangemap::{RangeMap, RangeSet};

use crate::database::Transaction;
use crate::failure::Result;
use crate::inodes::Inode;
use crate::slices::SliceId;

/// Bytes of a chunk: the part of a file within which slices are written and compacted.
pub(crate) const CHUNK: u64 = 64 << 20;

/// Most bytes of a file.
pub(crate) const MAX_FILE_SIZE: u64 = 1 << 50;

/// Extents that the search for a hole loads at a time.
const SEEK_PAGE: u64 = 256;

/// The place of a range of a file. It stays right for each part of the range, so that a
/// [`RangeMap`] can split and join extents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Source {
    pub(crate) slice: SliceId,
    /// Offset in the slice minus offset in the file, wrapping.
    shift: u64,
}

impl Source {
    /// Returns the source that has the byte `position` of the file at `offset` of `slice`.
    pub(crate) const fn new(slice: SliceId, position: u64, offset: u64) -> Self {
        Self {
            slice,
            shift: offset.wrapping_sub(position),
        }
    }

    /// Returns the offset in the slice of the byte `position` of the file.
    pub(crate) const fn offset_of(self, position: u64) -> u64 {
        position.wrapping_add(self.shift)
    }
}

pub(crate) type Extent = (Range<u64>, Source);

/// The extents of some ranges of a file. The gaps are zeros.
pub(crate) type ExtentMap = RangeMap<u64, Source>;

/// Returns the extents of `map` in `range`, cut at its ends.
pub(crate) fn within(map: &ExtentMap, range: Range<u64>) -> impl Iterator<Item = Extent> {
    let found = map.overlapping(range.clone());
    found.map(move |(at, source)| (overlap(at, &range), *source))
}

/// Cuts `range` at the multiples of `step`.
pub(crate) fn split(mut range: Range<u64>, step: u64) -> impl Iterator<Item = Range<u64>> {
    std::iter::from_fn(move || {
        let start = range.start;
        range.start = (start - start % step).saturating_add(step);
        (start < range.end).then_some(start..range.start.min(range.end))
    })
}

pub(crate) fn overlap(a: &Range<u64>, b: &Range<u64>) -> Range<u64> {
    a.start.max(b.start)..a.end.min(b.end)
}

pub(crate) const fn len(range: &Range<u64>) -> u64 {
    range.end - range.start
}

/// Returns the extents that `range` of `inode` has in `generation`, cut at the ends of the range.
pub(crate) fn load(
    tx: &Transaction<'_>,
    inode: &Inode,
    generation: u64,
    range: &Range<u64>,
) -> Result<ExtentMap> {
    if range.is_empty() {
        return Ok(ExtentMap::new());
    }
    let mut rows = present(tx, inode, generation, [range.clone()])?;
    if generation < inode.generation {
        rows.extend(tx.rows::<ExtentRow>(
            "SELECT start, stop, slice, skip FROM extents
             WHERE inode = ?1 AND dropped > ?2 AND start < ?4 AND stop > ?3 AND added <= ?2",
            (inode.number, generation, range.start, range.end),
        )?);
    }
    Ok(within(&to_map(rows), range.clone()).collect())
}

/// Gives `ranges` of `inode` the extents that `new` has there, from its present generation on. The
/// inode must still have its old size, and a transaction may do this only once for it.
pub(crate) fn replace(
    tx: &Transaction<'_>,
    inode: &Inode,
    ranges: &RangeSet<u64>,
    new: &ExtentMap,
) -> Result<()> {
    let stored = || ranges.iter().filter(|range| range.start < inode.size);
    // Extents that reach beyond the ends of a range stay in part. An append needs no query.
    let ends = stored().flat_map(|range| [range.start, range.end]);
    let ends = ends
        .filter(|end| (1..inode.size).contains(end))
        .map(|end| end..end);
    let cut = present(tx, inode, inode.generation, ends)?;
    let dropped = cut
        .iter()
        .map(|&(start, stop, ..)| start..stop)
        .chain(stored().cloned());
    for range in dropped.collect::<RangeSet<_>>() {
        tx.run(
            "UPDATE extents SET dropped = ?2, dropped_at = ?5
             WHERE inode = ?1 AND dropped = 0 AND start >= ?3 AND start < ?4",
            (
                inode.number,
                inode.generation,
                range.start,
                range.end,
                tx.now,
            ),
        )?;
    }
    let mut added = to_map(cut);
    for range in ranges.iter() {
        added.remove(range.clone());
        added.extend(within(new, range.clone()));
    }
    for (at, source) in added {
        let skip = source.offset_of(at.start);
        tx.run(
            "INSERT INTO extents VALUES (?1, ?2, ?3, ?4, ?5, ?6, 0, NULL)",
            (
                inode.number,
                at.start,
                at.end,
                source.slice,
                skip,
                inode.generation,
            ),
        )?;
    }
    Ok(())
}

/// Does the same as [`InodeStore::seek`](millpond_ufs::inodes::InodeStore::seek).
pub(crate) fn seek(
    tx: &Transaction<'_>,
    inode: &Inode,
    offset: u64,
    to_hole: bool,
) -> Result<Option<u64>> {
    if offset >= inode.size {
        return Ok(None);
    }
    let here = present(
        tx,
        inode,
        inode.generation,
        std::iter::once(offset..offset + 1),
    )?;
    let following = |from: u64, limit: u64| {
        tx.rows::<(u64, u64)>(
            "SELECT start, stop FROM extents WHERE inode = ?1 AND dropped = 0 AND start >= ?2
             ORDER BY start LIMIT ?3",
            (inode.number, from, limit),
        )
    };
    let mut end = match (here.first(), to_hole) {
        (Some(&(_, stop, ..)), true) => stop,
        (None, false) => return Ok(following(offset, 1)?.pop().map(|(start, _)| start)),
        _ => return Ok(Some(offset)),
    };
    loop {
        let before = end;
        for (start, stop) in following(end, SEEK_PAGE)? {
            if start > end {
                return Ok(Some(end));
            }
            end = stop;
        }
        if end == before {
            return Ok(Some(end));
        }
    }
}

/// The columns `start`, `stop`, `slice` and `skip`.
type ExtentRow = (u64, u64, SliceId, u64);

/// Returns the present extents up to `generation` that begin before the end of one of `ranges`,
/// and end after its start. That costs the same at each place of a file.
fn present(
    tx: &Transaction<'_>,
    inode: &Inode,
    generation: u64,
    ranges: impl IntoIterator<Item = Range<u64>>,
) -> Result<Vec<ExtentRow>> {
    tx.rows_of_each(
        "SELECT start, stop, slice, skip FROM extents
         WHERE inode = ?1 AND dropped = 0 AND start < ?4 AND stop > ?3 AND added <= ?2
            AND start >= coalesce((
                SELECT start FROM extents WHERE inode = ?1 AND dropped = 0 AND start <= ?3
                ORDER BY start DESC LIMIT 1), 0)",
        ranges
            .into_iter()
            .map(|range| (inode.number, generation, range.start, range.end)),
    )
}

fn to_map(rows: Vec<ExtentRow>) -> ExtentMap {
    let extent = |(start, stop, slice, skip)| (start..stop, Source::new(slice, start, skip));
    rows.into_iter().map(extent).collect()
}
