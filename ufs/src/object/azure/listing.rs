//! Listings by `List Blobs`. They include the metadata, so digests and the blobs that stand for
//! directories cost no request.

use std::sync::{Arc, LazyLock, OnceLock};

use async_trait::async_trait;
use object_store::client::{HttpClient, HttpError, HttpRequest, HttpResponse, HttpService};
use reqwest::Method;

use super::{AzureSigner, metadata_names};
use crate::digest::DIGEST;
use crate::error::{UfsError, UfsOp};
use crate::object::backend::StorageFeatures;
use crate::object::client::{SignedClient, Signer as _, StoreRequest};
use crate::object::key_listing::{listed_object, relative_batch};
use crate::object::listing_xml::is_folder_blob;
use crate::object::xml::{self, Element};
use crate::object_call::{KeyBatch, KeyQuery, KeyState};

/// The element with a blob's digest.
static DIGEST_TAG: LazyLock<String> = LazyLock::new(|| metadata_names::to_stored(DIGEST));

/// Lists a page of the keys that begin with `below`.
pub(super) async fn list_blobs(
    client: &SignedClient,
    features: &StorageFeatures,
    below: &str,
    query: &KeyQuery,
) -> Result<KeyBatch, UfsError> {
    let mut request = StoreRequest::new(Method::GET, UfsOp::List, "")
        .query("restype", "container")
        .query("comp", "list")
        .query("include", "metadata")
        .query("maxresults", query.limit.to_string());
    if !below.is_empty() || !query.prefix.is_empty() {
        request = request.query("prefix", format!("{below}{}", query.prefix));
    }
    if query.is_shallow {
        request = request.query("delimiter", "/");
    }
    if let Some(token) = &query.token {
        request = request.query("marker", token);
    } else if !query.after.is_empty() {
        request = request.query("startFrom", format!("{below}{}", query.after));
    }
    let answer = client.ask(&request).await?;
    let document = String::from_utf8_lossy(&answer.body);
    let broken = || client.broken_answer(UfsOp::List, below, "it is no listing");
    let page = xml::elements(&document, &["EnumerationResults"])
        .next()
        .ok_or_else(broken)?
        .content;
    let keys =
        xml::elements(page, &["Blob", "BlobPrefix"]).filter_map(|blob| listed_key(&blob, features));
    Ok(KeyBatch {
        // Only accounts with a hierarchical namespace have this element. They sort a slash first.
        is_unordered: page.contains("<ResourceType>"),
        ..relative_batch(below, keys, xml::text(page, "NextMarker"))
    })
}

/// Reads a blob or a common prefix. Returns `None` for a blob by which other tools mark a directory.
fn listed_key(blob: &Element<'_>, features: &StorageFeatures) -> Option<(String, KeyState)> {
    let text = |tag| xml::text(blob.content, tag);
    let key = text("Name")?;
    if blob.tag == "BlobPrefix" {
        return Some((key, KeyState::Directory));
    }
    if text("ResourceType").is_some_and(|kind| kind == "directory") {
        return Some((
            format!("{}/", key.trim_end_matches('/')),
            KeyState::Directory,
        ));
    }
    if !key.ends_with('/') && is_folder_blob(blob.content) == Some(true) {
        return None;
    }
    let tags = ["Content-Length", "Etag", "Last-Modified", "AccessTier"];
    let Some(mut info) = listed_object(blob.content, tags, features) else {
        return Some((key, KeyState::Undescribed));
    };
    info.headers
        .user
        .extend(text(&DIGEST_TAG).map(|digest| (DIGEST.to_owned(), digest)));
    Some((key, KeyState::Described(info)))
}

/// Wraps a client of `object_store`, whose listings cannot ask for metadata
/// themselves.
#[derive(Debug)]
pub(super) struct ListMetadata {
    pub(super) inner: HttpClient,
    /// It is set once the store's client exists, which knows the emulator's key.
    pub(super) signer: Arc<OnceLock<AzureSigner>>,
}

#[async_trait]
impl HttpService for ListMetadata {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let extended = self.with_metadata(&request).await;
        self.inner.execute(extended.unwrap_or(request)).await
    }
}

impl ListMetadata {
    /// Returns a newly signed `request` that asks for metadata, if it lists blobs.
    async fn with_metadata(&self, request: &HttpRequest) -> Option<HttpRequest> {
        let query = request.uri().query()?;
        let has = |wanted| query.split('&').any(|pair| pair == wanted);
        if !has("comp=list") || has("include=metadata") {
            return None;
        }
        let mut extended = request.clone();
        *extended.uri_mut() = format!("{}&include=metadata", request.uri()).parse().ok()?;
        extended.headers_mut().remove("authorization");
        self.signer.get()?.sign(&mut extended).await.ok()?;
        Some(extended)
    }
}
