//! The version that last changed each block of a file. Cache nodes keep the block under that
//! version, so a small write leaves the rest of the file cached.

use std::collections::BTreeSet;
use std::ops::Range;

use millpond_proto::{BlockSize, FileVersion};
use millpond_ufs::inodes::{BlockMap, Patch, SizedVersion};

use crate::database::Transaction;
use crate::extents::{CHUNK, split};
use crate::failure::{Failure, Result};
use crate::inodes::{Generation, Inode};

/// Records that `patch` has made the present generation of `inode` from one of `old_size` bytes.
pub(crate) fn note_patch(
    tx: &Transaction<'_>,
    inode: &mut Inode,
    old_size: u64,
    patch: &Patch,
) -> Result<()> {
    if old_size < BlockSize::MIN.bytes() || patch.cut.is_some_and(|cut| cut < old_size) {
        return start_anew(tx, inode);
    }
    let parts = patch
        .written
        .iter()
        .flat_map(|range| split(range.clone(), BlockMap::STEP));
    for number in parts
        .map(|part| part.start / BlockMap::STEP)
        .collect::<BTreeSet<_>>()
    {
        tx.run(
            "INSERT INTO patched_blocks VALUES (?1, ?2, ?3, ?4, ?5)
             ON CONFLICT (inode, number) DO UPDATE SET generation = ?3, stamp = ?4, size = ?5",
            (
                inode.number,
                number,
                inode.generation,
                inode.stamp,
                inode.size,
            ),
        )?;
    }
    Ok(())
}

/// Records that the present generation of `inode` shares no block with earlier ones.
pub(crate) fn start_anew(tx: &Transaction<'_>, inode: &mut Inode) -> Result<()> {
    if inode.generation > inode.base.0 + 1 {
        tx.run(
            "DELETE FROM patched_blocks WHERE inode = ?1",
            [inode.number],
        )?;
    }
    inode.base = (inode.generation, inode.stamp, inode.size);
    Ok(())
}

/// Returns the map of the present generation of `inode`, for `range`.
pub(crate) fn load(tx: &Transaction<'_>, inode: &Inode, range: Range<u64>) -> Result<BlockMap> {
    let sized = |(generation, stamp, size): Generation| SizedVersion {
        version: FileVersion::Inode {
            number: inode.number,
            generation,
            stamp,
            is_patched: generation != inode.base.0,
        },
        size,
    };
    let rows = tx.rows(
        "SELECT number, generation, stamp, size FROM patched_blocks
         WHERE inode = ?1 AND number >= ?2 AND number < ?3",
        (
            inode.number,
            range.start / BlockMap::STEP,
            range.end.div_ceil(BlockMap::STEP),
        ),
    )?;
    let entry = |(number, generation, stamp, size)| (number, sized((generation, stamp, size)));
    Ok(BlockMap {
        base: sized(inode.base),
        patched: rows.into_iter().map(entry).collect(),
    })
}

/// Does the same as [`Inode::of_version`] for a version that was collected, if the present
/// generation has the same bytes in `range`.
pub(crate) fn if_unchanged(
    tx: &Transaction<'_>,
    version: &FileVersion,
    range: &Range<u64>,
) -> Result<(Inode, u64, u64)> {
    let inode = Inode::get(tx, version.inode().ok_or_else(Failure::stale)?.0)?;
    // No block of a cache crosses the border of a chunk.
    let chunk = range.start / CHUNK * CHUNK;
    let map = load(tx, &inode, chunk..chunk.saturating_add(CHUNK))?;
    let known = map
        .patched
        .values()
        .chain([&map.base])
        .find(|it| it.version == *version);
    let known = known.filter(|_| map.origin(version, range).is_some());
    let generation = inode.generation;
    Ok((inode, generation, known.ok_or_else(Failure::stale)?.size))
}
