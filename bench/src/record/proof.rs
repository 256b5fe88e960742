//! Checks that make a figure credible.

use serde::{Deserialize, Serialize};

use crate::cluster::UfsUsage;

/// The results of checks that were made during the measurement. `None` means that a check was not made.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct FigureProof {
    /// Bytes that were compared with their expected content.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verified_bytes: Option<u64>,
    /// Bytes or files that differed from their expected content.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mismatches: Option<u64>,
    /// Requests that the whole cluster sent to the UFS during the measurement. Zero proves that the data was cached.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ufs_requests: Option<u64>,
    /// Bytes that the whole cluster read from the UFS during the measurement.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ufs_bytes: Option<u64>,
    /// State of the kernel's page cache for the files that were read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kernel_cache: Option<KernelCache>,
}

impl FigureProof {
    /// Adds the use of the UFS during the measurement.
    pub(crate) fn with_usage(self, used: UfsUsage) -> Self {
        Self {
            ufs_requests: Some(used.requests),
            ufs_bytes: Some(used.bytes),
            ..self
        }
    }

    /// Returns the proof with the use of the UFS during a measurement, and with the state of the kernel's pages.
    pub(crate) fn of_caches(used: UfsUsage, kernel_cache: Option<KernelCache>) -> Self {
        Self {
            kernel_cache,
            ..Self::default().with_usage(used)
        }
    }
}

/// The treatment of the kernel's cached pages before the files were read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "state")]
pub enum KernelCache {
    /// The pages were kept on purpose.
    Kept {
        /// Bytes in the page cache before the last run.
        resident: u64,
    },
    /// The pages were dropped before each run. The counts are those of the last drop.
    Dropped {
        /// Bytes in the page cache before the drop.
        before: u64,
        /// Bytes in the page cache after the drop. Zero unless the drop failed.
        after: u64,
    },
    /// The pages could not be dropped.
    CouldNotDrop {
        /// Error message of the kernel.
        why: String,
    },
}
