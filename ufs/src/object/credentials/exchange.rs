//! Requests to the services that issue credentials.

use std::fmt;
use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use object_store::client::{HttpClient, HttpErrorKind, HttpRequest, HttpRequestBody};
use reqwest::Method;
use reqwest::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use serde::de::DeserializeOwned;

use crate::error::chain;
use crate::object::credentials::KeyError;
use crate::object::trusted_roots::TrustedRoots;
use crate::object::xml;

/// Sends requests to services that issue credentials.
// Most mounts have keys that need no service, so the clients are created on first use.
#[derive(Debug)]
pub(crate) struct CredentialExchange {
    trust: TrustedRoots,
    remote: OnceLock<HttpClient>,
    local: OnceLock<HttpClient>,
}

/// The location of a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ServiceReach {
    /// The service is reached over the network, through a proxy if one is set.
    Remote,
    /// The service is on this host or its hypervisor. Requests use no proxy and short timeouts,
    /// since the service may not exist.
    Local,
}

impl CredentialExchange {
    pub(crate) const fn new(trust: TrustedRoots) -> Self {
        Self {
            trust,
            remote: OnceLock::new(),
            local: OnceLock::new(),
        }
    }

    /// Returns the HTTP client for services at `reach`.
    fn client(&self, reach: ServiceReach) -> Result<&HttpClient, KeyError> {
        let (made, connect, whole) = match reach {
            ServiceReach::Remote => (&self.remote, 3, 15),
            ServiceReach::Local => (&self.local, 1, 5),
        };
        if let Some(client) = made.get() {
            return Ok(client);
        }
        let mut builder = self
            .trust
            .apply(reqwest::Client::builder())
            .user_agent(concat!("millpond/", env!("CARGO_PKG_VERSION")))
            .redirect(reqwest::redirect::Policy::none())
            .connect_timeout(Duration::from_secs(connect))
            .timeout(Duration::from_secs(whole));
        if reach == ServiceReach::Local {
            builder = builder.no_proxy();
        }
        let client = builder.build().map_err(|error| {
            KeyError::unavailable(chain(&error, str::to_owned).pop().unwrap_or_default())
        })?;
        Ok(made.get_or_init(|| HttpClient::new(client)))
    }

    /// Sends `request` and returns the body of a successful response. Failures that may pass are
    /// retried. Messages call the service `service`.
    pub(crate) async fn send(
        &self,
        service: &str,
        reach: ServiceReach,
        request: HttpRequest,
    ) -> Result<Bytes, KeyError> {
        let mut tries = 0;
        loop {
            let error = match self.attempt(service, reach, request.clone()).await {
                Ok(body) => return Ok(body),
                Err(error) => error,
            };
            tries += 1;
            if tries == TRIES || error.kind == millpond_proto::ErrorKind::Denied {
                return Err(error);
            }
            tokio::time::sleep(PAUSE * tries).await;
        }
    }

    /// Sends `request` and parses the JSON of a successful response.
    pub(crate) async fn json<T: DeserializeOwned>(
        &self,
        service: &str,
        reach: ServiceReach,
        request: HttpRequest,
    ) -> Result<T, KeyError> {
        let body = self.send(service, reach, request).await?;
        // The parser's message may repeat a part of the response, which has secrets, so only the
        // position is reported.
        serde_json::from_slice(&body).map_err(|error| {
            let (line, column) = (error.line(), error.column());
            let reason = reason(&body).map_or_else(String::new, |reason| format!(" ({reason})"));
            KeyError::denied(format!(
                "the answer of {service} is malformed at line {line}, column {column}{reason}"
            ))
        })
    }

    /// Sends `request` once.
    async fn attempt(
        &self,
        service: &str,
        reach: ServiceReach,
        request: HttpRequest,
    ) -> Result<Bytes, KeyError> {
        let at = host_of(&request);
        let client = self.client(reach)?;
        let unreachable = |error: &object_store::client::HttpError| {
            let why = match error.kind() {
                HttpErrorKind::Timeout => "no answer in time".to_owned(),
                // The outer messages repeat the URL, which may have a token.
                _ => chain(error, str::to_owned).pop().unwrap_or_default(),
            };
            KeyError::unavailable(format!("{service} at {at} cannot be reached: {why}"))
        };
        let response = client.execute(request).await;
        let response = response.map_err(|error| unreachable(&error))?;
        let status = response.status();
        let body = response.into_body().bytes().await;
        let body = body.map_err(|error| unreachable(&error))?;
        if status.is_success() {
            return Ok(body);
        }
        let reason = reason(&body).map_or_else(String::new, |reason| format!(": {reason}"));
        let cause = format!(
            "{service} at {at} answered with status {}{reason}",
            status.as_u16()
        );
        match status.as_u16() {
            429 | 500.. => Err(KeyError::unavailable(cause)),
            _ => Err(KeyError::denied(cause)),
        }
    }
}

/// Creates a request.
///
/// # Errors
/// `Denied` if `url` is none, or a header has characters that no header can have.
pub(crate) fn new_request(
    method: Method,
    url: &str,
    headers: &[(&str, &str)],
    body: String,
) -> Result<HttpRequest, KeyError> {
    let mut request = HttpRequest::new(HttpRequestBody::from(body));
    *request.method_mut() = method;
    *request.uri_mut() = url
        .parse()
        .map_err(|error| KeyError::denied(format!("{url:?} is not a URL: {error}")))?;
    if request.uri().host().is_none() {
        return Err(KeyError::denied(format!(
            "{url:?} is not a URL with a host"
        )));
    }
    for (name, value) in headers {
        let pair = (
            HeaderName::from_bytes(name.as_bytes()),
            HeaderValue::from_str(value),
        );
        let (Ok(name), Ok(mut value)) = pair else {
            let cause =
                format!("the value for the header {name} has characters that are not allowed");
            return Err(KeyError::denied(cause));
        };
        value.set_sensitive(true);
        request.headers_mut().insert(name, value);
    }
    Ok(request)
}

/// Creates a POST request with `fields` as an HTML form.
///
/// # Errors
/// As of [`new_request`].
pub(crate) fn form_request(url: &str, fields: &[(&str, &str)]) -> Result<HttpRequest, KeyError> {
    let mut body = url::form_urlencoded::Serializer::new(String::new());
    body.extend_pairs(fields);
    let mut request = new_request(Method::POST, url, &[], body.finish())?;
    let kind = HeaderValue::from_static("application/x-www-form-urlencoded");
    request.headers_mut().insert(CONTENT_TYPE, kind);
    Ok(request)
}

/// Returns the host of a request for messages.
fn host_of(request: &HttpRequest) -> impl fmt::Display + use<> {
    request
        .uri()
        .authority()
        .map_or_else(String::new, |at| at.as_str().to_owned())
}

/// Returns the message of an error document, which is XML from AWS and JSON from others.
fn reason(body: &[u8]) -> Option<String> {
    let text = std::str::from_utf8(body).ok()?;
    let said = match serde_json::from_str::<serde_json::Value>(text) {
        Ok(value) => {
            let fields = [
                "error_description",
                "message",
                "Message",
                "error",
                "code",
                "Code",
            ];
            let in_error = value.get("error").filter(|error| error.is_object());
            let value = in_error.unwrap_or(&value);
            let found = fields.iter().find_map(|name| value.get(name)?.as_str());
            found.map(str::to_owned)
        }
        Err(_) => xml::text(text, "Message"),
    };
    said.map(|text| text.chars().take(LONGEST_REASON).collect())
}

/// Characters of a service's message that errors repeat.
const LONGEST_REASON: usize = 300;

/// Attempts for one request.
const TRIES: u32 = 3;

/// Pause after the first attempt. It grows by the same time with each further one.
const PAUSE: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_is_found_in_the_documents_of_all_services() {
        for (body, expected) in [
            (
                "<ErrorResponse><Error><Message>not &lt;you&gt;</Message></Error></ErrorResponse>",
                "not <you>",
            ),
            (
                r#"{"error":"invalid_grant","error_description":"it ended"}"#,
                "it ended",
            ),
            (r#"{"error":{"code":403,"message":"no right"}}"#, "no right"),
            (
                r#"{"message":"Session token not found"}"#,
                "Session token not found",
            ),
        ] {
            assert_eq!(reason(body.as_bytes()).as_deref(), Some(expected));
        }
        assert_eq!(reason(b"<html>"), None);
    }

    #[test]
    fn invalid_header_values_are_refused_without_being_shown() {
        let error = new_request(
            Method::GET,
            "http://h/",
            &[("authorization", "hush\n")],
            String::new(),
        );
        let text = error.expect_err("refused").to_string();
        assert!(
            text.contains("authorization") && !text.contains("hush"),
            "{text}"
        );
        assert!(new_request(Method::GET, "/relative", &[], String::new()).is_err());
    }
}
