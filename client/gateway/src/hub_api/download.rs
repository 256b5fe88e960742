//! Downloads of the hub's files, which cannot be resumed after a wrong hash.

use std::collections::HashMap;
use std::sync::Arc;

use futures::StreamExt as _;
use http_body_util::StreamBody;
use hyper::body::Frame;
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use millpond_client::{ClientError, FileHandle};
use millpond_proto::FileId;
use parking_lot::Mutex;
use s3s::dto::Range;
use s3s::{Body, HttpResponse, S3Result};

use super::listings::version_of;
use crate::error::{other_error, read_error};
use crate::objects::body::ObjectBody;
use crate::objects::headers::{header_text, set_header};
use crate::objects::read::selected;
use crate::served::ServedFiles;

/// The state of a file that did not match its hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Damage {
    Wrong,
    /// A download has begun anew since, but a client may still have the beginning of a wrong copy.
    Restarted,
}

/// The files that did not match their hashes.
#[derive(Debug, Default, Clone)]
pub(super) struct DamagedFiles(Arc<Mutex<HashMap<FileId, Damage>>>);

impl DamagedFiles {
    fn note_failure(&self, file: FileId, error: &ClientError) {
        if matches!(error, ClientError::WrongHash { .. }) {
            self.0.lock().insert(file, Damage::Wrong);
        }
    }

    /// Reports whether a client may ask for `range` in order to resume a download of a wrong copy.
    // A whole answer instead of a refusal would make some clients begin again without end.
    async fn may_complete_wrong_copy(&self, file: &FileHandle, range: Option<Range>) -> bool {
        let id = file.file_id();
        let damage = self.0.lock().get(&id).copied();
        match range {
            None | Some(Range::Int { first: 0, .. }) => {
                if damage.is_some() {
                    self.0.lock().insert(id, Damage::Restarted);
                }
                false
            }
            Some(Range::Int { last: None, .. }) => damage.is_some() || file.was_found_wrong().await,
            Some(_) => damage == Some(Damage::Wrong),
        }
    }

    /// Sends the file at `path`. If its hash is wrong, the connection breaks before the last bytes.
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
        if request.method == Method::GET && self.may_complete_wrong_copy(&file, range).await {
            let error = ClientError::WrongHash {
                path: path.to_owned(),
            };
            return Err(other_error(StatusCode::BAD_GATEWAY, "", &error.to_string()));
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
        set_header(headers, header::ACCEPT_RANGES, "bytes");
        set_header(headers, header::CONTENT_TYPE, "application/octet-stream");
        if request.method == Method::HEAD {
            return Ok(response);
        }
        let body = ObjectBody::open(file, selection, &served.memory).await;
        let body = body.inspect_err(|error| self.note_failure(id, error));
        let files = self.clone();
        let frames = body.map_err(read_error)?.map(move |piece| {
            let piece = piece.inspect_err(|error| files.note_failure(id, error))?;
            Ok::<_, ClientError>(Frame::data(piece))
        });
        Ok(response.map(|_| Body::http_body_unsync(StreamBody::new(frames))))
    }
}
