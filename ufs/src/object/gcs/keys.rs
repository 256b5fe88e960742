//! The sources of Google credentials.
//!
//! <https://cloud.google.com/docs/authentication/application-default-credentials>

use std::path::Path;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use http::Request;
use millpond_proto::ErrorKind;
use object_store::gcp::{GcpCredential, GoogleCloudStorageBuilder};
use reqsign_core::{Context, ProvideCredential};
use reqsign_google::{
    AuthorizedUserCredentialProvider, Credential, OAuth2Credentials, VmMetadataCredentialProvider,
};
use serde_json::{Value, json};

use crate::environment::Environment;
use crate::error::{UfsError, UfsOp};
use crate::object::credentials::{
    CredentialError, Found, Identity, Issued, Issuer, TokenClient, field, parse_time, search,
};
use crate::object::gcs::external;
use crate::options::OptionSet;

/// The identity that tokens are issued for, with the JSON of its key file.
#[derive(PartialEq)]
pub(super) enum GoogleIdentity {
    ServiceAccount(String),
    /// A person who has run `gcloud auth application-default login`.
    User(Value),
    /// An identity of another provider.
    External(Value, Environment),
    /// A service account, and the identity that may impersonate it.
    Impersonated(Value, Box<Self>),
    /// The account of the machine or pod: the host of its metadata service, and its address for
    /// containers that cannot resolve that name.
    Instance(String, Option<String>),
}

/// Finds the source in options, variables, gcloud's login or the machine's account.
pub(super) fn find(options: &OptionSet<'_>, environment: &Environment) -> Found<GoogleIdentity> {
    let read = |from: &str, file: Option<&str>, text: Option<&str>| -> Found<GoogleIdentity> {
        let invalid = |why: String| {
            let cause = format!("the key in {}: {why}", file.unwrap_or(from));
            UfsError::new(ErrorKind::Invalid, UfsOp::Open, options.uri(), cause)
        };
        let path = file.map(|file| environment.expand_home(Path::new(file)));
        let content = path.as_deref().map(millpond_proto::text::read).transpose();
        let content = content.map_err(|error| invalid(error.to_string()))?;
        let Some(text) = content.as_deref().or(text) else {
            return Ok(None);
        };
        let key = serde_json::from_str(text).map_err(|why| invalid(format!("not JSON: {why}")))?;
        Ok(Some(match parse(key, environment).map_err(invalid)? {
            key @ GoogleIdentity::ServiceAccount(_) => Issuer::Settings.source(from, key),
            other => Issuer::Service.source(from, other),
        }))
    };
    let given = || {
        let file = options.text("service_account_file");
        read("the options", file, options.text("service_account_key"))
    };
    let variables = || {
        let file = environment.first(&["GOOGLE_SERVICE_ACCOUNT", "GOOGLE_APPLICATION_CREDENTIALS"]);
        let text = environment.get("GOOGLE_SERVICE_ACCOUNT_KEY");
        read("the environment", file, text)
    };
    let machine = || {
        let get = |name: &str, default: &str| environment.get(name).unwrap_or(default).to_owned();
        let dir = get("CLOUDSDK_CONFIG", "~/.config/gcloud");
        let login = format!("{dir}/application_default_credentials.json");
        if environment.expand_home(Path::new(&login)).exists() {
            return read("gcloud's login", Some(&login), None);
        }
        let host = environment.first(&["GCE_METADATA_HOST", "GCE_METADATA_ROOT"]);
        let address = get("GCE_METADATA_IP", "169.254.169.254");
        let name = host.unwrap_or("metadata.google.internal").to_owned();
        let identity = GoogleIdentity::Instance(name, host.is_none().then_some(address));
        // GKE gives its pods no variable for the service.
        let signs = environment.first(&["GCE_METADATA_IP", "KUBERNETES_SERVICE_HOST"]);
        let issuer = Issuer::of_machine(options, host.or(signs).is_some());
        Ok(Some(issuer.source("instance metadata", identity)))
    };
    search::<GoogleIdentity>(options, [&given, &variables, &machine])
}

fn parse(key: Value, environment: &Environment) -> Result<GoogleIdentity, String> {
    match key["type"].as_str() {
        None | Some("service_account") => Ok(GoogleIdentity::ServiceAccount(key.to_string())),
        Some("authorized_user") => Ok(GoogleIdentity::User(key)),
        Some("external_account") => Ok(GoogleIdentity::External(key, environment.clone())),
        Some("impersonated_service_account") => {
            let base = parse(key["source_credentials"].clone(), environment)?;
            Ok(GoogleIdentity::Impersonated(key, Box::new(base)))
        }
        Some(other) => Err(format!(
            "the type {other} is not supported; service_account, authorized_user, \
             external_account and impersonated_service_account are"
        )),
    }
}

#[async_trait]
impl Identity for GoogleIdentity {
    type Key = GcpCredential;

    async fn issue(&self, client: &TokenClient) -> Issued<GcpCredential> {
        let context = Context::new().with_http_send(client.clone());
        match self {
            // The store's client signs a token itself, which needs no service.
            Self::ServiceAccount(key) => {
                let store = GoogleCloudStorageBuilder::new().with_bucket_name("any");
                let store = store.with_service_account_key(key).build();
                let store = store.map_err(CredentialError::denied)?;
                let token = store.credentials().get_credential().await;
                let bearer = token.map_err(CredentialError::denied)?.bearer.clone();
                Ok((GcpCredential { bearer }, Some(SystemTime::now() + LIFETIME)))
            }
            Self::User(key) => {
                let mut user = AuthorizedUserCredentialProvider::new(OAuth2Credentials::new(
                    field(key, "client_id")?,
                    field(key, "client_secret")?,
                    field(key, "refresh_token")?,
                ));
                if let Some(uri) = key["token_uri"].as_str() {
                    user = user.with_token_uri(uri).map_err(CredentialError::denied)?;
                }
                let issued = provide(user, &context, client).await;
                issued.map_err(|error| error.with_login("gcloud auth application-default login"))
            }
            Self::External(key, environment) => external::issue(key, environment, client).await,
            // reqsign reads such a file only if a user is its source.
            Self::Impersonated(key, base) => {
                let (base, _) = base.issue(client).await?;
                let head = Request::post(field(key, "service_account_impersonation_url")?)
                    .header("authorization", format!("Bearer {}", base.bearer))
                    .header("content-type", "application/json");
                let body = json!({"delegates": key["delegates"], "scope": [SCOPE]});
                let answer = client.json(head, &body.to_string()).await?;
                let bearer = field(&answer, "accessToken")?;
                let expiry = answer["expireTime"].as_str().and_then(parse_time);
                Ok((GcpCredential { bearer }, expiry))
            }
            Self::Instance(host, address) => {
                let at = |host: &str| VmMetadataCredentialProvider::new().with_endpoint(host);
                match (provide(at(host), &context, client).await, address) {
                    (Err(_), Some(address)) => provide(at(address), &context, client).await,
                    (issued, _) => issued,
                }
            }
        }
    }

    fn secrets(key: &GcpCredential) -> Vec<String> {
        vec![key.bearer.clone()]
    }
}

/// Gets a token from reqsign. The sources of its errors may quote secrets, and are left out.
pub(super) async fn provide(
    provider: impl ProvideCredential<Credential = Credential>,
    context: &Context,
    client: &TokenClient,
) -> Issued<GcpCredential> {
    let found = provider.provide_credential(context).await;
    let found = found.map_err(|error| client.explain(error))?;
    let token = found.as_ref().and_then(Credential::token);
    let token = token.ok_or_else(|| client.explain("it has no token"))?;
    let expiry = token.expires_at().map(|at| at.as_system_time());
    let bearer = token.access_token().to_owned();
    Ok((GcpCredential { bearer }, expiry))
}

/// Time for which the tokens of service accounts are valid.
const LIFETIME: Duration = Duration::from_secs(3600);

/// Permission to use storage and to impersonate service accounts.
const SCOPE: &str = "https://www.googleapis.com/auth/cloud-platform";

#[cfg(test)]
mod tests;
