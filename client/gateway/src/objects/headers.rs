//! The headers, user metadata and tags of objects, in requests and responses.

use hyper::HeaderMap;
use hyper::header::CONTENT_SECURITY_POLICY;
use hyper::header::{
    ACCEPT_RANGES, AsHeaderName, CONTENT_TYPE, ETAG, HeaderName, HeaderValue, LAST_MODIFIED,
};
use millpond_ufs::digest::{ContentDigest, DIGEST};
use millpond_ufs::object_call::{AES256, STORAGE_CLASS, STORE_ENCRYPTION, TAG_COUNT};
use millpond_ufs::object_call::{ObjectHeaders, ObjectInfo, ObjectTags, STANDARD_HEADERS};
use s3s::dto::{Metadata, Timestamp, TimestampFormat};
use s3s::{S3Error, S3ErrorCode, S3Result};

use crate::error::{invalid, not_implemented};
use crate::objects::facts::{ObjectFacts, content_type};

/// Most bytes of the names and values of user metadata, as in S3.
const MAX_METADATA: usize = 2 << 10;

/// Bytes of a store's metadata that are left for the name of a digest and for POSIX attributes.
const RESERVED_METADATA: usize = 200;

/// The storage classes of S3 beside `STANDARD`.
const CLASSES: [&str; 10] = [
    "DEEP_ARCHIVE",
    "EXPRESS_ONEZONE",
    "GLACIER",
    "GLACIER_IR",
    "INTELLIGENT_TIERING",
    "ONEZONE_IA",
    "OUTPOSTS",
    "REDUCED_REDUNDANCY",
    "SNOW",
    "STANDARD_IA",
];

/// Returns the headers that the input of a request gives to a new object.
macro_rules! headers_of {
    ($input:expr) => {
        $crate::objects::headers::from_request(
            [
                $input.cache_control.clone(),
                $input.content_disposition.clone(),
                $input
                    .content_encoding
                    .as_deref()
                    .and_then($crate::objects::headers::stored_encoding),
                $input.content_language.clone(),
                $input.content_type.clone(),
                $input.expires.clone(),
            ],
            $input.metadata.clone().unwrap_or_default(),
            $input.tagging.as_deref().unwrap_or_default(),
            $input.storage_class.as_ref().map(|class| class.as_str()),
            $input.server_side_encryption.as_ref().map(|it| it.as_str()),
        )
    };
}

pub(crate) use headers_of;

/// Returns the headers of a new object. `standard` has the values of [`STANDARD_HEADERS`], and `tagging` is a URL query.
///
/// # Errors
/// `MetadataTooLarge`, `InvalidTag`, `InvalidStorageClass`, `InvalidArgument`, `NotImplemented`.
pub(crate) fn from_request(
    standard: [Option<String>; 6],
    user: Metadata,
    tagging: &str,
    class: Option<&str>,
    encryption: Option<&str>,
) -> S3Result<ObjectHeaders> {
    let class = class.filter(|class| *class != "STANDARD");
    if class.is_some_and(|class| !CLASSES.contains(&class)) {
        return Err(S3Error::with_message(
            S3ErrorCode::InvalidStorageClass,
            "S3 has no such storage class.",
        ));
    }
    match encryption {
        None | Some(AES256) => {}
        Some("aws:kms" | "aws:kms:dsse") => {
            return Err(not_implemented(
                "KMS by request; set it as the default of the store's bucket",
            ));
        }
        Some(_) => return Err(invalid("The encryption by the server is AES256.")),
    }
    let storage = [(STORAGE_CLASS, class), (STORE_ENCRYPTION, encryption)]
        .map(|(name, value)| (name, value.map(str::to_owned)));
    let standard = STANDARD_HEADERS.into_iter().zip(standard).chain(storage);
    checked(ObjectHeaders {
        standard: standard
            .filter_map(|(name, value)| Some((name.to_owned(), value?)))
            .collect(),
        user: user.into_iter().collect(),
        tags: checked_tags(url::form_urlencoded::parse(tagging.as_bytes()).into_owned())?,
    })
}

/// Returns `headers` if S3 would accept them.
pub(crate) fn checked(mut headers: ObjectHeaders) -> S3Result<ObjectHeaders> {
    // Programs that copy from the store itself bring it along.
    headers.user.remove(DIGEST);
    if metadata_len(&headers) > MAX_METADATA {
        return Err(S3Error::with_message(
            S3ErrorCode::MetadataTooLarge,
            "User metadata has at most 2 KiB.",
        ));
    }
    for (name, value) in headers.standard.iter().chain(&headers.user) {
        if HeaderName::from_lowercase(name.as_bytes()).is_err()
            || HeaderValue::try_from(value).is_err()
        {
            return Err(invalid(
                "Metadata needs names in lower case, and only characters that HTTP allows in headers.",
            ));
        }
    }
    Ok(headers)
}

/// Adds `digest` to the headers of a new object, as far as it fits beside their metadata.
pub(crate) fn add_digest(headers: &mut ObjectHeaders, digest: &ContentDigest) {
    headers.user.remove(DIGEST);
    let room = MAX_METADATA.saturating_sub(metadata_len(headers) + RESERVED_METADATA);
    // With encryption or compression it is stored in Base64.
    headers
        .user
        .insert(DIGEST.to_owned(), digest.to_text(room / 4 * 3));
}

fn metadata_len(headers: &ObjectHeaders) -> usize {
    headers
        .user
        .iter()
        .map(|(name, value)| name.len() + value.len())
        .sum()
}

/// Collects tags within the limits of S3.
pub(crate) fn checked_tags(
    pairs: impl IntoIterator<Item = (String, String)>,
) -> S3Result<ObjectTags> {
    let mut tags = ObjectTags::new();
    for (name, value) in pairs {
        let fits = (1..=128).contains(&name.chars().count()) && value.chars().count() <= 256;
        if !fits || tags.len() == 10 || tags.insert(name, value).is_some() {
            return Err(S3Error::with_message(
                S3ErrorCode::InvalidTag,
                "An object has at most 10 tags, with different keys of 1 to 128 characters and values of at most 256.",
            ));
        }
    }
    Ok(tags)
}

/// Returns the value of `Content-Encoding` without `aws-chunked`, which describes only the request.
pub(crate) fn stored_encoding(value: &str) -> Option<String> {
    let codings: Vec<_> = value
        .split(',')
        .filter(|coding| !matches!(coding.trim(), "" | "aws-chunked"))
        .collect();
    (!codings.is_empty()).then(|| codings.join(",").trim().to_owned())
}

/// Returns the headers that describe the object at `path` in a response. `info` is `None` if the store did not tell it.
pub(crate) fn for_response(
    path: &str,
    facts: &ObjectFacts,
    info: Option<&ObjectInfo>,
) -> HeaderMap {
    let mut headers = validators(facts);
    set_header(&mut headers, ACCEPT_RANGES, "bytes");
    // A browser gives a stored page an origin of its own then, and runs none of its scripts.
    set_header(&mut headers, CONTENT_SECURITY_POLICY, "sandbox");
    let mut add = |name: &str, value: &str| {
        if let (Ok(name), Ok(value)) = (HeaderName::try_from(name), HeaderValue::try_from(value)) {
            headers.insert(name, value);
        }
    };
    if let Some(ObjectInfo {
        headers: stored,
        version_id,
        ..
    }) = info
    {
        // In a local directory, every writer of the file can store any name.
        let standard = stored.standard.iter().filter(|(name, _)| {
            STANDARD_HEADERS.contains(&name.as_str())
                || [STORAGE_CLASS, STORE_ENCRYPTION, TAG_COUNT].contains(&name.as_str())
        });
        standard.for_each(|(name, value)| add(name, value));
        stored
            .user
            .iter()
            .filter(|(name, _)| *name != DIGEST)
            .for_each(|(name, value)| add(&format!("x-amz-meta-{name}"), value));
        version_id.iter().for_each(|id| add("x-amz-version-id", id));
    } else {
        add("x-amz-missing-meta", "1");
    }
    headers
        .entry(CONTENT_TYPE)
        .or_insert_with(|| HeaderValue::from_static(content_type(path)));
    headers
}

/// Returns the headers `ETag` and `Last-Modified` of an object.
pub(crate) fn validators(facts: &ObjectFacts) -> HeaderMap {
    // Room for the other headers of a usual response.
    let mut headers = HeaderMap::with_capacity(6);
    if let Some(etag) = facts.etag_header() {
        headers.insert(ETAG, etag);
    }
    if let Some(Ok(date)) = facts
        .modified_second()
        .map(httpdate::fmt_http_date)
        .map(HeaderValue::try_from)
    {
        headers.insert(LAST_MODIFIED, date);
    }
    headers
}

/// Formats `time` for a header.
pub(crate) fn http_date(time: &Timestamp) -> Option<String> {
    let mut text = Vec::with_capacity(29);
    time.format(TimestampFormat::HttpDate, &mut text).ok()?;
    String::from_utf8(text).ok()
}

/// Returns the value of the header `name`, if it is there and is ASCII.
pub(crate) fn header_text(headers: &HeaderMap, name: impl AsHeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

/// Sets a header to a constant text.
pub(crate) fn set_header(headers: &mut HeaderMap, name: HeaderName, text: &'static str) {
    headers.insert(name, HeaderValue::from_static(text));
}
