//! Runs the cache jobs that the leading coordinator gives to this node.
//!
//! The node that runs a job lists its files, and tells the owners of their blocks what to do. No file data passes through
//! it. Every step can be repeated, so another node takes a job over by starting it again.
//!
//! | module | holds |
//! |---|---|
//! | `worker` | the exchange with the coordinators, which starts and stops jobs |
//! | `run` | the steps of one job |
//! | `listing`, `manifest` | finds the files; keeps them on disk for the passes over them |
//! | `tally` | the bytes below each path of a pinned load |
//! | `load`, `change` | the passes that load blocks, and those that free, pin or unpin them |
//! | `check_names` | finds out whether the names of a load have stayed |
//! | `nodes` | calls to nodes that may be dying |
//! | `progress`, `failed_paths` | counts, rate and failures; the paths that a retry repeats |
//! | `lists` | the lists of paths that this node keeps |

mod begin_load;
mod change;
mod check_names;
mod commits;
mod failed_paths;
mod listing;
mod lists;
mod load;
mod manifest;
mod nodes;
mod progress;
mod run;
mod tally;
mod worker;

pub(crate) use self::nodes::JobNodes;
pub(crate) use lists::ListStore;
pub(crate) use run::JobHost;
pub(crate) use worker::JobWorker;
