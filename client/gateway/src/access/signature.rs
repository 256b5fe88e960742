//! Verifies AWS Signature Version 4 in the headers of a plain read
//! (<https://docs.aws.amazon.com/AmazonS3/latest/API/sig-v4-header-based-auth.html>).
//!
//! Path, query and headers are taken as they were sent. If that is not their canonical form, the signature does not match
//! here, and the S3 library decides.

use std::cell::RefCell;

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::hmac::{self, HMAC_SHA256, Key};
use hyper::Request;
use hyper::header::AUTHORIZATION;
use s3s::auth::SecretKey;
use subtle::ConstantTimeEq as _;
use time::{Date, OffsetDateTime};

use crate::access::admission::CLOCK_SKEW;
use crate::objects::headers::header_text;

thread_local! {
    /// The key of this thread's latest request. Deriving one takes most of the hashing.
    static LATEST_KEY: RefCell<Option<SigningKey>> = const { RefCell::new(None) };
}

/// The key that a secret has for one day and region.
struct SigningKey {
    secret: SecretKey,
    /// `DAY/REGION/s3/aws4_request`.
    scope: String,
    key: Key,
}

impl SigningKey {
    fn derive(secret: SecretKey, scope: &str) -> Self {
        let first = Key::new(HMAC_SHA256, format!("AWS4{}", secret.expose()).as_bytes());
        let next = |key: Key, part: &str| {
            Key::new(HMAC_SHA256, hmac::sign(&key, part.as_bytes()).as_ref())
        };
        Self {
            key: scope.split('/').fold(first, next),
            secret,
            scope: scope.to_owned(),
        }
    }
}

/// Returns the access key that has signed `request` lately; `None` if that is not certain.
pub(crate) fn verified_key<B>(
    request: &Request<B>,
    secret_of: impl FnOnce(&str) -> Option<SecretKey>,
) -> Option<&str> {
    let header = |name| header_text(request.headers(), name);
    let fields =
        header_text(request.headers(), AUTHORIZATION)?.strip_prefix("AWS4-HMAC-SHA256 ")?;
    let mut fields = fields.split(',').map(str::trim_ascii_start);
    let (id, scope) = fields
        .next()?
        .strip_prefix("Credential=")?
        .split_once('/')?;
    let signed_headers = fields.next()?.strip_prefix("SignedHeaders=")?;
    let digits = fields.next()?.strip_prefix("Signature=")?;
    if fields.next().is_some() || digits.bytes().any(|digit| digit.is_ascii_uppercase()) {
        return None;
    }
    let mut signature = [0; 32];
    hex::decode_to_slice(digits, &mut signature).ok()?;

    // The library refuses such a request, as S3 does. The hash of the payload is signed below.
    let is_unsigned = |name: &str| {
        name.starts_with("x-amz-")
            && name != "x-amz-content-sha256"
            && !signed_headers.split(';').any(|signed| signed == name)
    };
    if request.headers().keys().any(|it| is_unsigned(it.as_str())) {
        return None;
    }

    let time = header("x-amz-date")?;
    let (day, region) = scope.strip_suffix("/s3/aws4_request")?.split_once('/')?;
    if region.contains('/')
        || time.get(..8)? != day
        || (OffsetDateTime::now_utc() - parse_time(time)?).abs() > CLOCK_SKEW
    {
        return None;
    }

    let mut text = String::with_capacity(512);
    let uri = request.uri();
    text.extend([
        request.method().as_str(),
        "\n",
        uri.path(),
        "\n",
        uri.query().unwrap_or_default(),
        "\n",
    ]);
    // A name that is repeated could make the text far longer than the request.
    signed_headers
        .split(';')
        .is_sorted_by(|a, b| a < b)
        .then_some(())?;
    for name in signed_headers.split(';') {
        text.extend([name, ":", header(name)?, "\n"]);
    }
    text.extend(["\n", signed_headers, "\n", header("x-amz-content-sha256")?]);
    let mut hash = [0; 64];
    hex::encode_to_slice(digest(&SHA256, text.as_bytes()), &mut hash).ok()?;

    text.clear();
    text.extend([
        "AWS4-HMAC-SHA256\n",
        time,
        "\n",
        scope,
        "\n",
        str::from_utf8(&hash).ok()?,
    ]);
    let secret = secret_of(id)?;
    LATEST_KEY.with_borrow_mut(|latest| {
        latest.take_if(|known| known.scope != scope || !bool::from(known.secret.ct_eq(&secret)));
        let known = latest.get_or_insert_with(|| SigningKey::derive(secret, scope));
        hmac::verify(&known.key, text.as_bytes(), &signature)
            .ok()
            .map(|()| id)
    })
}

/// Parses a time like `20261121T083000Z`.
fn parse_time(text: &str) -> Option<OffsetDateTime> {
    let pair = |at: usize| text.get(at..at + 2)?.parse::<u8>().ok();
    let date = Date::from_calendar_date(
        text.get(..4)?.parse().ok()?,
        pair(4)?.try_into().ok()?,
        pair(6)?,
    )
    .ok()?;
    Some(
        date.with_hms(pair(9)?, pair(11)?, pair(13)?)
            .ok()?
            .assume_utc(),
    )
}

#[cfg(test)]
mod tests {
    use millpond_s3_fixture::S3Client;
    use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

    use super::*;

    #[test]
    fn a_signature_holds_only_for_its_request_and_secret() {
        let signed =
            S3Client::new(([127, 0, 0, 1], 80).into(), "ID", "secret").sign("GET", "/b/a%20b", "");
        let verify = |method: &str, uri: &str, host: &str, secret: &str| {
            let request = Request::builder()
                .method(method)
                .uri(uri)
                .header("host", host);
            let request = signed.iter().fold(request, |request, (name, value)| {
                request.header(*name, value)
            });
            verified_key(&request.body(()).unwrap(), |_| Some(secret.into())) == Some("ID")
        };
        assert!(verify("GET", "/b/a%20b", "127.0.0.1:80", "secret"));
        assert!(!verify("HEAD", "/b/a%20b", "127.0.0.1:80", "secret"));
        assert!(!verify("GET", "/b/other", "127.0.0.1:80", "secret"));
        assert!(!verify(
            "GET",
            "/b/a%20b?x-id=GetObject",
            "127.0.0.1:80",
            "secret"
        ));
        assert!(!verify("GET", "/b/a%20b", "other.localhost", "secret"));
        assert!(!verify("GET", "/b/a%20b", "127.0.0.1:80", "other"));
    }

    /// Implements no operation, so it answers 501 to each request that the S3 library lets through.
    struct NoOperations;

    impl s3s::S3 for NoOperations {}

    proptest::proptest! {
        /// Signs a read, and may then change one character of its path or of a header.
        #[test]
        fn the_s3_library_accepts_whatever_is_accepted_here(
            key in "[a-z][ -~é]{0,12}",
            change in proptest::option::of((0usize..5, 0usize..1000, "[!-~ ]?")),
        ) {
            const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'.').remove(b'_').remove(b'~');
            let path = format!("/lake/{}", utf8_percent_encode(&key, ESCAPED));
            let client = S3Client::new(([127, 0, 0, 1], 80).into(), "ID", "secret");
            let mut parts = Vec::from(client.sign("GET", &path, ""));
            parts.extend([("host", "127.0.0.1:80".to_owned()), ("path", path)]);
            if let Some((part, at, other)) = &change {
                let text = &mut parts[*part].1;
                let at = at % text.len();
                text.replace_range(at..=at, other);
            }
            let request = Request::get(parts.pop().unwrap().1);
            let request = parts.iter().fold(request, |request, (name, value)| request.header(*name, value));
            let Ok(request) = request.body(s3s::Body::empty()) else {
                return Ok(());
            };
            let is_accepted = verified_key(&request, |id| (id == "ID").then(|| "secret".into())).is_some();
            proptest::prop_assert!(is_accepted || change.is_some());
            if !is_accepted {
                return Ok(());
            }

            let mut library = s3s::service::S3ServiceBuilder::new(NoOperations);
            library.set_auth(s3s::auth::SimpleAuth::from_single("ID", "secret"));
            let answer = futures::executor::block_on(library.build().call(request)).unwrap();
            proptest::prop_assert!(answer.status() == 501, "{parts:?}: {answer:?}");
        }
    }
}
