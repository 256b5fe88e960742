//! Writes the contents of files.
//!
//! A file that is being written is a [`Draft`](draft::Draft). The written bytes lie in a staging file, or in memory
//! while they are few. All other bytes come from the base version, the one that the store has. Flushing a draft makes
//! it the store's new version, in one step.
//!
//! | module | holds |
//! |---|---|
//! | `draft`, `writer` | a file that is being written; a handle on it |
//! | `open` | opening files for writing |
//! | `drafts`, `overlay` | the drafts of a client by path; their place in look-ups and listings |
//! | `content` | where each byte of a draft is: pure |
//! | `buffer`, `staged`, `staging` | the written bytes; the directory and the budgets for them |
//! | `direct_io` | staged bytes that bypass the page cache |
//! | `parts`, `early_upload` | how uploads are cut: pure; uploads that begin while the file is written |
//! | `changed_parts` | changes of files whose parts were sent already |
//! | `part_buffers`, `filled_parts` | memory for the parts of uploads, which is reused; parts that are copied there as they are written |
//! | `holes` | uploads to a store that keeps holes: pure |
//! | `size_limits` | the sizes that a file may have |
//! | `direct_upload` | complete files, which are sent without staging |
//! | `note`, `recovery` | notes about drafts; how the next client uses them |
//! | `draft::saved`, `draft::resume` | drafts in shared records; how the next process of the same mount continues them |
//! | `rescue`, `unsent` | files that could not be sent |
//! | `draft_lock` | locks drafts while their names change |
//! | `commit` | turns a draft into a version of its file |
//! | `shutdown` | files that are open when their mount ends |
//! | `retained` | versions that their store is about to lose |
//! | `fsync` | makes stored files survive a power failure |
//! | `cache_fill` | puts written data into the cache, here and at the nodes |
//!
//! # Invariants
//! - A draft reads exactly what was written to it, over one version of the file.
//! - The store shows either the complete old file or the complete new one. A call that reports success has made the new
//!   one visible.

mod buffer;
mod cache_fill;
mod changed_parts;
mod commit;
mod content;
mod direct_io;
mod direct_upload;
mod draft;
mod draft_lock;
mod drafts;
mod early_upload;
mod filled_parts;
mod fsync;
mod holes;
mod note;
mod open;
pub(crate) mod overlay;
mod part_buffers;
mod part_upload;
mod parts;
mod recovery;
mod rescue;
mod retained;
mod shutdown;
mod size_limits;
mod staged;
mod staging;
#[cfg(test)]
pub(crate) mod tests;
mod unsent;
mod writer;

pub use draft::{Draft, ResumedDraft};
pub(crate) use drafts::Drafts;

pub use direct_upload::UploadSource;
pub(crate) use draft_lock::LockedDrafts;
pub use early_upload::PARALLEL_PARTS as PARTS_AT_ONCE;
pub use part_upload::PartUpload;
pub use parts::FIRST as FIRST_PART;
pub(crate) use staging::Staging;
pub use unsent::Unsent;
pub use writer::Writer;
