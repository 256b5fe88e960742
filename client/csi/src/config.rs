//! Settings of the driver.

use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;

/// Settings of a [`Driver`](crate::Driver), which are flags of `millpond csi`.
#[derive(Debug, Clone, clap::Args)]
#[command(about = None, long_about = None)]
#[allow(rustdoc::bare_urls, reason = "the comments are the help of the flags")]
pub struct DriverConfig {
    /// Unix socket to serve
    #[arg(long, value_name = "unix://PATH", env = "CSI_ENDPOINT", required = true, value_parser = parse_endpoint)]
    pub endpoint: Option<PathBuf>,
    /// Run the controller service, which creates, expands and deletes volumes
    /// [default: both services]
    #[arg(long)]
    pub controller: bool,
    /// Run the node service, which mounts volumes on this host [default: both services]
    #[arg(long)]
    pub node: bool,
    /// Name of this host in Kubernetes [default: the host name]
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub node_id: Option<String>,
    /// Directory for the records, secrets, logs and staged writes of mounts [default: /var/lib/millpond/csi for root]
    #[arg(long, value_name = "DIR")]
    pub state_dir: Option<PathBuf>,
    /// Socket of the `millpond csi mounter` that starts the mounts
    /// [default: the driver starts them]
    ///
    /// Stopping a container kills all processes in it, including mounts. So if the driver runs in a
    /// container, run a mounter in another one.
    #[arg(long, value_name = "SOCKET")]
    pub mounter: Option<PathBuf>,
    /// Coordinators of the cluster, for volumes whose source is a cluster path such as /data
    /// [default: none]
    #[arg(
        long,
        value_name = "HOST:PORT,…",
        env = "MILLPOND_COORDINATOR",
        value_delimiter = ','
    )]
    pub coordinator: Vec<String>,
    /// File with a client token for --coordinator, for volumes whose Secret has no token
    ///
    /// Inline volumes never get this token.
    #[arg(long, value_name = "FILE", env = "MILLPOND_TOKEN_FILE")]
    pub token_file: Option<PathBuf>,
    /// Default of a mount option for all volumes, such as memory_limit=512MiB; may be repeated
    #[arg(long = "mount-option", value_name = "KEY=VALUE")]
    pub mount_options: Vec<String>,
    /// Directory for the disk caches of volumes with the option cache_size
    /// [default: STATE_DIR/cache]
    #[arg(long, value_name = "DIR")]
    pub cache_dir: Option<PathBuf>,
    /// Endpoint that inline volumes are allowed to use, such as http://minio:9000; may be repeated
    /// [default: none]
    #[arg(long = "inline-endpoint", value_name = "URL")]
    pub inline_endpoints: Vec<String>,
    /// Upgrade all running mounts on this host to this driver's version; files stay open
    #[arg(long)]
    pub upgrade_mounts: bool,
}

impl DriverConfig {
    /// Reports whether the Node service is offered.
    pub const fn is_node(&self) -> bool {
        self.node || !self.controller
    }
}

/// Parses `unix://PATH`, `unix:PATH` or an absolute path.
fn parse_endpoint(text: &str) -> Result<PathBuf, &'static str> {
    let path = (text.strip_prefix("unix://"))
        .or_else(|| text.strip_prefix("unix:"))
        .or_else(|| text.starts_with('/').then_some(text));
    let path = path.filter(|path| !path.is_empty()).map(PathBuf::from);
    path.ok_or("expected a Unix socket, such as unix:///csi/csi.sock")
}
