//! Keys and digests of encoded files.
//!
//! A digest describes the plain content, by which a known file could be recognised. So with
//! encryption it is encrypted, too.

use std::borrow::Cow;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;

use super::EncodedUfs;
use super::names::NameCipher;
use crate::digest::DIGEST;
use crate::object_call::{KeyBatch, KeyQuery, KeyState, ObjectHeaders};
use crate::write::Attributes;

impl EncodedUfs {
    /// Returns `attributes` with their digest in its stored form.
    pub(super) fn stored_attributes<'a>(&self, attributes: &'a Attributes) -> Cow<'a, Attributes> {
        match &attributes.headers {
            Some(headers) => Cow::Owned(Attributes {
                headers: Some(Box::new(self.stored_headers(headers))),
                ..attributes.clone()
            }),
            None => Cow::Borrowed(attributes),
        }
    }

    /// Returns `headers` with their digest in a form that no reader of the encoded bytes takes for theirs.
    pub(super) fn stored_headers(&self, headers: &ObjectHeaders) -> ObjectHeaders {
        let mut headers = headers.clone();
        if let Some(digest) = headers.user.get_mut(DIGEST) {
            *digest = match self.digest_cipher() {
                // Without the salt, equal files would have equal digests.
                Some(cipher) => {
                    cipher.encrypt(&format!("{digest};salt={:x}", rand::random::<u64>()))
                }
                None => BASE64_URL_SAFE_NO_PAD.encode(&*digest),
            };
        }
        headers
    }

    /// Reverses [`stored_headers`](Self::stored_headers). A digest in another form is removed.
    pub(super) fn decode_digest(&self, headers: &mut ObjectHeaders) {
        let decode = |stored: String| match self.digest_cipher() {
            Some(cipher) => Some(cipher.decrypt(&stored)?.rsplit_once(";salt=")?.0.to_owned()),
            None => String::from_utf8(BASE64_URL_SAFE_NO_PAD.decode(stored).ok()?).ok(),
        };
        if let Some(digest) = headers.user.remove(DIGEST).and_then(decode) {
            headers.user.insert(DIGEST.to_owned(), digest);
        }
    }

    /// Returns the query for the objects behind `query`. Encrypted names cannot be searched.
    pub(super) fn stored_query(&self, query: &KeyQuery) -> KeyQuery {
        match self.names {
            Some(_) => KeyQuery {
                is_shallow: true,
                limit: 1000,
                token: query.token.clone(),
                ..KeyQuery::default()
            },
            None => query.clone(),
        }
    }

    /// Returns the files behind a page of objects. Their sizes and ETags are not those in the page.
    pub(super) fn shown_keys(&self, batch: KeyBatch) -> KeyBatch {
        let show = |(key, state): (String, KeyState)| match state {
            KeyState::Directory => Some((self.shown_path(key.strip_suffix('/')?)? + "/", state)),
            _ if key.is_empty() => Some((key, KeyState::Undescribed)),
            _ => Some((self.shown_path(&key)?, KeyState::Undescribed)),
        };
        KeyBatch {
            keys: batch.keys.into_iter().filter_map(show).collect(),
            next: batch.next,
            is_unordered: batch.is_unordered || self.names.is_some(),
        }
    }

    fn digest_cipher(&self) -> Option<NameCipher> {
        Some(NameCipher(self.keys.as_ref()?.derive("millpond digests")))
    }
}
