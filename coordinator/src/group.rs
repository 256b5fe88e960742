//! Connections between this coordinator and the others of its group, and the port that nodes and clients share with
//! them.
//!
//! All coordinators of a group share a secret, from which the key of a private certificate authority is derived. At its
//! start each coordinator creates a key and has this authority certify it. The coordinators show each other these
//! certificates, so their traffic (the log, with the credentials of mounts) is encrypted, and nobody without the secret
//! can take part.
//!
//! | module | holds |
//! |---|---|
//! | `admin` | calls for tokens by a process that knows the secret, such as a setup job |
//! | `listener` | one port for TLS between coordinators, and for all other callers |
//! | `own_host` | the users of this host who need no token, and an additional port for them |
//! | `peers` | calls to other coordinators |

mod admin;
mod listener;
mod own_host;
mod peers;

pub use admin::{GroupAdmin, GroupCallError};
pub use listener::{Caller, IncomingConnections};
pub(crate) use own_host::{listen_on_loopback, needs_no_token};
pub use peers::CoordinatorPeers;
pub(crate) use peers::{ENTER_TIMEOUT, MAX_MESSAGE, answer_within};
