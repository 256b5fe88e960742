//! The control plane of a Millpond cluster: its members, mount table, certificates and file locks.
//! This package is a part of Millpond's own programs, and is not meant for others.
//!
//! | module | holds |
//! |---|---|
//! | `config` | [`CoordinatorArgs`], [`CoordinatorConfig`]: flags, configuration file, environment |
//! | `run` | [`run_command`]: the body of the `coordinator` process |
//! | `coordinator` | [`Coordinator`]: starts and stops all parts, and runs the background tasks |
//! | `founding` | finds or founds the group of a coordinator whose log is empty |
//! | `engine` | the cluster's state as a pure state machine |
//! | `raft` | the engine behind a replicated log on disk |
//! | `liveness` | the heartbeats of cache nodes, and which nodes are dead |
//! | `lock_leases` | the leases of clients that hold file locks |
//! | `store_trials` | requests to cache nodes to try a store before it is mounted |
//! | `job_board`, `measurements` | the progress of cache jobs and which node runs them; requests to measure what is cached |
//! | `usage_history` | the usage of 90 days, and the reports of what the cache has saved |
//! | `usage_ledger` | the sums of the usage that clients and nodes report |
//! | `web` | the dashboard and the REST API |
//! | `authority` | the cluster's certificate authority |
//! | `service` | the gRPC services: calls of nodes, clients, the CLI and other coordinators |
//! | [`group`] | connections from and to the other coordinators |
//! | [`secret`] | the secret that the coordinators of a group share, and the keys derived from it |
//! | `data_dir` | the data directory, locked by one process |
//! | `failure` | the error of a command, of the consensus, and of a call |
//! | `metrics` | Prometheus metrics |
//!
//! A change goes from `service` to `raft`, which writes it to the disks of a majority, then to `engine`, which applies
//! it, and from there to every watcher.

mod authority;
mod config;
mod coordinator;
mod data_dir;
mod engine;
mod failure;
mod founding;
pub mod group;
mod job_board;
mod liveness;
mod lock_leases;
mod measurements;
mod metrics;
mod raft;
mod run;
pub mod secret;
mod service;
mod store_trials;
mod usage_history;
mod usage_ledger;
mod web;

pub use config::{CoordinatorArgs, CoordinatorConfig, FirstStart};
pub use coordinator::Coordinator;
pub use run::run_command;
