//! Parsing of the status and headers of an HTTP response.

use std::ops::Range;
use std::time::{Duration, SystemTime};

use millpond_proto::FileVersion;
use reqwest::Response;
use reqwest::header::{CONTENT_LENGTH, CONTENT_RANGE, ETAG, HeaderName, LAST_MODIFIED};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc2822;

use crate::checksum::StoreChecksum;

/// Status and headers of a response about a file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct HttpHead {
    pub(crate) status: u16,
    /// Bytes of the body.
    pub(crate) length: Option<u64>,
    /// Bytes of the file that a partial response has.
    pub(crate) range: Option<Range<u64>>,
    /// Length of the whole file, from a partial response.
    pub(crate) total: Option<u64>,
    /// Checksum of the whole file.
    pub(crate) sum: Option<StoreChecksum>,
    e_tag: Option<String>,
    modified_ns: Option<i64>,
}

impl HttpHead {
    /// Returns the status of `response`, and the length, range, checksum, ETag and modification time from its headers.
    /// Missing and malformed headers are `None`.
    pub(crate) fn from_response(response: &Response) -> Self {
        let header = |name: HeaderName| response.headers().get(name)?.to_str().ok();
        Self {
            status: response.status().as_u16(),
            length: header(CONTENT_LENGTH).and_then(|text| text.parse().ok()),
            range: header(CONTENT_RANGE).and_then(parse_content_range),
            total: header(CONTENT_RANGE).and_then(|text| text.rsplit_once('/')?.1.parse().ok()),
            sum: StoreChecksum::from_headers(response.headers()),
            e_tag: header(ETAG).map(str::to_owned),
            modified_ns: header(LAST_MODIFIED).and_then(parse_http_date),
        }
    }

    /// Returns the ETag as the version of the file, or else its modification time.
    pub(crate) fn version(&self) -> Option<FileVersion> {
        match &self.e_tag {
            Some(e_tag) => Some(FileVersion::ETag(e_tag.as_str().into())),
            None => self.modified_ns.map(FileVersion::Modified),
        }
    }

    /// Returns the modification time.
    pub(crate) fn mtime(&self) -> Option<SystemTime> {
        let nanos = u64::try_from(self.modified_ns?).ok()?;
        Some(SystemTime::UNIX_EPOCH + Duration::from_nanos(nanos))
    }
}

/// Formats `mtime_ns` as a date in a header: `Sun, 06 Nov 1994 08:49:37 GMT`.
pub(crate) fn http_date(mtime_ns: i64) -> Option<String> {
    let time = OffsetDateTime::from_unix_timestamp_nanos(mtime_ns.into()).ok()?;
    let text = time.format(&Rfc2822).ok()?;
    // HTTP requires GMT, which the format of e-mails writes as an offset.
    Some(text.replace("+0000", "GMT"))
}

/// Parses a date of a header into nanoseconds since 1970.
fn parse_http_date(text: &str) -> Option<i64> {
    let time = OffsetDateTime::parse(text, &Rfc2822).ok()?;
    i64::try_from(time.unix_timestamp_nanos()).ok()
}

/// Parses the range of a header `Content-Range` such as `bytes 0-9/100`.
fn parse_content_range(text: &str) -> Option<Range<u64>> {
    let (range, _size) = text.strip_prefix("bytes ")?.split_once('/')?;
    let (first, last) = range.split_once('-')?;
    let end = last.parse::<u64>().ok()?.checked_add(1)?;
    Some(first.parse().ok()?..end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_go_both_ways() {
        let text = "Sun, 06 Nov 1994 08:49:37 GMT";
        let nanos = parse_http_date(text).expect("a date");
        assert_eq!(nanos, 784_111_777_000_000_000);
        assert_eq!(http_date(nanos).as_deref(), Some(text));
    }

    #[test]
    fn content_ranges_become_half_open() {
        assert_eq!(parse_content_range("bytes 5-9/100"), Some(5..10));
        assert_eq!(parse_content_range("bytes 5-9/*"), Some(5..10));
        assert_eq!(parse_content_range("bytes */100"), None);
    }
}
