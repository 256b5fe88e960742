//! Objects as all three APIs read and change them.
//!
//! | module | holds |
//! |---|---|
//! | `key_path`, `lookup` | the paths of keys; the objects that are no files of the namespace |
//! | `facts`, `headers` | size, ETag and time; metadata and tags |
//! | `read`, `body`, `conditions` | reads, their bytes, and the conditions of requests |
//! | `incoming`, `checksums`, `source` | objects on their way from the client to the store |
//! | `changes`, `copy`, `directories` | writes and removals; copies; the directories that come and go with them |

pub(crate) mod body;
pub(crate) mod changes;
pub(crate) mod checksums;
pub(crate) mod conditions;
pub(crate) mod copy;
pub(crate) mod directories;
pub(crate) mod facts;
pub(crate) mod headers;
pub(crate) mod incoming;
pub(crate) mod key_path;
pub(crate) mod lookup;
pub(crate) mod read;
pub(crate) mod source;
