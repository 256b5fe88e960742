//! Work on whole directory trees, for cache jobs and `millpond du --cached`.
//!
//! | module | holds |
//! |---|---|
//! | `find` | finds all files below some paths, in many directories at a time |
//! | `links` | resolves links for it |
//! | `claims` | the paths that it has taken on |
//! | `room` | the memory of all searches together |
//! | `pattern`, `braces`, `search` | the patterns of all commands and of Python; the search for their matches |
//! | `walk` | its results; the walk in order, for commands that print a tree |
//! | `walked_tree` | has a tree of many small directories listed flat |
//! | `refresh` | makes a load list the store |
//! | `cached` | asks the nodes which of their blocks are cached |
//! | `browse` | the same for each entry of a directory, within a budget |
//! | `commits` | asks them which commits of a model hub they have |
//! | `locate` | the question behind that, which loads ask too |
//! | `path_list` | long lists of paths, which cache nodes keep for jobs |

mod braces;
mod browse;
mod cached;
mod claims;
mod commits;
mod find;
mod links;
mod locate;
mod path_list;
mod pattern;
mod refresh;
mod room;
mod search;
mod walk;
mod walked_tree;

pub(crate) use browse::browse;
pub(crate) use cached::measure;
pub use cached::nodes_to_ask;
pub(crate) use commits::cached_commits;
pub use find::FindPurpose;
pub(crate) use find::{FindMode, find};
pub use locate::{locate_copies, positions_by_owner};
pub(crate) use path_list::share;
pub use path_list::{ListWriter, encode_list, read_list};
pub(crate) use pattern::tidy;
pub use pattern::{
    MAX_ALTERNATIVES, NamePattern, PathPattern, expand_braces, has_stray_characters, is_pattern,
};
pub(crate) use refresh::Refresher;
pub use search::{FoundPath, Match, SearchedTree, is_too_long, search};
pub(crate) use walk::walk_in_order;
pub use walk::{WalkStep, WalkedEntries, WalkedFiles};
