//! The sessions of directory buckets (S3 Express One Zone). Their requests are signed with keys
//! that `CreateSession` gives for five minutes
//! (<https://docs.aws.amazon.com/AmazonS3/latest/API/API_CreateSession.html>).

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use object_store::aws::AwsCredential;
use object_store::client::{
    HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse, HttpService,
};
use reqwest::header::HeaderValue;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::signer::AwsSigner;
use crate::object::call_log::CallLog;
use crate::object::client::{Signer as _, xml_time};
use crate::object::credentials::StoreTime;
use crate::object::xml;

/// The name of the service in signatures.
pub(super) const SERVICE: &str = "s3express";

/// Longest time for which a session is used.
const MAX_SESSION_USE: Duration = Duration::from_secs(240);

/// Least age of a session that is replaced because a request was refused.
const MIN_SESSION_USE: Duration = Duration::from_secs(1);

/// The session that the clients of one mount share.
#[derive(Debug)]
pub(super) struct ExpressSessions {
    /// URL of the bucket.
    url: String,
    signer: AwsSigner,
    /// Locked while one is created.
    current: Mutex<Option<Arc<Session>>>,
}

struct Session {
    /// The keys without their token, which has a header of its own.
    keys: AwsCredential,
    token: HeaderValue,
    began: Instant,
    lifetime: Duration,
}

millpond_proto::debug_fields!(Session { lifetime });

/// A session, or the response by which the store has refused one.
type SessionOutcome = Result<Arc<Session>, HttpResponse>;

impl ExpressSessions {
    pub(super) fn new(url: String, signer: AwsSigner) -> Arc<Self> {
        Arc::new(Self {
            url,
            signer,
            current: Mutex::default(),
        })
    }

    /// Returns `client`, which then signs its requests with a session.
    pub(super) fn wrap(self: &Arc<Self>, client: HttpClient) -> HttpClient {
        HttpClient::new(SessionClient(client, Arc::clone(self)))
    }

    /// Returns a session for `request` that is not the `refused` one. A failure to create it is
    /// recorded in the log of `request`.
    async fn session(
        &self,
        client: &HttpClient,
        request: &HttpRequest,
        refused: Option<&Arc<Session>>,
    ) -> Result<SessionOutcome, HttpError> {
        let mut current = self.current.lock().await;
        if let Some(session) = &*current
            && session.began.elapsed() < session.lifetime
            && !refused.is_some_and(|refused| Arc::ptr_eq(refused, session))
        {
            return Ok(Ok(Arc::clone(session)));
        }
        let mut asking = HttpRequest::new(HttpRequestBody::empty());
        *asking.uri_mut() = format!("{}?session", self.url).parse().map_err(unusable)?;
        let mode = HeaderValue::from_static("ReadOnly");
        asking
            .headers_mut()
            .insert("x-amz-create-session-mode", mode);
        if let Some(time) = request.extensions().get::<StoreTime>() {
            asking.extensions_mut().insert(*time);
        }
        if let Some(log) = request.extensions().get::<Arc<CallLog>>() {
            asking.extensions_mut().insert(Arc::clone(log));
        }
        self.signer.sign(&mut asking).await.map_err(unusable)?;
        let began = Instant::now();
        let response = client.execute(asking).await?;
        if !response.status().is_success() {
            return Ok(Err(response));
        }
        let document = response.into_body().bytes().await?;
        let session = Session::parse(&String::from_utf8_lossy(&document), began);
        let lacks_keys = || unusable(std::io::Error::other("CreateSession has returned no keys"));
        let session = Arc::new(session.ok_or_else(lacks_keys)?);
        Ok(Ok(Arc::clone(current.insert(session))))
    }

    /// Sends `request` with the keys of `session`.
    async fn send(
        &self,
        client: &HttpClient,
        mut request: HttpRequest,
        session: &Session,
    ) -> Result<HttpResponse, HttpError> {
        let headers = request.headers_mut();
        headers.remove("authorization");
        headers.remove("x-amz-security-token");
        headers.insert("x-amz-s3session-token", session.token.clone());
        let signing = self
            .signer
            .authorize_with(&mut request, true, &session.keys);
        signing.await.map_err(unusable)?;
        client.execute(request).await
    }
}

impl Session {
    /// Reads the answer to a `CreateSession` that was sent at `began`.
    fn parse(document: &str, began: Instant) -> Option<Self> {
        let field = |tag| xml::text(document, tag);
        let end = field("Expiration").as_deref().and_then(xml_time);
        // An end in the past is that of another clock.
        let left = end.and_then(|end| end.duration_since(SystemTime::now()).ok());
        let mut token = HeaderValue::from_str(&field("SessionToken")?).ok()?;
        token.set_sensitive(true);
        Some(Self {
            keys: AwsCredential {
                key_id: field("AccessKeyId")?,
                secret_key: field("SecretAccessKey")?,
                token: None,
            },
            token,
            began,
            lifetime: left.map_or(MAX_SESSION_USE, |left| MAX_SESSION_USE.min(left * 4 / 5)),
        })
    }
}

fn unusable(error: impl std::error::Error + Send + Sync + 'static) -> HttpError {
    HttpError::new(HttpErrorKind::Unknown, error)
}

#[derive(Debug)]
struct SessionClient(HttpClient, Arc<ExpressSessions>);

#[async_trait]
impl HttpService for SessionClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let Self(inner, sessions) = self;
        let mut refused = None;
        loop {
            let session = match sessions.session(inner, &request, refused.as_ref()).await? {
                Ok(session) => session,
                Err(refusal) => return Ok(refusal),
            };
            let response = sessions.send(inner, request.clone(), &session).await?;
            let may_have_ended = matches!(response.status().as_u16(), 400 | 403)
                && session.began.elapsed() > MIN_SESSION_USE;
            if !may_have_ended || refused.replace(session).is_some() {
                return Ok(response);
            }
        }
    }
}
