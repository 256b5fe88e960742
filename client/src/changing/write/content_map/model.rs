//! A file in plain vectors, beside its [`ContentMap`].

use std::ops::Range;

use proptest::prelude::*;

use super::{ByteSource, ContentMap};

#[derive(Debug, Clone)]
pub(crate) enum Step {
    Write(Range<u64>, u8),
    Truncate(u64),
    Punch(Range<u64>),
    CopyUp,
    Commit,
}

pub(crate) fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        6 => (0..60_u64, 0..30_u64, 1..=255_u8)
            .prop_map(|(at, len, byte)| Step::Write(at..at + len, byte)),
        3 => (0..80_u64).prop_map(Step::Truncate),
        2 => (0..70_u64, 0..30_u64).prop_map(|(at, len)| Step::Punch(at..at + len)),
        1 => Just(Step::CopyUp),
        1 => Just(Step::Commit),
    ];
    prop::collection::vec(step, 0..40)
}

/// A file whose bytes come in cells of equal bytes. The vectors have one byte for each cell.
pub(crate) struct Model {
    cell_len: u64,
    pub(crate) content: ContentMap,
    /// The file as its writer sees it.
    pub(crate) bytes: Vec<u8>,
    /// The base version.
    pub(crate) below: Vec<u8>,
    staging: [u8; 200],
}

impl Model {
    /// Returns a file of `base` cells after `steps`. Checks the invariants of the map after each.
    pub(crate) fn after(cell_len: u64, base: u64, steps: Vec<Step>) -> Self {
        let below: Vec<u8> = (0..base).map(|i| i as u8 | 1).collect();
        let mut model = Self {
            cell_len,
            content: ContentMap::of_base(base * cell_len),
            bytes: below.clone(),
            below,
            staging: [0xee; 200],
        };
        for step in steps {
            model.apply(step);
            let content = &model.content;
            assert_eq!(content.size(), model.bytes.len() as u64 * cell_len);
            let staged: u64 = content.staged.iter().map(|r| r.end - r.start).sum();
            assert_eq!(content.staged_len(), staged);
            assert!(content.dirty.iter().all(|range| content.is_staged(range)));
            assert!(content.base <= content.size);
        }
        model
    }

    fn apply(&mut self, step: Step) {
        let scaled = |cells: Range<u64>| cells.start * self.cell_len..cells.end * self.cell_len;
        match step {
            Step::Write(cells, byte) => {
                let (from, to) = (cells.start as usize, cells.end as usize);
                if from < to {
                    self.bytes.resize(self.bytes.len().max(to), 0);
                    self.bytes[from..to].fill(byte);
                    self.staging[from..to].fill(byte);
                }
                self.content.write(scaled(cells));
            }
            Step::Truncate(size) => {
                self.bytes.resize(size as usize, 0);
                self.content.truncate(size * self.cell_len);
            }
            Step::Punch(cells) => {
                let end = (cells.end as usize).min(self.bytes.len());
                self.bytes[(cells.start as usize).min(end)..end].fill(0);
                self.staging[cells.start as usize..cells.end as usize].fill(0);
                self.content.punch(scaled(cells));
            }
            Step::CopyUp => {
                for stretch in self.content.plan(0..self.content.base()) {
                    let cells = self.cells(&stretch.range);
                    if stretch.from == ByteSource::Base {
                        self.staging[cells.clone()].copy_from_slice(&self.below[cells]);
                        self.content.copy_up(stretch.range);
                    }
                }
                assert!(!self.content.needs_base());
            }
            Step::Commit => {
                self.below = self.bytes.clone();
                self.content.mark_committed();
                assert!(!self.content.is_changed());
            }
        }
    }

    /// Returns the cells of a byte `range`.
    pub(crate) const fn cells(&self, range: &Range<u64>) -> Range<usize> {
        (range.start / self.cell_len) as usize..(range.end / self.cell_len) as usize
    }

    /// Reads the cells of a byte `range` from the places that the map names.
    pub(crate) fn read(&self, range: Range<u64>) -> Vec<u8> {
        let (mut read, first) = (Vec::new(), self.cells(&range).start);
        for stretch in self.content.plan(range) {
            let cells = self.cells(&stretch.range);
            assert_eq!(cells.start, first + read.len());
            match stretch.from {
                ByteSource::Staged => read.extend_from_slice(&self.staging[cells]),
                ByteSource::Base => read.extend_from_slice(&self.below[cells]),
                ByteSource::Zeros => read.resize(read.len() + cells.len(), 0),
                ByteSource::Released => unreachable!("nothing was released"),
            }
        }
        read
    }
}
