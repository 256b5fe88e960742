//! `/v1/hub`: the reading calls of the Hugging Face Hub, answered from a mount of `hf://`.
//!
//! A request that the mount's rights allow gets all that the mount can read. With the option
//! `hub_rights`, any other gets what the hub allows its token. Data is always fetched with the
//! token of the mount.

mod download;
mod route;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt as _;
use http_body_util::{BodyExt as _, Limited};
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, Request, StatusCode};
use millpond_client::Attr;
use millpond_proto::path::join;
use millpond_proto::{Mount, MountId};
use millpond_ufs::hub::{HUB_URI, HubAccess, HubRefusal, HubRevision, HubVersion, admits_by_hub};
use parking_lot::Mutex;
use s3s::{Body, HttpResponse, S3Error, S3ErrorCode, S3Result};
use serde_json::{Value, json};
use url::form_urlencoded;

use self::download::DamagedFiles;
use self::route::HubCall;
use crate::access::rights::{NEEDS_KEY, PathUse, denied};
use crate::error::{invalid, no_such_key, not_implemented, other_error, read_error, s3_error};
use crate::objects::headers::{header_text, set_header};
use crate::objects::key_path::is_name;
use crate::served::ServedFiles;
use crate::server::memory::{guarded, no_memory};

/// The beginning of the API's URLs.
pub(crate) const PREFIX: &str = "/v1/hub";

/// Most bytes of a request's body.
const MAX_FORM: usize = 1 << 20;

/// The hub's message for a wrong token. Its clients take any other 401 for a wrong name.
const WRONG_TOKEN: &str = "Invalid credentials in Authorization header";

type MountOptions = BTreeMap<String, String>;

/// The state of the API.
#[derive(Default)]
pub(crate) struct HubApi {
    hubs: Mutex<HashMap<MountId, (MountOptions, Arc<HubAccess>)>>,
    damaged: DamagedFiles,
}

millpond_proto::debug_fields!(HubApi {});

impl HubApi {
    /// Answers `request`, whose path begins with [`PREFIX`].
    pub(crate) async fn answer(
        &self,
        served: &ServedFiles,
        request: Request<Body>,
    ) -> HttpResponse {
        let (request, body) = request.into_parts();
        let mut commit = None;
        let answered = self.try_answer(served, &request, body, &mut commit).await;
        let mut response = answered.unwrap_or_else(|error| error_response(&error));
        let headers = response.headers_mut();
        if let Some(Ok(commit)) = commit.map(HeaderValue::try_from) {
            headers.insert("x-repo-commit", commit);
        }
        set_header(headers, header::X_CONTENT_TYPE_OPTIONS, "nosniff");
        response
    }

    /// Sets `commit` as soon as it is known, since clients want it with errors too.
    async fn try_answer(
        &self,
        served: &ServedFiles,
        request: &Parts,
        body: Body,
        commit: &mut Option<String>,
    ) -> S3Result<HttpResponse> {
        let is_allowed = |(_, call): &(HubRevision, HubCall)| match call {
            HubCall::PathsInfo => request.method == Method::POST,
            _ => matches!(request.method, Method::GET | Method::HEAD),
        };
        let parsed = route::parse(&request.uri.path()[PREFIX.len()..]).filter(is_allowed);
        let (revision, call) = parsed.ok_or_else(|| not_implemented("this call of the hub"))?;
        let mount = self.admit(served, request, &revision).await?;
        let root = mount.path.as_str();
        let dir = match find_commit(served, root, &revision).await {
            Ok(found) => join(root, &revision.at(commit.insert(found)).directory()),
            Err(error) => return Err(self.explain(&mount, &revision, error).await),
        };
        let answered = match call {
            HubCall::AuthCheck => Ok(HttpResponse::default()),
            HubCall::Info if is_set(request, "blobs") => Err(not_implemented("blobs=true")),
            HubCall::Info => {
                let found = revision.at(commit.as_deref().unwrap_or_default());
                info(served, &join(root, &found.info_file())).await
            }
            HubCall::Tree(path) => tree(served, &dir, path, is_set(request, "recursive")).await,
            HubCall::PathsInfo => paths_info(served, &dir, body).await,
            // Clients take the hash from one request and the bytes from the next. A branch may
            // move in between.
            HubCall::Download(path) if revision.commit().is_none() => {
                let found = revision.at(commit.as_deref().unwrap_or_default());
                path_in(&dir, &path).and_then(|_| redirect(&found.download_path(&path)))
            }
            HubCall::Download(path) => match path_in(&dir, &path) {
                Ok(path) => self.damaged.send(served, &path, request).await,
                Err(error) => Err(error),
            },
        };
        match answered {
            Err(error) if *error.code() == S3ErrorCode::NoSuchKey => Err(other_error(
                StatusCode::NOT_FOUND,
                "EntryNotFound",
                "Entry not found",
            )),
            Err(error) => Err(self.explain(&mount, &revision, error).await),
            answered => answered,
        }
    }

    /// Returns the mount through which the sender of `request` may read `revision`.
    async fn admit(
        &self,
        served: &ServedFiles,
        request: &Parts,
        revision: &HubRevision,
    ) -> S3Result<Mount> {
        // An access key has a colon, and is never sent to the hub.
        let token = header_text(&request.headers, header::AUTHORIZATION)
            .and_then(|value| value.strip_prefix("Bearer "))
            .filter(|token| !token.contains(':'));
        let scope = match token {
            Some(_) => served.scope_of_key(None, &request.headers),
            None => match served.scope_by_token(&request.headers).await {
                Err(error) if *error.code() == S3ErrorCode::InvalidAccessKeyId => {
                    return Err(other_error(StatusCode::UNAUTHORIZED, "", WRONG_TOKEN));
                }
                scope => scope?,
            },
        };
        let (view, below) = (served.fs.view(), revision.directory());
        let dir = |mount: &Mount| join(mount.path.as_str(), &below);
        let is_hub = |mount: &&Mount| {
            mount.ufs.eq_ignore_ascii_case(HUB_URI)
                && served.buckets.contain(&dir(mount))
                && view
                    .mounts
                    .resolve(&dir(mount))
                    .is_some_and(|(holder, _)| holder.id == mount.id)
        };
        let hubs: Vec<&Mount> = view.mounts.iter().filter(is_hub).collect();
        if let Some(mount) = hubs
            .iter()
            .find(|hub| scope.path(&dir(hub), PathUse::List).is_ok())
        {
            return Ok(Mount::clone(mount));
        }
        match hubs.iter().find(|hub| admits_by_hub(&hub.options)) {
            Some(mount) => {
                let refusal = self.access(mount)?.refusal(revision, token).await;
                match refusal.map_err(|error| s3_error(error.into()))? {
                    Some(refusal) => Err(passed_on(&refusal)),
                    None => Ok(Mount::clone(mount)),
                }
            }
            None if hubs.is_empty() => Err(other_error(
                StatusCode::NOT_IMPLEMENTED,
                "",
                "This gateway serves no mount of the hub. Run `millpond mounts add /hub hf://`.",
            )),
            None => Err(denied(NEEDS_KEY)),
        }
    }

    /// Returns the hub's own error in place of `error`, if it has one for `revision`.
    async fn explain(&self, mount: &Mount, revision: &HubRevision, error: S3Error) -> S3Error {
        let is_of_hub = matches!(
            error.code(),
            S3ErrorCode::NoSuchKey | S3ErrorCode::AccessDenied
        );
        match self.access(mount) {
            Ok(hub) if is_of_hub => hub
                .explain(revision)
                .await
                .as_ref()
                .map_or(error, passed_on),
            _ => error,
        }
    }

    fn access(&self, mount: &Mount) -> S3Result<Arc<HubAccess>> {
        let mut hubs = self.hubs.lock();
        if let Some((options, access)) = hubs.get(&mount.id)
            && *options == mount.options
        {
            return Ok(Arc::clone(access));
        }
        let access = HubAccess::new(&mount.options).map_err(|error| s3_error(error.into()))?;
        let access = Arc::new(access);
        hubs.insert(mount.id, (mount.options.clone(), Arc::clone(&access)));
        Ok(access)
    }
}

/// Returns the commit that `revision` stands for in the mount at `root`.
async fn find_commit(served: &ServedFiles, root: &str, revision: &HubRevision) -> S3Result<String> {
    let path = match revision.commit() {
        Some(_) => join(root, &revision.directory()),
        None => join(root, &revision.info_file()),
    };
    let attr = served.fs.stat(&path).await.map_err(read_error)?;
    match revision.commit() {
        Some(commit) => Ok(commit.to_owned()),
        None => Ok(version_of(&attr)?.commit),
    }
}

/// Sends the client on to `path` of this API.
fn redirect(path: &str) -> S3Result<HttpResponse> {
    let location = HeaderValue::try_from(format!("{PREFIX}{path}")).map_err(|_| no_such_key())?;
    let mut response = HttpResponse::default();
    *response.status_mut() = StatusCode::TEMPORARY_REDIRECT;
    response.headers_mut().insert(header::LOCATION, location);
    Ok(response)
}

/// Sends the description at `path`.
async fn info(served: &ServedFiles, path: &str) -> S3Result<HttpResponse> {
    let file = served
        .fs
        .open_without_prefetch(path)
        .await
        .map_err(read_error)?;
    let json = file
        .read(0, file.attr().size as u32)
        .await
        .map_err(read_error)?;
    json_response(served, json)
}

/// Sends the entries of the directory `path` of the commit at `dir`.
async fn tree(
    served: &ServedFiles,
    dir: &str,
    path: String,
    is_recursive: bool,
) -> S3Result<HttpResponse> {
    // The nodes know that a directory is absent. For its listing, the hub would be asked.
    if !served
        .fs
        .stat(&path_in(dir, &path)?)
        .await
        .map_err(read_error)?
        .is_dir()
    {
        return Err(no_such_key());
    }
    let (mut waiting, mut entries) = (vec![path], Vec::new());
    while let Some(path) = waiting.pop() {
        let mut pages = served.fs.pages(&path_in(dir, &path)?);
        while let Some(page) = pages.try_next().await.map_err(read_error)? {
            for listed in page.entries() {
                let path = format!("{path}/{}", listed.name)
                    .trim_start_matches('/')
                    .to_owned();
                entries.push(entry(&path, &listed.attr)?.to_string());
                if is_recursive && listed.attr.is_dir() {
                    waiting.push(path);
                }
            }
        }
    }
    json_response(served, format!("[{}]", entries.join(",")).into())
}

/// Sends the entries that the form in `body` names, and that the commit at `dir` has.
async fn paths_info(served: &ServedFiles, dir: &str, body: Body) -> S3Result<HttpResponse> {
    let form = Limited::new(body, MAX_FORM).collect().await;
    let form = form
        .map_err(|_| invalid("The form is incomplete or too long."))?
        .to_bytes();
    let fields = form_urlencoded::parse(&form).into_owned();
    let fields: Vec<_> = fields.filter(|(name, _)| name == "paths").collect();
    let mut entries = Vec::new();
    for (_, path) in fields {
        let Ok(full) = path_in(dir, &path) else {
            continue;
        };
        match served.fs.stat(&full).await.map_err(read_error) {
            Err(error) if *error.code() == S3ErrorCode::NoSuchKey => {}
            attr => entries.push(entry(&path, &attr?)?),
        }
    }
    json_response(served, Value::Array(entries).to_string().into())
}

/// Describes an entry as the hub does. Without a hash of Xet, clients download by plain HTTP.
fn entry(path: &str, attr: &Attr) -> S3Result<Value> {
    if attr.is_dir() {
        return Ok(json!({ "type": "directory", "path": path, "size": 0, "oid": "0".repeat(40) }));
    }
    let (version, size) = (version_of(attr)?, attr.size);
    let mut entry = json!({ "type": "file", "path": path, "size": size, "oid": version.hash });
    if let Some((blob, len)) = version.lfs_pointer(size) {
        entry["oid"] = blob.into();
        entry["lfs"] = json!({ "oid": version.hash, "size": size, "pointerSize": len });
    }
    Ok(entry)
}

/// Returns `path` of the commit at `dir` in the namespace. It cannot leave that directory.
fn path_in(dir: &str, path: &str) -> S3Result<String> {
    match path {
        "" => Ok(dir.to_owned()),
        path if path.split('/').all(is_name) => Ok(join(dir, path)),
        _ => Err(no_such_key()),
    }
}

fn version_of(attr: &Attr) -> S3Result<HubVersion> {
    attr.version
        .as_ref()
        .and_then(HubVersion::parse)
        .ok_or_else(no_such_key)
}

fn is_set(request: &Parts, parameter: &str) -> bool {
    let query = request.uri.query().unwrap_or_default();
    form_urlencoded::parse(query.as_bytes()).any(|(name, value)| {
        name == parameter && (value.eq_ignore_ascii_case("true") || value == "1")
    })
}

fn json_response(served: &ServedFiles, json: Bytes) -> S3Result<HttpResponse> {
    let pools = [&served.memory.bodies, &served.memory.pieces];
    let memory = pools.iter().find_map(|pool| pool.try_take(json.len()));
    let mut response = HttpResponse::new(guarded(json, memory.ok_or_else(no_memory)?).into());
    let headers = response.headers_mut();
    set_header(headers, header::CONTENT_TYPE, "application/json");
    Ok(response)
}

fn passed_on(refusal: &HubRefusal) -> S3Error {
    // Clients know the 401 of a wrong name by the form of the hub's URLs, which ours do not have.
    let code = match (refusal.status, refusal.code.as_str()) {
        (401, "") if refusal.message != WRONG_TOKEN => "RepoNotFound",
        (_, code) => code,
    };
    let status = StatusCode::from_u16(refusal.status).unwrap_or(StatusCode::BAD_GATEWAY);
    other_error(status, code, &refusal.message)
}

/// Converts an error to a response in the hub's form.
fn error_response(error: &S3Error) -> HttpResponse {
    let message = error.message().unwrap_or_default();
    let mut response = HttpResponse::new(json!({ "error": message }).to_string().into());
    *response.status_mut() = match error.code() {
        S3ErrorCode::SlowDown => StatusCode::TOO_MANY_REQUESTS,
        _ => error
            .status_code()
            .unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
    };
    let code = match error.code() {
        S3ErrorCode::Custom(_) => error.code().as_str(),
        _ => "",
    };
    let headers = response.headers_mut();
    headers.extend(error.headers().cloned().unwrap_or_default());
    set_header(headers, header::CONTENT_TYPE, "application/json");
    for (name, text) in [("x-error-code", code), ("x-error-message", message)] {
        if let (false, Ok(value)) = (text.is_empty(), HeaderValue::from_str(text)) {
            headers.insert(name, value);
        }
    }
    response
}
