//! Azure Blob Storage: account, endpoint and credentials of a mount.

mod codes;
mod keys;
mod listing;
mod metadata_names;
mod upload;
mod writer;

use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use object_store::azure::{
    AzureAuthorizer, AzureConfigKey, AzureCredential, AzureCredentialProvider,
    MicrosoftAzureBuilder,
};
use object_store::client::{HttpClient, HttpRequest};
use reqwest::header::HeaderValue;

pub(super) use codes::{find_code, is_noteworthy};

use crate::context::UfsContext;
use crate::error::{UfsError, chain};
use crate::layer::RequestLimiter;
use crate::object::azure::listing::ListMetadata;
use crate::object::azure::writer::AzureWriter;
use crate::object::call_log::LoggingConnector;
use crate::object::client::Signer;
use crate::object::credentials::{MountCredentials, ResendRejected};
use crate::object::network::{self, CredentialMode, Endpoint};
use crate::object::store::{StoreBackend, StoreService};
use crate::object::target::BucketTarget;
use crate::object::trusted_roots::TrustedRoots;
use crate::options::{OptionSet, RetryPolicy};
use crate::redact::Redactor;
use crate::uri::UfsUri;

/// Creates the backend for the container in `uri`.
pub(crate) fn open(
    uri: &UfsUri,
    options: &OptionSet<'_>,
    policy: RetryPolicy,
    context: &UfsContext,
    limiter: &Arc<RequestLimiter>,
) -> Result<StoreBackend, UfsError> {
    network::install_crypto();
    let environment = network::mount_environment(options, &context.environment)?;
    let container = uri.authority();
    let use_emulator = options.flag("use_emulator", false)?;
    let account = uri
        .account()
        .or_else(|| options.text("account"))
        .or_else(|| environment.get("AZURE_STORAGE_ACCOUNT_NAME"))
        .or_else(|| environment.get("AZURE_STORAGE_ACCOUNT"))
        .or_else(|| use_emulator.then_some("devstoreaccount1"))
        .ok_or_else(|| options.invalid("account", "missing; give it here or in the URI"))?;
    let account_url = uri.account_host().map(|host| format!("https://{host}"));
    let endpoint = options
        .text("endpoint")
        .or(account_url.as_deref())
        .map(|text| Endpoint::parse(options, text))
        .transpose()?;
    let roots = TrustedRoots::from_options(options, &environment, None)?;
    let settings =
        roots.apply_to_store(network::client_options(options, policy, endpoint.as_ref())?);
    let mut builder = MicrosoftAzureBuilder::new()
        .with_container_name(container)
        .with_account(account)
        .with_use_emulator(use_emulator)
        .with_client_options(settings)
        .with_retry(network::retry_config(policy));
    if let Some(endpoint) = &endpoint {
        builder = builder.with_endpoint(endpoint.text().to_owned());
    }
    let wanted = CredentialMode::from_options(options)?;
    let is_anonymous = wanted == CredentialMode::Anonymous;
    let source = match use_emulator {
        true => None,
        false => keys::find(options, &environment)?,
    };
    let redactor = Redactor::new(options.secrets());
    let from = match &source {
        Some(source) => source.name.clone(),
        None if is_anonymous => "nowhere, credentials=anonymous".to_owned(),
        None => "the options, or those of the emulator".to_owned(),
    };
    let keys = source.map(|source| {
        MountCredentials::new(source, keys::find, options, (context, &roots, &redactor))
    });
    let signer = |credentials| AzureSigner {
        credentials,
        account: account.to_owned(),
    };
    let provider = keys
        .clone()
        .map(|keys| Arc::new(keys) as AzureCredentialProvider);
    let resend = ResendRejected::new(signer(provider.clone()), keys.as_ref());
    if let Some(provider) = provider {
        builder = builder.with_credentials(provider);
    }
    if use_emulator {
        // The emulator accepts no other types of credentials.
        let (access_key, sas_token) = (AzureConfigKey::AccessKey, AzureConfigKey::SasKey);
        for (key, option, variable) in [
            (access_key, "access_key", "AZURE_STORAGE_ACCOUNT_KEY"),
            (sas_token, "sas_token", "AZURE_STORAGE_SAS_TOKEN"),
        ] {
            let by_variable = || {
                environment
                    .get(variable)
                    .filter(|_| wanted == CredentialMode::Env)
            };
            if let Some(value) = options.text(option).or_else(by_variable) {
                builder = builder.with_config(key, value);
            }
        }
    }
    let listing_signer = Arc::new(OnceLock::new());
    let (of_reads, shared) = (resend.clone(), Arc::clone(&listing_signer));
    let connector = LoggingConnector::new(limiter, &roots, move |http| {
        let (inner, signer) = (of_reads.wrap(http), Arc::clone(&shared));
        HttpClient::new(ListMetadata { inner, signer })
    });
    builder = builder
        .with_skip_signature(is_anonymous)
        .with_http_connector(connector);
    let store = builder.build().map_err(|error| {
        let texts = chain(&error, |text| redactor.scrub(text));
        options.invalid("credentials or endpoint", texts.join(": "))
    })?;
    // The client uses the emulator's own address, whatever endpoint is given.
    let address = match use_emulator {
        true => {
            let emulator = environment.get("AZURITE_BLOB_STORAGE_URL");
            let emulator = emulator.unwrap_or("http://127.0.0.1:10000");
            let emulator = format!("{}/{account}", emulator.trim_end_matches('/'));
            Some(Endpoint::parse(options, &emulator)?)
        }
        false => endpoint.clone(),
    };
    let url = match &address {
        Some(address) => format!("{}/{container}", address.text()),
        None => format!("https://{account}.blob.core.windows.net/{container}"),
    };
    let target = BucketTarget {
        uri,
        service: StoreService::Azure,
        endpoint,
        default_uri: format!("abfs://{container}@{account}"),
        default_place: format!("the Azure account {account}"),
        credentials: from,
        redactor,
    };
    let service = target.service;
    let credentials = (!is_anonymous).then(|| Arc::clone(store.credentials()));
    let signer = signer(credentials.clone());
    listing_signer.get_or_init(|| signer.clone());
    let settings =
        roots.apply_to_store(network::client_options(options, policy, address.as_ref())?);
    let http = resend.wrap(network::writing_client(
        options, settings, policy, limiter, &roots,
    )?);
    let client = target.client(http, url, signer, policy);
    Ok(StoreBackend::new(store, service, client, |client| {
        let client = Arc::new(client);
        AzureWriter {
            client,
            credentials,
        }
    }))
}

/// Signs requests with the credentials of a mount.
#[derive(Debug, Clone)]
struct AzureSigner {
    /// `None` for a container with public access.
    credentials: Option<AzureCredentialProvider>,
    account: String,
}

#[async_trait]
impl Signer for AzureSigner {
    async fn sign(&self, request: &mut HttpRequest) -> object_store::Result<()> {
        let version = HeaderValue::from_static(VERSION);
        request.headers_mut().insert("x-ms-version", version);
        let Some(credentials) = &self.credentials else {
            return Ok(());
        };
        let credential = credentials.get_credential().await?;
        if matches!(*credential, AzureCredential::SASToken(_)) {
            remove_signature(request);
        }
        AzureAuthorizer::new(&credential, &self.account).try_authorize(request)
    }
}

/// Removes the old shared access signature from the URL of a request that is sent again.
fn remove_signature(request: &mut HttpRequest) {
    let uri = request.uri();
    let Some((path, query)) = uri
        .path_and_query()
        .and_then(|all| all.as_str().split_once('?'))
    else {
        return;
    };
    let is_other = |pair: &&str| !SIGNATURE.contains(&pair.split('=').next().unwrap_or_default());
    let rest: Vec<_> = query.split('&').filter(is_other).collect();
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = format!("{path}?{}", rest.join("&")).parse().ok();
    // This cannot fail: a URI without part of its query is a URI.
    if let Ok(uri) = parts.try_into() {
        *request.uri_mut() = uri;
    }
}

/// Parameters of a shared access signature
/// (<https://learn.microsoft.com/rest/api/storageservices/create-service-sas>).
const SIGNATURE: [&str; 20] = [
    "sv", "ss", "srt", "sr", "st", "se", "sp", "sip", "spr", "si", "sdd", "ses", "skoid", "sktid",
    "skt", "ske", "sks", "skv", "saoid", "sig",
];

/// Version of the REST API that requests ask for.
const VERSION: &str = "2023-11-03";
