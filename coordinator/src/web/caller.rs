//! The sender of a request to the REST API, and its rights.
//!
//! Tokens give the rights that they give on the command line. Without one, the coordinator's own user and root may look, and
//! nobody may change anything: any web page can make a browser send a request.

use std::net::IpAddr;

use axum::extract::{ConnectInfo, FromRequestParts};
use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, StatusCode, header};
use millpond_net::control::JoinToken;
use millpond_process::admin::ConnectionEnds;
use tonic::Request;
use tonic::metadata::AsciiMetadataValue;

use super::Website;
use super::reply::{ApiError, ApiResult, json};
use crate::group::{Caller, needs_no_token};
use crate::service::ControlService;

/// The sender of a request, with the service that answers it.
pub(super) struct WebCaller {
    pub(super) service: ControlService,
    caller: Caller,
    bearer: Option<AsciiMetadataValue>,
}

impl FromRequestParts<Website> for WebCaller {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, website: &Website) -> Result<Self, ApiError> {
        let starting = || {
            ApiError::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "this coordinator is not in its group yet; /readyz says why",
            )
        };
        let opened = website.opened.get().ok_or_else(starting)?;
        let context = opened.upgrade().ok_or_else(starting)?;
        let ends = parts.extensions.get::<ConnectInfo<ConnectionEnds>>();
        let (addr, local) = ends
            .and_then(|ends| Some((ends.peer, ends.local?)))
            .ok_or_else(|| ApiError::internal("a request without a connection"))?;
        let bearer = bearer(&parts.headers)?;
        // Where --listen leaves loopback out, everybody needs a token.
        let trusts_host = context.addr.ip().is_loopback() || context.addr.ip().is_unspecified();
        let caller = Caller {
            addr,
            // Tokens count only on such connections.
            uses_tls: bearer.is_some(),
            is_own_host: trusts_host
                && is_meant_for_loopback(&parts.headers)
                && needs_no_token(addr, local, context.config.only_own_user).await,
            holder: None,
            authority: None,
        };
        Ok(Self {
            service: ControlService::new(context),
            caller,
            bearer,
        })
    }
}

impl WebCaller {
    /// Reports whether this caller may see all jobs and pins.
    pub(super) fn may_inspect(&self) -> bool {
        self.service.may_inspect_and_change(&self.request(())).0
    }

    /// Returns the gRPC request of this caller for a call that shows jobs or usage.
    pub(super) fn inspect<T>(&self, message: T) -> Result<Request<T>, ApiError> {
        match self.bearer.is_some() || self.may_inspect() {
            true => Ok(self.request(message)),
            false => Err(unauthorized("viewer")),
        }
    }

    /// Returns the gRPC request of this caller for a call that changes the cluster.
    pub(super) fn change<T>(&self, message: T) -> Result<Request<T>, ApiError> {
        self.bearer
            .as_ref()
            .map(|_| self.request(message))
            .ok_or_else(|| unauthorized("operator"))
    }

    /// Returns a gRPC request with the rights of the coordinator itself. The caller must remove secrets from the answer.
    pub(super) fn as_coordinator<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.extensions_mut().insert(Caller {
            uses_tls: false,
            is_own_host: true,
            ..self.caller.clone()
        });
        request
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.extensions_mut().insert(self.caller.clone());
        if let Some(bearer) = &self.bearer {
            request
                .metadata_mut()
                .insert("authorization", bearer.clone());
        }
        request
    }
}

/// The rights of the caller.
#[derive(serde::Serialize, utoipa::ToSchema)]
pub(super) struct Session {
    /// True if the caller may see jobs, pins, cached shares and usage.
    may_inspect: bool,
    /// True if the caller may start jobs and change nodes.
    may_change: bool,
}

/// `GET /session`: returns the rights of the caller.
#[allow(clippy::unused_async, reason = "axum handlers are async")]
pub(super) async fn session(caller: WebCaller) -> ApiResult {
    let (may_inspect, may_change) = caller.service.may_inspect_and_change(&caller.request(()));
    if caller.bearer.is_some() && !may_inspect {
        let message =
            "the token has expired, was revoked, or is neither for operators nor for viewers";
        return Err(ApiError::new(StatusCode::UNAUTHORIZED, message));
    }
    let may_change = may_change && caller.bearer.is_some();
    json(&Session {
        may_inspect,
        may_change,
    })
}

/// Returns the token of a request in the form of gRPC calls; `None` if it has none.
fn bearer(headers: &HeaderMap) -> Result<Option<AsciiMetadataValue>, ApiError> {
    let Some(value) = headers.get(header::AUTHORIZATION) else {
        return Ok(None);
    };
    let wrong = |why: String| {
        ApiError::new(
            StatusCode::UNAUTHORIZED,
            format!("the header Authorization must be `Bearer TOKEN`: {why}"),
        )
    };
    let (scheme, token) = value
        .to_str()
        .ok()
        .and_then(|text| text.split_once(' '))
        .unwrap_or_default();
    let token: JoinToken = if scheme.eq_ignore_ascii_case("bearer") {
        token.trim()
    } else {
        ""
    }
    .parse()
    .map_err(wrong)?;
    token.bearer().parse().map(Some).map_err(ApiError::internal)
}

/// Reports whether a request names this host itself. Otherwise it came through a proxy, or from a web page whose name was made
/// to point here.
fn is_meant_for_loopback(headers: &HeaderMap) -> bool {
    let host = headers
        .get(header::HOST)
        .and_then(|host| Authority::try_from(host.as_bytes()).ok());
    let is_loopback = |name: &str| {
        name == "localhost"
            || name
                .trim_matches(['[', ']'])
                .parse::<IpAddr>()
                .is_ok_and(|ip| ip.is_loopback())
    };
    let is_forwarded = ["forwarded", "x-forwarded-for", "x-real-ip"]
        .iter()
        .any(|name| headers.contains_key(*name));
    !is_forwarded && host.is_some_and(|host| is_loopback(host.host()))
}

/// Returns the error for a request that lacks a token for `role`.
fn unauthorized(role: &str) -> ApiError {
    let message = format!(
        "this needs a token in the header `Authorization: Bearer TOKEN`; `millpond token create --role {role}` makes one"
    );
    ApiError::new(StatusCode::UNAUTHORIZED, message)
}
