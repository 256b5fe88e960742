//! The programs that send requests.
//!
//! | module | holds |
//! |---|---|
//! | `caller` | the calling thread, as `/proc` shows it |
//! | `writer_processes` | decides whether a `close` uploads the file |

pub(crate) mod caller;
pub(crate) mod writer_processes;
