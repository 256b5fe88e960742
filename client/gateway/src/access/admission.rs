//! Finds the access key of a request, and with it the request's rights.

use std::net::IpAddr;
use std::sync::Arc;

use async_trait::async_trait;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use hyper::header::{AUTHORIZATION, HOST, ORIGIN};
use hyper::http::Extensions;
use hyper::http::uri::Authority;
use hyper::{HeaderMap, StatusCode};
use millpond_proto::MountPath;
use s3s::auth::{S3Auth, SecretKey};
use s3s::{S3Error, S3ErrorCode, S3Result};
use subtle::ConstantTimeEq as _;
use time::OffsetDateTime;

use crate::access::cluster_keys::ClusterKeys;
use crate::access::key_file::AccessKeys;
use crate::access::rights::Rights;
use crate::error::other_error;
use crate::objects::headers::header_text;

/// Largest difference between the clocks of a client and the gateway, as in S3.
pub(crate) const CLOCK_SKEW: time::Duration = time::Duration::minutes(15);

/// Longest time for which a presigned URL or a signed form is valid, as in S3.
pub(crate) const MAX_VALIDITY: time::Duration = time::Duration::days(7);

/// The keys that a gateway accepts. Clones share them.
#[derive(Debug, Clone)]
pub(crate) struct Admission {
    /// The gateway's own keys.
    pub(crate) own: Option<AccessKeys>,
    pub(crate) cluster: Arc<ClusterKeys>,
}

/// Among the extensions of a request that needs no key while the gateway has none: only this host
/// reaches the gateway, and the sender is a program of root or of the gateway's own user.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OwnProgram;

impl Admission {
    /// Returns the rights of a request with `extensions` that has proved to hold the access key `id`, or has none.
    /// `directory` returns that of a bucket.
    pub(crate) fn rights(
        &self,
        id: Option<&str>,
        extensions: &Extensions,
        directory: impl Fn(&str) -> Option<MountPath>,
    ) -> Rights {
        match id {
            None if !self.has_keys() && extensions.get::<OwnProgram>().is_some() => Rights::ALL,
            None => Rights::Anonymous,
            Some(id) => {
                if let Some(limits) = self.own.as_ref().and_then(|keys| keys.limits(id)) {
                    let directories = |names: Vec<String>| {
                        names.iter().filter_map(|name| directory(name)).collect()
                    };
                    return Rights::Key {
                        paths: limits.buckets.map(directories),
                        read_only: limits.read_only,
                    };
                }
                let rights = self.cluster.with_key(id, |key| Rights::Key {
                    paths: Some(key.paths.clone()).filter(|paths| !paths.is_empty()),
                    read_only: key.read_only,
                });
                rights.unwrap_or(Rights::Anonymous)
            }
        }
    }

    /// Returns the access key that a request shows as a bearer token or by basic authentication, if any.
    ///
    /// # Errors
    /// `InvalidAccessKeyId`; `ServiceUnavailable` if no coordinator says whether the key exists.
    pub(crate) async fn key_in_token(&self, headers: &HeaderMap) -> S3Result<Option<String>> {
        let Some(value) = header_text(headers, AUTHORIZATION) else {
            return Ok(None);
        };
        let wrong =
            || unknown_key("The key is wrong. Send `Authorization: Bearer ACCESS_KEY:SECRET_KEY`.");
        let token = token_in(value).ok_or_else(wrong)?;
        let (id, shown) = token.split_once(':').ok_or_else(wrong)?;
        self.verify_secret(id, shown).await?;
        Ok(Some(id.to_owned()))
    }

    /// Checks that `shown` is the secret of the access key `id`, or fails with `InvalidAccessKeyId`.
    pub(crate) async fn verify_secret(&self, id: &str, shown: &str) -> S3Result<()> {
        let secret = self.get_secret_key(id).await?;
        match secret.expose().as_bytes().ct_eq(shown.as_bytes()).into() {
            true => Ok(()),
            false => Err(unknown_key("The secret key is wrong.")),
        }
    }

    /// Reports whether the gateway has keys of its own, or the cluster ever had one.
    pub(crate) fn has_keys(&self) -> bool {
        self.own.is_some() || self.cluster.are_required()
    }

    /// Returns the secret of the access key `id`, without asking the coordinators.
    pub(crate) fn known_secret(&self, id: &str) -> Option<SecretKey> {
        self.own_secret(id).or_else(|| {
            self.cluster
                .with_key(id, |key| SecretKey::from(&*key.secret))
        })
    }

    fn own_secret(&self, id: &str) -> Option<SecretKey> {
        self.own.as_ref()?.secret(id)
    }
}

#[async_trait]
impl S3Auth for Admission {
    async fn get_secret_key(&self, id: &str) -> S3Result<SecretKey> {
        if let Some(secret) = self.known_secret(id) {
            return Ok(secret);
        }
        let has_answer = self
            .cluster
            .wait_until(|| self.known_secret(id).is_some())
            .await;
        self.known_secret(id).ok_or_else(|| {
            if !has_answer {
                return unchecked_key();
            }
            unknown_key(match self.has_keys() {
                true => "The access key is not one of this gateway, or it expired or was revoked.",
                false => "This gateway has no access keys. Make one with `millpond token create --role s3`, or send requests without a signature.",
            })
        })
    }
}

/// Returns the answer for a key that may be newer than the gateway's list.
pub(super) fn unchecked_key() -> S3Error {
    let message = "No coordinator answers, so the access key cannot be checked. Try again.";
    S3Error::with_message(S3ErrorCode::ServiceUnavailable, message)
}

/// Refuses a presigned URL of version 2 that lasts for longer than [`MAX_VALIDITY`].
// The S3 library checks that only for version 4.
pub(crate) fn check_validity(query: &str) -> S3Result<()> {
    for (name, value) in url::form_urlencoded::parse(query.as_bytes()) {
        let latest = || (OffsetDateTime::now_utc() + MAX_VALIDITY + CLOCK_SKEW).unix_timestamp();
        if name == "Expires" && !value.parse().is_ok_and(|end: i64| end <= latest()) {
            return Err(other_error(
                StatusCode::BAD_REQUEST,
                "AuthorizationQueryParametersError",
                "A presigned URL lasts for at most seven days (604800 seconds).",
            ));
        }
    }
    Ok(())
}

fn unknown_key(message: &'static str) -> S3Error {
    S3Error::with_message(S3ErrorCode::InvalidAccessKeyId, message)
}

/// Returns `ACCESS_KEY:SECRET_KEY` from the value of an `Authorization` header.
fn token_in(value: &str) -> Option<String> {
    let (scheme, token) = value.split_once(' ')?;
    match &*scheme.to_ascii_lowercase() {
        "bearer" => Some(token.to_owned()),
        "basic" => String::from_utf8(BASE64_STANDARD.decode(token).ok()?).ok(),
        _ => None,
    }
}

/// Reports whether a request with `headers`, which came through the loopback device, is not that of a web page.
// Browsers send requests of any web page to local addresses, and also to names that lead there. They add `Origin` to
// those that could change something, and the name is in `Host`.
pub(crate) fn is_of_local_program(headers: &HeaderMap) -> bool {
    let Some(authority) =
        header_text(headers, HOST).and_then(|host| host.parse::<Authority>().ok())
    else {
        return false;
    };
    let name = authority.host().trim_matches(['[', ']']);
    let top_level = name.rsplit('.').next().unwrap_or(name);
    let is_local = top_level.eq_ignore_ascii_case("localhost")
        || name.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    // A page can also load an object as a script or image. `none` means that the user has entered the address.
    let is_of_page = headers
        .get("sec-fetch-site")
        .is_some_and(|site| site != "none");
    is_local && !is_of_page && !headers.contains_key(ORIGIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn web_pages_cannot_use_a_gateway_without_keys() {
        let is_served = |host: &'static str, origin: Option<&'static str>| {
            let mut headers = HeaderMap::new();
            headers.insert(HOST, host.parse().unwrap());
            if let Some(origin) = origin {
                headers.insert(ORIGIN, origin.parse().unwrap());
            }
            is_of_local_program(&headers)
        };
        for host in [
            "127.0.0.1:9000",
            "localhost",
            "LOCALHOST:9000",
            "[::1]:9000",
        ] {
            assert!(is_served(host, None), "{host}");
            assert!(!is_served(host, Some("https://page.example")), "{host}");
        }
        assert!(!is_served("page.example:9000", None));
        assert!(!is_served("192.0.2.1", None));
        assert!(!is_of_local_program(&HeaderMap::new()));
    }
}
