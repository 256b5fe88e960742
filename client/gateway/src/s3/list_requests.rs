//! The two versions of S3's `ListObjects`, over one listing.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use s3s::S3Result;
use s3s::dto::{
    CommonPrefix, EncodingType, ListObjectsInput, ListObjectsOutput, ListObjectsV2Input,
    ListObjectsV2Output, Object,
};

use super::corrections::xml_text;
use crate::error::{invalid, s3_error};
use crate::listing::{Bookmarks, KeyListings, KeyPage, ListQuery, ListedItem};
use crate::s3::acl::owner;

/// Most keys in a page, as in S3.
const MOST_KEYS: i32 = 1000;

/// The characters that `encoding-type=url` encodes.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~')
    .remove(b'/');

/// The form of names in a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NameEncoding {
    /// As they are. XML cannot contain every name.
    Plain,
    /// Percent-encoded.
    Url,
}

impl NameEncoding {
    /// Reads the parameter `encoding-type`.
    pub(crate) fn new(requested: Option<&EncodingType>) -> S3Result<Self> {
        match requested.map(EncodingType::as_str) {
            None => Ok(Self::Plain),
            Some(EncodingType::URL) => Ok(Self::Url),
            Some(_) => Err(invalid("Invalid Encoding Method specified in Request")),
        }
    }

    /// Returns `name` in this form.
    pub(crate) fn encode(self, name: String) -> String {
        match self {
            Self::Plain => xml_text(name),
            Self::Url => utf8_percent_encode(&name, ENCODED).to_string(),
        }
    }

    /// Returns the objects and the common prefixes of `page`.
    fn split(self, page: KeyPage, with_owner: bool) -> (Vec<Object>, Vec<CommonPrefix>) {
        let (mut objects, mut prefixes) = (Vec::new(), Vec::new());
        for item in page.items {
            match item {
                ListedItem::Object { key, facts } => objects.push(Object {
                    key: Some(self.encode(key)),
                    size: Some(facts.length()),
                    e_tag: facts.etag(),
                    owner: with_owner.then(owner),
                    // Programs expect a time for each object.
                    last_modified: Some(facts.modified().unwrap_or_default()),
                    storage_class: Some(facts.class()),
                    ..Object::default()
                }),
                ListedItem::CommonPrefix(prefix) => prefixes.push(CommonPrefix {
                    prefix: Some(self.encode(prefix)),
                }),
            }
        }
        (objects, prefixes)
    }
}

/// Answers a request in version 1, which continues a listing with `marker`.
pub(crate) async fn version_1(
    listings: &KeyListings,
    directory: String,
    input: ListObjectsInput,
) -> S3Result<ListObjectsOutput> {
    let encoding = NameEncoding::new(input.encoding_type.as_ref())?;
    let most = page_size(input.max_keys)?;
    let delimiter = input.delimiter.filter(|text| !text.is_empty());
    let query = ListQuery {
        directory,
        prefix: input.prefix.clone().unwrap_or_default(),
        delimiter: delimiter.clone(),
        after: input.marker.clone().unwrap_or_default(),
    };
    let page = listings
        .page(query, most as usize)
        .await
        .map_err(s3_error)?;
    let is_truncated = page.is_truncated;
    // Without a delimiter, S3 sends no marker, and clients use the last key.
    let next_marker = page.next_after().filter(|_| delimiter.is_some());
    let next_marker = next_marker.map(|key| encoding.encode(key.to_owned()));
    let (contents, common_prefixes) = encoding.split(page, true);
    Ok(ListObjectsOutput {
        name: Some(input.bucket),
        prefix: Some(encoding.encode(input.prefix.unwrap_or_default())),
        marker: Some(encoding.encode(input.marker.unwrap_or_default())),
        delimiter: delimiter.map(|text| encoding.encode(text)),
        encoding_type: input.encoding_type,
        max_keys: Some(most),
        is_truncated: Some(is_truncated),
        next_marker,
        contents: Some(contents),
        common_prefixes: Some(common_prefixes),
        ..ListObjectsOutput::default()
    })
}

/// Answers a request in version 2, which continues a listing with a token.
pub(crate) async fn version_2(
    listings: &KeyListings,
    directory: String,
    input: ListObjectsV2Input,
) -> S3Result<ListObjectsV2Output> {
    let encoding = NameEncoding::new(input.encoding_type.as_ref())?;
    let most = page_size(input.max_keys)?;
    let (after, bookmarks) = match &input.continuation_token {
        Some(token) => from_token(token)?,
        None => (
            input.start_after.clone().unwrap_or_default(),
            Bookmarks::new(),
        ),
    };
    let delimiter = input.delimiter.filter(|text| !text.is_empty());
    let query = ListQuery {
        directory,
        prefix: input.prefix.clone().unwrap_or_default(),
        delimiter: delimiter.clone(),
        after,
    };
    let page = listings
        .page_at(query, bookmarks, most as usize)
        .await
        .map_err(s3_error)?;
    let is_truncated = page.is_truncated;
    let next_continuation_token = to_token(&page);
    let key_count = i32::try_from(page.items.len()).ok();
    let (contents, common_prefixes) = encoding.split(page, input.fetch_owner == Some(true));
    Ok(ListObjectsV2Output {
        name: Some(input.bucket),
        prefix: Some(encoding.encode(input.prefix.unwrap_or_default())),
        delimiter: delimiter.map(|text| encoding.encode(text)),
        start_after: input.start_after.map(|text| encoding.encode(text)),
        encoding_type: input.encoding_type,
        max_keys: Some(most),
        key_count,
        is_truncated: Some(is_truncated),
        continuation_token: input.continuation_token,
        next_continuation_token,
        contents: Some(contents),
        common_prefixes: Some(common_prefixes),
        ..ListObjectsV2Output::default()
    })
}

/// Returns the number of keys in a page for which `requested` were asked.
pub(crate) fn page_size(requested: Option<i32>) -> S3Result<i32> {
    match requested {
        Some(count) if count < 0 => Err(invalid("max-keys must not be negative")),
        requested => Ok(requested.unwrap_or(MOST_KEYS).min(MOST_KEYS)),
    }
}

/// Returns the token of the page after `page`: its last key, and its bookmarks if it has any.
fn to_token(page: &KeyPage) -> Option<String> {
    let mut token = hex::encode(page.next_after()?);
    for (directory, bookmark) in &page.bookmarks {
        token += &format!("-{}.{}", hex::encode(directory), hex::encode(bookmark));
    }
    Some(token)
}

/// Undoes [`to_token`].
fn from_token(token: &str) -> S3Result<(String, Bookmarks)> {
    let text = |digits: &str| String::from_utf8(hex::decode(digits).ok()?).ok();
    let mut parts = token.split('-');
    let after = parts.next().and_then(text);
    let bookmarks = parts.map(|part| {
        let (directory, bookmark) = part.split_once('.')?;
        text(directory).zip(text(bookmark))
    });
    after
        .zip(bookmarks.collect::<Option<Bookmarks>>())
        .ok_or_else(|| invalid("The continuation token provided is incorrect"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_encoded_as_clients_decode_them() {
        let encode = |name: &str| NameEncoding::Url.encode(name.to_owned());
        assert_eq!(encode("a/b c+d%ü~"), "a/b%20c%2Bd%25%C3%BC~");
        assert_eq!(NameEncoding::Plain.encode("a b".to_owned()), "a b");
        let other = EncodingType::from_static("base64");
        assert!(NameEncoding::new(Some(&other)).is_err());
    }

    #[test]
    fn a_page_has_at_most_a_thousand_keys() {
        let size = |requested| page_size(requested).ok();
        assert_eq!(size(None), Some(1000));
        assert_eq!(size(Some(5000)), Some(1000));
        assert_eq!(size(Some(0)), Some(0));
        assert_eq!(size(Some(-1)), None);
    }

    #[test]
    fn only_tokens_of_a_gateway_are_accepted() {
        assert_eq!(from_token(&hex::encode("a/ü")).unwrap().0, "a/ü");
        assert!(from_token("61-62").is_err());
        assert!(from_token("a/ü").is_err() && from_token("ff").is_err());
    }
}
