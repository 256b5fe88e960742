//! The map from the bytes of a file to slices, in each of its generations.

use std::ops::Range;

use rangemap::RangeMap;
use rusqlite::Row;

use crate::database::Transaction;
use crate::failure::Result;
use crate::inodes::Inode;
use crate::slices::SliceId;

/// Bytes of a chunk: the part of a file within which slices are written and compacted.
pub(crate) const CHUNK: u64 = 64 << 20;

/// Most bytes of a file.
pub(crate) const MAX_FILE_SIZE: u64 = 1 << 50;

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
    let first = first_start(tx, inode, range.start)?;
    let found = tx.rows(
        "SELECT start, stop, slice, skip FROM extents WHERE inode = ?1 AND dropped IS NULL
            AND start >= ?5 AND start < ?4 AND stop > ?3 AND added <= ?2
         UNION ALL
         SELECT start, stop, slice, skip FROM extents WHERE inode = ?1 AND dropped > ?2
            AND start < ?4 AND stop > ?3 AND added <= ?2",
        (inode.number, generation, range.start, range.end, first),
        from_row,
    )?;
    Ok(found
        .into_iter()
        .map(|(at, source)| (overlap(&at, range), source))
        .collect())
}

/// Gives `range` of `inode` the extents that `new` has there, from its present generation on.
pub(crate) fn replace(
    tx: &Transaction<'_>,
    inode: &Inode,
    range: &Range<u64>,
    new: &ExtentMap,
) -> Result<()> {
    if range.is_empty() {
        return Ok(());
    }
    let first = first_start(tx, inode, range.start)?;
    let dropped = tx.rows(
        "UPDATE extents SET dropped = ?2, dropped_at = ?6
         WHERE inode = ?1 AND dropped IS NULL AND start >= ?5 AND start < ?4 AND stop > ?3
         RETURNING start, stop, slice, skip",
        (
            inode.number,
            inode.generation,
            range.start,
            range.end,
            first,
            tx.now,
        ),
        from_row,
    )?;
    let mut added: ExtentMap = dropped.into_iter().collect();
    added.remove(range.clone());
    added.extend(within(new, range.clone()));
    for (at, source) in added {
        let skip = source.offset_of(at.start);
        tx.run(
            "INSERT INTO extents VALUES (?1, ?2, ?3, ?4, ?5, ?6, NULL, NULL)",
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

/// Returns the start of the last present extent that begins at or before `position`. Searches
/// begin there, so that they cost the same at each place of a file.
fn first_start(tx: &Transaction<'_>, inode: &Inode, position: u64) -> Result<u64> {
    let start = tx.value(
        "SELECT max(start) FROM extents WHERE inode = ?1 AND dropped IS NULL AND start <= ?2",
        (inode.number, position),
    )?;
    Ok(start.unwrap_or(position))
}

fn from_row(row: &Row<'_>) -> rusqlite::Result<Extent> {
    let (start, stop, slice, skip) = row.try_into()?;
    Ok((start..stop, Source::new(slice, start, skip)))
}
