//! Parsing of the headers and the error document of a refusal.

use std::time::{Duration, SystemTime};

use reqwest::header::HeaderMap;

use crate::object::retry::requested_pause;
use crate::object::xml;

/// The details of a refusal beside its status.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct RefusalText {
    pub(crate) code: Option<String>,
    /// Message of the store.
    pub(crate) message: Option<String>,
    /// Region of the bucket.
    pub(crate) region: Option<String>,
    /// Time that the store wants clients to wait.
    pub(crate) pause: Option<Duration>,
}

impl RefusalText {
    /// Reads the details from a response, whose headers have some of them if it has no body.
    pub(crate) fn from_response(headers: &HeaderMap, body: &[u8]) -> Self {
        let text = std::str::from_utf8(body).unwrap_or_default();
        let element = |tag| xml::text(text, tag);
        // The response to a HEAD has no document, so stores repeat the code in a header.
        let header = |names: &[&str]| {
            let value = names.iter().find_map(|name| headers.get(*name))?;
            value.to_str().ok().map(str::to_owned)
        };
        let code = element("Code").or_else(|| header(&["x-ms-error-code", "x-minio-error-code"]));
        let message = element("Message").or_else(|| header(&["x-minio-error-desc"]));
        let message = message.map(|message| {
            let line = message.lines().next().unwrap_or_default();
            line.chars().take(LONGEST_MESSAGE).collect::<String>()
        });
        let region = header(&["x-amz-bucket-region"]).or_else(|| element("Region"));
        Self {
            code: code.filter(|code| is_code(code)),
            region: (region.or_else(|| expected_region(message.as_deref()?)))
                .filter(|region| is_region(region)),
            message: message.filter(|message| !message.is_empty()),
            pause: requested_pause(headers, SystemTime::now()),
        }
    }
}

/// Reports whether `code` has the form of an error code.
fn is_code(code: &str) -> bool {
    let is_part = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    !code.is_empty() && code.len() < 100 && code.bytes().all(is_part)
}

/// Reports whether `region` can be a part of a host name.
fn is_region(region: &str) -> bool {
    is_code(region) && !region.contains('.')
}

/// Returns the correct region from a message such as "the region 'us-east-1' is wrong; expecting
/// 'eu-west-1'".
fn expected_region(message: &str) -> Option<String> {
    let (_, rest) = message.split_once("expecting '")?;
    let (region, _) = rest.split_once('\'')?;
    Some(region.to_owned())
}

/// Characters of a store's message that errors repeat.
// The rest of longer ones repeats the request.
const LONGEST_MESSAGE: usize = 300;

#[cfg(test)]
mod tests {
    use super::*;

    fn said(body: &str) -> RefusalText {
        RefusalText::from_response(&HeaderMap::new(), body.as_bytes())
    }

    #[test]
    fn error_documents_are_parsed() {
        let body = "<Error><Code>KMS.DisabledException</Code><Message>x &amp; y\nz</Message>\
            <Region>eu-west-1</Region></Error>";
        let text = said(body);
        assert_eq!(text.code.as_deref(), Some("KMS.DisabledException"));
        assert_eq!(text.message.as_deref(), Some("x & y"));
        assert_eq!(text.region.as_deref(), Some("eu-west-1"));
        assert_eq!(said("<Code>not a word</Code>").code, None);
        assert_eq!(said("plain"), RefusalText::default());
        let body = "<Message>the region 'us-east-1' is wrong; expecting 'eu-west-1'</Message>";
        assert_eq!(said(body).region.as_deref(), Some("eu-west-1"));
    }

    #[test]
    fn responses_without_a_document_are_read_from_their_headers() {
        let mut headers = HeaderMap::new();
        headers.insert("x-ms-error-code", "BlobArchived".parse().unwrap());
        headers.insert("x-amz-bucket-region", "eu-west-1".parse().unwrap());
        headers.insert("retry-after", "1".parse().unwrap());
        let text = RefusalText::from_response(&headers, b"");
        assert_eq!(text.code.as_deref(), Some("BlobArchived"));
        assert_eq!(text.region.as_deref(), Some("eu-west-1"));
        assert_eq!(text.pause, Some(Duration::from_secs(1)));
    }
}
