//! Chooses the coordinators that a command asks, and the credentials that it shows them.
//!
//! A token comes first. Without one, a command on a coordinator's host asks that coordinator, and
//! on any other host it uses the certificate of a mount.

use std::net::{TcpStream, ToSocketAddrs as _};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use millpond_fuse::control::Config;
use millpond_fuse::mountinfo;
use millpond_net::address;
use millpond_net::tls::TlsIdentity;
use millpond_process::UsageError;

use crate::connect::ClusterArgs;
use crate::local_mount::{LocalMount, millpond_source};

/// The coordinator that is tried if neither a flag nor a mount names one.
pub(crate) const DEFAULT_COORDINATOR: &str = "127.0.0.1:7000";

/// Longest wait for the settings of a mount, which may hang.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(2);

/// The way of one command into its cluster.
#[derive(Debug)]
pub(crate) struct ClusterAccess {
    pub(crate) coordinators: Vec<String>,
    /// The certificate of a mount, if the command has nothing better.
    pub(crate) identity: Option<TlsIdentity>,
    /// The state directory of a mount whose certificate this user cannot read.
    pub(crate) unreadable: Option<PathBuf>,
}

impl ClusterAccess {
    /// Completes the flags `args` from the mounts of this host.
    ///
    /// # Errors
    /// No cluster is named, and this host has mounts of several.
    pub(crate) fn choose(args: &ClusterArgs) -> Result<Self, UsageError> {
        let mut coordinators = match args.coordinator.as_slice() {
            [] => unnamed_coordinators()?,
            named => named.to_vec(),
        };
        let has_token = args.token_file.as_deref().is_some_and(Path::exists);
        let state_dirs: Vec<PathBuf> = match &args.mount_state_dir {
            _ if has_token || own_host_first(&mut coordinators) => Vec::new(),
            Some(dir) => vec![dir.clone()],
            None => remote_mounts()
                .filter(|mount| {
                    mount
                        .coordinators
                        .iter()
                        .any(|it| coordinators.contains(it))
                })
                .filter_map(|mount| mount.state_dir.map(PathBuf::from))
                .collect(),
        };
        let identity = state_dirs
            .iter()
            .find_map(|dir| TlsIdentity::load(dir).ok()?);
        let unreadable = state_dirs.into_iter().next().filter(|_| identity.is_none());
        Ok(Self {
            coordinators,
            identity,
            unreadable,
        })
    }
}

/// Moves the coordinator of this host to the front. Returns false if none is on this host.
pub(crate) fn own_host_first(coordinators: &mut [String]) -> bool {
    let own = coordinators.iter().position(|it| is_on_this_host(it));
    if let Some(at) = own {
        coordinators[..=at].rotate_right(1);
    }
    own.is_some()
}

fn is_on_this_host(coordinator: &str) -> bool {
    coordinator
        .to_socket_addrs()
        .is_ok_and(|mut all| all.any(address::is_own))
}

/// Returns the default coordinator if it runs, or else those of this host's mounts.
fn unnamed_coordinators() -> Result<Vec<String>, UsageError> {
    let mounts: Vec<_> = match TcpStream::connect(DEFAULT_COORDINATOR) {
        Ok(_) => Vec::new(),
        Err(_) => remote_mounts().collect(),
    };
    let Some(first) = mounts.first() else {
        return Ok(vec![DEFAULT_COORDINATOR.to_owned()]);
    };
    match mounts.iter().find(|it| it.cluster != first.cluster) {
        None => Ok(first.coordinators.clone()),
        Some(other) => Err(UsageError(format!(
            "{} and {} are mounts of different clusters: name one with --coordinator",
            first.directory, other.directory
        ))),
    }
}

/// Returns the settings of this host's mounts whose coordinators are on other hosts.
fn remote_mounts() -> impl Iterator<Item = Config> {
    let mut mounts = mountinfo::mounts().unwrap_or_default();
    // Another user's mount must not decide where this command sends its secrets.
    let trusted = [Some(0), Some(rustix::process::geteuid().as_raw())];
    mounts.retain(|entry| millpond_source(entry).is_some() && trusted.contains(&entry.owner));
    let (sender, answers) = mpsc::sync_channel(mounts.len());
    for entry in mounts {
        let sender = sender.clone();
        std::thread::spawn(move || drop(sender.send(LocalMount::at(entry.mount_point).config())));
    }
    std::iter::from_fn(move || answers.recv_timeout(MOUNT_TIMEOUT).ok())
        .flatten()
        .filter(|mount| !mount.coordinators.iter().all(|it| is_on_this_host(it)))
}
