//! Buckets in host names, and requests of web pages from other origins (CORS).

use hyper::header::{self, HeaderValue};
use hyper::{HeaderMap, StatusCode};
use millpond_process::UsageError;
use s3s::dto::CORSRule;
use s3s::host::{S3Host, VirtualHost};
use s3s::{HttpResponse, S3Result};
use url::{Host, Url};

use crate::error::other_error;
use crate::objects::headers::{header_text, set_header};

/// The methods that web pages may use.
const METHODS: &str = "GET, HEAD, PUT, POST, DELETE";

/// Seconds for which a browser may keep the answer to a preflight request.
const MAX_AGE: i32 = 3600;

/// The host names of a gateway, and the web pages that may use it. By default, only `BUCKET.localhost` names a bucket, and
/// no page of another origin is served.
#[derive(Debug, Clone, Default)]
pub struct WebOptions {
    domains: Vec<String>,
    origins: Vec<String>,
}

impl WebOptions {
    /// Makes `BUCKET.DOMAIN` a name of each bucket for all `domains`, and admits the pages of `origins`, or all for `*`.
    ///
    /// # Errors
    /// The first text that is malformed.
    pub fn new(domains: &[String], origins: &[String]) -> Result<Self, UsageError> {
        let domain = |text: &String| match Host::parse(text) {
            Ok(Host::Domain(domain)) => Ok(domain),
            _ => Err(UsageError(format!(
                "{text:?} is not a domain: write a host name without scheme and port, like \
                 s3.example.com"
            ))),
        };
        let origin = |text: &String| match Url::parse(text) {
            _ if text == "*" => Ok(text.clone()),
            Ok(url) if url.origin().is_tuple() && url.path() == "/" && !text.contains('*') => {
                Ok(url.origin().ascii_serialization())
            }
            _ => Err(UsageError(format!(
                "{text:?} is not an origin: write scheme and host without a path, like \
                 https://app.example.com, or * for all"
            ))),
        };
        Ok(Self {
            domains: domains.iter().map(domain).collect::<Result<_, _>>()?,
            origins: origins.iter().map(origin).collect::<Result<_, _>>()?,
        })
    }

    /// Returns the bucket that the header `Host` names; `None` if it is in the path.
    pub(crate) fn bucket_in<'a>(&self, host: &'a str) -> Option<&'a str> {
        let name = host.rsplit_once(':').map_or(host, |(name, _)| name);
        let domains = self.domains.iter().map(String::as_str).chain(["localhost"]);
        let rests = domains.filter_map(|domain| name.strip_suffix(domain));
        // The longest domain counts.
        let rest = rests
            .filter(|rest| rest.is_empty() || rest.ends_with('.'))
            .min_by_key(|rest| rest.len());
        rest?.strip_suffix('.')
    }

    /// Reports whether the host in `headers` names a bucket, so that the path is a key.
    pub(crate) fn names_bucket(&self, headers: &HeaderMap) -> bool {
        header_text(headers, header::HOST).is_some_and(|host| self.bucket_in(host).is_some())
    }

    /// Returns the origin of a request with `headers`, if its pages may use the gateway.
    pub(crate) fn allowed_origin(&self, headers: &HeaderMap) -> Option<HeaderValue> {
        let origin = headers.get(header::ORIGIN)?;
        self.origins
            .iter()
            .any(|allowed| allowed == "*" || allowed == origin)
            .then(|| origin.clone())
    }

    /// Answers the preflight request with `headers`, by which a browser asks whether it may send a request.
    pub(crate) fn preflight(&self, headers: &HeaderMap) -> S3Result<HttpResponse> {
        if !headers.contains_key(header::ORIGIN) {
            return Err(other_error(
                StatusCode::BAD_REQUEST,
                "BadRequest",
                "An OPTIONS request needs the header Origin.",
            ));
        }
        if self.allowed_origin(headers).is_none() {
            return Err(other_error(
                StatusCode::FORBIDDEN,
                "AccessForbidden",
                "Start the gateway with --cors-origin for this origin.",
            ));
        }
        let mut response = HttpResponse::default();
        let answer = response.headers_mut();
        set_header(answer, header::ACCESS_CONTROL_ALLOW_METHODS, METHODS);
        answer.insert(header::ACCESS_CONTROL_MAX_AGE, MAX_AGE.into());
        if let Some(wanted) = headers.get(header::ACCESS_CONTROL_REQUEST_HEADERS) {
            answer.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, wanted.clone());
        }
        Ok(response)
    }

    /// Adds the headers that let a page of `origin` read a response.
    pub(crate) fn add_cors_headers(&self, origin: Option<HeaderValue>, response: &mut HeaderMap) {
        if !self.origins.is_empty() {
            set_header(response, header::VARY, "Origin");
        }
        if let Some(origin) = origin {
            response.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
            set_header(response, header::ACCESS_CONTROL_EXPOSE_HEADERS, "*");
        }
    }

    /// Returns the settings as `GetBucketCors` shows them; `None` without origins.
    pub(crate) fn cors_rule(&self) -> Option<CORSRule> {
        (!self.origins.is_empty()).then(|| CORSRule {
            allowed_origins: self.origins.clone(),
            allowed_methods: METHODS.split(", ").map(str::to_owned).collect(),
            allowed_headers: Some(vec!["*".to_owned()]),
            expose_headers: Some(vec!["*".to_owned()]),
            max_age_seconds: Some(MAX_AGE),
            id: None,
        })
    }
}

// The S3 library's own implementations take every unknown host for a bucket, which breaks path addressing.
impl S3Host for WebOptions {
    fn parse_host_header<'a>(&'a self, host: &'a str) -> S3Result<VirtualHost<'a>> {
        Ok(match self.bucket_in(host) {
            Some(bucket) => VirtualHost::new(host).with_bucket(bucket),
            None => VirtualHost::new(host),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_subdomains_of_the_domains_are_buckets() {
        let web = WebOptions::new(&["example.com".into(), "S3.example.com".into()], &[]).unwrap();
        for (host, bucket) in [
            ("a.b.s3.example.com:9000", Some("a.b")),
            ("data.localhost", Some("data")),
            ("mys3.example.com", Some("mys3")),
            ("s3.example.com", None),
            ("gateway.cluster.local:9000", None),
        ] {
            assert_eq!(web.bucket_in(host), bucket, "{host}");
        }
    }

    #[test]
    fn malformed_settings_are_refused() {
        assert!(WebOptions::new(&["https://example.com".into()], &[]).is_err());
        for origin in [
            "example.com",
            "https://example.com/app",
            "https://*.example.com",
        ] {
            assert!(WebOptions::new(&[], &[origin.into()]).is_err(), "{origin}");
        }
    }
}
