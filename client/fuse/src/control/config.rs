//! The content of `.millpond/config`.

use std::path::Path;
use std::time::Instant;

use millpond_client::Unsent;
use millpond_proto::Member;
use serde::{Deserialize, Serialize};

use super::{Control, MountStats};

/// The settings in effect. Options of stores are left out, because some of them are secrets.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Config {
    /// Version of the program.
    pub version: String,
    /// The mount point.
    pub directory: String,
    /// The name that `df` shows.
    pub source: String,
    /// The directory of the namespace that is the root of the mount.
    pub subtree: String,
    /// The cluster. `None` for a mount of a single store.
    pub cluster: Option<String>,
    /// Addresses of the coordinators, as configured.
    pub coordinators: Vec<String>,
    /// True while a coordinator is connected. A mount of a single store needs none.
    pub connected: bool,
    /// Epoch of the membership.
    pub epoch: u64,
    /// The cache nodes.
    pub nodes: Vec<ConfigNode>,
    /// The mount table.
    pub mounts: Vec<ConfigMount>,
    /// Block size in bytes.
    pub block_size: u64,
    /// Memory limit of the whole process in bytes. `None` if there is no limit.
    pub memory_limit: Option<u64>,
    /// Memory for data in bytes.
    pub memory: u64,
    /// Directory of the local disk tier.
    pub cache_dir: Option<String>,
    /// Size of the local disk tier in bytes.
    pub cache_size: u64,
    /// Directory for written data that no store has yet. `None` without one.
    pub staging_dir: Option<String>,
    /// Size limit of `staging_dir` in bytes.
    pub staging_size: u64,
    /// Directory for the certificate, the last view and the log of a background mount.
    pub state_dir: Option<String>,
    /// Protocol for cache nodes on other hosts: `auto`, `quic` or `tcp`.
    pub transport: String,
    /// Address of the process's metrics. `None` if it serves none.
    pub admin: Option<String>,
    /// Number of readers of the access log, which is off without any.
    pub access_log_readers: usize,
    /// `on` if the kernel itself reads files that `cache_dir` holds completely, else `off`.
    pub passthrough: String,
    /// The reason why passthrough is off. `None` if it is on.
    pub passthrough_off_because: Option<String>,
    /// Use of the kernel's page cache: `auto`, `always` or `never`.
    pub page_cache: String,
    /// The reason why that is not the setting. `None` if it is.
    pub page_cache_because: Option<String>,
    /// The ID of the process that serves the mount, in its own PID namespace.
    pub process: u32,
    /// Number of times that another process has taken the mount over. `None` if none could.
    pub takeovers: Option<u64>,
    /// Scope of `flock` and `fcntl` locks: `local` for this host, `cluster` for all mounts, and
    /// `shared-only` if exclusive ones are refused.
    pub locks: String,
    /// Rule by which attributes are considered valid, unless the store's mount has its own:
    /// `strict`, `ttl` or `immutable`.
    pub metadata_mode: String,
    /// The longest time that a change made in the store may stay unnoticed in mode `ttl`, in
    /// seconds.
    pub metadata_ttl: f64,
    /// The longest time that one call may take, in seconds.
    pub deadline: f64,
    /// The most bytes that are fetched ahead of one sequential reader.
    pub readahead: u64,
    /// The kernel's readahead in KiB.
    pub kernel_read_ahead_kb: u32,
    /// Threads that answer the kernel.
    pub threads: usize,
    /// True while the pipes `prefetch`, `record` and `refresh` are served.
    pub takes_hints: bool,
    /// Files written through mounts with this staging directory that are not in their stores.
    pub unsent: Vec<Unsent>,
    /// Files of which this mount has accepted bytes that their stores lack, with a copy or without.
    pub not_stored: Vec<Unsent>,
    /// Guarantees that a store does not give, each with the path of its mount.
    pub caveats: Vec<(String, String)>,
    /// True if other users may use the mount.
    pub allow_other: bool,
    /// Owner of files whose store records none.
    pub uid: u32,
    /// Group of files whose store records none.
    pub gid: u32,
    /// Mode of files whose store records none, in octal.
    pub file_mode: String,
    /// Mode of directories whose store records none, in octal.
    pub dir_mode: String,
}

/// A cache node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigNode {
    /// Its name.
    pub node: String,
    /// The address at which it serves blocks.
    pub address: String,
    /// Its state in the membership.
    pub state: String,
    /// Its zone.
    pub zone: String,
    /// True while this mount bypasses the node, because the store itself is faster.
    #[serde(default)]
    pub bypassed: bool,
    /// The same as `bypassed`, under the name that the manual shows too.
    #[serde(default)]
    pub gone_round: bool,
    /// The transport of block data, `quic` or `tcp`. `None` while this mount is not connected.
    #[serde(default)]
    pub transport: Option<String>,
    /// The reason for that transport.
    #[serde(default)]
    pub transport_because: Option<String>,
}

/// An entry of the mount table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigMount {
    /// Its path in the namespace.
    pub path: String,
    /// URI of the store.
    pub ufs: String,
}

impl Config {
    /// Collects the settings of a mount.
    pub(super) fn collect(control: &Control, mount: &MountStats) -> Self {
        let (view, client) = (control.fs.view(), control.fs.config());
        let shown = &control.options;

        let alone = client.coordinators.is_empty();

        let bypassed_nodes = control.fs.stats().bypassed_nodes;
        let node = |member: &Member| {
            let choice = control.fs.transport_to(member.id);
            let bypassed = bypassed_nodes.contains(&member.id);
            ConfigNode {
                node: member.id.to_string(),
                address: member.addr.clone(),
                state: format!("{:?}", member.state).to_lowercase(),
                zone: member.zone.clone(),
                bypassed,
                gone_round: bypassed,
                transport: choice.as_ref().map(|choice| choice.name().to_owned()),
                transport_because: choice.map(|choice| choice.to_string()),
            }
        };
        let store = |entry: &millpond_proto::Mount| ConfigMount {
            path: entry.path.to_string(),
            ufs: entry.ufs.clone(),
        };
        Self {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            directory: control.dir.display().to_string(),
            source: shown.fs_name.clone(),
            subtree: match control.root() {
                "" => "/".to_owned(),
                root => root.to_owned(),
            },
            cluster: (!alone).then(|| view.cluster.to_string()),
            coordinators: client.coordinators.clone(),
            connected: control.fs.is_live(),
            epoch: view.epoch.0,
            nodes: view.members.iter().map(node).collect(),
            mounts: view.mounts.iter().map(store).collect(),
            block_size: view.block_size.bytes(),
            memory_limit: shown.memory_limit,
            memory: client.memory,
            cache_dir: client.disk.as_ref().and_then(|(dir, _)| absolute(dir)),
            staging_dir: client.staging_dir.as_deref().and_then(absolute),
            staging_size: client.staging_size,
            state_dir: absolute(&client.state_dir),
            transport: format!("{:?}", client.transport).to_lowercase(),
            admin: shown.admin.map(|addr| addr.to_string()),
            access_log_readers: control.access_log.readers(Instant::now()),
            cache_size: client.disk.as_ref().map_or(0, |(_, size)| *size),
            passthrough: mount
                .passthrough_off_because
                .map_or("on", |_| "off")
                .to_owned(),
            passthrough_off_because: mount.passthrough_off_because.map(str::to_owned),
            process: std::process::id(),
            takeovers: mount.takeovers,
            page_cache: mount.page_cache.to_string(),
            page_cache_because: mount.page_cache_because.map(str::to_owned),
            locks: shown.locks.name().to_owned(),
            metadata_mode: client.metadata_mode.to_string(),
            metadata_ttl: control.fs.metadata_ttl().as_secs_f64(),
            deadline: client.deadline.as_secs_f64(),
            readahead: client.readahead,
            kernel_read_ahead_kb: shown.read_ahead_kb,
            threads: shown.threads,
            takes_hints: control.private_copy().is_some(),
            unsent: control.fs.changing().unsent(),
            not_stored: control.fs.not_stored(),
            caveats: control.fs.cluster().caveats(),
            allow_other: shown.allow_other,
            uid: shown.uid,
            gid: shown.gid,
            file_mode: format!("{:04o}", shown.file_mode),
            dir_mode: format!("{:04o}", shown.dir_mode),
        }
    }
}

/// Returns `dir` in a form that processes in other working directories can use. `None` if it is empty.
fn absolute(dir: &Path) -> Option<String> {
    Some(std::path::absolute(dir).ok()?.display().to_string())
}
