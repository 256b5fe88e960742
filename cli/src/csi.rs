//! The `millpond csi` command.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context as _;
use millpond_csi::{Driver, DriverConfig, Mounter, ServiceAccounts};
use millpond_process::admin::admin_address;
use millpond_process::logging::{self, LogArgs};
use millpond_process::{UsageError, announce_ready, shutdown};
use tokio::net::TcpListener;

use crate::kubernetes::{ApiAccounts, ApiServerArgs};

/// Serve mounts to Kubernetes as a CSI driver
///
/// The driver's name is csi.millpond.io. It mounts stores and directories of a cluster as static,
/// dynamic and inline volumes. Mounts keep running when the driver stops.
#[derive(Debug, clap::Args)]
#[command(after_long_help = EXAMPLES, subcommand_negates_reqs = true)]
pub(crate) struct CsiArgs {
    #[command(subcommand)]
    command: Option<CsiCommand>,
    #[command(flatten)]
    driver: DriverConfig,
    /// Address that serves /metrics for this host's volumes (HTTP), or none
    #[arg(long, value_name = "HOST:PORT|none", default_value = "none")]
    admin: String,
    /// Allow an --admin address that other hosts can reach, although it is not encrypted
    #[arg(long)]
    insecure_plaintext: bool,
    /// Let volumes with `identity: pod` use the cloud identity of their pod's service account
    ///
    /// The driver then reads service accounts from the API server. The CSIDriver object must have
    /// tokenRequests for the cloud.
    #[arg(long)]
    pod_identity: bool,
    #[command(flatten)]
    api: ApiServerArgs,
}

/// The processes beside the driver.
#[derive(Debug, clap::Subcommand)]
enum CsiCommand {
    /// Start mounts for a driver, so that they outlive the driver's container
    ///
    /// The mounts end with this process.
    #[command(after_help = MOUNTER_EXAMPLES)]
    Mounter {
        /// Unix socket to serve, which the driver names with --mounter
        #[arg(long, value_name = "SOCKET")]
        socket: PathBuf,
    },
}

const EXAMPLES: &str = "\
Examples:
  The controller, beside the provisioner and the resizer:
    millpond csi --controller --endpoint unix:///csi/csi.sock --coordinator coord:7000
  The driver of a host, beside the registrar:
    millpond csi --node --endpoint unix:///csi/csi.sock --node-id gpu-17 \\
        --coordinator coord:7000 --mounter /var/lib/millpond/csi/mounter.sock";

const MOUNTER_EXAMPLES: &str = "\
Examples:
  millpond csi mounter --socket /var/lib/millpond/csi/mounter.sock";

/// Runs the driver or the mounter until a signal comes.
pub(crate) async fn run(args: CsiArgs, log: &LogArgs) -> anyhow::Result<()> {
    logging::init(&log.config())?;
    let stop = shutdown::token();
    if let Some(CsiCommand::Mounter { socket }) = &args.command {
        let mounter = Mounter::start(socket)?;
        announce_ready(&[("socket", socket.display().to_string())]);
        mounter.run(stop).await;
        return Ok(());
    }
    let config = args.driver;
    let admin = admin_address(&args.admin, args.insecure_plaintext)
        .map_err(UsageError::in_flag("admin"))?;
    if admin.is_some() && !config.is_node() {
        return Err(
            UsageError::new("--admin serves the metrics of mounts, so it needs --node").into(),
        );
    }
    let accounts: Option<Arc<dyn ServiceAccounts>> = match args.pod_identity {
        true => Some(Arc::new(ApiAccounts::new(args.api)?)),
        false => None,
    };
    let driver = Driver::start(&config, accounts)?;
    let mut metrics = None;
    if let Some(addr) = admin {
        let listener = TcpListener::bind(addr).await;
        metrics = Some(listener.with_context(|| format!("cannot listen on {addr}"))?);
    }
    let socket = config.endpoint.unwrap_or_default();
    announce_ready(&[("endpoint", format!("unix://{}", socket.display()))]);
    driver.run(metrics, stop).await
}
