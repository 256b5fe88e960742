//! Tells a caller when the body of its request has left for the store, which may answer much later.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use http::StatusCode;
use object_store::PutPayload;
use object_store::client::{HttpClient, HttpError, HttpRequest, HttpResponse};
use tokio::sync::{Notify, oneshot};

tokio::task_local! {
    /// The watch of the running call.
    static WATCH: BodyWatch;
}

/// Watches the requests of one call. Stores that are not reached by HTTP tell it nothing.
#[derive(Debug, Clone, Default)]
pub(crate) struct BodyWatch(Arc<Notify>);

/// The bytes of a body. The receiver hears when the HTTP client has no more use for them.
struct WatchedBytes {
    data: Bytes,
    _in_use: oneshot::Sender<()>,
}

impl AsRef<[u8]> for WatchedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl BodyWatch {
    /// Runs `call` under this watch.
    pub(crate) fn during<F: Future>(&self, call: F) -> impl Future<Output = F::Output> + use<F> {
        WATCH.scope(self.clone(), call)
    }

    /// Returns the watch of the running call, if it has one.
    pub(crate) fn current() -> Option<Self> {
        WATCH.try_with(Self::clone).ok()
    }

    /// Waits until the kernel has taken the last byte of a body.
    pub(crate) async fn departure(&self) {
        self.0.notified().await;
    }

    pub(crate) fn note_departure(&self) {
        self.0.notify_one();
    }

    /// Sends `request` with `client`, and notes the departure of its body.
    pub(super) async fn execute(
        &self,
        client: &HttpClient,
        request: HttpRequest,
    ) -> Result<HttpResponse, HttpError> {
        let Some(data) = request.body().as_bytes().filter(|it| !it.is_empty()) else {
            return client.execute(request).await;
        };
        let (in_use, dropped) = oneshot::channel();
        let data = Bytes::from_owner(WatchedBytes {
            data: data.clone(),
            _in_use: in_use,
        });
        // The client keeps plain bytes until the answer, for a redirect. A payload is a stream.
        let streamed = request.clone().map(|_| PutPayload::from(data).into());
        let mut answer = pin!(client.execute(streamed));
        let response = tokio::select! {
            biased;
            response = &mut answer => response?,
            _ = dropped => {
                self.note_departure();
                answer.await?
            }
        };
        match response.status() {
            StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT => {
                client.execute(request).await
            }
            _ => Ok(response),
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::response::Redirect;
    use axum::routing::put;
    use object_store::ClientOptions;
    use tokio_util::sync::CancellationToken;
    use tokio_util::task::AbortOnDropHandle;

    use super::*;
    use crate::object::install_crypto;
    use crate::object::trusted_roots::TrustedRoots;

    #[tokio::test]
    async fn a_body_departs_before_the_answer_and_follows_a_redirect() {
        install_crypto();
        // The request arrives twice, the second time with a body that can follow the redirect.
        let may_answer = CancellationToken::new();
        let waiting = may_answer.clone();
        let redirect = async move |_: Bytes| {
            waiting.cancelled().await;
            Redirect::temporary("/there")
        };
        let routes = axum::Router::new()
            .route("/here", put(redirect))
            .route("/there", put(async |body: Bytes| body.len().to_string()));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/here", listener.local_addr().unwrap());
        let serving = axum::serve(listener, routes).into_future();
        let _server = AbortOnDropHandle::new(tokio_util::task::TaskTracker::new().spawn(serving));

        let settings = ClientOptions::new().with_allow_http(true);
        let client = TrustedRoots::default().connect(&settings).unwrap();
        let request = http::Request::put(url).header("content-length", 1 << 20);
        let request = request.body(vec![7; 1 << 20].into()).unwrap();
        let watch = BodyWatch::default();
        let (response, ()) = futures::join!(watch.execute(&client, request), async {
            watch.departure().await;
            may_answer.cancel();
        });
        let received = response.unwrap().into_body().bytes().await.unwrap();
        assert_eq!(received, "1048576");
    }
}
