//! Work on whole directory trees, for cache jobs and `millpond du --cached`.
//!
//! | module | holds |
//! |---|---|
//! | `walk` | finds all files below some paths, in many directories at a time |
//! | `cached` | asks the nodes which of their blocks are cached |
//! | `path_list` | long lists of paths, which cache nodes keep for jobs |

mod cached;
mod path_list;
mod walk;

pub(crate) use cached::measure;
pub use cached::nodes_to_ask;
pub(crate) use path_list::share;
pub use path_list::{decode_list, encode_list};
pub(crate) use walk::walk;
pub use walk::{WalkStep, WalkedFiles};
