//! The calls to nodes. Each is a row of [`calls!`](millpond_proto::calls), which gives it a type
//! that names its answer and its senders.
//!
//! | module | holds the calls about |
//! |---|---|
//! | [`paths`] | attributes, listings and leases |
//! | [`changes`] | the turns of changes, and their outcome |
//! | [`trees`] | trees that are listed as a whole |
//! | [`millpond_proto::wire::manage`] | cached blocks and lists of jobs |
//!
//! A new call needs an example in `cache-node/tests/node/calls.tsv`, which fixes the bytes of all
//! calls. A node refuses a call that it does not know as `Invalid`.

pub mod changes;
pub mod paths;
pub mod trees;

use millpond_proto::MountId;
use millpond_proto::wire::query::{PathQuery, encode};

/// Returns the one variant of [`PathQuery`] that carries any bytes. The operation of its request
/// tells the node what they are.
fn wrap(call: &impl serde::Serialize, mount: MountId) -> PathQuery {
    // Numbers, texts and lists can always be encoded.
    let call = encode(call).unwrap_or_default();
    PathQuery::Store { mount, call }
}
