//! Downloads of the hub's files, with a check of their hashes.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use futures::StreamExt as _;
use http_body_util::StreamBody;
use hyper::body::Frame;
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use millpond_proto::FileId;
use parking_lot::Mutex;
use s3s::dto::Range;
use s3s::{Body, HttpResponse, S3Result};

use super::{hub_error, version_of};
use crate::error::read_error;
use crate::objects::body::ObjectBody;
use crate::objects::headers::header_text;
use crate::objects::read::selected;
use crate::served::ServedFiles;

/// Most files that are remembered as intact.
const MAX_CHECKED: usize = 16_384;

/// The result of sending a file whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Checked {
    Intact,
    Wrong,
    /// Intact now, but a client may still have the beginning of a wrong copy.
    Healed,
}

/// The files that were sent whole.
// A store can check only the files that it reads in one request.
#[derive(Debug, Default, Clone)]
pub(super) struct CheckedFiles(Arc<Mutex<HashMap<FileId, Checked>>>);

impl CheckedFiles {
    fn note(&self, file: FileId, is_intact: bool) {
        let mut files = self.0.lock();
        if files.len() >= MAX_CHECKED {
            files.retain(|_, checked| *checked != Checked::Intact);
        }
        let checked = files.entry(file).or_insert(Checked::Intact);
        *checked = match (is_intact, *checked) {
            (false, _) => Checked::Wrong,
            (true, Checked::Intact) => Checked::Intact,
            (true, _) => Checked::Healed,
        };
    }

    /// Sends the file at `path`. If its hash is wrong, the caches drop it, and the connection breaks
    /// before the last bytes.
    pub(super) async fn send(
        &self,
        served: &ServedFiles,
        path: &str,
        request: &Parts,
    ) -> S3Result<HttpResponse> {
        // The neighbours are often the same weights in other formats.
        let file = served
            .fs
            .open_without_prefetch(path)
            .await
            .map_err(read_error)?;
        let (id, size, version) = (file.file_id(), file.attr().size, version_of(file.attr())?);
        let etag = format!("\"{}\"", version.hash);
        let headers = &request.headers;
        let range = header_text(headers, header::RANGE)
            .filter(|_| header_text(headers, header::IF_RANGE).is_none_or(|known| known == etag))
            .and_then(|range| Range::parse(range).ok());
        let selection = selected(range, size)?;
        let (is_whole, checked) = (selection == (0..size), self.0.lock().get(&id).copied());
        // Clients resume a broken download, and would complete the damaged file that way. A whole
        // answer instead would make some of them begin again without end.
        let may_be_damaged = match checked {
            Some(Checked::Wrong) => true,
            Some(Checked::Healed) => matches!(range, Some(Range::Int { last: None, .. })),
            Some(Checked::Intact) | None => false,
        };
        if may_be_damaged && !is_whole {
            return Err(hub_error(StatusCode::BAD_GATEWAY, "", &damaged(path)));
        }
        let mut response = HttpResponse::default();
        let mut texts = vec![(header::ETAG, etag)];
        if range.is_some() {
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
            let range = format!("bytes {}-{}/{size}", selection.start, selection.end - 1);
            texts.push((header::CONTENT_RANGE, range));
        }
        let headers = response.headers_mut();
        headers.extend(
            texts
                .into_iter()
                .filter_map(|(name, text)| Some((name, HeaderValue::try_from(text).ok()?))),
        );
        headers.insert(
            header::CONTENT_LENGTH,
            (selection.end - selection.start).into(),
        );
        headers.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
        headers.insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/octet-stream"),
        );
        if request.method == Method::HEAD {
            return Ok(response);
        }
        let body = ObjectBody::open(Arc::clone(&file), selection, &served.memory).await;
        let body = body.map_err(read_error)?;
        if !is_whole || checked == Some(Checked::Intact) {
            return Ok(response.map(|_| body.into()));
        }
        let (files, mut check, path) = (self.clone(), version.check(size), path.to_owned());
        let frames = body.then(move |piece| {
            let is_intact = piece.as_ref().ok().and_then(|piece| check.add(piece));
            if let Some(is_intact) = is_intact {
                files.note(id, is_intact);
            }
            let wrong = (is_intact == Some(false)).then(|| (Arc::clone(&file), damaged(&path)));
            async move {
                if let Some((file, message)) = wrong {
                    tracing::error!("{message}");
                    file.discard().await;
                    return Err(io::Error::other(message));
                }
                piece.map(Frame::data).map_err(io::Error::other)
            }
        });
        Ok(response.map(|_| Body::http_body_unsync(StreamBody::new(frames))))
    }
}

fn damaged(path: &str) -> String {
    format!("{path} did not match its hash: download it again from its beginning")
}
