//! The settings that users give a mount, for `millpond mount` and the CSI driver.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;
use millpond_client::ClientConfig;
use millpond_process::Size;
use millpond_proto::MetadataMode;
use serde::{Deserialize, Serialize};

use super::log_names::LogNames;
use crate::mounting::mount_flags::MountFlag;

// The headings of the flags in the help.
const CLUSTER: &str = "Cluster";
const CACHES: &str = "Memory and caches";
const FILES: &str = "Files and permissions";
const WRITING: &str = "Writing";
const MONITORING: &str = "Monitoring";

millpond_process::settings! {
    /// The flags that override keys of the same names.
    pub struct SettingFlags;
    /// The `[mount]` section of the configuration file.
    pub struct MountSection;

    /// File with a client token, needed if the coordinators are on other hosts
    ///
    /// Create the token with `millpond token create --role client`. The mount exchanges it for a
    /// certificate, which it keeps in --state-dir. Later mounts with the same --state-dir need no
    /// token.
    #[arg(long, value_name = "FILE", env = "MILLPOND_TOKEN_FILE", help_heading = CLUSTER)]
    token_file: Option<PathBuf> => Option<PathBuf> = None,
    /// Memory limit of the mount [default: 1/8 of the host's memory, less on large hosts]
    ///
    /// The default stops at 4GiB, until 1/64 of the host's memory is more than that.
    /// The process may exceed the limit by 64MiB for a moment. In a container or another cgroup,
    /// the default follows the cgroup's limits. More memory allows more requests at a time.
    #[arg(long, value_name = "SIZE", help_heading = CACHES)]
    memory_limit: Option<String> => Size = default_memory_limit(),
    /// Directory for a disk cache [default: none]
    #[arg(long, value_name = "DIR", help_heading = CACHES)]
    cache_dir: Option<PathBuf> => Option<PathBuf> = None,
    /// Size limit of --cache-dir [default: 10GiB]
    #[arg(long, value_name = "SIZE", help_heading = CACHES)]
    cache_size: Option<String> => Size = Size::gib(10),
    /// Let the kernel read cached files directly from --cache-dir: auto or off [default: auto]
    ///
    /// With auto, FUSE passthrough is used for files that are completely cached. The kernel must
    /// support it, and the mount's process must have permission to use it.
    #[arg(long, value_name = "auto|off", help_heading = CACHES)]
    passthrough: Option<String> => String = "auto".into(),
    /// Use of the kernel's page cache: auto, always or never [default: auto]
    ///
    /// With auto, reads use the page cache, with one exception: once a program has read 128MiB
    /// sequentially, its reads of files of 1MiB or more bypass it. Use always for a dataset that
    /// fits into the host's memory and is read many times.
    #[arg(long, value_name = "auto|always|never", help_heading = CACHES)]
    page_cache: Option<String> => String = "auto".into(),
    /// Support extended attributes: auto or off [default: auto]
    ///
    /// Turning them off saves one request from the kernel for each written file.
    #[arg(long, value_name = "auto|off", help_heading = FILES)]
    xattr: Option<String> => String = "auto".into(),
    /// Read from cache nodes on this host through Unix sockets: auto or off [default: auto]
    ///
    /// If a node does not allow this user on its socket, the mount reads from it over the network.
    #[arg(long, value_name = "auto|off", help_heading = CLUSTER)]
    local_socket: Option<String> => String = "auto".into(),
    /// Protocol for cache nodes on other hosts: auto, quic or tcp [default: auto]
    ///
    /// With auto, the mount uses QUIC for everything if the network has jumbo frames, UDP buffers
    /// are large, and the mount has a QUIC endpoint for every two CPUs. Otherwise it reads file data
    /// over TCP. If UDP is blocked, it uses TCP for everything. `millpond status DIR` shows which
    /// protocol is in use.
    #[arg(long, value_name = "auto|quic|tcp", help_heading = CLUSTER)]
    transport: Option<String> => String = "auto".into(),
    /// Encrypt file data that is read over TCP: on or off [default: on]
    ///
    /// With off, the mount reads file data over TCP, and nodes that also have --encryption off send
    /// it unencrypted. Anyone who can tap the network then sees that data. Data from other nodes,
    /// and all other traffic, stays encrypted.
    #[arg(long, value_name = "on|off", help_heading = CLUSTER)]
    encryption: Option<String> => String = "on".into(),
    /// Access the stores only through the cache nodes, so that this host needs no store credentials
    ///
    /// The mount then needs a reachable cache node at all times.
    #[arg(long, conflicts_with = "options", help_heading = CLUSTER)]
    nodes_only: bool => bool = false,
    /// Failure domain of this host, such as a rack [default: none]
    ///
    /// Cache nodes in the same zone are asked first.
    #[arg(long, value_name = "NAME", help_heading = CLUSTER)]
    zone: Option<String> => String = String::new(),
    /// Directory for the mount's certificate and its copy of the cluster's state
    /// [default: one per mount point]
    ///
    /// The default is below /var/lib/millpond/mount for root, else below
    /// ~/.local/share/millpond/mount.
    #[arg(long, value_name = "DIR", help_heading = CLUSTER)]
    state_dir: Option<PathBuf> => Option<PathBuf> = None,
    /// Owner to show for files that have no owner in the store [default: your user]
    #[arg(long, value_name = "UID", help_heading = FILES)]
    uid: Option<u32> => Option<u32> = None,
    /// Group to show for files that have no group in the store [default: your group]
    #[arg(long, value_name = "GID", help_heading = FILES)]
    gid: Option<u32> => Option<u32> = None,
    /// Permissions, in octal, of files that have none in the store [default: 0644]
    #[arg(long, value_name = "MODE")]
    // Text, because TOML does not allow integers that begin with 0.
    #[arg(help_heading = FILES)]
    file_mode: Option<String> => String = "0644".into(),
    /// Permissions, in octal, of directories that have none in the store [default: 0755]
    #[arg(long, value_name = "MODE", help_heading = FILES)]
    dir_mode: Option<String> => String = "0755".into(),
    /// Permission bits, in octal, to remove from --file-mode and --dir-mode [default: 0]
    #[arg(long, value_name = "MODE", help_heading = FILES)]
    umask: Option<String> => String = "0".into(),
    /// Let other users access the mount, as far as file permissions allow
    ///
    /// Needs root, or user_allow_other in /etc/fuse.conf.
    #[arg(long, help_heading = FILES)]
    allow_other: bool => bool = false,
    /// Mount read-only: every change fails with EROFS
    ///
    /// Without this flag, files can be written if their store allows it. If no store of the mount
    /// can be written, the mount is read-only anyway.
    #[arg(long, help_heading = FILES)]
    read_only: bool => bool = false,
    /// Kernel mount flags: noexec, sync, dirsync or nosymfollow [default: none]
    ///
    /// With sync, each write returns when the store has the whole file. The flags nosuid and nodev are always set.
    #[arg(long, value_name = "FLAG,…", value_delimiter = ',', value_enum, hide_possible_values = true)]
    #[arg(help_heading = FILES)]
    mount_flags: Vec<MountFlag> => Vec<MountFlag> = Vec::new(),
    /// Directory that holds written data until it is uploaded [default: STATE_DIR/staging]
    ///
    /// If this mount is killed, the next mount finds the data there. In a user's default state
    /// directory, each host has its own.
    #[arg(long, value_name = "DIR", help_heading = WRITING)]
    staging_dir: Option<PathBuf> => Option<PathBuf> = None,
    /// Size limit of --staging-dir [default: 16GiB]
    #[arg(long, value_name = "SIZE", help_heading = WRITING)]
    staging_size: Option<String> => Size = Size::gib(16),
    /// Percentage of the disk that --staging-dir must leave free [default: 0]
    ///
    /// The first 256MiB of staged data are allowed regardless.
    #[arg(long, value_name = "PERCENT", help_heading = WRITING)]
    staging_reserve: Option<u8> => u8 = 0,
    /// Make `close` fail with ESTALE if another writer has changed the file since it was opened
    ///
    /// Without this flag, a file that is saved as a whole replaces the other version, and appends
    /// and different ranges are merged with it.
    #[arg(long, help_heading = WRITING)]
    if_match: bool => bool = false,
    /// Upload a half-written file even if its program was killed while overwriting it
    ///
    /// Without this flag, the store keeps the previous version of such a file. The half-written
    /// data is moved to the directory `unsent` in --staging-dir.
    #[arg(long, help_heading = WRITING)]
    send_killed: bool => bool = false,
    /// Interval at which log files are uploaded while they are open and change; 0s turns this off
    /// [default: 30s]
    ///
    /// A file counts as a log if it is opened for appending, if it is a program's standard output
    /// or error, or if --log-names matches it. A log is also uploaded when its writer is killed.
    #[arg(long, value_name = "DURATION", help_heading = WRITING)]
    log_interval: Option<String> => #[serde(with = "humantime_serde")] Duration = ClientConfig::default().log_interval,
    /// Name patterns of log files (see --log-interval), separated by colons
    /// [default: *.log:*.tfevents.*]
    #[arg(long, value_name = "PATTERN:…", help_heading = WRITING)]
    log_names: Option<String> => String = LogNames::DEFAULT.into(),
    /// Keeper of all flock and fcntl locks: local (this host) or cluster (the coordinators)
    ///
    /// Without this flag, the coordinators keep the locks of files that other hosts may write, and
    /// a writable mount without a cluster refuses exclusive locks. Give local to promise that no
    /// other mount uses the files that you lock. With cluster, the locks of read-only mounts and
    /// data sets hold between hosts too.
    #[arg(long, value_name = "local|cluster", value_enum, help_heading = CLUSTER)]
    locks: Option<LocksMode> => LocksMode = LocksMode::Local,
    /// Maximum number of entries in a directory tree that is renamed in an object store
    /// [default: 100000]
    ///
    /// In an object store, renaming a directory copies every object below it. Renaming a larger
    /// tree fails with EXDEV, and `mv` then copies the files itself.
    #[arg(long, value_name = "N", help_heading = WRITING)]
    rename_limit: Option<u64> => u64 = ClientConfig::default().rename_limit,
    /// Freshness of cached metadata (sizes, times and listings): strict, ttl or immutable
    /// [default: ttl]
    ///
    /// With strict, each open and stat asks the store. With ttl, the store is asked again after
    /// --metadata-ttl. With immutable, it is asked again only after `millpond fs refresh`. If a
    /// cluster mount has the store option `metadata`, that option overrides this flag.
    #[arg(long, value_name = "MODE", help_heading = CACHES)]
    metadata: Option<MetadataMode> => MetadataMode = MetadataMode::Ttl,
    /// Time for which metadata is cached with --metadata ttl [default: 1s]
    ///
    /// A change that another program makes directly in the store is seen after at most this time.
    #[arg(long, value_name = "DURATION", help_heading = CACHES)]
    metadata_ttl: Option<String> => #[serde(with = "humantime_serde")] Duration = Duration::from_secs(1),
    /// Address for metrics and health checks (HTTP), or none [default: none]
    ///
    /// Serves /metrics, /healthz and /readyz.
    #[arg(long, value_name = "HOST:PORT|none", help_heading = MONITORING)]
    admin: Option<String> => String = "none".into(),
    /// Allow an --admin address that other hosts can reach, although it is not encrypted
    #[arg(long, help_heading = MONITORING)]
    insecure_plaintext: bool => bool = false,
    ;
    /// Coordinators of the cluster.
    coordinators: Vec<String> = vec!["127.0.0.1:7000".into()],
    /// Labels for usage, separated by commas.
    label: String = String::new(),
    /// Limit of the kernel's read-ahead.
    read_ahead: Size = Size(128 << 10),
    /// Options of the store, for a mount without a cluster.
    options: BTreeMap<String, String> = BTreeMap::new(),
}

/// The `--locks` setting: who keeps the locks that programs take with `flock` and `fcntl`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum LocksMode {
    /// The kernel keeps them. They hold on this host.
    Local,
    /// The coordinators keep them. That includes those of read-only mounts and data sets.
    Cluster,
}

/// Returns the default memory limit on this host, or in this container.
pub fn default_memory_limit() -> Size {
    millpond_process::limits::default_memory().mount
}
