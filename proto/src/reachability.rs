//! Reports of nodes that a process cannot reach. Such a node may still send heartbeats, which take
//! another way.

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::id::NodeId;

/// The advice for a node that runs, and cannot be reached.
pub const UNREACHABLE_REMEDY: &str = "open its port for UDP and TCP, and check its --advertise";

/// A node to which the latest attempt to connect has failed. It prints as the words that follow
/// "cannot reach".
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display("{node} at {addr} ({why})")]
pub struct UnreachableNode {
    /// The node.
    pub node: NodeId,
    /// The address that was tried.
    pub addr: String,
    /// Number of failures in a row.
    pub failures: u32,
    /// The last failure, with its likely cause.
    pub why: String,
}
