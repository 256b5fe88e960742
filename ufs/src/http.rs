//! A web server as a read-only file tree without listings.
//!
//! - A path is the URL below the base, with each name percent-encoded.
//! - `stat` is a HEAD. The version is the ETag, else the Last-Modified time, which has a resolution
//!   of a second. A server that sends neither is `Unsupported`, since two versions could not be
//!   told apart.
//! - The root is a directory, and so is every path to which the server answers with a slash behind
//!   it or redirects. Directories cannot be listed: `list` is `Unsupported`.
//! - A read is a ranged GET with `If-Match` (strong ETags) or `If-Unmodified-Since`. The validator
//!   of the answer is compared again. Files on a server without ranges can only be read whole.

pub(crate) mod head;
pub(crate) mod request;

use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use futures::StreamExt;
use millpond_proto::{ErrorKind, FileVersion};
use reqwest::header::{IF_MATCH, IF_UNMODIFIED_SINCE, RANGE};
use reqwest::{Method, Response};

use crate::error::{UfsError, UfsOp};
use crate::http::head::HttpHead;
use crate::http::request::{HttpAuth, HttpRequests};
use crate::layer::RequestLimiter;
use crate::metadata::Metadata;
use crate::name::check_form;
use crate::object::{check_length, install_crypto};
use crate::options::{OptionSet, RetryPolicy};
use crate::ufs::{ByteStream, EntryStream, PathErrors, Ufs};
use crate::uri::{UfsUri, encode_path};

/// A web server as a store.
#[derive(Debug)]
pub(crate) struct HttpUfs {
    uri: String,
    requests: HttpRequests,
}

impl HttpUfs {
    /// Creates the driver for the server and base path in `uri`.
    pub(crate) fn open(
        uri: &UfsUri,
        options: &OptionSet<'_>,
        policy: RetryPolicy,
        limiter: &Arc<RequestLimiter>,
    ) -> Result<Self, UfsError> {
        let is_plain = uri.authority().starts_with("http://");
        if is_plain && !options.flag("allow_http", true)? {
            return Err(options.invalid("allow_http", "false, but the URI is plain HTTP"));
        }
        install_crypto();
        Ok(Self {
            uri: uri.to_string(),
            requests: HttpRequests::new(
                options,
                policy,
                HttpAuth::from_options(options)?,
                Arc::clone(limiter),
            )?,
        })
    }

    /// Reports whether the server has a directory at `path`: it answers to the URL with a slash at
    /// its end.
    async fn is_directory(&self, path: &str) -> Result<bool, UfsError> {
        let url = format!("{}/", self.object_uri(path));
        let response = self.head(&url).await?;
        // A server that refuses to show an index still has the directory.
        Ok(response.status().is_success() || response.status() == 403)
    }

    async fn head(&self, url: &str) -> Result<Response, UfsError> {
        self.requests
            .send(UfsOp::Stat, Method::HEAD, url, &[])
            .await
    }
}

#[async_trait]
impl Ufs for HttpUfs {
    fn uri(&self) -> &str {
        &self.uri
    }

    fn object_uri(&self, path: &str) -> String {
        match path {
            "" => self.uri.clone(),
            path => format!("{}/{}", self.uri, encode_path(path)),
        }
    }

    async fn stat(&self, path: &str) -> Result<Metadata, UfsError> {
        check_form(UfsOp::Stat, path, || self.object_uri(path))?;
        if path.is_empty() {
            return Ok(Metadata::directory());
        }
        let url = self.object_uri(path);
        let error = |kind, cause: &str| UfsError::new(kind, UfsOp::Stat, &url, cause);
        let response = self.head(&url).await?;
        if response.url().path().ends_with('/') {
            return Ok(Metadata::directory());
        }
        let answer = HttpHead::from_response(&response);
        match answer.status {
            200..300 => {}
            404 | 410 => {
                return match self.is_directory(path).await? {
                    true => Ok(Metadata::directory()),
                    false => Err(error(ErrorKind::NotFound, "there is no such file")),
                };
            }
            _ => return Err(self.requests.refusal(UfsOp::Stat, &url, &answer)),
        }
        let unsupported = |what: &str| {
            let cause = format!("the server sends no {what} for it");
            error(ErrorKind::Unsupported, &cause)
        };
        let size = answer.length.ok_or_else(|| unsupported("Content-Length"))?;
        let version = answer
            .version()
            .ok_or_else(|| unsupported("ETag or Last-Modified"))?;
        Ok(Metadata::file(size, Some(version), answer.mtime()))
    }

    fn list(&self, dir: &str) -> EntryStream {
        let cause = "web servers have no listings; open files by their path";
        let error = self.error(ErrorKind::Unsupported, UfsOp::List, dir, cause);
        futures::stream::iter([Err(error)]).boxed()
    }

    async fn read(
        &self,
        path: &str,
        version: &FileVersion,
        range: Range<u64>,
    ) -> Result<ByteStream, UfsError> {
        if range.is_empty() {
            return Ok(futures::stream::empty().boxed());
        }
        check_form(UfsOp::Read, path, || self.object_uri(path))?;
        let url = self.object_uri(path);
        let fail = |kind, cause: &str| Err(UfsError::new(kind, UfsOp::Read, &url, cause));
        let len = range.end - range.start;
        let mut headers = vec![(RANGE, format!("bytes={}-{}", range.start, range.end - 1))];
        match version {
            // If-Match never accepts a weak ETag. The ETag of the response is compared below.
            FileVersion::ETag(e_tag) if e_tag.starts_with("W/") => {}
            FileVersion::ETag(e_tag) => headers.push((IF_MATCH, e_tag.to_string())),
            FileVersion::Modified(mtime_ns) => {
                if let Some(date) = head::http_date(*mtime_ns) {
                    headers.push((IF_UNMODIFIED_SINCE, date));
                }
            }
            FileVersion::Id(_) | FileVersion::Local { .. } | FileVersion::Inode { .. } => {
                return fail(ErrorKind::Stale, "the version is not one of a web server");
            }
        }
        let response = self
            .requests
            .send(UfsOp::Read, Method::GET, &url, &headers)
            .await?;
        let answer = HttpHead::from_response(&response);
        let beyond_end = || format!("bytes {range:?} are beyond its end");
        match answer.status {
            200 | 206 => {}
            416 => return fail(ErrorKind::Invalid, &beyond_end()),
            _ => return Err(self.requests.refusal(UfsOp::Read, &url, &answer)),
        }
        if answer.version().as_ref() != Some(version) {
            return fail(ErrorKind::Stale, "the file was replaced");
        }
        match (answer.status, answer.range.clone()) {
            (206, Some(sent)) if sent == range => {}
            (206, Some(sent)) if sent.start == range.start && sent.end < range.end => {
                return fail(ErrorKind::Invalid, &beyond_end());
            }
            (206, sent) => {
                let cause = format!("asked for bytes {range:?}, the server sent {sent:?}");
                return fail(ErrorKind::Unavailable, &cause);
            }
            // A server without ranges has sent the whole file, which is what was asked for.
            _ if range.start == 0 && answer.length == Some(len) => {}
            _ => {
                return fail(
                    ErrorKind::Unsupported,
                    "the server does not serve parts of files",
                );
            }
        }
        let is_whole = answer.status == 200 || answer.total == Some(len);
        let body = self.requests.body(response, &url);
        let body = match answer.sum.filter(|_| is_whole) {
            Some(sum) => sum.verify(body, len, url.clone(), None),
            None => body,
        };
        Ok(check_length(body, len, url))
    }

    async fn read_link(&self, path: &str) -> Result<String, UfsError> {
        let cause = "web servers have no symbolic links";
        Err(self.error(ErrorKind::Unsupported, UfsOp::ReadLink, path, cause))
    }
}
