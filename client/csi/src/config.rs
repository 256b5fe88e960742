//! Settings of the driver.

use std::path::PathBuf;

/// Settings of a [`Driver`](crate::Driver).
#[derive(Debug, Clone)]
pub struct DriverConfig {
    /// The Unix socket to serve.
    pub socket: PathBuf,
    /// True if the Controller service is offered.
    pub is_controller: bool,
    /// True if the Node service is offered.
    pub is_node: bool,
    /// Name of this host. `None` means the host name.
    pub node_id: Option<String>,
    /// Directory for the records, secrets, logs and staged writes of mounts. Created if missing.
    pub state_dir: PathBuf,
    /// Directory for the disk caches of mounts. `None` means `cache` in the state directory.
    pub cache_dir: Option<PathBuf>,
    /// Socket of the [`Mounter`](crate::Mounter). With `None` the driver starts mounts itself.
    pub mounter: Option<PathBuf>,
    /// Coordinators of the cluster whose namespace a source without a host means.
    pub coordinators: Vec<String>,
    /// File with a token for that cluster. Inline volumes never get it.
    pub token_file: Option<PathBuf>,
    /// Defaults of mount options, each as `KEY` or `KEY=VALUE`.
    pub mount_options: Vec<String>,
    /// URLs of the servers that inline volumes may name.
    pub inline_endpoints: Vec<String>,
    /// True if all mounts of the host are moved to the program of this process.
    pub upgrades_mounts: bool,
}
