//! Work on whole directory trees, for cache jobs and `millpond du --cached`.
//!
//! | module | holds |
//! |---|---|
//! | `walk` | finds all files below some paths, in many directories at a time |
//! | `find`, `links`, `pattern` | does so as a reader would: through links and patterns |
//! | `refresh` | makes a load list the store |
//! | `cached` | asks the nodes which of their blocks are cached |
//! | `path_list` | long lists of paths, which cache nodes keep for jobs |

mod cached;
mod find;
mod links;
mod path_list;
mod pattern;
mod refresh;
mod walk;

pub(crate) use cached::measure;
pub use cached::nodes_to_ask;
pub use find::FindPurpose;
pub(crate) use find::find;
pub(crate) use path_list::share;
pub use path_list::{decode_list, encode_list};
pub use pattern::{NamePattern, is_pattern};
pub(crate) use refresh::Refresher;
pub(crate) use walk::walk;
pub use walk::{WalkStep, WalkedFiles};
