//! An Azure storage account with a hierarchical namespace and one container, `c`, in memory.
//!
//! Directories are real, and the blob endpoint treats them as Microsoft documents and users report:
//! a HEAD finds them (<https://github.com/apache/arrow-rs/issues/4230>), putting `dir/` makes one, and
//! removing one takes its name without the slash (<https://github.com/rclone/rclone/issues/7047>).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::{HeaderMap, Method, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;

use super::super::loopback::Loopback;

const DATE: &str = "Sun, 06 Nov 1994 08:49:37 GMT";

/// A running account.
pub(crate) struct Account {
    pub(crate) server: Loopback,
    pub(crate) state: Arc<Mutex<Stored>>,
}

#[derive(Default)]
pub(crate) struct Stored {
    pub(crate) blobs: BTreeMap<String, Blob>,
    directories: BTreeSet<String>,
    blocks: BTreeMap<(String, String), Bytes>,
    /// Keys whose requests are refused with an error code, unless they have a certain header.
    pub(crate) refused: BTreeMap<String, Refusal>,
    /// `true` if each listing begins with an empty page.
    pub(crate) has_empty_pages: bool,
    /// `true` if listings have no metadata, whatever they are asked for.
    pub(crate) omits_metadata: bool,
    /// `true` if listings are those of an account without a hierarchical namespace.
    pub(crate) is_flat: bool,
    /// `true` if the next write of a blob is answered with an error, whatever it has done.
    pub(crate) loses_next_answer: bool,
    pub(crate) requests: u64,
    puts: u64,
}

#[derive(Default, Clone)]
pub(crate) struct Blob {
    pub(crate) data: Bytes,
    pub(crate) md5: Option<String>,
    /// `true` if the blob was written through the Data Lake endpoint, so that it accepts no blocks.
    pub(crate) is_of_lake: bool,
    /// `true` if the blob stands for a directory, as in accounts without a hierarchical namespace.
    pub(crate) is_folder: bool,
    pub(crate) e_tag: String,
    /// The headers of its write that a HEAD returns.
    pub(crate) headers: HeaderMap,
}

pub(crate) struct Refusal {
    pub(crate) method: Method,
    pub(crate) answer: (u16, &'static str),
    pub(crate) unless: &'static str,
}

type Refused = (u16, &'static str);

impl Account {
    pub(crate) async fn start() -> Self {
        let state = Arc::new(Mutex::new(Stored::default()));
        let app = axum::Router::new()
            .fallback(serve)
            .with_state(Arc::clone(&state));
        let server = Loopback::serve(app).await;
        Self { server, state }
    }

    pub(crate) fn put(&self, key: &str, blob: Blob) {
        self.state.lock().put(key, blob);
    }
}

async fn serve(State(state): State<Arc<Mutex<Stored>>>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let body = to_bytes(body, usize::MAX).await.unwrap();
    let path = percent_decode_str(head.uri.path()).decode_utf8().unwrap();
    let key = path.strip_prefix("/c").unwrap().trim_start_matches('/');
    let query = head.uri.query().unwrap_or_default().split('&');
    let query = query.filter_map(|pair| {
        let (name, value) = pair.split_once('=')?;
        let value = percent_decode_str(value).decode_utf8().ok()?;
        Some((name.to_owned(), value.into_owned()))
    });
    let call = Call {
        method: head.method,
        key,
        query: query.collect(),
        headers: head.headers,
        body,
    };
    let answer = state.lock().answer(&call);
    answer.unwrap_or_else(|(status, code)| {
        let body = format!("<?xml version='1.0'?><Error><Code>{code}</Code></Error>");
        let response = Response::builder().status(status);
        let response = response.header("x-ms-error-code", code);
        response.body(Body::from(body)).unwrap()
    })
}

struct Call<'a> {
    method: Method,
    key: &'a str,
    query: BTreeMap<String, String>,
    headers: HeaderMap,
    body: Bytes,
}

impl Call<'_> {
    fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    fn kept_headers(&self) -> HeaderMap {
        let all = self.headers.iter();
        all.filter(|(name, _)| *name == "content-md5" || name.as_str().starts_with("x-ms-meta-"))
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect()
    }

    fn query(&self, name: &str) -> &str {
        self.query.get(name).map_or("", String::as_str)
    }
}

impl Stored {
    fn put(&mut self, key: &str, blob: Blob) -> String {
        self.puts += 1;
        let e_tag = format!("\"0x{}\"", self.puts);
        self.make_parents(key);
        let blob = Blob {
            e_tag: e_tag.clone(),
            ..blob
        };
        self.blobs.insert(key.to_owned(), blob);
        e_tag
    }

    fn make_parents(&mut self, key: &str) {
        let parents = key.match_indices('/').map(|(at, _)| key[..at].to_owned());
        self.directories.extend(parents);
    }

    fn answer(&mut self, call: &Call<'_>) -> Result<Response, Refused> {
        self.requests += 1;
        if let Some(refusal) = self.refused.get(call.key)
            && refusal.method == call.method
            && call.header(refusal.unless).is_none()
        {
            return Err(refusal.answer);
        }
        match (&call.method, call.query("comp")) {
            (&Method::GET, "list") => Ok(self.page(call)),
            (&Method::GET | &Method::HEAD, _) => self.read(call),
            (&Method::DELETE, _) => self.remove(call.key),
            (_, "block") => self.put_block(call),
            (_, "blocklist") => self.put_blocks(call),
            _ => {
                let answer = self.put_blob(call);
                match std::mem::take(&mut self.loses_next_answer) {
                    true => Err((500, "InternalError")),
                    false => answer,
                }
            }
        }
    }

    fn read(&self, call: &Call<'_>) -> Result<Response, Refused> {
        let head = Response::builder().header("last-modified", DATE);
        if self.directories.contains(call.key) {
            let head = head.header("etag", "\"0xd\"").header("content-length", 0);
            let head = head.header("x-ms-resource-type", "directory");
            return Ok(head.body(Body::empty()).unwrap());
        }
        let blob = self.blobs.get(call.key).ok_or((404, "BlobNotFound"))?;
        let mut head = head.header("etag", &blob.e_tag);
        head = head.header("x-ms-resource-type", "file");
        if blob.is_folder {
            head = head.header("x-ms-meta-hdi_isfolder", "true");
        }
        if let Some(md5) = &blob.md5 {
            head = head.header("x-ms-blob-content-md5", md5);
        }
        if call.method == Method::HEAD {
            head.headers_mut().unwrap().extend(blob.headers.clone());
        }
        let size = blob.data.len();
        let range = call.header("range").or_else(|| call.header("x-ms-range"));
        let Some(range) = range.and_then(|range| range.strip_prefix("bytes=")) else {
            let head = head.header("content-length", size);
            return Ok(head.body(Body::from(blob.data.clone())).unwrap());
        };
        let (start, end) = range.split_once('-').unwrap();
        let (start, end): (usize, usize) = (start.parse().unwrap(), end.parse().unwrap());
        let end = size.min(end + 1);
        let shown = format!("bytes {start}-{}/{size}", end - 1);
        let head = head.status(206).header("content-range", shown);
        Ok(head.body(Body::from(blob.data.slice(start..end))).unwrap())
    }

    fn check(&self, call: &Call<'_>) -> Result<(), Refused> {
        let there = self.blobs.get(call.key);
        if call.header("if-none-match").is_some() && there.is_some() {
            return Err((409, "BlobAlreadyExists"));
        }
        let wanted = call.header("if-match");
        if wanted.is_some() && wanted != there.map(|blob| blob.e_tag.as_str()) {
            return Err((412, "ConditionNotMet"));
        }
        Ok(())
    }

    fn put_blob(&mut self, call: &Call<'_>) -> Result<Response, Refused> {
        if let Some(directory) = call.key.strip_suffix('/') {
            assert_eq!(call.header("x-ms-meta-hdi_isfolder"), Some("true"));
            if self.directories.contains(directory) {
                return Err((409, "BlobAlreadyExists"));
            }
            self.make_parents(call.key);
            return Ok(made("\"0xd\""));
        }
        if self.directories.contains(call.key) {
            return Err((409, "ResourceTypeMismatch"));
        }
        self.check(call)?;
        let blob = match call.header("x-ms-copy-source") {
            None => Blob {
                data: call.body.clone(),
                headers: call.kept_headers(),
                ..Blob::default()
            },
            Some(source) => {
                let (_, key) = source.split_once("/c/").unwrap();
                let key = percent_decode_str(key).decode_utf8().unwrap();
                self.blobs.get(&*key).ok_or((404, "BlobNotFound"))?.clone()
            }
        };
        Ok(made(&self.put(call.key, blob)))
    }

    fn put_block(&mut self, call: &Call<'_>) -> Result<Response, Refused> {
        if self.blobs.get(call.key).is_some_and(|blob| blob.is_of_lake) {
            return Err((409, "BlobOperationNotSupported"));
        }
        let name = (call.key.to_owned(), call.query("blockid").to_owned());
        self.blocks.insert(name, call.body.clone());
        Ok(made("\"0xb\""))
    }

    fn put_blocks(&mut self, call: &Call<'_>) -> Result<Response, Refused> {
        self.check(call)?;
        let list = std::str::from_utf8(&call.body).unwrap();
        let mut data = Vec::new();
        for block in list.split("<Uncommitted>").skip(1) {
            let name = block.split('<').next().unwrap().to_owned();
            let block = self.blocks.remove(&(call.key.to_owned(), name));
            data.extend(block.ok_or((400, "InvalidBlockList"))?);
        }
        let blob = Blob {
            data: data.into(),
            ..Blob::default()
        };
        Ok(made(&self.put(call.key, blob)))
    }

    fn remove(&mut self, key: &str) -> Result<Response, Refused> {
        if key.ends_with('/') {
            return Err((400, "InvalidUri"));
        }
        let below = format!("{key}/");
        let names = self.blobs.keys().chain(&self.directories);
        if self.directories.contains(key) {
            if names.into_iter().any(|name| name.starts_with(&below)) {
                return Err((409, "DirectoryIsNotEmpty"));
            }
            self.directories.remove(key);
        } else if self.blobs.remove(key).is_none() {
            return Err((404, "BlobNotFound"));
        }
        let response = Response::builder().status(StatusCode::ACCEPTED);
        Ok(response.body(Body::empty()).unwrap())
    }

    /// Returns a listing of a directory or a tree in one page, after an empty page if the test wants one.
    fn page(&self, call: &Call<'_>) -> Response {
        let (prefix, mut body) = (call.query("prefix"), String::new());
        let is_first = call.query("marker").is_empty();
        let next = match self.has_empty_pages && is_first {
            true => "more",
            false => "",
        };
        let is_deep = call.query("delimiter").is_empty() && self.is_flat;
        let kind = if self.is_flat {
            ""
        } else {
            "<ResourceType>file</ResourceType>"
        };
        let is_in = |key: &&String| {
            next.is_empty()
                && key.as_str() >= call.query("startFrom")
                && key
                    .strip_prefix(prefix)
                    .is_some_and(|rest| is_deep || !rest.contains('/'))
        };
        for key in self.directories.iter().filter(|key| !is_deep && is_in(key)) {
            write!(body, "<BlobPrefix><Name>{key}/</Name></BlobPrefix>").unwrap();
        }
        for key in self.blobs.keys().filter(is_in) {
            let blob = &self.blobs[key];
            let metadata = match blob.is_folder {
                _ if self.omits_metadata || call.query("include") != "metadata" => "",
                true => "<Metadata><Hdi_isfolder>true</Hdi_isfolder></Metadata>",
                false => "<Metadata />",
            };
            write!(
                body,
                "<Blob><Name>{key}</Name><Properties><Last-Modified>{DATE}</Last-Modified>\
                 <Etag>{}</Etag><Content-Length>{}</Content-Length><Content-Type>a/b</Content-Type>\
                 {kind}</Properties>{metadata}</Blob>",
                blob.e_tag.trim_matches('"'),
                blob.data.len()
            )
            .unwrap();
        }
        Response::new(Body::from(format!(
            "<?xml version='1.0'?><EnumerationResults><Blobs>{body}</Blobs>\
             <NextMarker>{next}</NextMarker></EnumerationResults>"
        )))
    }
}

fn made(e_tag: &str) -> Response {
    let response = Response::builder().status(StatusCode::CREATED);
    let response = response.header("etag", e_tag).header("date", DATE);
    response.body(Body::empty()).unwrap()
}
