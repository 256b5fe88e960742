//! Sends bytes to a store.
//!
//! | module | holds |
//! |---|---|
//! | `commit` | turns a draft into a version of its file |
//! | `patch` | does the same in a volume, which gets only the written bytes |
//! | `early_upload`, `changed_parts` | uploads that begin while the file is written; changes of parts that were sent |
//! | `parts`, `holes` | how uploads are cut, also for a store that keeps holes: pure |
//! | `direct_upload` | complete files, which are sent without staging |
//! | `part_upload` | files whose parts are sent by several clients |
//! | `cache_fill` | puts written data into the cache, here and at the nodes |

mod cache_fill;
pub(super) mod changed_parts;
pub(super) mod commit;
pub(super) mod direct_upload;
pub(super) mod early_upload;
mod holes;
pub(super) mod part_upload;
pub(super) mod parts;
pub(super) mod patch;
