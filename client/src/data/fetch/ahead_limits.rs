//! Says how much read-ahead keeps a source busy: the store, or the nodes and the link to them.

use super::OpenFile;

use crate::data::DataService;
use crate::data::readahead::WindowLimits;
use crate::data::readahead::read_rate::RateLimit;

/// Most pieces of one stream, and most blocks of one plan, that wait for the store at each node.
// Together they stay below the 512 requests that a node takes on a connection.
const PIECES_PER_NODE: u64 = 256;
const BLOCKS_PER_NODE: u64 = 192;

/// Bytes of a plan that wait for their fills and then for the link. A late fill holds up no others.
const COLD_FETCHING: u64 = 64 << 20;

/// The unread blocks of one plan take at most one part in this many of the nodes' capacity.
const CAPACITY_DIVISOR: u64 = 4;

/// Limits for the pieces that the load of a model fetches into memory, in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PlanLimits {
    pub(crate) request_len: u64,
    /// The most on their way.
    pub(crate) fetching: u64,
    /// The most that are worth having unread.
    pub(crate) lead: u64,
}

/// Limits for the blocks that a plan has the nodes fill, in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FillLimits {
    /// The most on their way.
    pub(crate) filling: u64,
    /// The most that are unread.
    pub(crate) room: u64,
}

impl DataService {
    /// Returns the limits of a stream of `file`.
    pub(crate) fn window_limits(&self, file: &OpenFile) -> WindowLimits {
        let most = self.cluster.config.readahead;
        if !self.reads_directly() {
            let request_len = self.layout.piece_len();
            let nodes = self.cluster.snapshot().view().members.len() as u64;
            let for_fills = self
                .peer_pace
                .lock()
                .window(nodes * PIECES_PER_NODE * request_len);
            let window = for_fills.max(self.ahead_queue.window()).min(most);
            return WindowLimits {
                request_len,
                window,
                rate: RateLimit::BYTES,
            };
        }
        let pace = file.pace.lock();
        let window = pace.window(most);
        WindowLimits {
            request_len: pace.request_len(window),
            window,
            rate: RateLimit::BYTES,
        }
    }

    /// Returns the limits for the load of `file`. One that `is_starting` ignores the store's measured
    /// rate, which is low as long as little was asked of it.
    pub(crate) fn plan_limits(&self, file: &OpenFile, is_starting: bool) -> PlanLimits {
        let most = self.cluster.config.readahead;
        if !self.reads_directly() {
            let is_cold = self.ahead_queue.is_cold();
            let least = if is_cold { COLD_FETCHING } else { 0 };
            let fetching = self.ahead_queue.window().max(least).min(most);
            return PlanLimits {
                request_len: self.layout.piece_len(),
                fetching,
                lead: if is_cold { most } else { fetching },
            };
        }
        let pace = file.pace.lock();
        let fetching = if is_starting {
            pace.full_width(most)
        } else {
            pace.window(most)
        };
        PlanLimits {
            request_len: pace.request_len(fetching),
            fetching,
            lead: fetching.saturating_mul(2),
        }
    }

    pub(crate) fn fill_limits(&self) -> FillLimits {
        let nodes = self.statfs();
        let most = nodes.nodes as u64 * BLOCKS_PER_NODE * u64::from(nodes.block_size);
        FillLimits {
            filling: most.min(self.cluster.config.readahead.saturating_mul(2)),
            room: nodes.capacity / CAPACITY_DIVISOR,
        }
    }
}
