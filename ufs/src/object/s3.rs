//! S3 and stores that speak its protocol: endpoint and credentials of a mount.

mod address;
mod conditions;
mod copy;
mod dialect;
mod encryption;
mod express;
mod hidden_upload;
mod keys;
mod listing;
mod missing_features;
mod profile;
mod redirect;
mod resend_signed;
mod signer;
mod upload;
mod versions;
mod writer;

use std::sync::Arc;

use object_store::aws::AmazonS3Builder;
use object_store::client::HttpClient;

use crate::context::UfsContext;
use crate::error::{UfsError, chain};
use crate::layer::RequestLimiter;
use crate::object::call_log::LoggingConnector;
use crate::object::credentials::{MountCredentials, ResendRejected};
use crate::object::headers::ContentTypes;
use crate::object::network::{self, Endpoint};
use crate::object::s3::address::BucketUrls;
use crate::object::s3::encryption::NewEncryption;
use crate::object::s3::express::ExpressSessions;
use crate::object::s3::missing_features::MissingFeatures;
use crate::object::s3::profile::AwsSettings;
use crate::object::s3::redirect::{BucketAddress, Redirects};
use crate::object::s3::resend_signed::ResendSigned;
use crate::object::s3::signer::{AwsSigner, UnsignedPayload};
use crate::object::store::{StoreBackend, StoreService};
use crate::object::target::BucketTarget;
use crate::object::trusted_roots::TrustedRoots;
use crate::options::{OptionSet, RetryPolicy};
use crate::redact::Redactor;
use crate::uri::UfsUri;

pub(crate) use address::is_directory_bucket;
pub(super) use dialect::Dialect;
pub(super) use keys::{AwsIdentity, key_in_json, key_in_variables};
pub(super) use profile::REGION_VARIABLES;
pub(super) use writer::S3Writer;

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
    let aws = AwsSettings::read(options, &environment);
    let source = aws.source()?;
    let from = source
        .as_ref()
        .map_or("nowhere, credentials=anonymous", |source| &source.name)
        .to_owned();
    if let (Some((_, cause)), None) = (&aws.damage, aws.given_region()) {
        tracing::warn!(
            cause,
            "the AWS configuration cannot be read, so the default region is used"
        );
    }
    let bucket = uri.authority();
    let region = aws.region();
    let endpoint = options
        .text("endpoint")
        .or_else(|| aws.endpoint("s3"))
        .map(|text| Endpoint::parse(options, text))
        .transpose()?;
    let is_aws = endpoint
        .as_ref()
        .is_none_or(|endpoint| address::is_of_aws(endpoint.host()));
    // Any server can run behind a load balancer or an instance, whose names have AWS's domain too.
    let is_s3_itself = is_aws && (endpoint.as_ref()).is_none_or(|it| is_host_of_s3(it.host()));
    let is_express = is_directory_bucket(bucket);
    if is_express && aws.given_region().is_none() {
        let cause = "it must be set for a directory bucket (S3 Express One Zone)";
        return Err(options.invalid("region", cause));
    }
    let by_host = address::is_in_host(bucket, endpoint.as_ref(), &aws);
    let path_style = options.flag(
        "path_style",
        !options.flag("virtual_hosted_style_request", by_host)?,
    )?;

    let checksums = options.parsed("checksum", true, "crc32c or none", |text| match text {
        "crc32c" => Some(true),
        "none" => Some(false),
        _ => None,
    })?;

    let request_payer = options.flag("request_payer", false)?;

    let bundle = aws
        .get("ca_bundle")
        .map(|path| ("AWS_CA_BUNDLE or ca_bundle of the profile", path));
    let roots = TrustedRoots::from_options(options, &environment, bundle)?;
    let settings =
        roots.apply_to_store(network::client_options(options, policy, endpoint.as_ref())?);
    let redactor = Redactor::new(options.secrets());
    let credentials = source.map(|source| {
        MountCredentials::new(
            source,
            |options, environment| AwsSettings::read(options, environment).source(),
            options,
            (context, &roots, &redactor),
        )
    });
    let urls = BucketUrls::new(bucket, endpoint.as_ref(), &aws);
    let configured = BucketAddress {
        region: region.to_owned(),
        is_in_host: !path_style,
    };
    let (base, url) = (urls.base(&configured).zip(urls.of(&configured)))
        .ok_or_else(|| options.invalid("path_style", "false needs an endpoint with a host name"))?;
    let missing = Arc::new(MissingFeatures::known_for(&url));
    let signer = AwsSigner {
        credentials: credentials.clone(),
        region: region.to_owned(),
        service: if is_express { express::SERVICE } else { "s3" },
        request_payer,
        unsigned_payload: UnsignedPayload::from_options(options)?,
        missing: Arc::clone(&missing),
    };
    let resend = ResendRejected::new(signer.clone(), credentials.as_ref());
    let sessions = (is_express && credentials.is_some())
        .then(|| ExpressSessions::new(url.clone(), signer.clone()));
    let names_style = ["path_style", "virtual_hosted_style_request"].map(|it| options.text(it));
    let redirects = Arc::new(Redirects {
        urls,
        configured,
        may_change_region: options.text("region").is_none() && !is_express,
        may_move_to_host: names_style == [None; 2] && !is_express,
        signer: signer.clone(),
        learned: Default::default(),
    });
    let wrap = move |http| {
        resend.wrap(match &sessions {
            Some(sessions) => sessions.wrap(http),
            None => redirects.wrap(http),
        })
    };

    let mut builder = AmazonS3Builder::new()
        .with_bucket_name(bucket)
        .with_endpoint(&base)
        .with_request_payer(request_payer)
        .with_region(region)
        .with_virtual_hosted_style_request(!path_style)
        .with_client_options(settings.clone())
        .with_retry(network::retry_config(policy))
        .with_http_connector(LoggingConnector::new(limiter, &roots, wrap.clone()));
    builder = match credentials {
        Some(credentials) => builder.with_credentials(Arc::new(credentials)),
        None => builder.with_skip_signature(true),
    };
    let store = builder.build().map_err(|error| {
        let texts = chain(&error, |text| redactor.scrub(text));
        options.invalid("credentials or endpoint", texts.join(": "))
    })?;
    let target = BucketTarget {
        uri,
        service: match is_aws {
            true => StoreService::Amazon,
            false => StoreService::Compatible,
        },
        endpoint,
        default_uri: format!("s3://{bucket}"),
        // Unless the option names it, the store may still correct the region.
        default_place: (options.text("region")).map_or_else(
            || "AWS S3".to_owned(),
            |region| format!("AWS S3 in {region}"),
        ),
        credentials: from,
        redactor,
    };
    let service = target.service;
    let http = HttpClient::new(ResendSigned {
        inner: network::writing_client(options, settings, policy, limiter, &roots)?,
        signer: signer.clone(),
        uri: options.uri().to_owned(),
    });
    let http = wrap(http);
    let client = target.client(http, url, signer, policy);
    let types = ContentTypes::from_options(options)?;
    let encryption = NewEncryption::from_options(options)?;
    let mut backend = StoreBackend::new(store, service, client, |client| {
        let mut writer = S3Writer::new(client, bucket, Dialect::Amazon, checksums, types);
        writer.missing = missing;
        writer.encryption = encryption;
        writer
    });
    backend.sorts_keys = !is_express;
    backend.lists_from_any_key = is_s3_itself;
    Ok(backend)
}

/// Reports whether `host`, which has a domain of AWS, belongs to S3.
fn is_host_of_s3(host: &str) -> bool {
    let is_of_s3 = |label: &str| label == "s3" || label.starts_with("s3-");
    host.split('.').any(is_of_s3) && !host.contains(".elb.")
}
