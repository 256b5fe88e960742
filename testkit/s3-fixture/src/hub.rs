//! A model hub for tests, with a second server to which it redirects downloads of large files.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use parking_lot::{Mutex, MutexGuard};
use percent_encoding::percent_decode_str;
use s3s::Body;
use s3s::crypto::{Checksum as _, Sha1, Sha256};
use tokio::net::TcpListener;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

/// Files of this size and more are in Git LFS.
const LFS_SIZE: usize = 1000;

/// Entries of one page of a listing.
const PAGE: usize = 2;

/// A running hub. Repositories called `gated` and `private` are only for [`Self::TOKEN`].
#[derive(Debug)]
pub struct HubFixture {
    addr: SocketAddr,
    state: Arc<Mutex<HubState>>,
    _stop: DropGuard,
}

/// The content, faults and counters of a [`HubFixture`].
#[derive(Debug, Default)]
pub struct HubState {
    /// A status with which all requests are answered. 429 asks for a pause of a minute.
    pub failure: Option<u16>,
    /// True if the first byte of each file is sent wrongly.
    pub damages: bool,
    /// True if the next request gets no answer.
    pub hangs_once: bool,
    /// True if the next request is asked to pause for a second.
    pub limits_once: bool,
    /// The number of requests.
    pub requests: usize,
    /// The number of listings that were begun.
    pub listings: usize,
    /// The bytes of files that were sent.
    pub sent: usize,
    /// The header `Authorization` of each request that had one, with `true` at the second server.
    pub tokens: Vec<(String, bool)>,
    /// The repository and the files of each commit. The index is its id.
    commits: Vec<(String, BTreeMap<String, Bytes>)>,
}

impl HubFixture {
    /// The token that may read everything.
    pub const TOKEN: &str = "hf_member";
    /// A valid token without special rights.
    pub const OTHER_TOKEN: &str = "hf_stranger";

    /// Starts both servers on the loopback device.
    ///
    /// # Panics
    /// If there is no free port.
    pub async fn start() -> Self {
        let bind = || async { TcpListener::bind("127.0.0.1:0").await.expect("a free port") };
        let (hub, storage) = (bind().await, bind().await);
        let [addr, storage_addr] = [&hub, &storage].map(|at| at.local_addr().expect("an address"));
        let (state, stop) = (Arc::<Mutex<HubState>>::default(), CancellationToken::new());
        let tasks = TaskTracker::new();
        for (listener, redirect) in [(hub, Some(storage_addr)), (storage, None)] {
            let (state, connections, ended) = (Arc::clone(&state), tasks.clone(), stop.clone());
            tasks.spawn(stop.clone().run_until_cancelled_owned(async move {
                while let Ok((stream, _)) = listener.accept().await {
                    let state = Arc::clone(&state);
                    let service = service_fn(move |request: Request<Incoming>| {
                        let mut state = state.lock();
                        let hangs = std::mem::take(&mut state.hangs_once);
                        let response = state.answer(&request, redirect);
                        async move {
                            if hangs {
                                std::future::pending::<()>().await;
                            }
                            Ok::<_, Infallible>(response)
                        }
                    });
                    let io = TokioIo::new(stream);
                    let connection = http1::Builder::new().serve_connection(io, service);
                    connections.spawn(ended.clone().run_until_cancelled_owned(connection));
                }
            }));
        }
        Self {
            addr,
            state,
            _stop: stop.drop_guard(),
        }
    }

    /// Returns the address of the hub.
    pub const fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Returns the options of a mount of this hub, with `more`. It takes no token of the process.
    pub fn options(&self, more: &[(&str, &str)]) -> BTreeMap<String, String> {
        let endpoint = format!("http://{}", self.addr);
        let own = [
            ("endpoint", &*endpoint),
            ("credentials", "static"),
            ("max_retries", "0"),
        ];
        let all = own.iter().chain(more);
        all.map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .collect()
    }

    /// Moves `main` of `repository` (`org/name` or `datasets/org/name`) to a new commit with
    /// `files`, and returns its id.
    pub fn commit(&self, repository: &str, files: &[(&str, &[u8])]) -> String {
        let files = files
            .iter()
            .map(|(path, data)| ((*path).to_owned(), data.to_vec().into()));
        let mut state = self.state();
        state.commits.push((repository.to_owned(), files.collect()));
        format!("{:040x}", state.commits.len() - 1)
    }

    /// Locks the state.
    pub fn state(&self) -> MutexGuard<'_, HubState> {
        self.state.lock()
    }
}

impl HubState {
    /// Answers at the hub, which has the address of the second server in `redirect`, or there.
    fn answer(
        &mut self,
        request: &Request<Incoming>,
        redirect: Option<SocketAddr>,
    ) -> Response<Body> {
        let header = |name: &str| {
            request
                .headers()
                .get(name)
                .and_then(|value| value.to_str().ok())
        };
        let token = header("authorization").map(|value| value.trim_start_matches("Bearer "));
        self.requests += 1;
        self.tokens
            .extend(token.map(|token| (token.to_owned(), redirect.is_none())));
        if std::mem::take(&mut self.limits_once) {
            return reply(429, &[("retry-after", "1")], Bytes::new());
        }
        if let Some(status) = self.failure {
            return reply(status, &[("ratelimit", "\"api\";r=0;t=60")], Bytes::new());
        }
        let (raw, query) = (
            request.uri().path(),
            request.uri().query().unwrap_or_default(),
        );
        // The second server redirects once more, to itself.
        if redirect.is_none() && query.is_empty() {
            return reply(302, &[("location", &format!("{raw}?signed"))], Bytes::new());
        }
        if raw == "/api/whoami-v2" {
            return match token {
                Some(name @ (HubFixture::TOKEN | HubFixture::OTHER_TOKEN)) => {
                    reply(200, &[], format!(r#"{{"name":"{name}"}}"#).into())
                }
                _ => refusal(401, "", "Invalid credentials in Authorization header"),
            };
        }
        let path = percent_decode_str(raw).decode_utf8_lossy();
        let path = path
            .trim_start_matches("/api/models")
            .trim_start_matches("/api");
        let names: Vec<_> = path[1..].split('/').collect();
        let (repository, rest) = names.split_at(if names[0] == "datasets" { 3 } else { 2 });
        let (name, repository) = (repository[repository.len() - 1], repository.join("/"));
        let is_member = token == Some(HubFixture::TOKEN) || redirect.is_none();
        if !is_member && token.is_some_and(|token| token != HubFixture::OTHER_TOKEN) {
            return refusal(401, "", "Invalid credentials in Authorization header");
        }
        let latest = self.commits.iter().rposition(|(of, _)| *of == repository);
        let Some(latest) = latest.filter(|_| is_member || name != "private") else {
            return match token {
                Some(_) => refusal(404, "RepoNotFound", "Repository not found"),
                None => refusal(401, "", "Invalid username or password."),
            };
        };
        let is_barred = name == "gated" && !is_member;
        let call = rest.first().copied().unwrap_or_default();
        if is_barred && matches!(call, "auth-check" | "resolve") {
            let status = if token.is_some() { 403 } else { 401 };
            return refusal(status, "GatedRepo", "Access to this model is restricted.");
        }
        let index = match rest.get(1) {
            None | Some(&"main") => Some(latest),
            Some(id) => usize::from_str_radix(id, 16).ok(),
        };
        let is_own = |index: &usize| {
            self.commits
                .get(*index)
                .is_some_and(|(of, _)| *of == repository)
        };
        let Some(index) = index.filter(is_own) else {
            return refusal(404, "RevisionNotFound", "Invalid rev id");
        };
        let files = &self.commits[index].1;
        let commit = format!("{index:040x}");
        match call {
            "tree" => {
                self.listings += usize::from(!query.starts_with("cursor="));
                tree_page(files, query, is_barred)
            }
            "resolve" => match (files.get(&rest[2..].join("/")).cloned(), redirect) {
                (None, _) => refusal(404, "EntryNotFound", "Entry not found"),
                (Some(data), Some(to)) if data.len() >= LFS_SIZE => reply(
                    302,
                    &[
                        ("location", &format!("http://{to}{raw}")),
                        ("x-repo-commit", &commit),
                    ],
                    Bytes::new(),
                ),
                (Some(data), _) => self.send(&data, header("range")),
            },
            _ => {
                let (id, downloads) = (repository.trim_start_matches("datasets/"), self.requests);
                let rights = format!(
                    r#""private":{},"gated":{}"#,
                    name == "private",
                    name == "gated"
                );
                let json =
                    format!(r#"{{"id":"{id}","sha":"{commit}",{rights},"downloads":{downloads}}}"#);
                reply(200, &[], json.into())
            }
        }
    }

    fn send(&mut self, data: &Bytes, range: Option<&str>) -> Response<Body> {
        let bounds = range.and_then(|range| range.strip_prefix("bytes=")?.split_once('-'));
        let bounds = bounds.and_then(|(first, last)| first.parse().ok().zip(last.parse().ok()));
        let (first, last) = bounds.unwrap_or((0, data.len() - 1));
        let mut part = data[first..=last].to_vec();
        part[0] ^= u8::from(self.damages && first == 0);
        self.sent += part.len();
        let range = format!("bytes {first}-{last}/{}", data.len());
        match bounds {
            Some(_) => reply(206, &[("content-range", &range)], part.into()),
            None => reply(200, &[], part.into()),
        }
    }
}

/// Returns the page of a listing that `query` asks for.
fn tree_page(files: &BTreeMap<String, Bytes>, query: &str, hides_hashes: bool) -> Response<Body> {
    let start: usize = query
        .strip_prefix("cursor=")
        .and_then(|at| at.parse().ok())
        .unwrap_or(0);
    let entries = files.iter().skip(start).take(PAGE).map(|(path, data)| {
        let size = data.len();
        let (oid, lfs) = match (size >= LFS_SIZE, hides_hashes) {
            (false, _) => {
                let blob = [format!("blob {size}\0").as_bytes(), &data[..]].concat();
                (hex::encode(Sha1::checksum(&blob)), "null".to_owned())
            }
            (true, true) => ("0".repeat(40), format!(r#"{{"oid":"{}"}}"#, "*".repeat(64))),
            (true, false) => {
                let hash = hex::encode(Sha256::checksum(data));
                ("0".repeat(40), format!(r#"{{"oid":"{hash}"}}"#))
            }
        };
        format!(r#"{{"type":"file","path":{path:?},"size":{size},"oid":"{oid}","lfs":{lfs}}}"#)
    });
    let json = format!("[{}]", entries.collect::<Vec<_>>().join(","));
    let link = format!("</tree?cursor={}>; rel=\"next\"", start + PAGE);
    let headers = [("link", link.as_str())];
    reply(
        200,
        &headers[..usize::from(start + PAGE < files.len())],
        json.into(),
    )
}

fn refusal(status: u16, code: &str, message: &str) -> Response<Body> {
    reply(
        status,
        &[("x-error-code", code), ("x-error-message", message)],
        Bytes::new(),
    )
}

fn reply(status: u16, headers: &[(&str, &str)], body: Bytes) -> Response<Body> {
    let mut response = Response::builder().status(status);
    for (name, value) in headers.iter().filter(|(_, value)| !value.is_empty()) {
        response = response.header(*name, *value);
    }
    response.body(Body::from(body)).expect("a valid response")
}
