//! The settings that users give a mount, for `millpond mount` and the CSI driver.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;
use millpond_client::ClientConfig;
use millpond_process::Size;
use millpond_process::memory::SystemMemory;
use millpond_proto::MetadataMode;
use serde::{Deserialize, Serialize};

use crate::{LogNames, MountFlags};

/// Lower bound of the default memory limit.
// A host often has several mounts, and the kernel's page cache keeps what they do not.
const MIN_DEFAULT_LIMIT: Size = Size::mib(64);
/// Upper bound of the default memory limit.
const MAX_DEFAULT_LIMIT: Size = Size::gib(1);

millpond_process::settings! {
    /// The flags that override keys of the same names.
    pub struct SettingFlags;
    /// The `[mount]` section of the configuration file.
    pub struct MountSection;

    /// File with a client token, for coordinators on other hosts
    ///
    /// `millpond token create --role client` makes a token. The first mount with a --state-dir needs it; later ones use
    /// the certificate that is kept there.
    #[arg(long, value_name = "FILE", env = "MILLPOND_TOKEN_FILE")]
    token_file: Option<PathBuf> => Option<PathBuf> = None,
    /// Memory limit of the mount [default: 1/8 of the host's memory, 64MiB to 1GiB]
    ///
    /// The process may exceed the limit by 64MiB for a moment. In a control group, such as a container, the default is
    /// an eighth of the group's limit.
    #[arg(long, value_name = "SIZE")]
    memory_limit: Option<String> => Size = default_memory_limit(),
    /// Directory for a disk cache [default: none]
    #[arg(long, value_name = "DIR")]
    cache_dir: Option<PathBuf> => Option<PathBuf> = None,
    /// Size limit of --cache-dir [default: 10GiB]
    #[arg(long, value_name = "SIZE")]
    cache_size: Option<String> => Size = Size::gib(10),
    /// Let the kernel read cached files directly from --cache-dir: auto or off [default: auto]
    ///
    /// With auto, the kernel does this for files that are completely cached, if it supports it and this process is
    /// allowed to ask for it.
    #[arg(long, value_name = "auto|off")]
    passthrough: Option<String> => String = "auto".into(),
    /// Use of the kernel's page cache: auto, always or never [default: auto]
    ///
    /// With auto, files use it. Only a program that has read 128MiB sequentially bypasses it, for files of 1MiB or more.
    /// Use always for a data set that fits and is read many times.
    #[arg(long, value_name = "auto|always|never")]
    page_cache: Option<String> => String = "auto".into(),
    /// Has no effect
    #[arg(long, value_name = "auto|off", hide = true)]
    io_uring: Option<String> => String = "off".into(),
    /// Offer extended attributes: auto or off [default: auto]
    ///
    /// With off, the kernel sends one request less for each written file.
    #[arg(long, value_name = "auto|off")]
    xattr: Option<String> => String = "auto".into(),
    /// Read from cache nodes on this host through Unix sockets: auto or off [default: auto]
    ///
    /// With auto, a node that does not let this user in is asked over the network.
    #[arg(long, value_name = "auto|off")]
    local_socket: Option<String> => String = "auto".into(),
    /// Protocol for cache nodes on other hosts: auto, quic or tcp [default: auto]
    ///
    /// With auto, QUIC carries everything where the network has jumbo frames. Block data take TCP where packets are
    /// smaller, and everything does where UDP is blocked. `millpond status DIR` shows the choice.
    #[arg(long, value_name = "auto|quic|tcp")]
    transport: Option<String> => String = "auto".into(),
    /// Encryption of block data over TCP: on or off [default: on]
    ///
    /// With off, block data take TCP. It needs nodes with the same setting; from others the data stay encrypted. Whoever can tap
    /// the network then sees the data that are read. All other traffic stays encrypted.
    #[arg(long, value_name = "on|off")]
    encryption: Option<String> => String = "on".into(),
    /// Hold no store credentials: cache nodes access the stores for this mount
    ///
    /// The mount then needs a reachable cache node at all times.
    #[arg(long, conflicts_with = "options")]
    nodes_only: bool => bool = false,
    /// Failure domain of this host, such as a rack [default: none]
    ///
    /// Cache nodes in the same zone are asked first.
    #[arg(long, value_name = "NAME")]
    zone: Option<String> => String = String::new(),
    /// Directory for the certificate and the last view of the cluster [default: one per mount point]
    ///
    /// The default is below /var/lib/millpond/mount for root, else below ~/.local/share/millpond/mount.
    #[arg(long, value_name = "DIR")]
    state_dir: Option<PathBuf> => Option<PathBuf> = None,
    /// Owner of files whose store records none [default: your user]
    #[arg(long, value_name = "UID")]
    uid: Option<u32> => Option<u32> = None,
    /// Group of files whose store records none [default: your group]
    #[arg(long, value_name = "GID")]
    gid: Option<u32> => Option<u32> = None,
    /// Octal mode of files whose store records none [default: 0644]
    #[arg(long, value_name = "MODE")]
    // Text, because TOML does not allow integers that begin with 0.
    file_mode: Option<String> => String = "0644".into(),
    /// Octal mode of directories whose store records none [default: 0755]
    #[arg(long, value_name = "MODE")]
    dir_mode: Option<String> => String = "0755".into(),
    /// Octal bits to clear in --file-mode and --dir-mode [default: 0]
    #[arg(long, value_name = "MODE")]
    umask: Option<String> => String = "0".into(),
    /// Let other users access the mount, as far as file modes allow
    ///
    /// Needs root, or user_allow_other in /etc/fuse.conf.
    #[arg(long)]
    allow_other: bool => bool = false,
    /// Refuse every change with EROFS
    ///
    /// Without it, files can be written where their store allows it. A mount none of whose stores can be written is
    /// read-only anyway.
    #[arg(long)]
    read_only: bool => bool = false,
    /// Kernel mount flags: noexec, sync, dirsync or nosymfollow [default: none]
    ///
    /// With sync, each write returns when the store has the whole file. The flags nosuid and nodev are always set.
    #[arg(long, value_name = "FLAG,…", value_delimiter = ',', value_enum, hide_possible_values = true)]
    mount_flags: Vec<MountFlag> => Vec<MountFlag> = Vec::new(),
    /// Directory for written data that no store has yet [default: staging in the state directory]
    ///
    /// If this mount is killed, the next mount finds the data there.
    #[arg(long, value_name = "DIR")]
    staging_dir: Option<PathBuf> => Option<PathBuf> = None,
    /// Size limit of --staging-dir [default: 16GiB]
    #[arg(long, value_name = "SIZE")]
    staging_size: Option<String> => Size = Size::gib(16),
    /// Percentage of its disk that --staging-dir leaves free once it holds 256MiB [default: 0]
    #[arg(long, value_name = "PERCENT")]
    staging_reserve: Option<u8> => u8 = 0,
    /// Fail with ESTALE on close if the file was replaced in its store since it was opened
    ///
    /// Without it, the file that is closed last replaces the others.
    #[arg(long)]
    if_match: bool => bool = false,
    /// Let the file of a program that is killed while it writes replace the stored one
    ///
    /// Without it, the store keeps its version of a file that was being written anew, and the written data go to
    /// `unsent` in --staging-dir.
    #[arg(long)]
    send_killed: bool => bool = false,
    /// Time between two uploads of a log that is open and changes; 0s for none [default: 30s]
    ///
    /// Logs are files that are opened for appending, a program's standard output and error, and files that --log-names
    /// matches. They are also sent when their writer is killed.
    #[arg(long, value_name = "DURATION")]
    log_interval: Option<String> => #[serde(with = "humantime_serde")] Duration = ClientConfig::default().log_interval,
    /// Patterns for the names of files that are logs, separated by colons [default: *.log:*.tfevents.*]
    #[arg(long, value_name = "PATTERN:…")]
    log_names: Option<String> => String = LogNames::DEFAULT.into(),
    /// Scope of flock and fcntl locks: local (this host) or cluster [default: local]
    ///
    /// With cluster, the coordinators keep the locks. They hold on all mounts of the cluster that have this setting.
    #[arg(long, value_name = "local|cluster", value_enum)]
    locks: Option<LocksMode> => LocksMode = LocksMode::Local,
    /// Most entries below a directory that is renamed by copying [default: 100000]
    ///
    /// Object stores rename a directory by copying every object below it. Renaming a larger one fails with EXDEV, upon
    /// which `mv` copies the files itself.
    #[arg(long, value_name = "N")]
    rename_limit: Option<u64> => u64 = ClientConfig::default().rename_limit,
    /// When cached attributes and listings are checked: strict, ttl or immutable [default: ttl]
    ///
    /// strict asks the store at each open and stat, ttl asks after --metadata-ttl, and immutable asks only after
    /// `millpond fs refresh`. An entry of the mount table that sets its own mode keeps it.
    #[arg(long, value_name = "MODE")]
    metadata: Option<MetadataMode> => MetadataMode = MetadataMode::Ttl,
    /// Longest time that a change in the store stays unseen in mode ttl [default: 1s]
    #[arg(long, value_name = "DURATION")]
    metadata_ttl: Option<String> => #[serde(with = "humantime_serde")] Duration = Duration::from_secs(1),
    /// Address for metrics and health checks (HTTP), or none [default: none]
    ///
    /// Serves /metrics, /healthz and /readyz.
    #[arg(long, value_name = "HOST:PORT|none")]
    admin: Option<String> => String = "none".into(),
    /// Let --admin listen where other hosts reach it, without encryption
    #[arg(long)]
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
    /// The coordinators keep them. They hold on all mounts of the cluster that have this setting.
    Cluster,
}

/// A kernel mount flag under the name that mount(8) uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
#[value(rename_all = "lower")]
pub enum MountFlag {
    /// `noexec`: no program on the mount can be run.
    NoExec,
    /// `sync`: each write returns when the store has the whole file.
    Sync,
    /// `dirsync`: renames and removals are synchronous, which they always are.
    DirSync,
    /// `nosymfollow`: symbolic links are shown, but not followed.
    NoSymFollow,
}

impl From<&[MountFlag]> for MountFlags {
    fn from(flags: &[MountFlag]) -> Self {
        Self {
            no_exec: flags.contains(&MountFlag::NoExec),
            sync: flags.contains(&MountFlag::Sync),
            dir_sync: flags.contains(&MountFlag::DirSync),
            no_symlinks: flags.contains(&MountFlag::NoSymFollow),
        }
    }
}

/// Returns the default memory limit: an eighth of the memory that this process may use, within bounds.
pub fn default_memory_limit() -> Size {
    eighth_of(SystemMemory::detect().limit())
}

/// Returns an eighth of `available` bytes, within the bounds of the default limit.
fn eighth_of(available: Option<u64>) -> Size {
    let eighth = available.map_or(0, |bytes| bytes / 8);
    // Whole MiB, so that --print-config shows a readable number.
    Size((eighth >> 20) << 20).clamp(MIN_DEFAULT_LIMIT, MAX_DEFAULT_LIMIT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_is_an_eighth_within_bounds() {
        assert_eq!(eighth_of(Some(256 << 20)), MIN_DEFAULT_LIMIT);
        assert_eq!(eighth_of(Some((4 << 30) + 5)), Size::mib(512));
        assert_eq!(eighth_of(Some(64 << 30)), MAX_DEFAULT_LIMIT);
        assert_eq!(eighth_of(None), MIN_DEFAULT_LIMIT);
    }
}
