//! Access to the coordinators.
//!
//! [`ControlClient`] makes single calls and tries every known coordinator. [`ViewWatch`] follows the cluster view for
//! the life of a process; if no coordinator answers, it starts from the last view on disk.

mod access_keys;
mod addresses;
mod channel;
mod client;
mod routing;
mod token;
mod types;
mod usage_reporter;
mod view_file;
mod watch;

pub use access_keys::{AccessKeyList, ClusterAccessKey};
pub use channel::ControlAccess;
pub use client::{ControlClient, ControlConfig};
pub use routing::Routing;
pub use token::JoinToken;
pub use types::{
    CertifyReply, ClusterStatus, HeartbeatReply, JoinReply, LockInfo, MountChecks, MountResult,
    NodeStatus, NodeUpdate, StoreTrial,
};
pub use usage_reporter::{UsageReporter, UsageTotals};
pub use watch::{ViewWatch, WatchConfig};
