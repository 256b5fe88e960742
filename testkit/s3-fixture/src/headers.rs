//! Headers that a store keeps with an object, beside its type and user metadata.

use s3s::dto::Tag;

/// Headers that the store keeps with an object and returns with it.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct ObjectHeaders {
    /// `Cache-Control`
    pub cache_control: Option<String>,
    /// `Content-Disposition`
    pub content_disposition: Option<String>,
    /// `Content-Encoding`
    pub content_encoding: Option<String>,
    /// `Content-Language`
    pub content_language: Option<String>,
    /// `Expires`
    pub expires: Option<String>,
    /// `x-amz-storage-class`, or `None` for `STANDARD`.
    pub storage_class: Option<String>,
    /// `x-amz-tagging`
    pub tagging: Option<String>,
}

impl ObjectHeaders {
    /// Returns the tags as pairs of key and value.
    pub(crate) fn tags(&self) -> Vec<Tag> {
        let text = self.tagging.as_deref().unwrap_or_default();
        let decoded = |text: &str| {
            let text = text.replace('+', " ");
            let text = percent_encoding::percent_decode_str(&text);
            Some(text.decode_utf8_lossy().into_owned())
        };
        let pairs = text.split('&').filter(|pair| !pair.is_empty());
        pairs
            .map(|pair| {
                let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
                Tag {
                    key: decoded(key),
                    value: decoded(value),
                }
            })
            .collect()
    }
}

/// Returns the [`ObjectHeaders`] in the input of a request that makes an object.
macro_rules! headers_of {
    ($input:expr) => {
        crate::headers::ObjectHeaders {
            cache_control: $input.cache_control.clone(),
            content_disposition: $input.content_disposition.clone(),
            content_encoding: $input.content_encoding.clone(),
            content_language: $input.content_language.clone(),
            expires: $input.expires.clone(),
            storage_class: $input
                .storage_class
                .as_ref()
                .map(|class| class.as_str().to_owned())
                .filter(|class| class != "STANDARD"),
            tagging: $input.tagging.clone(),
        }
    };
}

pub(crate) use headers_of;
