//! The `millpond gateway` command.

use std::net::{SocketAddr, ToSocketAddrs as _};
use std::path::PathBuf;
use std::sync::Arc;

use millpond_client::{ClientConfig, FileSystem};
use millpond_gateway::{
    AccessKeys, Bucket, Buckets, CertificateFiles, GatewayOptions, GatewayServer, WebOptions,
};
use millpond_process::logging::LogArgs;
use millpond_process::{
    AdminServer, Readiness, Size, UsageError, admin_address, announce_ready, default_data_dir,
    shared_registry, shutdown, telemetry,
};
use millpond_proto::error::error_chain;
use tokio_util::sync::CancellationToken;

use crate::connect::ClusterArgs;
use crate::mount::{self, client_error};

/// Serve the files of a cluster over S3, gRPC and HTTP
///
/// Such programs read through the cache when their endpoint is this address. Each mount of the cluster is a bucket: the
/// mount at /data/train is called data-train. The same address serves the gRPC object API and /v1/files/PATH.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "Examples:
  For programs on this host:
    millpond gateway
  One directory as a bucket, for other hosts:
    millpond token create --role s3 --mount /data/models --read-only
    millpond gateway --listen 10.0.0.3:9000 --bucket models=/data/models \\
        --tls-certificate gateway.pem --tls-key gateway.key
  Then, with the AWS CLI:
    aws --endpoint-url http://127.0.0.1:9000 --no-sign-request s3 ls")]
pub(crate) struct GatewayArgs {
    /// Address to listen on
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:9000")]
    listen: String,
    /// Directory of the namespace to serve as the bucket NAME; may be repeated [default: all mounts]
    #[arg(long = "bucket", value_name = "NAME=/PATH")]
    buckets: Vec<Bucket>,
    /// File with further access keys, which may do everything, one ACCESS_KEY:SECRET_KEY a line
    ///
    /// It is read again when it changes. Keys from `millpond token create --role s3` need no file. The
    /// variable MILLPOND_GATEWAY_KEYS can have the same lines.
    #[arg(long, value_name = "FILE")]
    keys: Option<PathBuf>,
    /// Access keys from the environment
    #[arg(
        long,
        hide = true,
        env = "MILLPOND_GATEWAY_KEYS",
        hide_env_values = true
    )]
    keys_of_environment: Option<String>,
    /// File with the certificate of the gateway in PEM, for HTTPS
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_certificate: Option<PathBuf>,
    /// File with the private key of --tls-certificate
    #[arg(long, value_name = "FILE", requires = "tls_certificate")]
    tls_key: Option<PathBuf>,
    /// Let --listen and --admin use plain HTTP where other hosts reach it
    #[arg(long)]
    insecure_plaintext: bool,
    /// Host name whose subdomains are buckets, as in data.s3.example.com; may be repeated [default: localhost]
    #[arg(long = "domain", value_name = "NAME")]
    domains: Vec<String>,
    /// Origin whose web pages may send requests, as SCHEME://HOST, or *; may be repeated [default: none]
    #[arg(long = "cors-origin", value_name = "ORIGIN")]
    cors_origins: Vec<String>,
    /// Refuse every change
    #[arg(long)]
    read_only: bool,
    /// Hold no store credentials: cache nodes access the stores for this gateway
    #[arg(long)]
    nodes_only: bool,
    #[command(flatten)]
    label: crate::label::LabelArgs,
    /// Memory limit of the gateway [default: 1/8 of the host's memory, 64MiB to 1GiB]
    #[arg(long, value_name = "SIZE")]
    memory_limit: Option<Size>,
    /// Directory for a disk cache [default: none]
    #[arg(long, value_name = "DIR")]
    cache_dir: Option<PathBuf>,
    /// Size limit of --cache-dir
    #[arg(long, value_name = "SIZE", default_value = "10GiB")]
    cache_size: Size,
    /// Directory for objects that are uploaded, until they are complete [default: staging in the state directory]
    #[arg(long, value_name = "DIR")]
    staging_dir: Option<PathBuf>,
    /// Size limit of --staging-dir
    #[arg(long, value_name = "SIZE", default_value = "16GiB")]
    staging_size: Size,
    /// Directory for the certificate and the last view of the cluster [default: one per address]
    ///
    /// The default is below /var/lib/millpond/gateway for root, else below ~/.local/share/millpond/gateway.
    #[arg(long, value_name = "DIR")]
    state_dir: Option<PathBuf>,
    /// Address for metrics and health checks (HTTP), or none
    ///
    /// Serves /metrics, /healthz and /readyz.
    #[arg(long, value_name = "HOST:PORT|none", default_value = "none")]
    admin: String,
    /// URL of an OpenTelemetry collector for traces and metrics [default: none]
    ///
    /// Port 4317 means gRPC and any other HTTP, unless OTEL_EXPORTER_OTLP_PROTOCOL is set. `env` takes the URL from
    /// OTEL_EXPORTER_OTLP_ENDPOINT.
    #[arg(long, value_name = "URL", env = "MILLPOND_OTLP_ENDPOINT")]
    otlp_endpoint: Option<String>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Runs `millpond gateway` until a signal stops it. Requests in progress end first.
pub(crate) async fn run(args: GatewayArgs, log: &LogArgs) -> anyhow::Result<()> {
    telemetry::init(
        &log.config(),
        "millpond-gateway",
        args.otlp_endpoint.as_deref(),
    )?;
    let options = args.options()?;
    let web = WebOptions::new(&args.domains, &args.cors_origins).map_err(usage_error)?;
    let client = args.client()?;
    let admin = admin_address(&args.admin, args.insecure_plaintext)
        .map_err(|why| UsageError(format!("--admin {why}")))?;
    let stop = shutdown::token();
    let registry = shared_registry();
    telemetry::export_metrics(&registry);
    let readiness = Readiness::new("joining the cluster");
    let admin = match admin {
        Some(addr) => {
            let registry = Arc::clone(&registry);
            Some(AdminServer::start(addr, registry, readiness.clone()).await?)
        }
        None => None,
    };
    let coordinators = client.coordinators.join(", ");
    let fs = tokio::select! {
        fs = FileSystem::connect(client, &registry) => fs.map_err(|error| {
            client_error(error, format!("cannot join the cluster of {coordinators}"))
        })?,
        () = stop.cancelled() => anyhow::bail!("interrupted before the gateway was ready"),
    };
    let collector = mount::MemoryCollector(fs.clone());
    registry.lock().register_collector(Box::new(collector));
    let admin_addr = admin.as_ref().map(AdminServer::addr);
    let served = serve(&fs, options, web, &readiness, admin_addr, &stop).await;
    fs.shutdown().await;
    if let Some(admin) = admin {
        admin.shutdown().await;
    }
    served
}

/// Serves the files of `fs` until `stop` is cancelled, and ends the requests in progress.
async fn serve(
    fs: &FileSystem,
    options: GatewayOptions,
    web: WebOptions,
    readiness: &Readiness,
    admin: Option<SocketAddr>,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    for (name, path) in options.buckets.named() {
        let attr = fs.stat(path.as_str()).await;
        let attr = attr.map_err(|error| client_error(error, format!("bucket {name}")))?;
        if !attr.is_dir() {
            return Err(UsageError(format!("bucket {name}: {path} is not a directory")).into());
        }
    }
    let server = GatewayServer::start_with(fs.clone(), options, web).await?;
    readiness.set_ready();
    let admin = admin.map_or_else(|| "none".to_owned(), |admin| admin.to_string());
    announce_ready(&[("listen", server.addr().to_string()), ("admin", admin)]);
    tokio::select! {
        () = stop.cancelled() => {}
        () = mount::shrink_under_pressure(fs) => {}
    }
    readiness.set_not_ready("shutting down");
    server.shutdown().await;
    Ok(())
}

impl GatewayArgs {
    /// Returns the settings of the server, as far as they can be checked without the cluster.
    fn options(&self) -> Result<GatewayOptions, UsageError> {
        let keys = match (&self.keys, &self.keys_of_environment) {
            (Some(file), _) => Some(AccessKeys::read(file)),
            (None, Some(text)) => Some(AccessKeys::parse(text)),
            (None, None) => None,
        };
        let certificate = self.tls_certificate.clone().zip(self.tls_key.clone());
        let options = GatewayOptions {
            listen: self.address()?,
            buckets: Buckets::new(self.buckets.iter().cloned()).map_err(usage_error)?,
            keys: keys.transpose().map_err(usage_error)?,
            certificate: certificate
                .map(|(certificate, key)| CertificateFiles { certificate, key }),
            insecure_plaintext: self.insecure_plaintext,
            staging_dir: self
                .staging_dir
                .clone()
                .unwrap_or_else(|| self.state_dir().join("staging")),
        };
        options.check().map_err(usage_error)?;
        Ok(options)
    }

    /// Returns the address of `--listen`.
    fn address(&self) -> Result<SocketAddr, UsageError> {
        let found = self.listen.to_socket_addrs().ok();
        found.and_then(|mut all| all.next()).ok_or_else(|| {
            UsageError(format!(
                "--listen {:?} is not an address: write HOST:PORT like 127.0.0.1:9000",
                self.listen
            ))
        })
    }

    /// Returns the state directory. By default, each address has its own, so that gateways do not share a certificate.
    fn state_dir(&self) -> PathBuf {
        let default = || default_data_dir("gateway").join(self.listen.replace([':', '/'], "-"));
        self.state_dir.clone().unwrap_or_else(default)
    }

    /// Returns the settings of the client library.
    fn client(&self) -> Result<ClientConfig, UsageError> {
        let limit = self.memory_limit.unwrap_or_else(mount::default_limit);
        let config = ClientConfig {
            coordinators: self.cluster.coordinator.clone(),
            token_file: self.cluster.token_file.clone(),
            state_dir: self.state_dir(),
            memory: mount::data_limit(limit)?,
            disk: self
                .cache_dir
                .clone()
                .map(|dir| (dir, self.cache_size.bytes())),
            nodes_only: self.nodes_only,
            label: self.label.joined().unwrap_or_default(),
            read_only: self.read_only,
            staging_size: self.staging_size.bytes(),
            ..ClientConfig::default()
        };
        config.validate().map_err(usage_error)?;
        Ok(config)
    }
}

/// Makes an error in the settings one of the user.
fn usage_error(error: impl std::error::Error) -> UsageError {
    UsageError(error_chain(&error))
}
