//! The usage of a cluster over the last hour. The leading coordinator keeps it in memory.

use serde::{Deserialize, Serialize};

use crate::health::StoreErrors;
use crate::usage::Usage;

/// The usage in steps of equal length, since the present leader began to count.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct History {
    /// Length of a step, in milliseconds.
    pub step_ms: u64,
    /// End of the last step, in Unix milliseconds.
    pub end_ms: u64,
    /// The steps of at most an hour, oldest first.
    pub steps: Vec<HistoryStep>,
}

/// The sums of all nodes and clients for one step.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HistoryStep {
    /// The reads of clients, and the requests to stores.
    pub usage: Usage,
    /// Bytes that jobs loaded from stores.
    pub loaded_bytes: u64,
    /// The requests that stores did not serve.
    pub errors: StoreErrors,
    /// The reads, look-ups and opens of clients that no cache and no store could serve.
    pub failed_reads: u64,
    /// Microseconds that programs waited for look-ups and opens.
    pub look_up_wait_us: u64,
}

impl HistoryStep {
    /// Returns the sums that `combine` makes of each of these and the same one of `other`.
    #[must_use]
    pub fn zip(&self, other: &Self, combine: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            usage: self.usage.zip(&other.usage, &combine),
            loaded_bytes: combine(self.loaded_bytes, other.loaded_bytes),
            errors: self.errors.zip(&other.errors, &combine),
            failed_reads: combine(self.failed_reads, other.failed_reads),
            look_up_wait_us: combine(self.look_up_wait_us, other.look_up_wait_us),
        }
    }
}
