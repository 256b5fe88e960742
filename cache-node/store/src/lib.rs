//! The block cache of a process: a memory tier, a disk tier, and both behind one [`BlockStore`].
//! This package is a part of Millpond's own programs, and is not meant for others.
//!
//! Blocks are immutable: an id never stands for two contents. So no block is ever invalidated, and a lost block costs
//! only another fill. Every tier has a limit in bytes that it never exceeds.
//!
//! | module | content |
//! |---|---|
//! | [`block`] | [`Block`] and [`Hit`]: bytes with a checksum per page |
//! | [`memory`] | [`MemoryTier`]: whole blocks in memory, weighed in bytes |
//! | [`disk`] | [`DiskTier`]: one plain file per block, in one directory |
//! | [`policy`] | [`Policy`]: how a full tier treats a block |
//! | [`quota`] | [`Quota`]: the blocks that one mount may keep |
//! | [`store`] | [`BlockStore`]: memory first, then the directories of the disk tier |
//! | [`stats`] | the counters of a store |

mod admission;
pub mod block;
pub mod disk;
mod disks;
mod hold;
pub mod memory;
mod name_pages;
pub mod policy;
mod queue;
pub mod quota;
mod slot_table;
pub mod stats;
pub mod store;

pub use admission::{Admission, InsertOutcome, RefusalReason};
pub use block::{Block, Hit};
pub use disk::{DiskAccess, DiskConfig, DiskKey, DiskTier, FileRange, ScrubConfig, SharedFile};
pub use disk::{DiskReserve, PinRoom};
pub use memory::MemoryTier;
pub use millpond_disk::{BreakerState, DiskError, is_full};
pub use name_pages::{is_name_page, name_page_block};
pub use policy::{Demand, Policy};
pub use quota::Quota;
pub use slot_table::SlotTable;
pub use stats::{DiskHealth, TierStats};
pub use store::{BlockStore, StoreConfig};
