//! Google Cloud Storage: endpoint and credentials of a mount.

mod as_stored;
mod external;
mod keys;

use std::sync::Arc;

use async_trait::async_trait;
use object_store::StaticCredentialProvider;
use object_store::client::HttpRequest;
use object_store::gcp::{GcpCredential, GoogleCloudStorageBuilder};
use reqwest::header::{AUTHORIZATION, HeaderValue};

use crate::context::UfsContext;
use crate::error::{UfsError, chain};
use crate::layer::RequestLimiter;
use crate::object::call_log::LoggingConnector;
use crate::object::client::Signer;
use crate::object::credentials::{MountCredentials, ResendRejected};
use crate::object::gcs::as_stored::as_stored;
use crate::object::gcs::keys::GoogleIdentity;
use crate::object::headers::ContentTypes;
use crate::object::network::{self, Endpoint};
use crate::object::s3::{Dialect, S3Writer};
use crate::object::store::{StoreBackend, StoreService};
use crate::object::target::BucketTarget;
use crate::object::trusted_roots::TrustedRoots;
use crate::options::{OptionSet, RetryPolicy};
use crate::redact::Redactor;
use crate::uri::UfsUri;

/// Creates the backend for the bucket in `uri`.
pub(crate) fn open(
    uri: &UfsUri,
    options: &OptionSet<'_>,
    policy: RetryPolicy,
    context: &UfsContext,
    limiter: &Arc<RequestLimiter>,
) -> Result<StoreBackend, UfsError> {
    network::install_crypto();
    let environment = network::mount_environment(options, &context.environment)?;
    let bucket = uri.authority();
    let endpoint = options
        .text("endpoint")
        .map(|text| Endpoint::parse(options, text))
        .transpose()?;
    let roots = TrustedRoots::from_options(options, &environment, None)?;
    let settings =
        roots.apply_to_store(network::client_options(options, policy, endpoint.as_ref())?);
    let mut builder = GoogleCloudStorageBuilder::new()
        .with_bucket_name(bucket)
        .with_client_options(settings.clone())
        .with_retry(network::retry_config(policy));
    if let Some(endpoint) = &endpoint {
        builder = builder.with_base_url(endpoint.text());
    }
    let url = endpoint.as_ref().map_or(GOOGLE, Endpoint::text);
    let url = format!("{url}/{bucket}");
    let source = keys::find(options, &environment)?;
    let redactor = Redactor::new(options.secrets());
    let from = match &source {
        Some(source) => source.name.clone(),
        None => "nowhere, credentials=anonymous".to_owned(),
    };
    if let Some(source) = &source
        && let GoogleIdentity::ServiceAccount(json) = &source.identity
    {
        // The key file may have the address of an emulator.
        builder = builder.with_service_account_key(json);
    }
    let keys = source.map(|source| {
        MountCredentials::new(source, keys::find, options, (context, &roots, &redactor))
    });
    let signer = BearerSigner(keys.clone());
    let resend = ResendRejected::new(signer.clone(), keys.as_ref());
    let wrap = move |http| as_stored(resend.wrap(http));
    builder = builder.with_http_connector(LoggingConnector::new(limiter, &roots, wrap.clone()));
    builder = match keys {
        Some(keys) => builder.with_credentials(Arc::new(keys)),
        None => {
            let nobody = GcpCredential {
                bearer: String::new(),
            };
            builder
                .with_skip_signature(true)
                .with_credentials(Arc::new(StaticCredentialProvider::new(nobody)))
        }
    };
    let store = builder.build().map_err(|error| {
        let texts = chain(&error, |text| redactor.scrub(text));
        options.invalid("service_account_file or endpoint", texts.join(": "))
    })?;
    let is_google = (endpoint.as_ref()).is_none_or(|it| it.host().ends_with(".googleapis.com"));
    let target = BucketTarget {
        uri,
        service: StoreService::Google,
        endpoint,
        default_uri: format!("gs://{bucket}"),
        default_place: "Google Cloud Storage".to_owned(),
        credentials: from,
        redactor,
    };
    let service = target.service;
    // Changes have a client of their own, which allows longer silence than the one for reads.
    let http = wrap(network::writing_client(
        options, settings, policy, limiter, &roots,
    )?);
    let client = target.client(http, url, signer, policy);
    let types = ContentTypes::from_options(options)?;
    let mut backend = StoreBackend::new(store, service, client, |client| {
        S3Writer::new(client, bucket, Dialect::Google, true, types)
    });
    backend.lists_from_any_key = is_google;
    Ok(backend)
}

/// Signs requests with a token, or not at all for public buckets.
#[derive(Debug, Clone)]
struct BearerSigner(Option<MountCredentials<GoogleIdentity>>);

#[async_trait]
impl Signer for BearerSigner {
    async fn sign(&self, request: &mut HttpRequest) -> object_store::Result<()> {
        if let Some(credentials) = &self.0 {
            let credential = credentials.get().await?;
            let shown = HeaderValue::from_str(&format!("Bearer {}", credential.bearer));
            let shown = shown.map_err(|source| object_store::Error::Generic {
                store: "GCS",
                source: Box::new(source),
            })?;
            request.headers_mut().insert(AUTHORIZATION, shown);
        }
        Ok(())
    }
}

/// Address of Google Cloud Storage.
const GOOGLE: &str = "https://storage.googleapis.com";
