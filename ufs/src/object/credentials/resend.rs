//! Repetition of requests whose signature was rejected. They are signed with new credentials or
//! with the store's time and sent again, so running reads and writes do not fail.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use object_store::client::{HttpClient, HttpError, HttpRequest, HttpResponse, HttpService};
use reqwest::Method;
use time::OffsetDateTime;
use tokio::time::Instant;

use super::{CredentialError, Identity, MountCredentials};
use crate::object::call_log::{AttemptEnd, CallLog};
use crate::object::client::{Signer, http_date};

/// Wraps the HTTP clients of one mount, unless its requests are unsigned.
#[derive(Debug, Clone)]
pub(crate) struct ResendRejected(Option<Arc<Signing>>);

#[derive(Debug)]
struct Signing {
    signer: Box<dyn Signer>,
    keys: Box<dyn RejectionHandler>,
    /// Seconds by which the store's clock is ahead of ours.
    skew: AtomicI64,
}

/// An extension of a request: the time to sign it with, in place of this host's.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StoreTime(pub(crate) OffsetDateTime);

/// The reason for which a store rejected a request, with its code.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Rejection {
    /// The credentials have expired, or are unknown to the store.
    Credentials(String),
    /// The credentials do not allow the request, or the store gives no reason.
    Access(String),
}

/// The functions of [`MountCredentials`] that do not depend on the store.
#[async_trait]
pub(super) trait RejectionHandler: fmt::Debug + Send + Sync + 'static {
    /// Looks for credentials that are newer than a request that was `signed` at that time. Fails if
    /// new ones are needed and their service is unavailable.
    async fn rejected(&self, signed: Instant, why: Rejection) -> Result<bool, CredentialError>;
    /// Notes that the store accepted a request.
    fn accepted(&self);
}

impl ResendRejected {
    /// Repeats requests that `signer` signs with `keys`. Without keys it wraps nothing.
    pub(crate) fn new<I: Identity>(
        signer: impl Signer,
        keys: Option<&MountCredentials<I>>,
    ) -> Self {
        let signing = keys.map(|keys| Signing {
            signer: Box::new(signer),
            keys: Box::new(keys.clone()),
            skew: AtomicI64::new(0),
        });
        Self(signing.map(Arc::new))
    }

    pub(crate) fn wrap(&self, client: HttpClient) -> HttpClient {
        match &self.0 {
            Some(signing) => HttpClient::new(ResendingClient(client, Arc::clone(signing))),
            None => client,
        }
    }
}

#[derive(Debug)]
struct ResendingClient(HttpClient, Arc<Signing>);

#[async_trait]
impl HttpService for ResendingClient {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let Self(inner, signing) = self;
        let Some(log) = request.extensions().get::<Arc<CallLog>>().cloned() else {
            return inner.execute(request).await;
        };
        let mut skew = signing.skew.load(Ordering::Relaxed);
        let mut signed = Instant::now() - MAX_SIGNATURE_AGE;
        let (mut resends, mut is_corrected) = (0, false);
        loop {
            if resends > 0 || skew != 0 {
                signed = Instant::now();
                request = signing.sign_again(request, skew).await;
            }
            // The clone shares the body.
            let response = inner.execute(request.clone()).await?;
            let status = response.status().as_u16();
            if !matches!(status, 400 | 401 | 403) {
                if response.status().is_success() {
                    signing.keys.accepted();
                }
                // A correction counts only once it has helped: the date may be that of a proxy.
                if is_corrected && status < 500 && signing.skew.swap(skew, Ordering::Relaxed) == 0 {
                    tracing::warn!(skew, "the store's clock differs by these seconds; using it");
                }
                return Ok(response);
            }
            resends += 1;
            let code = log.state().text.code;
            if !is_corrected
                && request.headers().contains_key("x-amz-date")
                && matches!(code.as_deref(), None | Some("" | "RequestTimeTooSkewed"))
                && let Some(found) = skew_of(&response).filter(|to| (to - skew).abs() >= MIN_SKEW)
            {
                (skew, is_corrected) = (found, true);
                continue;
            }
            let why = classify_rejection(request.method(), status, code);
            let Some(why) = why.filter(|_| resends <= MAX_RESENDS) else {
                return Ok(response);
            };
            match signing.keys.rejected(signed, why).await {
                Ok(true) => continue,
                Ok(false) => {}
                Err(error) => log.set_end(AttemptEnd::NoKeys(error)),
            }
            return Ok(response);
        }
    }
}

impl Signing {
    /// Returns `old` with a new signature, or unchanged if there are no credentials.
    async fn sign_again(&self, old: HttpRequest, skew: i64) -> HttpRequest {
        let mut new = old.clone();
        // The signature would otherwise cover the old headers.
        new.headers_mut().remove("authorization");
        new.headers_mut().remove("x-amz-security-token");
        let time = OffsetDateTime::now_utc().saturating_add(time::Duration::seconds(skew));
        new.extensions_mut().insert(StoreTime(time));
        let signed = self.signer.sign(&mut new).await;
        if signed.is_ok() { new } else { old }
    }
}

/// Returns the seconds by which the date of `response` is ahead of our clock, or 0 if they are few.
fn skew_of(response: &HttpResponse) -> Option<i64> {
    let date = http_date(response.headers().get("date")?.to_str().ok()?)?;
    let skew = (OffsetDateTime::from(date) - OffsetDateTime::now_utc()).whole_seconds();
    Some(if skew.abs() < MIN_SKEW { 0 } else { skew })
}

/// Least difference of clocks, in seconds, that is corrected. S3 allows 15 minutes.
const MIN_SKEW: i64 = 60;

/// Time before its sending at which a request may have been signed.
const MAX_SIGNATURE_AGE: Duration = Duration::from_secs(1);

/// One for the clock, one for credentials that another request has just got, one for new ones.
const MAX_RESENDS: u32 = 3;

/// Returns the reason of a rejection that has to do with credentials, or `None` for other failures.
fn classify_rejection(method: &Method, status: u16, code: Option<String>) -> Option<Rejection> {
    let code = code.filter(|code| !code.is_empty());
    let cause = || code.clone().unwrap_or_else(|| format!("status {status}"));
    match (status, code.as_deref()) {
        (_, Some(code)) if CREDENTIAL_CODES.contains(&code) => {
            Some(Rejection::Credentials(cause()))
        }
        (401, _) => Some(Rejection::Credentials(cause())),
        // S3 refuses an expired token in this way. The response to a HEAD has no body with a code.
        (400, None) if method == Method::HEAD => Some(Rejection::Credentials(cause())),
        (403, None) => Some(Rejection::Access(cause())),
        (403, Some(code)) if ACCESS_CODES.contains(&code) => Some(Rejection::Access(cause())),
        _ => None,
    }
}

/// Error codes for expired or wrong credentials: of S3, then of Azure.
pub(crate) const CREDENTIAL_CODES: [&str; 9] = [
    "ExpiredToken",
    "InvalidAccessKeyId",
    "InvalidToken",
    "SignatureDoesNotMatch",
    "TokenRefreshRequired",
    "UnauthorizedAccess",
    "AuthenticationFailed",
    "InvalidAuthenticationInfo",
    "NoAuthenticationInformation",
];

/// Error codes for credentials that are valid and do not allow the request.
const ACCESS_CODES: [&str; 5] = [
    "AccessDenied",
    "AllAccessDisabled",
    "AuthorizationFailure",
    "AuthorizationPermissionMismatch",
    "InsufficientAccountPermissions",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejected_credentials_differ_from_missing_rights_and_other_refusals() {
        let of = |method, status, code: &str| match classify_rejection(
            &method,
            status,
            Some(code.into()),
        ) {
            Some(Rejection::Credentials(_)) => "credentials",
            Some(Rejection::Access(_)) => "access",
            None => "other",
        };
        assert_eq!(of(Method::GET, 400, "ExpiredToken"), "credentials");
        assert_eq!(of(Method::GET, 403, "InvalidAccessKeyId"), "credentials");
        assert_eq!(of(Method::GET, 401, ""), "credentials");
        assert_eq!(of(Method::HEAD, 400, ""), "credentials");
        assert_eq!(of(Method::HEAD, 403, ""), "access");
        assert_eq!(of(Method::GET, 403, "AccessDenied"), "access");
        assert_eq!(of(Method::GET, 403, "InvalidObjectState"), "other");
        assert_eq!(of(Method::GET, 400, "MalformedXML"), "other");
    }
}
