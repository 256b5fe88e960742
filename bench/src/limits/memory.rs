//! Cases of memory copies. Nothing that copies its data can be faster.

use std::hint::black_box;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::case_group::{BYTES, LimitBench, LimitCase};
use crate::measure::Sample;
use crate::record::FigureProof;
use crate::workload::content::SeededContent;
use crate::workload::workers::{self, WorkerStep};

/// Cases in which each job copies the same source into a destination of its own.
pub(super) const CASES: &[LimitCase] = &[("copy", BYTES), ("copy-4jobs", BYTES)];

/// Bytes of one copy: one block. The destination is always the same.
const BLOCK: usize = 4 << 20;

/// The memory that is copied.
pub(super) struct MemoryCopyBench {
    source: Vec<u8>,
}

impl MemoryCopyBench {
    /// Fills `size` bytes of memory, copies them once block by block, and verifies the copies.
    pub(super) fn new(size: u64, seed: u64) -> Result<Self> {
        let content = SeededContent::new(seed, size);
        let memory = Self {
            source: content.bytes(0, size as usize),
        };
        let mut copy = vec![1; BLOCK];
        for (index, block) in memory.blocks().enumerate() {
            copy.copy_from_slice(block);
            let wrong = content.mismatches((index * BLOCK) as u64, &copy);
            ensure!(wrong == 0, "{wrong} bytes of memory are wrong");
        }
        Ok(memory)
    }

    /// Returns the blocks of the source in order.
    fn blocks(&self) -> impl Iterator<Item = &[u8]> + Clone + Send {
        self.source
            .as_chunks::<BLOCK>()
            .0
            .iter()
            .map(<[u8; BLOCK]>::as_slice)
    }
}

impl LimitBench for MemoryCopyBench {
    fn measure(&self, case: &str, duration: Duration) -> Result<Sample> {
        let jobs = if case == "copy" { 1 } else { 4 };
        let steps = (0..jobs).map(|_| {
            let mut blocks = self.blocks().cycle();
            // Not zeros: the kernel provides zeroed memory only when it is first used, which would be measured, too.
            let mut copy = vec![1; BLOCK];
            Box::new(move || {
                let Some(block) = blocks.next() else {
                    return Ok(None);
                };
                copy.copy_from_slice(black_box(block));
                // The compiler would otherwise remove copies that nobody reads.
                black_box(&mut copy);
                Ok(Some(BLOCK as u64))
            }) as WorkerStep<'_>
        });
        workers::run_threads(steps.collect(), Some(duration), &[])
    }

    fn proof(&self) -> FigureProof {
        FigureProof::verified(self.source.len() as u64)
    }
}
