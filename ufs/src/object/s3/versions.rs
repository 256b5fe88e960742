//! Versions of the objects in a bucket, and their tags.

use async_trait::async_trait;
use reqwest::Method;

use super::writer::S3Writer;
use crate::error::{UfsError, UfsOp};
use crate::metadata::Metadata;
use crate::object::backend::{DescribedObject, TagBackend, VersionBackend};
use crate::object::client::{StoreAnswer, StoreRequest, etag_version, xml_time};
use crate::object::xml;
use crate::object_call::{ListedVersion, ObjectTags, VersionPage, VersionQuery, Versioning};
use crate::object_call::{STORE_ENCRYPTION, TAG_COUNT};

impl S3Writer {
    /// Returns the version of the object at `key` that the headers of `answer` describe.
    pub(super) fn parse_version(
        &self,
        key: &str,
        answer: &StoreAnswer,
    ) -> Result<DescribedObject, UfsError> {
        let (object, mut extra) = self.parse_head(UfsOp::GetAttributes, key, answer)?;
        let reported = |name| Some((name, answer.header(name)?.to_owned()));
        extra.system.extend(
            [STORE_ENCRYPTION, TAG_COUNT]
                .into_iter()
                .filter_map(reported),
        );
        let id = answer.header("x-amz-version-id");
        Ok((object, extra, id.map(str::to_owned)))
    }
}

#[async_trait]
impl VersionBackend for S3Writer {
    async fn versioning(&self, below: &str) -> Result<Versioning, UfsError> {
        let request =
            StoreRequest::new(Method::GET, UfsOp::GetAttributes, "").query("versioning", "");
        match self.client.send(&request).await {
            Ok(answer) => Ok(parse_versioning(
                &String::from_utf8_lossy(&answer.body),
                below,
            )),
            Err(refused) if refused.status == 501 => Ok(Versioning::Off),
            Err(refused) => Err(refused.error),
        }
    }

    async fn describe_version(
        &self,
        key: &str,
        id: Option<&str>,
    ) -> Result<Option<DescribedObject>, UfsError> {
        let op = UfsOp::GetAttributes;
        let answer = match self.send_head(&request(Method::HEAD, op, key, id)).await {
            Ok(answer) => answer,
            // 405 is the answer for a delete marker.
            Err(refused) if matches!(refused.status, 404 | 405) => return Ok(None),
            Err(refused) => return Err(refused.error),
        };
        let found = answer.header("x-amz-version-id");
        // Stores without versions ignore the parameter, and describe the latest one.
        if id.is_some_and(|id| id != found.unwrap_or("null")) {
            return Ok(None);
        }
        let described = self.parse_version(key, &answer)?;
        if id.is_none() {
            self.check_not_outdated(&answer, &described.0).await?;
        }
        Ok(Some(described))
    }

    async fn list_versions(
        &self,
        below: &str,
        query: &VersionQuery,
    ) -> Result<VersionPage, UfsError> {
        let mut request = StoreRequest::new(Method::GET, UfsOp::List, "")
            .query("versions", "")
            .query("prefix", format!("{below}{}", query.prefix))
            .query("max-keys", query.most.to_string());
        if let Some(delimiter) = &query.delimiter {
            request = request.query("delimiter", delimiter);
        }
        if let Some((path, id)) = &query.after {
            request = request.query("key-marker", format!("{below}{path}"));
            if !id.is_empty() {
                request = request.query("version-id-marker", id);
            }
        }
        let answer = self.client.ask(&request).await?;
        Ok(parse_page(&String::from_utf8_lossy(&answer.body), below))
    }

    async fn remove_version(&self, key: &str, id: &str) -> Result<(), UfsError> {
        match self
            .client
            .send(&request(Method::DELETE, UfsOp::Remove, key, Some(id)))
            .await
        {
            Err(refused) if refused.status != 404 => Err(refused.error),
            Ok(_) | Err(_) => Ok(()),
        }
    }
}

#[async_trait]
impl TagBackend for S3Writer {
    fn tags_header(&self) -> &'static str {
        "x-amz-tagging"
    }

    async fn tags(&self, key: &str, id: Option<&str>) -> Result<ObjectTags, UfsError> {
        let request = request(Method::GET, UfsOp::GetAttributes, key, id);
        self.client.read_tags(request.query("tagging", "")).await
    }

    async fn set_tags(
        &self,
        key: &str,
        id: Option<&str>,
        tags: &ObjectTags,
    ) -> Result<(), UfsError> {
        let request = request(Method::PUT, UfsOp::SetAttributes, key, id).query("tagging", "");
        self.client.write_tags(request, "Tagging", tags).await
    }
}

/// Creates a request about the version `id` of the object at `key`, or about its latest.
fn request<'a>(method: Method, op: UfsOp, key: &'a str, id: Option<&str>) -> StoreRequest<'a> {
    let request = StoreRequest::new(method, op, key);
    match id {
        Some(id) => request.query("versionId", id),
        None => request,
    }
}

/// Parses the answer to `GetBucketVersioning`, for the keys that begin with `below`.
fn parse_versioning(document: &str, below: &str) -> Versioning {
    // MinIO keeps no versions of the keys that begin with one of these patterns.
    let mut excluded = xml::elements(document, &["ExcludedPrefixes"])
        .filter_map(|element| xml::text(element.content, "Prefix"));
    let may_match = |pattern: String| {
        let start = pattern.split(['*', '?']).next().unwrap_or_default();
        start.starts_with(below) || below.starts_with(start)
    };
    match xml::text(document, "Status").as_deref() {
        Some("Enabled") if !excluded.any(may_match) => Versioning::Enabled,
        Some("Enabled" | "Suspended") => Versioning::Suspended,
        _ => Versioning::Off,
    }
}

/// Parses the answer to `ListObjectVersions`, and removes `below` from its keys.
fn parse_page(document: &str, below: &str) -> VersionPage {
    use xml::text;
    let path = |within: &str, name| Some(text(within, name)?.strip_prefix(below)?.to_owned());
    let version = |element: &str, is_delete_marker| {
        let size = text(element, "Size").and_then(|size| size.parse().ok());
        let etag = text(element, "ETag").map(|etag| etag_version(&etag));
        let time = xml_time(&text(element, "LastModified")?);
        Some(ListedVersion {
            path: path(element, "Key")?,
            id: text(element, "VersionId")?,
            is_latest: text(element, "IsLatest").as_deref() == Some("true"),
            is_delete_marker,
            metadata: Metadata::file(size.unwrap_or(0), etag, time),
        })
    };
    let contents =
        |tags: &'static [_]| xml::elements(document, tags).map(|element| element.content);
    let objects = contents(&["Version"]).filter_map(|one| version(one, false));
    let markers = contents(&["DeleteMarker"]).filter_map(|one| version(one, true));
    let prefixes = contents(&["CommonPrefixes"]);
    let is_truncated = text(document, "IsTruncated").as_deref() == Some("true");
    let next = path(document, "NextKeyMarker").filter(|_| is_truncated);
    VersionPage {
        versions: objects.chain(markers).collect(),
        prefixes: prefixes.filter_map(|one| path(one, "Prefix")).collect(),
        next: next.map(|path| {
            (
                path,
                text(document, "NextVersionIdMarker").unwrap_or_default(),
            )
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_excluded_prefix_suspends_the_directories_that_it_may_touch() {
        for (pattern, below, expected) in [
            ("set/", "set/train/", Versioning::Suspended),
            ("set/tmp/*", "set/", Versioning::Suspended),
            ("*/_temporary", "set/", Versioning::Suspended),
            ("tmp/", "", Versioning::Suspended),
            ("set/tmp/*", "set/train/", Versioning::Enabled),
            ("set2", "set/", Versioning::Enabled),
        ] {
            let document = format!(
                "<VersioningConfiguration><Status>Enabled</Status>\
                 <ExcludedPrefixes><Prefix>tmp/x</Prefix></ExcludedPrefixes>\
                 <ExcludedPrefixes><Prefix>{pattern}</Prefix></ExcludedPrefixes>\
                 </VersioningConfiguration>"
            );
            assert_eq!(parse_versioning(&document, below), expected, "{pattern}");
        }
    }

    #[test]
    fn a_page_has_paths_below_the_directory() {
        let time = "<LastModified>2026-01-02T03:04:05.000Z</LastModified>";
        let document = format!(
            "<IsTruncated>true</IsTruncated><NextKeyMarker>d/a&amp;b</NextKeyMarker>\
             <NextVersionIdMarker>1</NextVersionIdMarker>\
             <DeleteMarker><Key>d/a&amp;b</Key><VersionId>2</VersionId><IsLatest>true</IsLatest>{time}</DeleteMarker>\
             <Version><Key>d/a&amp;b</Key><VersionId>1</VersionId>{time}<Size>7</Size></Version>\
             <CommonPrefixes><Prefix>d/e/</Prefix></CommonPrefixes>"
        );
        let page = parse_page(&document, "d/");
        let listed = page.versions.iter();
        let listed = listed.map(|one| (&*one.path, &*one.id, one.is_latest, one.metadata.size));
        assert_eq!(
            listed.collect::<Vec<_>>(),
            [("a&b", "1", false, 7), ("a&b", "2", true, 0)]
        );
        assert_eq!(page.prefixes, ["e/"]);
        assert_eq!(page.next, Some(("a&b".into(), "1".into())));
    }
}
