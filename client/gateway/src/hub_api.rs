//! `/v1/hub`: the reading calls of the Hugging Face Hub, answered from a mount of `hf://`.
//!
//! A request that the mount's rights allow gets all that the mount can read. With the option
//! `hub_rights`, any other gets what the hub allows its token. The cache is filled only with the
//! token of the mount. What that may not read, and calls that are not cached, are passed on with the
//! sender's own token.

mod download;
mod errors;
mod listings;
mod passing;
mod route;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use http_body_util::{BodyExt as _, Limited};
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, Request, StatusCode};
use millpond_client::Attr;
use millpond_proto::path::join;
use millpond_proto::{Mount, MountId};
use millpond_ufs::hub::{HUB_URI, HubAccess, HubRefusal, HubRevision, admits_by_hub};
use parking_lot::Mutex;
use s3s::{Body, HttpResponse, S3Error, S3ErrorCode, S3Result};
use serde_json::{Value, json};
use tokio::time::timeout;
use url::form_urlencoded;

pub(crate) use self::errors::{may_be_of_hub, wrong_endpoint};

use self::download::DamagedFiles;
use self::errors::{WRONG_TOKEN, error_response, paused, refused, unanswered};
use self::listings::{description, json_response, path_in, paths_info, tree, version_of};
use self::passing::pass_on;
use self::route::{HubCall, HubRoute};
use crate::access::rights::{NEEDS_KEY, PathUse, denied};
use crate::error::{invalid, no_such_key, not_implemented, other_error, read_error, s3_error};
use crate::objects::headers::{header_text, set_header};
use crate::served::ServedFiles;

/// The beginning of the API's URLs.
pub(crate) const PREFIX: &str = "/v1/hub";

/// Most bytes of a request's body.
const MAX_FORM: usize = 1 << 20;

/// Longest wait for the hub that is hidden from its clients. They give up after 10 s.
const MAX_HIDDEN_WAIT: Duration = Duration::from_secs(3);

type MountOptions = BTreeMap<String, String>;

/// The state of the API.
#[derive(Default)]
pub(crate) struct HubApi {
    hubs: Mutex<HashMap<MountId, (MountOptions, Arc<HubAccess>)>>,
    damaged: DamagedFiles,
}

millpond_proto::debug_fields!(HubApi {});

/// A request, and what its headers say about its sender.
struct HubRequest<'a> {
    served: &'a ServedFiles,
    parts: &'a Parts,
    form: Bytes,
    /// The scheme and the host by which the sender has reached the gateway.
    origin: &'a str,
    /// The sender's own token of the hub.
    token: Option<&'a str>,
    /// The id of the sender's access key, which is verified.
    key: Option<String>,
}

impl HubApi {
    /// Answers `request`, whose path begins with [`PREFIX`]. `origin` is its scheme and host.
    pub(crate) async fn answer(
        &self,
        served: &ServedFiles,
        request: Request<Body>,
        origin: &str,
    ) -> HttpResponse {
        let (parts, body) = request.into_parts();
        let mut commit = None;
        let answered = async {
            let request = HubRequest::read(served, &parts, body, origin).await?;
            self.try_answer(&request, &mut commit).await
        };
        let answered = answered.await;
        let mut response = answered.unwrap_or_else(|error| error_response(&error));
        let headers = response.headers_mut();
        if let Some(Ok(commit)) = commit.map(HeaderValue::try_from) {
            headers.entry("x-repo-commit").or_insert(commit);
        }
        set_header(headers, header::X_CONTENT_TYPE_OPTIONS, "nosniff");
        response
    }

    /// Sets `commit` as soon as it is known, since clients want it with errors too.
    async fn try_answer(
        &self,
        request: &HubRequest<'_>,
        commit: &mut Option<String>,
    ) -> S3Result<HttpResponse> {
        let route = route::parse(&request.parts.method, request.path());
        let route = route.ok_or_else(|| not_implemented("changes of the hub, or its web pages"))?;
        let revision = match (route, &request.key) {
            (HubRoute::Cached(revision, call), _) => {
                return self
                    .answer_cacheable(request, &revision, &call, commit)
                    .await;
            }
            (HubRoute::Whoami, Some(key)) => return json_response(request.served, holder_of(key)),
            (HubRoute::Whoami, None) => None,
            (HubRoute::Passed(revision), _) => revision,
        };
        // The hub itself judges the sender's token.
        let (mount, _) = request.find_mount(revision.as_ref())?;
        pass_on(&*self.access(&mount)?, request).await
    }

    /// Answers from the cache if that can, and otherwise as the hub does.
    async fn answer_cacheable(
        &self,
        request: &HubRequest<'_>,
        revision: &HubRevision,
        call: &HubCall,
        commit: &mut Option<String>,
    ) -> S3Result<HttpResponse> {
        let (mount, has_rights) = request.find_mount(Some(revision))?;
        let hub = self.access(&mount)?;
        if !has_rights && let Some(refusal) = verdict(&hub, request, &mount, revision).await? {
            // The hub describes a gated repository to those who may not download it, too.
            let is_description = matches!(call, HubCall::Info | HubCall::Tree(_));
            return match is_description && refusal.is_gated() {
                true => pass_on_if_served(&hub, request)
                    .await
                    .ok_or_else(|| refused(&refusal)),
                false => Err(refused(&refusal)),
            };
        }
        if *call == HubCall::Info && request.is_set("blobs") {
            return pass_on(&hub, request).await;
        }
        // Only the hub knows the last commit of each file. Many clients ask without needing it.
        if matches!(call, HubCall::Tree(_) | HubCall::PathsInfo)
            && request.is_set("expand")
            && let Some(answer) = pass_on_if_served(&hub, request).await
        {
            return Ok(answer);
        }
        let root = mount.path.as_str();
        let answered = self.answer_from_cache(request, root, revision, call, commit);
        let error = match answered.await {
            Err(error) if is_refusal(&error) => error,
            answered => return answered,
        };
        if request.token.is_none() {
            let refusal = hub.explain(revision).await;
            return Err(refusal.as_ref().map_or(error, refused));
        }
        let answer = pass_on(&hub, request).await?;
        let is_download =
            matches!(call, HubCall::Download(_)) && request.parts.method == Method::GET;
        if is_download && answer.status().is_success() {
            // The name of a private repository is not for all who may see the cluster's state.
            let why = "a gateway passes a download on with its user's own token, because the hub \
                       refuses the repository to the mount; the mount's bearer_token needs access to it";
            request
                .served
                .fs
                .cluster()
                .note_bypass(mount.id, why.to_owned());
        }
        Ok(answer)
    }

    /// Answers `call` from the mount at `root`.
    async fn answer_from_cache(
        &self,
        request: &HubRequest<'_>,
        root: &str,
        revision: &HubRevision,
        call: &HubCall,
        commit: &mut Option<String>,
    ) -> S3Result<HttpResponse> {
        let served = request.served;
        let id = match revision.commit() {
            Some(id) => id.to_owned(),
            None => version_of(&request.stat(&join(root, &revision.info_file())).await?)?.commit,
        };
        let found = revision.at(&id);
        let dir = join(root, &found.directory());
        // The description of a gated repository is public, and its tree is not.
        if *call != HubCall::Info {
            request.stat(&dir).await?;
            *commit = Some(id);
        }
        let answered = match call {
            HubCall::Info => {
                let path = join(root, &found.info_file());
                let json = request.unless_paused(&path, description(served, &path));
                return json_response(served, json.await?);
            }
            HubCall::AuthCheck => Ok(HttpResponse::default()),
            HubCall::Tree(path) => {
                tree(served, &dir, path.clone(), request.is_set("recursive")).await
            }
            HubCall::PathsInfo => paths_info(served, &dir, &request.form).await,
            // Clients take the hash from one request and the bytes from the next. A branch may
            // move in between.
            HubCall::Download(path) if revision.commit().is_none() => {
                path_in(&dir, path).and_then(|_| redirect(&found.download_path(path)))
            }
            HubCall::Download(path) => match path_in(&dir, path) {
                Ok(path) => {
                    let sending = self.damaged.send(served, &path, request.parts);
                    request.unless_paused(&path, sending).await
                }
                Err(error) => Err(error),
            },
        };
        answered.map_err(|error| match error.code() {
            S3ErrorCode::NoSuchKey => {
                other_error(StatusCode::NOT_FOUND, "EntryNotFound", "Entry not found")
            }
            _ => error,
        })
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

impl<'a> HubRequest<'a> {
    /// Verifies the access key of the request, if it has one, and receives its body.
    async fn read(
        served: &'a ServedFiles,
        parts: &'a Parts,
        body: Body,
        origin: &'a str,
    ) -> S3Result<Self> {
        // An access key has a colon, and is never sent to the hub.
        let token = header_text(&parts.headers, header::AUTHORIZATION)
            .and_then(|value| value.strip_prefix("Bearer "))
            .filter(|token| !token.contains(':'));
        let key = match token {
            Some(_) => None,
            None => match served.admission.key_in_token(&parts.headers).await {
                Err(error) if *error.code() == S3ErrorCode::InvalidAccessKeyId => {
                    return Err(other_error(StatusCode::UNAUTHORIZED, "", WRONG_TOKEN));
                }
                key => key?,
            },
        };
        let mut request = Self {
            served,
            parts,
            form: Bytes::new(),
            origin,
            token,
            key,
        };
        if parts.method == Method::POST && route::parse(&parts.method, request.path()).is_some() {
            let form = Limited::new(body, MAX_FORM).collect().await;
            let form = form.map_err(|_| invalid("The form is incomplete or too long."))?;
            request.form = form.to_bytes();
        }
        Ok(request)
    }

    /// Returns the path of its URL at the hub.
    fn path(&self) -> &str {
        &self.parts.uri.path()[PREFIX.len()..]
    }

    /// Reports whether its query or its form sets `parameter`.
    fn is_set(&self, parameter: &str) -> bool {
        let query = self.parts.uri.query().unwrap_or_default();
        let mut fields =
            form_urlencoded::parse(query.as_bytes()).chain(form_urlencoded::parse(&self.form));
        fields.any(|(name, value)| {
            name == parameter && (value.eq_ignore_ascii_case("true") || value == "1")
        })
    }

    /// Returns the mount for a call about `revision`, or about no repository. The flag is true if
    /// the sender has the rights to that mount, and false if the hub has to judge its token.
    fn find_mount(&self, revision: Option<&HubRevision>) -> S3Result<(Mount, bool)> {
        let (served, view) = (self.served, self.served.fs.view());
        let scope = served.scope_of_key(self.key.as_deref(), &self.parts.extensions);
        let below = revision.map(HubRevision::directory).unwrap_or_default();
        let dir = |mount: &Mount| join(mount.path.as_str(), &below);
        let is_hub = |mount: &&Mount| {
            let holder = view
                .mounts
                .resolve(&dir(mount))
                .map(|(holder, _)| holder.id);
            mount.ufs.eq_ignore_ascii_case(HUB_URI)
                && served.buckets.contain(&dir(mount))
                && holder == Some(mount.id)
        };
        let hubs: Vec<&Mount> = view.mounts.iter().filter(is_hub).collect();
        let own = hubs
            .iter()
            .find(|hub| scope.path(&dir(hub), PathUse::List).is_ok());
        match own.or_else(|| hubs.iter().find(|hub| admits_by_hub(&hub.options))) {
            Some(mount) => Ok((Mount::clone(mount), own.is_some())),
            None if hubs.is_empty() => Err(other_error(
                StatusCode::NOT_IMPLEMENTED,
                "",
                "This gateway serves no mount of the hub. Run `millpond mounts add /hub hf://`.",
            )),
            None => Err(denied(NEEDS_KEY)),
        }
    }

    async fn stat(&self, path: &str) -> S3Result<Attr> {
        let found = async { self.served.fs.stat(path).await.map_err(read_error) };
        self.unless_paused(path, found).await
    }

    /// Runs `call`, unless it has to wait long for the hub's rate limit at `path`.
    async fn unless_paused<T>(
        &self,
        path: &str,
        call: impl Future<Output = S3Result<T>>,
    ) -> S3Result<T> {
        let pause = self.served.fs.long_pause(path, MAX_HIDDEN_WAIT);
        tokio::select! {
            biased;
            answered = call => answered,
            left = pause => Err(paused(left)),
        }
    }
}

/// Returns the hub's answer to `request`, if it comes soon and is no error.
async fn pass_on_if_served(hub: &HubAccess, request: &HubRequest<'_>) -> Option<HttpResponse> {
    let answer = timeout(MAX_HIDDEN_WAIT, pass_on(hub, request)).await;
    answer.ok()?.ok().filter(|it| it.status().is_success())
}

/// Returns the hub's refusal to let the sender of `request` read `revision`; `None` if it may.
async fn verdict(
    hub: &HubAccess,
    request: &HubRequest<'_>,
    mount: &Mount,
    revision: &HubRevision,
) -> S3Result<Option<HubRefusal>> {
    let was_public = was_public(request, mount.path.as_str(), revision).boxed();
    let verdict = hub.refusal(revision, request.token, was_public);
    verdict.await.map_err(unanswered)
}

/// Reports whether `error` says that the mount cannot read a revision at all.
fn is_refusal(error: &S3Error) -> bool {
    matches!(
        error.code(),
        S3ErrorCode::NoSuchKey | S3ErrorCode::AccessDenied
    )
}

/// Reports whether `revision` is a commit that its cached description calls open to everybody.
async fn was_public(request: &HubRequest<'_>, root: &str, revision: &HubRevision) -> bool {
    if revision.commit().is_none() {
        return false;
    }
    let path = join(root, &revision.info_file());
    let json = timeout(MAX_HIDDEN_WAIT, description(request.served, &path)).await;
    let json = json.ok().and_then(Result::ok).unwrap_or_default();
    serde_json::from_slice(&json)
        .is_ok_and(|it: Value| it["private"] == false && it["gated"] == false)
}

/// Describes the holder of the access key `key` as a user of the hub, for `hf auth login`.
fn holder_of(key: &str) -> Bytes {
    let token = json!({ "displayName": key, "role": "read" });
    let auth = json!({ "type": "access_token", "accessToken": token });
    let user = json!({ "type": "user", "name": key, "orgs": [], "auth": auth });
    user.to_string().into()
}

/// Sends the client on to `path` of this API.
fn redirect(path: &str) -> S3Result<HttpResponse> {
    let location = HeaderValue::try_from(format!("{PREFIX}{path}")).map_err(|_| no_such_key())?;
    let mut response = HttpResponse::default();
    *response.status_mut() = StatusCode::TEMPORARY_REDIRECT;
    response.headers_mut().insert(header::LOCATION, location);
    Ok(response)
}
