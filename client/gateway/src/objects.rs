//! Objects as all three APIs read and change them.
//!
//! | module | holds |
//! |---|---|
//! | `key_path` | the paths of keys |
//! | `facts`, `headers` | size, ETag and time; metadata and tags |
//! | `read`, `body`, `conditions` | reads, their bytes, and the conditions of requests |
//! | `incoming`, `checksums`, `source` | objects on their way from the client to the store |
//! | `changes` | writes, copies and removals |

pub(crate) mod body;
pub(crate) mod changes;
pub(crate) mod checksums;
pub(crate) mod conditions;
pub(crate) mod facts;
pub(crate) mod headers;
pub(crate) mod incoming;
pub(crate) mod key_path;
pub(crate) mod read;
pub(crate) mod source;
