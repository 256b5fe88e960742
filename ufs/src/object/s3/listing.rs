//! Listings of keys by `ListObjectsV2`.

use millpond_proto::{ErrorKind, FileVersion};
use reqwest::Method;

use super::writer::S3Writer;
use crate::digest::is_split;
use crate::error::{UfsError, UfsOp};
use crate::object::backend::ObjectMeta;
use crate::object::client::{StoreAnswer, StoreRequest, etag_version};
use crate::object::key_listing::{listed_object, relative_batch};
use crate::object::listing_xml::{next_token, no_token};
use crate::object::xml;
use crate::object_call::{KeyBatch, KeyQuery, KeyState};

impl S3Writer {
    /// Lists a page of the keys that begin with `below`.
    pub(super) async fn list_objects(
        &self,
        below: &str,
        query: &KeyQuery,
    ) -> Result<KeyBatch, UfsError> {
        // Directory buckets have no order, and take only whole directories as prefixes.
        let is_directory_bucket = super::is_directory_bucket(&self.bucket);
        let prefix = if is_directory_bucket {
            ""
        } else {
            &query.prefix
        };
        let mut request = StoreRequest::new(Method::GET, UfsOp::List, "")
            .query("list-type", "2")
            .query("prefix", format!("{below}{prefix}"))
            .query("max-keys", query.limit.to_string());
        if query.is_shallow {
            request = request.query("delimiter", "/");
        }
        if let Some(token) = &query.token {
            request = request.query("continuation-token", token);
        } else if !query.after.is_empty() && !is_directory_bucket {
            request = request.query("start-after", format!("{below}{}", query.after));
        }
        let answer = self.client.ask(&request).await?;
        let document = String::from_utf8_lossy(&answer.body);
        let broken = || {
            self.client
                .broken_answer(UfsOp::List, below, "it is no listing")
        };
        let page = xml::elements(&document, &["ListBucketResult"])
            .next()
            .ok_or_else(broken)?
            .content;
        let keys =
            xml::elements(page, &["Contents", "CommonPrefixes"]).filter_map(
                |element| match element.tag {
                    "Contents" => self.listed_key(element.content),
                    _ => Some((xml::text(element.content, "Prefix")?, KeyState::Directory)),
                },
            );
        // SeaweedFS sorts a directory by its name without the slash.
        let is_seaweed = answer
            .header("server")
            .is_some_and(|name| name.starts_with("SeaweedFS"));
        let is_truncated = xml::text(page, "IsTruncated").map(|text| text == "true");
        let token = xml::text(page, "NextContinuationToken");
        let next = next_token(token, is_truncated, query.token.as_deref());
        if next.as_deref() == Some("") {
            return Err(no_token(self.client.uri_of(below)));
        }
        Ok(KeyBatch {
            is_unordered: is_directory_bucket || is_seaweed,
            ..relative_batch(below, keys, next)
        })
    }

    /// Checks `object` against a listing if the HEAD that has shown it was answered by a cache, as
    /// Google does for public objects. Listings never are.
    pub(super) async fn check_not_outdated(
        &self,
        head: &StoreAnswer,
        object: &ObjectMeta,
    ) -> Result<(), UfsError> {
        if !StoreAnswer::is_from_cache(&head.headers) {
            return Ok(());
        }
        let request = StoreRequest::new(Method::GET, UfsOp::List, "")
            .query("list-type", "2")
            .query("prefix", &object.key)
            .query("max-keys", "1");
        let page = match self.client.ask(&request).await {
            // Without the right to list, the HEAD is all that can be known.
            Err(error) if error.kind() == ErrorKind::Denied => return Ok(()),
            page => page?,
        };
        let listed = page.xml_text("ETag").map(|e_tag| etag_version(&e_tag));
        if page.xml_text("Key").as_ref() == Some(&object.key) && listed == object.version {
            return Ok(());
        }
        let cause = "a cache in front of the store still has an earlier object";
        Err((self.client).error(ErrorKind::Stale, UfsOp::GetAttributes, &object.key, cause))
    }

    fn listed_key(&self, object: &str) -> Option<(String, KeyState)> {
        let key = xml::text(object, "Key")?;
        let tags = ["Size", "ETag", "LastModified", "StorageClass"];
        let complete = listed_object(object, tags, &self.dialect.storage_features()).filter(|info| {
            let size = info.metadata.size;
            let needs_digest = matches!(&info.metadata.version, Some(FileVersion::ETag(etag)) if is_split(etag, size))
                || (key.ends_with('/') && size > 0);
            !needs_digest
        });
        Some((
            key,
            complete.map_or(KeyState::Undescribed, KeyState::Described),
        ))
    }
}
