//! Keys from the services of AWS, through aws-config.

use std::collections::HashMap;
use std::time::Duration;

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

use super::identity::{AwsIdentity, new_key};
use crate::error::chain;
use crate::object::credentials::{CredentialError, Identity as _, Issued, TokenClient, read_token};
use crate::object::s3::profile::{AwsSettings, variable_of};
use crate::object::xml;

/// The variables and the profile that the library sees. They describe one source, so that it cannot
/// fall back to another identity.
#[derive(Default, PartialEq)]
pub(in crate::object) struct SdkSettings {
    variables: HashMap<String, String>,
    profile: String,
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

    /// Returns the SSO login of the profile `name`, if it has one.
    pub(super) fn sso(settings: &AwsSettings<'_>, name: &str) -> Option<AwsIdentity> {
        let lines = |kind: &str, name: &str, keys: &[&str]| -> String {
            let line = |key: &&str| Some(format!("{key}={}\n", settings.value(kind, name, key)?));
            keys.iter().filter_map(line).collect()
        };
        let role = ["sso_account_id", "sso_role_name"];
        let portal = ["sso_region", "sso_start_url"];
        let portal = if let Some(session) = settings.value("profile", name, "sso_session") {
            let of_session = lines("sso-session", session, &portal);
            // The library skips such names. As a start URL, they lead it to the same cached token.
            match session.contains(|c: char| !c.is_ascii_alphanumeric() && !"_-/.%@:+".contains(c))
            {
                true => format!("{of_session}sso_start_url={session}"),
                false => format!("sso_session={session}\n[sso-session {session}]\n{of_session}"),
            }
        } else {
            settings.value("profile", name, "sso_start_url")?;
            lines("profile", name, &portal)
        };
        let mut sdk = Self::new(settings);
        sdk.profile = format!("[default]\n{}{portal}", lines("profile", name, &role));
        let home = settings.environment.home();
        let home = home.map(|home| ("HOME".to_owned(), home.display().to_string()));
        sdk.variables.extend(home);
        let login = format!("aws sso login --profile {name}");
        Some(AwsIdentity::Sso(sdk, login))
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

    async fn load(&self, client: &TokenClient) -> Result<SdkConfig, CredentialError> {
        let mut files = Fs::real();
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
        let provider = self.load(client).await?.credentials_provider();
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
    pub(super) seconds: Option<u16>,
}

impl Role {
    pub(super) async fn assume(&self, client: &TokenClient) -> Issued<AwsCredential> {
        let (key, _) = self.base.issue(client).await?;
        let base = Credentials::new(key.key_id, key.secret_key, key.token, None, "base");
        let config = self.sdk.load(client).await?;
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
    Ok((new_key(id, secret, key.session_token()), key.expiry()))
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
        let response = response.map(|answer| only_keys(&body, &answer).unwrap_or(answer));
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
/// another envelope, or for a user without an ARN.
fn only_keys(request: &[u8], answer: &[u8]) -> Option<Bytes> {
    let (_, action) = url::form_urlencoded::parse(request).find(|(name, _)| name == "Action")?;
    let answer = std::str::from_utf8(answer).ok()?;
    let keys = xml::elements(answer, &["Credentials"]).next()?.content;
    let keys: String = keys.lines().map(str::trim).collect();
    let result = format!("<{action}Result><Credentials>{keys}</Credentials></{action}Result>");
    Some(format!("<{action}Response>{result}</{action}Response>").into())
}

const SESSION_TOKEN: &str = "x-aws-ec2-metadata-token";
const SESSION_TTL: &str = "x-aws-ec2-metadata-token-ttl-seconds";
