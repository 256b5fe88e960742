//! Requests for objects in the form in which they are stored.

// Google decompresses an object with `Content-Encoding: gzip` for clients that do not accept that
// encoding. Such a response ignores the requested range and has no length
// (https://cloud.google.com/storage/docs/transcoding).

use async_trait::async_trait;
use object_store::client::{HttpClient, HttpError, HttpRequest, HttpResponse, HttpService};
use reqwest::Method;
use reqwest::header::{ACCEPT_ENCODING, HeaderValue, RANGE};

/// Wraps `client` so that it accepts compressed objects.
pub(super) fn as_stored(client: HttpClient) -> HttpClient {
    HttpClient::new(AsStoredClient(client))
}

/// An HTTP client that accepts compressed objects.
#[derive(Debug)]
struct AsStoredClient(HttpClient);

#[async_trait]
impl HttpService for AsStoredClient {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        // Listings have no range. They are parsed here and must not be compressed.
        if *request.method() == Method::HEAD || request.headers().contains_key(RANGE) {
            let packed = HeaderValue::from_static("gzip");
            request.headers_mut().insert(ACCEPT_ENCODING, packed);
        }
        self.0.execute(request).await
    }
}
