//! Throughput over time, as bytes in slots of equal length.

use serde::{Deserialize, Serialize};

/// The bytes of each time slot of a run.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Series {
    /// Length of a slot in seconds.
    pub slot_seconds: f64,
    /// Bytes in each slot.
    pub bytes: Vec<u64>,
}
