//! Listings of keys by `ListObjectsV2`.

use millpond_proto::FileVersion;
use reqwest::Method;

use super::writer::S3Writer;
use crate::digest::is_split;
use crate::error::{UfsError, UfsOp};
use crate::object::client::StoreRequest;
use crate::object::key_listing::{listed_object, relative_batch};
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
        let is_directory_bucket = self.bucket.ends_with("--x-s3");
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
        Ok(KeyBatch {
            is_unordered: is_directory_bucket || is_seaweed,
            ..relative_batch(below, keys, xml::text(page, "NextContinuationToken"))
        })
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
