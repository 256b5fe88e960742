//! Signatures of requests to S3, and the choice whether they cover the bodies.

use std::sync::Arc;

use async_trait::async_trait;
use aws_lc_rs::digest::{Digest, SHA256, digest};
use aws_lc_rs::hmac;
use bytes::Bytes;
use object_store::aws::AwsAuthorizer;
use object_store::client::HttpRequest;
use percent_encoding::utf8_percent_encode;
use reqwest::Url;
use reqwest::header::{AUTHORIZATION, HeaderValue};

use super::keys::AwsIdentity;
use super::missing_features::{MissingFeature, MissingFeatures};
use crate::error::UfsError;
use crate::object::client::{STRICT, Signer};
use crate::object::credentials::{MountCredentials, StoreTime};
use crate::options::OptionSet;

/// Signs requests with signature version 4.
#[derive(Debug, Clone)]
pub(super) struct AwsSigner {
    /// `None` for a public bucket.
    pub(super) credentials: Option<MountCredentials<AwsIdentity>>,
    pub(super) region: String,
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
        let body = long_body(request).filter(|_| covers_body);
        let hash = match body {
            Some(body) => hash_in_background(body).await,
            None => None,
        };
        let credential = credentials.get().await?;
        AwsAuthorizer::new(&credential, "s3", &self.region)
            .with_sign_payload(covers_body)
            .with_request_payer(self.request_payer)
            .try_authorize(request, hash.as_ref().map(Digest::as_ref))?;
        let date = request.extensions().get().and_then(amz_date);
        let is_redated = date.is_some();
        if let Some(date) = date {
            request.headers_mut().insert("x-amz-date", date);
        }
        if (is_redated || request.uri().path().contains("%2F"))
            && let Some(signed) = corrected_signature(request, &credential.secret_key)
        {
            request.headers_mut().insert(AUTHORIZATION, signed);
        }
        Ok(())
    }
}

/// Formats a time for the header `x-amz-date`.
fn amz_date(StoreTime(time): &StoreTime) -> Option<HeaderValue> {
    let (hour, minute, second) = time.to_hms();
    let day = time.date().to_string().replace('-', "");
    format!("{day}T{hour:02}{minute:02}{second:02}Z")
        .parse()
        .ok()
}

/// Returns the `Authorization` header of the signed `request`, for its `x-amz-date` and for its path
/// with plain slashes in the place of encoded ones. `AwsAuthorizer` knows only this host's clock,
/// and would resolve `.` and `..` in that path.
fn corrected_signature(request: &HttpRequest, secret: &str) -> Option<HeaderValue> {
    let header = |name: &str| std::str::from_utf8(request.headers().get(name)?.as_bytes()).ok();
    let (start, _) = header("authorization")?.rsplit_once("Signature=")?;
    let field = |name: &str| start.split_once(name)?.1.split(',').next();
    // The credential is ID/DAY/REGION/SERVICE/aws4_request.
    let parts: Vec<_> = field("Credential=")?.rsplitn(5, '/').collect();
    let [end, service, region, _, id] = parts[..] else {
        return None;
    };
    let day = header("x-amz-date")?.get(..8)?;
    let scope = format!("{day}/{region}/{service}/{end}");
    let names = field("SignedHeaders=")?;
    let url = Url::parse(&request.uri().to_string()).ok()?;
    let encode = |text: &str| utf8_percent_encode(text, &STRICT).to_string();
    let mut query: Vec<_> = url
        .query_pairs()
        .map(|(name, value)| [encode(&name), encode(&value)])
        .collect();
    query.sort_unstable();
    let query: Vec<_> = query.iter().map(|pair| pair.join("=")).collect();
    let path = url.path().replace("%2F", "/");
    let mut canonical = format!("{}\n{path}\n{}\n", request.method(), query.join("&"));
    for name in names.split(';') {
        let value = header(name).or_else(|| (name == "host").then(|| url.authority()))?;
        let words: Vec<_> = value.split_ascii_whitespace().collect();
        canonical.extend([name, ":", &words.join(" "), "\n"]);
    }
    canonical.extend(["\n", names, "\n", header("x-amz-content-sha256")?]);
    let hash = hex::encode(digest(&SHA256, canonical.as_bytes()));
    let text = format!(
        "AWS4-HMAC-SHA256\n{}\n{scope}\n{hash}",
        header("x-amz-date")?
    );
    let sign = |key: Vec<u8>, part: &str| {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &key);
        hmac::sign(&key, part.as_bytes()).as_ref().to_vec()
    };
    let first = format!("AWS4{secret}").into_bytes();
    let signature = hex::encode(scope.split('/').chain([&*text]).fold(first, sign));
    let start = format!("AWS4-HMAC-SHA256 Credential={id}/{scope}, SignedHeaders={names}");
    format!("{start}, Signature={signature}").parse().ok()
}

/// Returns the body of `request`, unless it is so short that the signer may hash it on this thread.
fn long_body(request: &HttpRequest) -> Option<Bytes> {
    let body = request.body().as_bytes()?;
    (body.len() >= LONG_BODY).then(|| body.clone())
}

/// Returns the SHA-256 of `body`, or `None` while the runtime shuts down.
// Meanwhile, the threads of the runtime can answer others. Hashing a part of an upload takes long,
// above all on processors without instructions for SHA-256.
async fn hash_in_background(body: Bytes) -> Option<Digest> {
    let hashing = tokio::task::spawn_blocking(move || digest(&SHA256, &body));
    hashing.await.ok()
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
            request_payer: false,
            unsigned_payload: UnsignedPayload::from_options(options).expect("a value"),
            missing: Arc::default(),
        }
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
