//! Decides what to fetch ahead of the readers of a file.
//!
//! Guesses propose bytes, and an account says whether they can be paid for. Each byte that is read
//! earns one. A byte that is fetched ahead costs one, which comes back when it is read. So wrong
//! guesses never cost more than the programs read, and what the pools lend.
//!
//! | module | holds |
//! |---|---|
//! | `file_plan`, `name_streams` | the planner of one file or model, for all its handles; that of the next files |
//! | `streams`, `read_rate` | reads that continue each other; how fast they go |
//! | `strided`, `skips` | the jumps of one handle: at equal distances; forward within blocks |
//! | `coverage`, `whole_load`, `model_names` | a file that is read whole in any order; its fetch; the names of models |
//! | `lengths`, `record` | how far reads usually go; the same for each directory |
//! | `ledger`, `pool` | the account of one plan; that of all plans |

mod coverage;
pub(crate) mod file_plan;
mod ledger;
pub(crate) mod lengths;
pub(crate) mod model_names;
pub(crate) mod name_streams;
pub(crate) mod pool;
pub(crate) mod read_rate;
pub(crate) mod record;
mod skips;
mod streams;
mod strided;
mod whole_load;

use std::ops::Range;

use bytes::Bytes;

use crate::data::fetch::FetchMode;
use crate::data::memory::StreamId;

/// Smallest unit that is fetched: a page of the kernel.
pub(crate) const PAGE: u64 = 4096;

/// Most unread bytes ahead of one stream or model, in memory and at the nodes together.
pub(crate) const MAX_UNREAD: u64 = 8 << 30;

/// Shard `n` of a model begins at byte `n * SHARD_SPAN` of its plan, so the next shard is simply
/// further ahead. A file by itself is shard 0.
pub(crate) const SHARD_SPAN: u64 = 1 << 46;

/// Bytes of one file of a plan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ShardRange {
    pub(crate) shard: u64,
    pub(crate) bytes: Range<u64>,
}

impl ShardRange {
    /// Returns the place of these bytes in their plan.
    const fn in_plan(&self) -> Range<u64> {
        let base = self.shard * SHARD_SPAN;
        base + self.bytes.start..base + self.bytes.end
    }
}

/// Reports whether a node is to fill a block of `block_len` bytes for a reader of `part` of them. For
/// less the node decides by itself, since a block that it does not keep costs the store for each reader.
pub(crate) const fn needs_whole_block(part: u64, block_len: u64) -> bool {
    4 * part >= 3 * block_len
}

/// The limits that the source and the memory set for one stream.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WindowLimits {
    /// Bytes per request, once the window is wide.
    pub(crate) request_len: u64,
    /// Most bytes that are fetched ahead. Less than a page means none.
    pub(crate) window: u64,
    pub(crate) rate: read_rate::RateLimit,
}

/// The client, as a plan uses it during one read. Ranges are bytes of the file that is read.
pub(crate) trait PlanHost {
    /// Returns the limits of a stream. With a `holder`, it takes a share of the memory from now on.
    fn limits(&mut self, holder: Option<StreamId>) -> WindowLimits;

    /// Starts to fetch `range`, as far as there is memory. Returns the position at which it stopped.
    fn fetch(&mut self, range: Range<u64>, mode: FetchMode) -> u64;

    /// Has those nodes that have free room fill the blocks with `range`.
    fn fill_free_room(&mut self, _range: Range<u64>) {}

    /// Ends the claim of `holder` to memory.
    fn release(&mut self, _holder: StreamId) {}

    /// Reports whether the first byte of the present read is neither here nor on its way.
    fn is_miss(&self) -> bool;

    /// Returns the bytes `range` if they are at hand.
    fn peek(&self, _range: Range<u64>) -> Option<Bytes> {
        None
    }
}

#[cfg(test)]
mod tests;
