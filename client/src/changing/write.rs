//! Writes the contents of files.
//!
//! A file that is being written is a [`Draft`](draft::Draft). The written bytes lie in a staging file, or in memory
//! while they are few. All other bytes come from the base version, the one that the store has. Flushing a draft makes
//! it the store's new version, in one step.
//!
//! | module | holds |
//! |---|---|
//! | `draft`, `writer` | a file that is being written; a handle on it |
//! | `content_map` | where each byte of a draft is: pure |
//! | `open` | opening files for writing |
//! | `drafts`, `overlay` | the drafts of a client, by path or inode; their place in look-ups and listings |
//! | `draft_lock` | locks drafts while their names change |
//! | `staging` | the written bytes, in memory or on the local disk |
//! | `upload` | sends bytes to a store |
//! | `fsync` | makes stored files survive a power failure |
//! | `recovery` | files that did not reach their store |
//!
//! # Invariants
//! - A draft reads exactly what was written to it, over one version of the file.
//! - The store shows either the complete old file or the complete new one. A call that reports success has made the new
//!   one visible.
//! - Only the modules in `draft` see the state of a draft.
//! - Only [`Life`](draft::life::Life) decides whether a draft is sent.

mod content_map;
mod draft;
mod draft_lock;
mod drafts;
mod fsync;
pub(crate) mod open;
pub(crate) mod overlay;
mod recovery;
mod staging;
#[cfg(test)]
pub(crate) mod tests;
mod upload;
mod writer;

pub(crate) use draft::content::local_inode;
pub(crate) use draft::life::Purpose;
pub use draft::life::WriterDeath;
pub use draft::{Draft, ResumedDraft};
pub(crate) use draft_lock::LockedDrafts;
pub(crate) use drafts::Drafts;
pub use recovery::unsent::Unsent;
pub(crate) use staging::Staging;
pub use upload::part_upload::PartUpload;
pub use upload::{PARALLEL_PARTS, UploadSource};
pub use writer::Writer;
