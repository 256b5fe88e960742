//! A cache node. It caches blocks in memory and on disk, reads missing blocks from the UFS exactly once, and serves
//! clients and other nodes over QUIC, TCP and a Unix socket.
//! This package is a part of Millpond's own programs, and is not meant for others.
//!
//! | module | content |
//! |---|---|
//! | `config` | the settings: flags, environment and file |
//! | [`node`] | the start and the orderly shutdown of a node |
//! | `agent` | joins the cluster, sends heartbeats, leaves |
//! | [`server`], `refusal` | answers requests of clients and other nodes; the reasons for which it does not |
//! | `cached_blocks` | changes cached blocks in tiers, fills and quotas together |
//! | [`fill`] | reads a missing block into the store, once for all callers |
//! | [`metadata`] | caches attributes and listings for all clients, and reports changes |
//! | [`peers`] | reads blocks that other nodes hold |
//! | [`view`] | the cluster view in use, and the previous owners of blocks |
//! | `quotas` | limits what one mount may keep in the tiers |
//! | `jobs` | runs the jobs that load, free, pin and unpin files |
//! | `catalog`, `pins`, `other_paths`, `retention` | the paths of cached files; pinned paths; those at which a file may also be; applies pins and idle times to cached blocks |
//! | `snapshot_watch` | notices mounted snapshots that are gone |
//! | `reconcile`, `suspects` | releases the blocks of deleted and replaced files; the paths that it is to check |
//! | `renames`, `transfer` | lets blocks follow renames; sends a block to its owner |
//! | `usage` | counts and reports reads |
//! | `own_client` | the clients of the cluster in this process |
//! | [`ufs_table`] | the open UFS of each mount |
//! | `data_dir` | the node's identity across restarts |
//! | [`drain`], `priority` | hands blocks over before the node leaves; their order |
//! | [`hand_over`] | moves blocks to their new owners after a change of the ring |
//! | `gateway` | the S3 gateway of `--s3-listen` |
//! | [`memory`] | divides `--memory` among its uses |
//! | [`metrics`] | the node's counters |
//!
//! No two of these modules import each other, also not through others. A task gets the parts that it uses.

mod agent;
mod cached_blocks;
mod catalog;
mod census;
mod config;
mod data_dir;
pub mod drain;
mod error;
pub mod fill;
#[cfg(test)]
mod fixture;
mod gateway;
pub mod hand_over;
mod jobs;
pub mod memory;
pub mod metadata;
pub mod metrics;
pub mod node;
mod other_paths;
mod own_client;
pub mod peers;
mod pins;
mod priority;
mod quotas;
mod reconcile;
mod refusal;
mod renames;
mod retention;
pub mod server;
mod snapshot_watch;
mod suspects;
mod transfer;
pub mod ufs_table;
mod usage;
pub mod view;

pub use config::NodeArgs;

use config::NodeSettings;

use std::io::Write;
use std::net::SocketAddr;

use futures::future::BoxFuture;
use millpond_process::config::to_toml;
use millpond_process::ready::address_or_none;

/// Runs the `cache-node` command: reads the settings and runs a node until SIGINT or SIGTERM.
///
/// # Errors
/// Usage errors for wrong settings (exit code 2), others when the node cannot start.
pub fn run_command(args: NodeArgs) -> BoxFuture<'static, anyhow::Result<()>> {
    millpond_process::memory::allow_beyond_limit(memory::BESIDE_MEMORY);
    Box::pin(async move {
        let settings = NodeSettings::load(&args)?;
        if args.print_config {
            let memory = settings
                .memory
                .unwrap_or_else(|| millpond_process::limits::default_memory().node);
            let limits = millpond_proto::sizing::Limits::for_memory(memory.bytes());
            let toml = to_toml(&settings)? + &limits.describe_node(memory);
            std::io::stdout().write_all(toml.as_bytes())?;
            return Ok(());
        }
        let collector = settings.otlp_endpoint.as_deref();
        millpond_process::telemetry::init(&settings.log, "millpond-cache-node", collector)?;
        let s3 = gateway::options(&settings)?;
        let (config, stop) = (settings.validate()?, millpond_process::shutdown::token());
        match s3 {
            Some(s3) => {
                let on_ready = |ready, s3| announce(ready, Some(s3));
                gateway::run_with_node(config, s3, stop, on_ready).await
            }
            None => {
                let on_ready = |ready| announce(ready, None);
                node::run(config, stop, on_ready).await
            }
        }
    })
}

/// Prints that the node is ready, with its addresses and number.
fn announce(ready: node::Ready, s3: Option<SocketAddr>) {
    let mut fields = vec![
        ("listen", ready.listen.to_string()),
        ("admin", address_or_none(ready.admin)),
        ("node", ready.node.to_string()),
    ];
    fields.extend(s3.map(|addr| ("s3", addr.to_string())));
    millpond_process::announce_ready(&fields);
}
