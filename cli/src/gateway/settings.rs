//! The settings of `millpond gateway`: defaults, overridden by a file, the environment and the flags.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::path::PathBuf;

use millpond_client::ClientConfig;
use millpond_fuse::settings::default_memory_limit;
use millpond_gateway::{AccessKeys, Bucket, Buckets, CertificateFiles, GatewayOptions, WebOptions};
use millpond_process::config;
use millpond_process::logging::{LogArgs, LogConfig};
use millpond_process::{Size, UsageError, admin_address, default_data_dir};
use millpond_proto::MountPath;
use millpond_proto::error::error_chain;
use serde::{Deserialize, Serialize};

use super::GatewayArgs;
use crate::mount;
use crate::options::option_map;

millpond_process::settings! {
    /// The flags that set the key of the same name in `[gateway]`.
    pub(super) struct GatewayFlags;
    /// The section `[gateway]`.
    pub(super) struct GatewaySection;

    /// Store to serve without a cluster: file:///dir, s3://bucket/prefix, hf://, memory://, …
    /// [default: the cluster's mounts]
    ///
    /// Each top-level directory of the store is a bucket. hf:// is the Hugging Face Hub, which is
    /// served at /v1/hub.
    #[arg(value_name = "URI")]
    uri: Option<String> => Option<String> = None,
    /// Address to listen on [default: 127.0.0.1:9000]
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<String> => String = "127.0.0.1:9000".to_owned(),
    /// Serve this cluster directory as the bucket NAME; may be repeated
    /// [default: all cluster mounts]
    #[arg(long = "bucket", value_name = "NAME=/PATH")]
    buckets: Vec<String> => Vec<String> = Vec::new(),
    /// Directory whose subdirectories are buckets, which clients may create and delete [default: / with a URI, else none]
    #[arg(long, value_name = "/PATH")]
    buckets_in: Option<String> => Option<String> = None,
    /// File with additional access keys: one ACCESS_KEY:SECRET_KEY per line, optionally followed by
    /// its restrictions
    ///
    /// The gateway reads the file again when it changes. You can also put the same lines into the
    /// variable MILLPOND_GATEWAY_KEYS. Keys from `millpond token create --role s3` need no file.
    #[arg(long, value_name = "FILE")]
    keys: Option<PathBuf> => Option<PathBuf> = None,
    /// File with the certificate of the gateway in PEM, for HTTPS
    #[arg(long, value_name = "FILE")]
    tls_certificate: Option<PathBuf> => Option<PathBuf> = None,
    /// File with the private key of --tls-certificate
    #[arg(long, value_name = "FILE")]
    tls_key: Option<PathBuf> => Option<PathBuf> = None,
    /// Allow plain HTTP on --listen and --admin addresses that other hosts can reach
    #[arg(long)]
    insecure_plaintext: bool => bool = false,
    /// Domain for virtual-hosted-style requests, in which data.NAME means the bucket data; may be
    /// repeated [default: localhost]
    #[arg(long = "domain", value_name = "NAME")]
    domains: Vec<String> => Vec<String> = Vec::new(),
    /// Origin whose web pages may send requests (CORS), as SCHEME://HOST or *; may be repeated
    /// [default: none]
    #[arg(long = "cors-origin", value_name = "ORIGIN")]
    cors_origins: Vec<String> => Vec<String> = Vec::new(),
    /// Refuse every change
    #[arg(long)]
    read_only: bool => bool = false,
    /// Access the stores only through the cache nodes, so that this gateway needs no store
    /// credentials
    #[arg(long)]
    nodes_only: bool => bool = false,
    /// Protocol for cache nodes on other hosts: auto, quic or tcp [default: auto]
    #[arg(long, value_name = "auto|quic|tcp")]
    transport: Option<String> => String = "auto".to_owned(),
    /// Memory limit of the gateway [default: 1/8 of the host's memory, less on large hosts]
    ///
    /// The default stops at 4GiB, until 1/64 of the host's memory is more than that.
    #[arg(long, value_name = "SIZE")]
    memory_limit: Option<Size> => Size = default_memory_limit(),
    /// Directory for a disk cache [default: none]
    #[arg(long, value_name = "DIR")]
    cache_dir: Option<PathBuf> => Option<PathBuf> = None,
    /// Size limit of --cache-dir [default: 10GiB]
    #[arg(long, value_name = "SIZE")]
    cache_size: Option<Size> => Size = Size::gib(10),
    /// Directory that holds uploads until they are complete [default: STATE_DIR/staging]
    #[arg(long, value_name = "DIR")]
    staging_dir: Option<PathBuf> => Option<PathBuf> = None,
    /// Size limit of --staging-dir [default: 16GiB]
    #[arg(long, value_name = "SIZE")]
    staging_size: Option<Size> => Size = Size::gib(16),
    /// Directory for the gateway's certificate and its copy of the cluster's state
    /// [default: one per --listen address]
    ///
    /// The default is below /var/lib/millpond/gateway for root, else below
    /// ~/.local/share/millpond/gateway.
    #[arg(long, value_name = "DIR")]
    state_dir: Option<PathBuf> => Option<PathBuf> = None,
    /// Address for metrics and health checks (HTTP), or none [default: none]
    ///
    /// Serves /metrics, /healthz and /readyz.
    #[arg(long, value_name = "HOST:PORT|none")]
    admin: Option<String> => String = "none".to_owned(),
    /// Coordinators of the cluster [default: 127.0.0.1:7000]
    #[arg(
        long = "coordinator",
        value_name = "HOST:PORT,…",
        env = "MILLPOND_COORDINATOR",
        value_delimiter = ','
    )]
    coordinators: Vec<String> => Vec<String> = vec!["127.0.0.1:7000".to_owned()],
    /// File with a client token, needed if the coordinators are on other hosts
    #[arg(long, value_name = "FILE", env = "MILLPOND_TOKEN_FILE")]
    token_file: Option<PathBuf> => Option<PathBuf> = None,
    ;
    options: BTreeMap<String, String> = BTreeMap::new(),
    label: String = String::new(),
}

/// All settings, as they are written in a file.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct GatewaySettings {
    pub(super) otlp_endpoint: Option<String>,
    pub(super) gateway: GatewaySection,
    pub(super) log: LogConfig,
}

impl GatewaySettings {
    /// Reads the settings from all layers.
    pub(super) fn load(args: &GatewayArgs, log: &LogArgs) -> anyhow::Result<Self> {
        let flags = serde_json::json!({ "otlp_endpoint": args.otlp_endpoint, "gateway": serde_json::to_value(&args.flags)?, "log": log });
        let mut settings: Self = config::load(args.config.as_deref(), &flags)?;
        settings
            .gateway
            .options
            .extend(option_map(args.options.clone())?);
        if let Some(label) = args.label.joined() {
            settings.gateway.label = label;
        }
        Ok(settings)
    }
}

impl GatewaySection {
    /// Returns the settings of the server, as far as they can be checked without the cluster.
    pub(super) fn server(
        &self,
        keys_of_environment: Option<&str>,
    ) -> Result<GatewayOptions, UsageError> {
        let keys = match (&self.keys, keys_of_environment) {
            (Some(file), _) => Some(AccessKeys::read(file)),
            (None, Some(text)) => Some(AccessKeys::parse(text)),
            (None, None) => None,
        };
        if self.tls_certificate.is_some() != self.tls_key.is_some() {
            return Err(UsageError::new(
                "--tls-certificate and --tls-key need each other",
            ));
        }
        let certificate = self.tls_certificate.clone().zip(self.tls_key.clone());
        let options = GatewayOptions {
            listen: self.address()?,
            buckets: self.buckets()?,
            keys: keys.transpose()?,
            certificate: certificate
                .map(|(certificate, key)| CertificateFiles { certificate, key }),
            insecure_plaintext: self.insecure_plaintext,
            staging_dir: self
                .staging_dir
                .clone()
                .unwrap_or_else(|| self.state_dir().join("staging")),
            web: WebOptions::new(&self.domains, &self.cors_origins)?,
        };
        options.check()?;
        Ok(options)
    }

    pub(super) fn admin(&self) -> Result<Option<SocketAddr>, UsageError> {
        admin_address(&self.admin, self.insecure_plaintext).map_err(UsageError::in_flag("admin"))
    }

    fn buckets(&self) -> Result<Buckets, UsageError> {
        let named: Result<Vec<Bucket>, _> = self.buckets.iter().map(|text| text.parse()).collect();
        let buckets = named.and_then(Buckets::new).map_err(usage_error)?;
        let whole_store = (self.uri.is_some() && self.buckets.is_empty()).then_some("/");
        match self
            .buckets_in
            .as_deref()
            .or(whole_store)
            .map(MountPath::parse)
        {
            Some(Ok(parent)) => Ok(buckets.with_parent(parent)),
            Some(Err(error)) => Err(UsageError(format!("--buckets-in: {error}"))),
            None => Ok(buckets),
        }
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
    pub(super) fn client(&self) -> Result<ClientConfig, UsageError> {
        let coordinators = match self.uri {
            Some(_) if self.nodes_only => {
                return Err(UsageError::new(
                    "--nodes-only needs a cluster: leave out the flag or the URI",
                ));
            }
            Some(_) => Vec::new(),
            None if self.options.is_empty() => self.coordinators.clone(),
            None => {
                return Err(UsageError::new(
                    "--option needs the URI of a store; in a cluster, use `millpond mounts update`",
                ));
            }
        };
        // Unlike a mount, a gateway also caches headers and listings of keys, each with as many bytes as attributes.
        let data = mount::data_limit(self.memory_limit)?;
        let metadata_memory = (data / 16).clamp(1 << 20, ClientConfig::default().metadata_memory);
        let config = ClientConfig {
            coordinators,
            token_file: self.token_file.clone(),
            state_dir: self.state_dir(),
            // Only the names grow beyond the default.
            metadata_memory: match metadata_memory < ClientConfig::default().metadata_memory {
                true => metadata_memory,
                false => mount::names_limit(self.memory_limit),
            },
            disk: self
                .cache_dir
                .clone()
                .map(|dir| (dir, self.cache_size.bytes())),
            nodes_only: self.nodes_only,
            transport: (self.transport.parse()).map_err(UsageError::in_flag("transport"))?,
            label: self.label.clone(),
            read_only: self.read_only,
            staging_size: self.staging_size.bytes(),
            ..ClientConfig::for_memory((data - 2 * metadata_memory).max(ClientConfig::MIN_MEMORY))
        };
        config.validate().map_err(usage_error)?;
        Ok(config)
    }
}

/// Makes an error in the settings one of the user.
fn usage_error(error: impl std::error::Error) -> UsageError {
    UsageError(error_chain(&error))
}
