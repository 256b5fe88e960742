//! Keys from the services of AWS, through aws-config.

use std::collections::HashMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aws_config::sts::AssumeRoleProvider;
use aws_config::{BehaviorVersion, SdkConfig};
use aws_credential_types::Credentials;
use aws_credential_types::provider::ProvideCredentials;
use aws_runtime::env_config::file::{EnvConfigFileKind, EnvConfigFiles};
use aws_smithy_runtime_api::box_error::BoxError;
use aws_smithy_runtime_api::client::http::{
    HttpConnector, HttpConnectorFuture, SharedHttpConnector, http_client_fn,
};
use aws_smithy_runtime_api::client::orchestrator::{HttpRequest, HttpResponse};
use aws_smithy_runtime_api::client::result::ConnectorError;
use aws_smithy_types::body::SdkBody;
use aws_types::os_shim_internal::{Env, Fs};
use bytes::Bytes;
use http::{Request, Response};
use object_store::aws::AwsCredential;
use quick_xml::escape::escape;
use serde_json::{Map, Value};

use super::identity::{AwsIdentity, new_key};
use crate::error::chain;
use crate::object::credentials::{
    CredentialError, Identity as _, Issued, TokenClient, parse_time, read_token,
};
use crate::object::s3::profile::{AwsSettings, variable_of};
use crate::object::xml;

/// The variables and the profile that the library sees. They describe one source, so that it cannot
/// fall back to another identity.
#[derive(Default, PartialEq)]
pub(in crate::object) struct SdkSettings {
    pub(super) variables: HashMap<String, String>,
    pub(super) profile: String,
    allows_imds_v1: bool,
}

impl SdkSettings {
    /// Returns the region and the addresses of services, without a source.
    pub(super) fn new(settings: &AwsSettings<'_>) -> Self {
        let mut sdk = Self::default();
        for name in ["sts", "sso", "sso_oidc"] {
            sdk.set(&format!("endpoint_url_{name}"), settings.endpoint(name));
        }
        // The library refuses these beside an address.
        if sdk.variables.is_empty() {
            sdk = sdk.with(settings, &["use_fips_endpoint", "use_dualstack_endpoint"]);
        }
        sdk.set("region", Some(settings.region()));
        sdk.set("ec2_metadata_disabled", Some("true"));
        sdk.allows_imds_v1 = !settings.flag("ec2_metadata_v1_disabled");
        sdk
    }

    /// Sets the variable for `key`, if there is a value.
    pub(super) fn set(&mut self, key: &str, value: Option<&str>) {
        let variable = value.map(|value| (variable_of(key), value.trim().to_owned()));
        self.variables.extend(variable);
    }

    /// Passes on `keys` from `settings`.
    pub(super) fn with(mut self, settings: &AwsSettings<'_>, keys: &[&str]) -> Self {
        keys.iter().for_each(|key| self.set(key, settings.get(key)));
        self
    }

    /// Configures the library, which sees only `files` and the file of a token.
    async fn load(
        &self,
        client: &TokenClient,
        mut files: Fs,
    ) -> Result<SdkConfig, CredentialError> {
        for (name, path) in &self.variables {
            // The library would send the end of the line with the token.
            if name.ends_with("_TOKEN_FILE") {
                let token = read_token(path).await?;
                files = Fs::from_slice(&[(path.as_str(), token.as_str())]);
            }
        }
        let connector = SharedHttpConnector::new(Connector {
            client: client.clone(),
            allows_imds_v1: self.allows_imds_v1,
        });
        let profile =
            EnvConfigFiles::builder().with_contents(EnvConfigFileKind::Config, &self.profile);
        let loader = aws_config::defaults(BehaviorVersion::latest())
            .env(Env::from(self.variables.clone()))
            .fs(files)
            .profile_files(profile.build())
            .http_client(http_client_fn(move |_, _| connector.clone()));
        Ok(Box::pin(loader.load()).await)
    }

    pub(super) async fn issue(&self, client: &TokenClient) -> Issued<AwsCredential> {
        self.issue_with(client, Fs::from_slice(&[])).await
    }

    /// As [`Self::issue`], with `files` for the library to read and write.
    pub(super) async fn issue_with(
        &self,
        client: &TokenClient,
        files: Fs,
    ) -> Issued<AwsCredential> {
        let provider = self.load(client, files).await?.credentials_provider();
        let provider = provider.ok_or_else(|| client.explain("aws-config has no provider"))?;
        provide(&provider, client).await
    }
}

/// A role that the keys of `base` may assume.
#[derive(PartialEq)]
pub(in crate::object) struct Role {
    pub(super) base: AwsIdentity,
    pub(super) sdk: SdkSettings,
    pub(super) arn: String,
    pub(super) session: String,
    pub(super) external_id: Option<String>,
    pub(super) seconds: Option<u32>,
}

impl Role {
    pub(super) async fn assume(&self, client: &TokenClient) -> Issued<AwsCredential> {
        let (key, _) = self.base.issue(client).await?;
        let base = Credentials::new(key.key_id, key.secret_key, key.token, None, "base");
        let config = self.sdk.load(client, Fs::from_slice(&[])).await?;
        let mut role = AssumeRoleProvider::builder(&self.arn).session_name(&self.session);
        if let Some(id) = &self.external_id {
            role = role.external_id(id);
        }
        if let Some(seconds) = self.seconds {
            role = role.session_length(Duration::from_secs(seconds.into()));
        }
        let role = Box::pin(role.configure(&config).build_from_provider(base)).await;
        provide(&role, client).await
    }
}

async fn provide(from: &dyn ProvideCredentials, client: &TokenClient) -> Issued<AwsCredential> {
    let key = from.provide_credentials().await;
    let key = key.map_err(|error| client.explain(chain(&error, str::to_owned).join(": ")))?;
    let (id, secret) = (key.access_key_id(), key.secret_access_key());
    let expiry = key.expiry().filter(|at| *at != UNIX_EPOCH + NEVER);
    Ok((new_key(id, secret, key.session_token()), expiry))
}

/// Writes a time in the only form that the library reads. `None` becomes [`NEVER`].
pub(super) fn time_text(time: Option<SystemTime>) -> String {
    let time = time.unwrap_or(UNIX_EPOCH + NEVER);
    humantime::format_rfc3339_seconds(time.clamp(UNIX_EPOCH, UNIX_EPOCH + NEVER)).to_string()
}

/// Sends the library's requests.
#[derive(Debug, Clone)]
struct Connector {
    client: TokenClient,
    allows_imds_v1: bool,
}

impl HttpConnector for Connector {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        let connector = self.clone();
        HttpConnectorFuture::new(async move {
            let sent = connector.send(request).await;
            sent.map_err(|error| ConnectorError::other(error, None))
        })
    }
}

impl Connector {
    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, BoxError> {
        let body = Bytes::copy_from_slice(request.body().bytes().unwrap_or_default());
        let mut request = request.try_into_http1x()?.map(|_| body.clone());
        if request.headers().contains_key(SESSION_TTL) {
            return Ok(self.start_session(request).await?.try_into()?);
        }
        // The failure of the renewal says more than the portal's refusal would.
        if request
            .headers()
            .get(SSO_TOKEN)
            .is_some_and(|token| token == EXPIRED_TOKEN)
        {
            return Err("the SSO login has expired".into());
        }
        let session = request.headers().get(SESSION_TOKEN);
        let is_v1 = session.is_some_and(|token| token.is_empty());
        if is_v1 {
            request.headers_mut().remove(SESSION_TOKEN);
        }
        let response = self.client.send(request).await?;
        if is_v1 && response.status() == 401 {
            let cause = "it demands a session token and gives none; containers need hop limit 2";
            return Err(self.client.fail(CredentialError::unavailable(cause)).into());
        }
        let mut response = response.map(|answer| {
            let mended = only_keys(&body, &answer).or_else(|| complete_keys(&answer));
            mended.unwrap_or(answer)
        });
        response.headers_mut().remove("content-length");
        Ok(response.map(SdkBody::from).try_into()?)
    }

    /// Asks instance metadata for a session token. The library knows only version 2 of that
    /// service; an empty token makes it use version 1, to which the command line falls back.
    async fn start_session(&self, request: Request<Bytes>) -> Result<Response<SdkBody>, BoxError> {
        let head = Response::builder().header(SESSION_TTL, &request.headers()[SESSION_TTL]);
        let token = match self.client.send(request).await {
            Ok(response) if response.status().is_success() => response.into_body(),
            _ if self.allows_imds_v1 && self.client.has_connected() => Bytes::new(),
            _ => return Err("no session token".into()),
        };
        Ok(head.body(SdkBody::from(token))?)
    }
}

/// Reduces an answer of STS to its keys. The library would refuse those of compatible services for
/// another envelope, for a user without an ARN, and as [`complete_keys`] says.
fn only_keys(request: &[u8], answer: &[u8]) -> Option<Bytes> {
    let (_, action) = url::form_urlencoded::parse(request).find(|(name, _)| name == "Action")?;
    let answer = std::str::from_utf8(answer).ok()?;
    let keys = xml::elements(answer, &["Credentials"]).next()?.content;
    let field = |tag| {
        let text = xml::text(keys, tag);
        let mut text: String = text
            .iter()
            .flat_map(|text| text.lines())
            .map(str::trim)
            .collect();
        if tag == "Expiration" {
            text = time_text(parse_time(&text));
        }
        (!text.is_empty() || tag == "SessionToken")
            .then(|| format!("<{tag}>{}</{tag}>", escape(&text)))
    };
    let tags = [
        "AccessKeyId",
        "SecretAccessKey",
        "SessionToken",
        "Expiration",
    ];
    let keys: String = tags.into_iter().map(field).collect::<Option<_>>()?;
    let result = format!("<{action}Result><Credentials>{keys}</Credentials></{action}Result>");
    Some(format!("<{action}Response>{result}</{action}Response>").into())
}

/// Completes the keys in an answer of a container's agent or of instance metadata. The library would
/// refuse them without a token, or without a time of expiry in UTC.
fn complete_keys(answer: &[u8]) -> Option<Bytes> {
    let keys: Map<String, Value> = serde_json::from_slice(answer).ok()?;
    let lower = |(name, value): (String, Value)| (name.to_ascii_lowercase(), value);
    let mut keys: Map<_, _> = keys.into_iter().map(lower).collect();
    keys.get("accesskeyid")?;
    let mut take = |names: [&str; 2]| {
        let values = names.map(|name| keys.remove(name));
        values
            .iter()
            .flatten()
            .find_map(Value::as_str)
            .unwrap_or_default()
            .to_owned()
    };
    let (token, expiry) = (
        take(["token", "sessiontoken"]),
        take(["expiration", "expiresat"]),
    );
    keys.insert("token".into(), token.into());
    keys.insert("expiration".into(), time_text(parse_time(&expiry)).into());
    Some(Value::Object(keys).to_string().into())
}

/// Stands for no expiry: the time from 1970 to the year 9999.
const NEVER: Duration = Duration::from_secs(253_370_764_800);

/// Stands for the token of an SSO login that has expired, and is never sent.
pub(super) const EXPIRED_TOKEN: &str = "expired";

const SSO_TOKEN: &str = "x-amz-sso_bearer_token";
const SESSION_TOKEN: &str = "x-aws-ec2-metadata-token";
const SESSION_TTL: &str = "x-aws-ec2-metadata-token-ttl-seconds";
