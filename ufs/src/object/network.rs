//! The settings that the clients of all stores over the network share.

use std::convert::identity;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use object_store::client::{HttpClient, HttpConnector};
use object_store::{BackoffConfig, ClientConfigKey, ClientOptions, RetryConfig};
use reqwest::header::{HeaderMap, HeaderValue};

use crate::environment::{Environment, parse_env_file};
use crate::error::{UfsError, chain};
use crate::idle_sockets::IDLE;
use crate::layer::RequestLimiter;
use crate::object::call_log::LoggingConnector;
use crate::object::trusted_roots::TrustedRoots;
use crate::options::{OptionSet, RetryPolicy};

/// A valid `endpoint` option: scheme, host, port and perhaps a base path, without a slash at the
/// end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Endpoint(url::Url);

impl Endpoint {
    /// Parses the endpoint `text`.
    pub(crate) fn parse(options: &OptionSet<'_>, text: &str) -> Result<Self, UfsError> {
        let wrong = |cause: &str| options.invalid("endpoint", cause);
        let url = url::Url::parse(text)
            .map_err(|error| wrong(&format!("not a URL such as http://host:9000: {error}")))?;
        if !matches!(url.scheme(), "http" | "https") || url.host().is_none() {
            return Err(wrong("not an http:// or https:// URL"));
        }
        if !url.username().is_empty() || url.password().is_some() {
            return Err(wrong(
                "credentials do not belong in it; give them as options",
            ));
        }
        if url.query().is_some() || url.fragment().is_some() {
            return Err(wrong("it must not have a query or fragment"));
        }
        Ok(Self(url))
    }

    /// Returns the endpoint as a URL.
    pub(crate) fn text(&self) -> &str {
        self.0.as_str().trim_end_matches('/')
    }

    pub(crate) fn host(&self) -> &str {
        self.0.host_str().unwrap_or_default()
    }

    /// Reports whether the endpoint is used without TLS.
    pub(crate) fn is_plain(&self) -> bool {
        self.0.scheme() == "http"
    }

    /// Returns the endpoint with `bucket` as the first part of the host name.
    pub(crate) fn with_bucket_host(&self, bucket: &str) -> Option<Self> {
        let mut url = self.0.clone();
        let host = format!("{bucket}.{}", url.host_str()?);
        url.set_host(Some(&host)).ok()?;
        Some(Self(url))
    }
}

/// Installs the cryptography of TLS, unless the process has done so. Tests and tools may not have.
pub(crate) fn install_crypto() {
    // An error means that the process has installed one before.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
}

/// Returns the settings of the HTTP client.
pub(crate) fn client_options(
    options: &OptionSet<'_>,
    policy: RetryPolicy,
    endpoint: Option<&Endpoint>,
) -> Result<ClientOptions, UfsError> {
    let allow_http = options.flag("allow_http", endpoint.is_some_and(Endpoint::is_plain))?;
    if let Some(endpoint) = endpoint
        && endpoint.is_plain()
        && !allow_http
    {
        return Err(options.invalid(
            "allow_http",
            format_args!("false, but the endpoint {} is plain HTTP", endpoint.text()),
        ));
    }
    let mut payer = HeaderMap::new();
    if options.flag("request_payer", false)?
        && CredentialMode::from_options(options)? == CredentialMode::Anonymous
    {
        // The signer adds this header to signed requests.
        payer.insert("x-amz-request-payer", HeaderValue::from_static("requester"));
    }
    if let Some(project) = options.text("user_project") {
        let project = HeaderValue::from_str(project)
            .map_err(|_| options.invalid("user_project", "not the name of a project"))?;
        payer.insert("x-goog-user-project", project);
    }
    // There is no time limit for a whole request: a long read may go on as long as data comes.
    Ok(ClientOptions::new()
        .with_default_headers(payer)
        .with_allow_http(allow_http)
        .with_timeout_disabled()
        .with_connect_timeout(policy.connect)
        .with_read_timeout(policy.max_silence())
        .with_pool_idle_timeout(IDLE)
        .with_config(
            ClientConfigKey::UserAgent,
            concat!("millpond/", env!("CARGO_PKG_VERSION")),
        ))
}

/// Creates the HTTP client for requests that change a store.
///
/// `settings` are those of [`client_options`].
// The store may be silent for longer while it receives or copies data.
pub(crate) fn writing_client(
    options: &OptionSet<'_>,
    settings: ClientOptions,
    policy: RetryPolicy,
    limiter: &Arc<RequestLimiter>,
    roots: &TrustedRoots,
) -> Result<HttpClient, UfsError> {
    let settings = settings.with_read_timeout(policy.timeout * SILENT_WRITES);
    let client = LoggingConnector::new(limiter, roots, identity).connect(&settings);
    client.map_err(|error| options.invalid("endpoint", chain(&error, str::to_owned).join(": ")))
}

/// Returns the rules by which the store's client retries requests.
pub(crate) fn retry_config(policy: RetryPolicy) -> RetryConfig {
    RetryConfig {
        backoff: BackoffConfig {
            init_backoff: Duration::from_millis(100),
            max_backoff: Duration::from_secs(2),
            base: 2.0,
        },
        max_retries: policy.max_retries,
        retry_timeout: policy.read_retry_time(),
    }
}

/// Returns the variables of the process, overridden by those of the mount's `.env` file.
pub(crate) fn mount_environment(
    options: &OptionSet<'_>,
    process: &Environment,
) -> Result<Environment, UfsError> {
    let process = process.with_mounted_variables();
    let Some(path) = options.text("env_file") else {
        return Ok(process);
    };
    let wrong = |cause: String| options.invalid("env_file", cause);
    let text = millpond_proto::text::read(Path::new(path))
        .map_err(|error| wrong(format!("cannot read {path}: {error}")))?;
    let variables = parse_env_file(&text)
        .map_err(|line| wrong(format!("line {line} of {path} is not NAME=value")))?;
    Ok(process.with_variables(variables))
}

millpond_proto::named_enum! {
    /// The values of the option `credentials`.
    #[derive(Default)]
    pub(crate) enum CredentialMode {
        #[default]
        Auto = "auto",
        Static = "static",
        Env = "env",
        Profile = "profile",
        Instance = "instance",
        Anonymous = "anonymous",
    }
}

impl CredentialMode {
    /// Reads the option `credentials`.
    pub(crate) fn from_options(options: &OptionSet<'_>) -> Result<Self, UfsError> {
        let expected = "one of auto, static, env, profile, instance, anonymous";
        let values = Self::ALL.map(|mode| (mode.name(), mode));
        options.choice("credentials", expected, &values)
    }
}

/// Longest silence of a store during a change, as a multiple of the timeout: five minutes by
/// default.
const SILENT_WRITES: u32 = 30;
