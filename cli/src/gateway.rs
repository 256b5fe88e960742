//! The `millpond gateway` command.

mod settings;

use std::io::Write as _;
use std::path::PathBuf;
use std::sync::Arc;

use millpond_client::{ClientConfig, FileSystem};
use millpond_gateway::{Buckets, GatewayServer};
use millpond_process::logging::LogArgs;
use millpond_process::ready::address_or_none;
use millpond_process::{
    AdminServer, Readiness, SharedRegistry, Size, UsageError, announce_ready, config,
    shared_registry, shutdown, telemetry,
};
use millpond_proto::ErrorKind;
use millpond_proto::sizing::Limits;

use self::settings::{GatewayFlags, GatewaySection, GatewaySettings};
use crate::mount::{self, client_error};
use crate::options::parse_option;

/// Serve the files of a cluster or a store over S3, gRPC and HTTP
///
/// Point an S3 client at the gateway's address, and it reads through the cache. Each cluster mount
/// is a bucket: the one at /data/train is called data-train. The same address serves the gRPC
/// object API, and files over HTTP at /v1/files/PATH.
///
/// A gateway can also cache the Hugging Face Hub. Give it hf:// as URI, or add hf:// to the cluster
/// with `millpond mounts add`. Then set HF_ENDPOINT to the gateway's URL followed by /v1/hub.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  An S3 server on a directory, without a cluster:
    millpond gateway file:///srv/s3
  A cache of the Hugging Face Hub, for HF_ENDPOINT=http://127.0.0.1:9000/v1/hub:
    millpond gateway hf:// --cache-dir /var/cache/millpond
  The cluster, for programs on this host:
    millpond gateway
  One directory as a bucket, for other hosts:
    millpond token create --role s3 --mount /data/models --read-only
    millpond gateway --listen 10.0.0.3:9000 --bucket models=/data/models \\
        --tls-certificate gateway.pem --tls-key gateway.key
  Then, with the AWS CLI:
    aws --endpoint-url http://127.0.0.1:9000 --no-sign-request s3 ls")]
pub(crate) struct GatewayArgs {
    #[command(flatten)]
    flags: GatewayFlags,
    /// Option of the store at URI, such as region=eu-central-1; may be repeated
    #[arg(long = "option", value_name = "KEY=VALUE", value_parser = parse_option)]
    options: Vec<(String, String)>,
    #[command(flatten)]
    label: crate::label::LabelArgs,
    /// Access keys from the environment
    #[arg(
        long,
        hide = true,
        env = "MILLPOND_GATEWAY_KEYS",
        hide_env_values = true
    )]
    keys_of_environment: Option<String>,
    /// TOML file with a `[gateway]` section; flags override it
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Print the settings as TOML, and exit
    #[arg(long)]
    print_config: bool,
    /// URL of an OpenTelemetry collector for traces and metrics [default: none]
    ///
    /// Millpond uses gRPC for port 4317, and HTTP for any other port. Set
    /// OTEL_EXPORTER_OTLP_PROTOCOL to choose the protocol yourself. The value `env` takes the URL
    /// from OTEL_EXPORTER_OTLP_ENDPOINT.
    #[arg(long, value_name = "URL", env = "MILLPOND_OTLP_ENDPOINT")]
    otlp_endpoint: Option<String>,
}

impl GatewayArgs {
    /// Returns the memory limit, if the settings can be read ahead of the command.
    pub(crate) fn memory_limit(&self, log: &LogArgs) -> Option<Size> {
        let settings = config::peek(self.config.as_deref(), || GatewaySettings::load(self, log))?;
        Some(settings.gateway.memory_limit)
    }
}

/// Runs `millpond gateway` until a signal stops it. Requests in progress end first.
pub(crate) async fn run(args: GatewayArgs, log: &LogArgs) -> anyhow::Result<()> {
    let settings = GatewaySettings::load(&args, log)?;
    if args.print_config {
        let mut text = config::to_toml(&settings)?;
        if let Ok(client) = settings.gateway.client() {
            text += &Limits::for_memory(client.memory).describe_client();
        }
        return Ok(std::io::stdout().write_all(text.as_bytes())?);
    }
    telemetry::init(
        &settings.log,
        "millpond-gateway",
        settings.otlp_endpoint.as_deref(),
    )?;
    let gateway = &settings.gateway;
    let options = gateway.server(args.keys_of_environment.as_deref())?;
    let client = gateway.client()?;
    let admin = gateway.admin()?;
    let stop = shutdown::token();
    let registry = shared_registry();
    telemetry::export_metrics(&registry);
    let readiness = Readiness::new("opening the cluster or store");
    let admin = match admin {
        Some(addr) => {
            let registry = Arc::clone(&registry);
            Some(AdminServer::start(addr, registry, readiness.clone(), Default::default()).await?)
        }
        None => None,
    };
    let fs = tokio::select! {
        fs = open(gateway, client, &registry) => fs?,
        () = stop.cancelled() => anyhow::bail!("interrupted before the gateway was ready"),
    };
    let collector = mount::MemoryCollector(fs.clone());
    registry.lock().register_collector(Box::new(collector));
    let serve = async {
        check_buckets(&fs, &options.buckets).await?;
        let server = GatewayServer::start(fs.clone(), options, registry).await?;
        readiness.set_ready();
        let admin = address_or_none(admin.as_ref().map(AdminServer::addr));
        announce_ready(&[("listen", server.addr().to_string()), ("admin", admin)]);
        stop.run_until_cancelled(mount::shrink_under_pressure(&fs))
            .await;
        readiness.set_not_ready("shutting down");
        server.shutdown().await;
        Ok(())
    };
    let served = serve.await;
    fs.shutdown().await;
    if let Some(admin) = admin {
        admin.shutdown().await;
    }
    served
}

/// Opens the store of the settings, or else joins the cluster.
async fn open(
    gateway: &GatewaySection,
    client: ClientConfig,
    registry: &SharedRegistry,
) -> anyhow::Result<FileSystem> {
    let (failure, opening) = match &gateway.uri {
        Some(uri) => (
            "cannot serve the store".to_owned(),
            FileSystem::standalone(uri, gateway.options.clone(), client, registry),
        ),
        None => (
            format!(
                "cannot join the cluster of {}",
                client.coordinators.join(", ")
            ),
            FileSystem::connect(client, registry),
        ),
    };
    opening.await.map_err(|error| client_error(error, failure))
}

/// Checks that the paths of `buckets` are directories. That of `--buckets-in` may come with its first bucket.
async fn check_buckets(fs: &FileSystem, buckets: &Buckets) -> anyhow::Result<()> {
    let named = buckets
        .named()
        .map(|(name, path)| (format!("bucket {name}"), path.as_str(), false));
    let parent = buckets.parent().map(|path| {
        (
            "--buckets-in".to_owned(),
            path,
            fs.view().mounts.resolve(path).is_some(),
        )
    });
    for (setting, path, may_be_missing) in named.chain(parent) {
        match fs.stat(path).await {
            Ok(attr) if attr.is_dir() => {}
            Ok(_) => return Err(UsageError(format!("{setting}: {path} is not a directory")).into()),
            Err(error) if may_be_missing && error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(client_error(error, setting)),
        }
    }
    Ok(())
}
