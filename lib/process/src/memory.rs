//! Memory limits of a process, and its allocator.
//!
//! | module | contains |
//! |---|---|
//! | [`allocator`] | settings and statistics of glibc's `malloc` |
//! | [`system`] | memory limits of the host and of control groups |
//! | `recycler` | the global allocator: the C library's, with a few large buffers kept for reuse |
//! | `c_heap` | its calls of `malloc` and `free` |
//! | `huge_pages`, `slot_map` | its buffers for pieces, blocks and parts, in huge pages |
//! | `holes` | decides when the heap and such buffers give memory to each other |
//! | `metrics` | metrics of the process's memory |
//! | [`relief`] | decides how much a cache may hold while memory is short; pure |
//! | [`watch()`] | the task that shrinks a cache when memory is short |

pub mod allocator;
mod c_heap;
mod holes;
mod huge_pages;
pub(crate) mod metrics;
mod recycler;
pub mod relief;
mod slot_map;
pub mod system;
pub mod watch;

pub use relief::{CacheAllowance, MemoryShortage};
pub use system::{MemoryReading, SystemMemory};
pub use watch::{ShrinkableCache, watch};
