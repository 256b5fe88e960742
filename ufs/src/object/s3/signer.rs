//! Signatures of requests to S3, and the choice whether they cover the bodies.

use std::error::Error;
use std::sync::Arc;
use std::time::SystemTime;

use async_trait::async_trait;
use aws_credential_types::Credentials;
use aws_lc_rs::digest::{Digest, SHA256, digest};
use aws_sigv4::http_request::{
    PayloadChecksumKind, PercentEncodingMode, SignableBody, SignableRequest, SigningInstructions,
    SigningSettings, UriPathNormalizationMode, sign,
};
use aws_sigv4::sign::v4::SigningParams;
use bytes::Bytes;
use object_store::aws::AwsCredential;
use object_store::client::HttpRequest;
use reqwest::header::HeaderValue;

use super::keys::AwsIdentity;
use super::missing_features::{MissingFeature, MissingFeatures};
use crate::error::UfsError;
use crate::object::client::Signer;
use crate::object::credentials::{MountCredentials, StoreTime};
use crate::options::OptionSet;

/// Signs requests with signature version 4.
#[derive(Debug, Clone)]
pub(super) struct AwsSigner {
    /// `None` for a public bucket.
    pub(super) credentials: Option<MountCredentials<AwsIdentity>>,
    pub(super) region: String,
    /// The name of the service in signatures.
    pub(super) service: &'static str,
    pub(super) request_payer: bool,
    pub(super) unsigned_payload: UnsignedPayload,
    pub(super) missing: Arc<MissingFeatures>,
}

/// The requests whose signature does not cover their body: the values of the option
/// `unsigned_payload`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum UnsignedPayload {
    /// Requests over HTTPS with a checksum of their body.
    // TLS and the checksum protect the body already. The signature would cost a SHA-256 of all
    // bytes.
    Auto,
    /// All requests with a body.
    Always,
    /// No request.
    Never,
}

impl UnsignedPayload {
    /// Reads the option `unsigned_payload`.
    pub(super) fn from_options(options: &OptionSet<'_>) -> Result<Self, UfsError> {
        let expected = "auto, true or false";
        options.parsed(
            "unsigned_payload",
            Self::Auto,
            expected,
            |text| match text {
                "auto" => Some(Self::Auto),
                "true" | "yes" | "on" | "1" => Some(Self::Always),
                "false" | "no" | "off" | "0" => Some(Self::Never),
                _ => None,
            },
        )
    }
}

impl AwsSigner {
    /// Reports whether the signature of `request` should cover its body.
    fn covers_body(&self, request: &HttpRequest) -> bool {
        // The hash of an empty body is a constant.
        if request.body().is_empty() || self.missing.lacks(MissingFeature::UnsignedPayloads) {
            return true;
        }
        let has_checksum = || {
            let mut names = CHECKSUMS.iter();
            names.any(|name| request.headers().contains_key(*name))
        };
        match self.unsigned_payload {
            UnsignedPayload::Auto => request.uri().scheme_str() != Some("https") || !has_checksum(),
            UnsignedPayload::Always => false,
            UnsignedPayload::Never => true,
        }
    }

    /// Adds the signature to `request`, or replaces it. `covers_body` selects whether it includes
    /// the body.
    pub(super) async fn authorize(
        &self,
        request: &mut HttpRequest,
        covers_body: bool,
    ) -> object_store::Result<()> {
        let Some(credentials) = &self.credentials else {
            return Ok(());
        };
        let key = credentials.get().await?;
        self.authorize_with(request, covers_body, &key).await
    }

    /// Does the same as [`authorize`](Self::authorize) with `key`.
    pub(super) async fn authorize_with(
        &self,
        request: &mut HttpRequest,
        covers_body: bool,
        key: &AwsCredential,
    ) -> object_store::Result<()> {
        let body = match covers_body {
            true => {
                let body = request.body().as_bytes().cloned().unwrap_or_default();
                SignableBody::Precomputed(hex::encode(hash(body).await))
            }
            false => SignableBody::UnsignedPayload,
        };
        if self.request_payer {
            let payer = HeaderValue::from_static("requester");
            request.headers_mut().insert("x-amz-request-payer", payer);
        }
        let signature = self.signature(request, body, key);
        let store = "S3";
        signature
            .map_err(|source| object_store::Error::Generic { store, source })?
            .apply_to_request_http1x(request);
        Ok(())
    }

    /// Returns the headers that sign `request`, at the store's time if that is known.
    fn signature(
        &self,
        request: &HttpRequest,
        body: SignableBody<'_>,
        key: &AwsCredential,
    ) -> Result<SigningInstructions, Box<dyn Error + Send + Sync>> {
        // S3 takes a path as it is, with its `.` and `..`.
        let mut settings = SigningSettings::default();
        settings.percent_encoding_mode = PercentEncodingMode::Single;
        settings.uri_path_normalization_mode = UriPathNormalizationMode::Disabled;
        settings.payload_checksum_kind = PayloadChecksumKind::XAmzSha256;
        let unsigned = settings.excluded_headers.get_or_insert_default();
        unsigned.push("content-length".into());
        let token = key.token.clone();
        let identity = Credentials::new(&key.key_id, &key.secret_key, token, None, "mount").into();
        let time = request.extensions().get::<StoreTime>();
        let params = SigningParams::builder()
            .identity(&identity)
            .region(&self.region)
            .name(self.service)
            .time(time.map_or_else(SystemTime::now, |time| time.0.into()))
            .settings(settings)
            .build()?;
        // The store decodes the slashes that `encode_key` has encoded. The query is decoded anyway.
        let uri = request.uri().to_string().replace("%2F", "/");
        let headers = request.headers().iter();
        let headers = headers.filter_map(|(name, value)| {
            Some((name.as_str(), str::from_utf8(value.as_bytes()).ok()?))
        });
        let signable = SignableRequest::new(request.method().as_str(), uri, headers, body)?;
        Ok(sign(signable, &params.into())?.into_parts().0)
    }
}

/// Returns the SHA-256 of `body`. A long one is hashed on another thread, if there still is one.
// Meanwhile, the threads of the runtime can answer others. Hashing a part of an upload takes long,
// above all on processors without instructions for SHA-256.
async fn hash(body: Bytes) -> Digest {
    let is_long = body.len() >= LONG_BODY;
    let hash = move || digest(&SHA256, &body);
    if is_long && let Ok(hash) = tokio::task::spawn_blocking(hash.clone()).await {
        return hash;
    }
    hash()
}

#[async_trait]
impl Signer for AwsSigner {
    async fn sign(&self, request: &mut HttpRequest) -> object_store::Result<()> {
        let covers_body = self.covers_body(request);
        self.authorize(request, covers_body).await
    }
}

/// Reports whether `request` has a signature that does not cover its body.
pub(super) fn is_payload_unsigned(request: &HttpRequest) -> bool {
    let hash = request.headers().get("x-amz-content-sha256");
    hash.is_some_and(|hash| hash == "UNSIGNED-PAYLOAD")
}

/// Least length in bytes of a body that is hashed on another thread.
const LONG_BODY: usize = 512 << 10;

/// Headers with a checksum of the body. Signatures cover all headers, so these too.
const CHECKSUMS: [&str; 2] = ["x-amz-checksum-crc32c", "content-md5"];

#[cfg(test)]
pub(super) mod tests {
    use object_store::client::HttpRequestBody;

    use super::*;
    use crate::context::UfsContext;
    use crate::environment::Environment;
    use crate::object::install_crypto;
    use crate::object::s3::profile::AwsSettings;
    use crate::object::trusted_roots::TrustedRoots;
    use crate::options::tests::text_map;
    use crate::redact::Redactor;
    use crate::uri::Scheme;

    /// Returns the signer for `options`, which have keys.
    pub(in crate::object::s3) fn signer(options: &OptionSet<'_>) -> AwsSigner {
        install_crypto();
        let environment = Environment::default();
        let settings = AwsSettings::read(options, &environment);
        let (context, roots) = (UfsContext::detached(), TrustedRoots::default());
        let redactor = Redactor::default();
        let parts = (&context, &roots, &redactor);
        let credentials = settings
            .source()
            .expect("keys")
            .map(|source| MountCredentials::new(source, |_, _| Ok(None), options, parts));
        AwsSigner {
            credentials,
            region: settings.region().to_owned(),
            service: "s3",
            request_payer: false,
            unsigned_payload: UnsignedPayload::from_options(options).expect("a value"),
            missing: Arc::default(),
        }
    }

    /// The example "GET Object" of
    /// <https://docs.aws.amazon.com/AmazonS3/latest/API/sig-v4-header-based-auth.html>.
    #[tokio::test]
    async fn the_example_of_aws_is_signed_at_the_time_of_the_store() {
        let values = text_map(&[
            ("access_key_id", "AKIAIOSFODNN7EXAMPLE"),
            (
                "secret_access_key",
                "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY",
            ),
            ("region", "us-east-1"),
        ]);
        let options = OptionSet::new("s3://b".into(), Scheme::S3, &values).expect("options");
        let signer = signer(&options);
        let signature_of = async |key: &str| {
            let time = time::OffsetDateTime::from_unix_timestamp(1_369_353_600).expect("a time");
            let request =
                http::Request::get(format!("https://examplebucket.s3.amazonaws.com/{key}"))
                    .header("range", "bytes=0-9")
                    .extension(StoreTime(time));
            let mut request = request.body(HttpRequestBody::empty()).expect("a request");
            signer.sign(&mut request).await.expect("signed");
            let header = request.headers()["authorization"].to_str().expect("text");
            header.rsplit('=').next().expect("a signature").to_owned()
        };
        let expected = "f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41";
        assert_eq!(signature_of("test.txt").await, expected);
        let with_dots = signature_of("a%2F..%2Ftest.txt").await;
        assert_eq!(with_dots, signature_of("a/../test.txt").await);
        assert_ne!(with_dots, expected);
    }

    #[tokio::test]
    async fn the_signature_covers_all_of_a_long_body() {
        let values = text_map(&[("access_key_id", "A"), ("secret_access_key", "S")]);
        let options = OptionSet::new("s3://b".into(), Scheme::S3, &values).expect("options");
        let signer = signer(&options);
        for len in [LONG_BODY - 1, LONG_BODY] {
            let body = Bytes::from(vec![7; len]);
            let mut request = HttpRequest::new(HttpRequestBody::from(body.clone()));
            *request.uri_mut() = "http://h/b/k".parse().expect("a URL");
            signer.sign(&mut request).await.expect("signed");
            let expected = hex::encode(digest(&SHA256, &body));
            assert_eq!(request.headers()["x-amz-content-sha256"], expected, "{len}");
        }
    }

    #[tokio::test]
    async fn a_body_is_unsigned_if_tls_and_a_checksum_protect_it() {
        const HTTPS: &str = "https://h/b/k";
        const HTTP: &str = "http://h/b/k";
        const CRC32C: &str = "x-amz-checksum-crc32c";
        // SHA-256 of "data", and that of nothing.
        const DATA: &str = "3a6eb0790f39ac87c94f3856b2dd2c5d110e6811602261a9a923d3bb23adc8b7";
        const EMPTY: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
        const UNSIGNED: &str = "UNSIGNED-PAYLOAD";
        for (option, url, checksum, body, expected) in [
            ("auto", HTTPS, CRC32C, "data", UNSIGNED),
            ("auto", HTTPS, "content-md5", "data", UNSIGNED),
            ("auto", HTTPS, "x-other", "data", DATA),
            ("auto", HTTPS, CRC32C, "", EMPTY),
            ("auto", HTTP, CRC32C, "data", DATA),
            ("true", HTTP, CRC32C, "data", UNSIGNED),
            ("false", HTTPS, CRC32C, "data", DATA),
        ] {
            let values = text_map(&[
                ("access_key_id", "A"),
                ("secret_access_key", "S"),
                ("unsigned_payload", option),
            ]);
            let options = OptionSet::new("s3://b".into(), Scheme::S3, &values).expect("options");
            let signer = signer(&options);
            let mut request = HttpRequest::new(HttpRequestBody::from(Bytes::from(body)));
            *request.uri_mut() = url.parse().expect("a URL");
            let sum = "sum".parse().expect("a header's value");
            request.headers_mut().insert(checksum, sum);
            signer.sign(&mut request).await.expect("signed");
            let text = |name: &str| request.headers()[name].to_str().expect("text");
            let case = format!("{option} {url} {checksum} {body:?}");
            assert_eq!(text("x-amz-content-sha256"), expected, "{case}");
            let signed_headers = text("authorization").split("SignedHeaders=").nth(1);
            assert!(signed_headers.is_some_and(|names| names.contains(checksum)));

            signer
                .missing
                .learn(MissingFeature::UnsignedPayloads, "s3://b");
            signer.sign(&mut request).await.expect("signed");
            assert!(!is_payload_unsigned(&request), "{case}");
        }
    }
}
