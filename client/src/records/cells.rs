//! The layout of the shared memory: a header, and then cells of one record each.
//!
//! A cell names the transaction that filled it and the one that removed it. The header names the last transaction that
//! was committed. So one store commits a transaction, and the next process undoes the one that was not.

use std::fs::File;
use std::io;
use std::num::NonZeroU32;

use rustix::fs::{FallocateFlags, fallocate};
use serde::{Deserialize, Serialize};

use super::mapping::Mapping;

// Offsets of the numbers in the header.
const FORMAT: usize = 0;
const COMMITTED: usize = 8;
const END: usize = 16;
const LAST_NUMBER: usize = 24;
const IS_INCOMPLETE: usize = 32;
/// Offset of the first cell.
const FIRST_CELL: usize = 64;

// Offsets within a cell.
/// The transaction that filled the cell; 0 while it is free.
const FILLED_BY: usize = 0;
/// The transaction that removed it; 0 if none has.
const REMOVED_BY: usize = 8;
/// The size class (8 bits), the kind of the record (8 bits), and its length in bytes.
const SHAPE: usize = 16;
const PAYLOAD: usize = 24;

/// Cells begin at multiples of this many bytes.
const UNIT: usize = 32;
/// The cells of these first classes have 1, 2, 3, … units. Each later class has room for twice as much.
const SMALL_CLASSES: usize = 16;
/// Number of classes. The last has room for 1 GiB.
const CLASSES: usize = SMALL_CLASSES + 22;
/// Size of the memory at its start, in bytes. It doubles when it is full, and untouched pages cost nothing.
const FIRST_SIZE: usize = 1 << 20;
/// Free cells from this size on give their memory back, unless fewer than [`SPARE_LARGE_CELLS`] of them are free.
const LARGE_CELL: usize = 16 << 10;
/// Free large cells of each class that keep their memory, which saves their next user the page faults.
const SPARE_LARGE_CELLS: usize = 4;

/// The place of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordId(NonZeroU32);

impl RecordId {
    fn at(offset: usize) -> Option<Self> {
        NonZeroU32::new(u32::try_from(offset / UNIT).ok()?).map(Self)
    }

    const fn offset(self) -> usize {
        self.0.get() as usize * UNIT
    }
}

/// The shared memory, with lists of its free cells.
#[derive(Debug)]
pub(super) struct Cells {
    memory: Mapping,
    /// Free cells, by class.
    free: [Vec<RecordId>; CLASSES],
    /// Cells that the open transaction has removed. They must keep their records until it is committed.
    removed: Vec<RecordId>,
}

impl Cells {
    /// Lays out the empty `file`.
    pub(super) fn create(file: File, format: u32) -> io::Result<Self> {
        file.set_len(FIRST_SIZE as u64)?;
        let mut cells = Self::map(file)?;
        cells.memory.set_word(END, FIRST_CELL as u64);
        cells.memory.set_word(FORMAT, format.into());
        Ok(cells)
    }

    /// Opens the cells of an earlier process, and undoes the transaction that it did not commit.
    pub(super) fn open(file: File, format: u32) -> io::Result<Self> {
        let invalid = |why: String| Err(io::Error::new(io::ErrorKind::InvalidData, why));
        let mut cells = Self::map(file)?;
        let size = cells.memory.bytes().len();
        if size < FIRST_CELL || cells.end() > size {
            return invalid("the saved state is damaged".to_owned());
        }
        let found = cells.memory.word(FORMAT);
        if found != u64::from(format) {
            return invalid(format!(
                "the saved state has format {found}, and this program reads format {format}"
            ));
        }
        if !cells.is_complete() {
            return invalid("the saved state is incomplete".to_owned());
        }
        let committed = cells.memory.word(COMMITTED);
        for id in cells.all().collect::<Vec<_>>() {
            let at = id.offset();
            let was_committed = |transaction| (1..=committed).contains(&transaction);
            if was_committed(cells.memory.word(at + FILLED_BY))
                && !was_committed(cells.memory.word(at + REMOVED_BY))
            {
                cells.memory.set_word(at + REMOVED_BY, 0);
            } else {
                cells.release(id);
            }
        }
        Ok(cells)
    }

    fn map(file: File) -> io::Result<Self> {
        Ok(Self {
            memory: Mapping::new(file)?,
            free: std::array::from_fn(|_| Vec::new()),
            removed: Vec::new(),
        })
    }

    /// Returns the file of the memory.
    pub(super) const fn file(&self) -> &File {
        self.memory.file()
    }

    /// Returns a number that no call has returned before.
    pub(super) fn unique_number(&mut self) -> u64 {
        let number = self.memory.word(LAST_NUMBER) + 1;
        self.memory.set_word(LAST_NUMBER, number);
        number
    }

    /// Reports whether every record could be saved so far.
    pub(super) fn is_complete(&self) -> bool {
        self.memory.word(IS_INCOMPLETE) == 0
    }

    /// Records that `error` has cost a record, so that no process continues from the others.
    pub(super) fn mark_incomplete(&mut self, error: &io::Error) {
        if self.is_complete() {
            tracing::error!(
                %error,
                "cannot save the state of the mount: if its process dies, programs must open their files again"
            );
            self.memory.set_word(IS_INCOMPLETE, 1);
        }
    }

    /// Adds a record of `len` bytes that begins with `bytes`. Returns `None` if there is no memory.
    pub(super) fn insert(&mut self, kind: u8, bytes: &[u8], len: usize) -> Option<RecordId> {
        let class = class_for(len);
        let id = self.allocate(class);
        let id = id.inspect_err(|error| self.mark_incomplete(error)).ok()?;
        let at = id.offset();
        let shape = class as u64 | (u64::from(kind) << 8) | ((len as u64) << 16);
        self.memory.set_word(at + SHAPE, shape);
        self.bytes_mut(id)[..bytes.len()].copy_from_slice(bytes);
        self.memory.set_word(at + REMOVED_BY, 0);
        self.memory
            .set_word(at + FILLED_BY, self.open_transaction());
        Some(id)
    }

    /// Removes a record.
    pub(super) fn remove(&mut self, id: RecordId) {
        let transaction = self.open_transaction();
        self.memory.set_word(id.offset() + REMOVED_BY, transaction);
        self.removed.push(id);
    }

    /// Commits the insertions and removals since the last call.
    pub(super) fn commit(&mut self) {
        self.memory.set_word(COMMITTED, self.open_transaction());
        while let Some(id) = self.removed.pop() {
            self.release(id);
        }
    }

    /// Returns the bytes of a record.
    pub(super) fn bytes(&self, id: RecordId) -> &[u8] {
        &self.memory.bytes()[self.payload(id)]
    }

    /// Returns the bytes of a record for modification.
    pub(super) fn bytes_mut(&mut self, id: RecordId) -> &mut [u8] {
        let payload = self.payload(id);
        &mut self.memory.bytes_mut()[payload]
    }

    /// Returns the records of `kind`. No transaction may be open.
    pub(super) fn all_of(&self, kind: u8) -> impl Iterator<Item = RecordId> {
        self.all().filter(move |id| {
            let word = |at| self.memory.word(id.offset() + at);
            word(FILLED_BY) != 0 && (word(SHAPE) >> 8) as u8 == kind
        })
    }

    /// Returns all cells, free ones included.
    fn all(&self) -> impl Iterator<Item = RecordId> {
        let cell_at = |offset| RecordId::at(offset).filter(|_| offset < self.end());
        std::iter::successors(cell_at(FIRST_CELL), move |id| {
            cell_at(id.offset() + cell_size(self.class(*id)))
        })
    }

    /// Returns a free cell of `class`.
    fn allocate(&mut self, class: usize) -> io::Result<RecordId> {
        let free = self.free.get_mut(class);
        if let Some(id) = free.ok_or(io::ErrorKind::FileTooLarge)?.pop() {
            return Ok(id);
        }
        let (at, end) = (self.end(), self.end() + cell_size(class));
        let id = RecordId::at(at).ok_or(io::ErrorKind::OutOfMemory)?;
        if end > self.memory.bytes().len() {
            self.memory.grow(end.next_power_of_two())?;
        }
        // The class comes first, because the next process finds each cell by the size of the one before.
        self.memory.set_word(at + SHAPE, class as u64);
        self.memory.set_word(END, end as u64);
        Ok(id)
    }

    /// Frees a cell whose record no process needs any more.
    fn release(&mut self, id: RecordId) {
        self.memory.set_word(id.offset() + FILLED_BY, 0);
        let class = self.class(id);
        let size = cell_size(class);
        if size >= LARGE_CELL && self.free[class].len() >= SPARE_LARGE_CELLS {
            let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            let (from, len) = (id.offset() + PAYLOAD, size - PAYLOAD);
            // A failure only keeps the memory.
            let _ = fallocate(self.file(), flags, from as u64, len as u64);
        }
        self.free[class].push(id);
    }

    fn open_transaction(&self) -> u64 {
        self.memory.word(COMMITTED) + 1
    }

    fn end(&self) -> usize {
        self.memory.word(END) as usize
    }

    fn class(&self, id: RecordId) -> usize {
        usize::from(self.memory.word(id.offset() + SHAPE) as u8)
    }

    fn payload(&self, id: RecordId) -> std::ops::Range<usize> {
        let start = id.offset() + PAYLOAD;
        start..start + (self.memory.word(id.offset() + SHAPE) >> 16) as usize
    }
}

/// Returns the class of the smallest cell that has room for `len` bytes.
const fn class_for(len: usize) -> usize {
    let units = (PAYLOAD + len).div_ceil(UNIT);
    if units <= SMALL_CLASSES {
        return units - 1;
    }
    SMALL_CLASSES + (len.next_power_of_two() / (SMALL_CLASSES * UNIT)).ilog2() as usize
}

/// Returns the size of the cells of `class`, in bytes.
const fn cell_size(class: usize) -> usize {
    match class.checked_sub(SMALL_CLASSES) {
        None => (class + 1) * UNIT,
        Some(doublings) => ((SMALL_CLASSES * UNIT) << doublings) + UNIT,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_length_gets_the_smallest_cell_that_holds_it() {
        for len in (0..5000).chain([(1 << 20) - 1, 1 << 20, (1 << 20) + 1, 1 << 30]) {
            let class = class_for(len);
            assert!(
                class < CLASSES && cell_size(class) >= PAYLOAD + len,
                "{len}"
            );
            assert!(class == 0 || cell_size(class - 1) < UNIT + len, "{len}");
        }
    }
}
