//! Keys of IAM Identity Center, for the token that `aws sso login` has stored in
//! `~/.aws/sso/cache`.
//!
//! <https://docs.aws.amazon.com/sdkref/latest/guide/feature-sso-credentials.html>

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use object_store::aws::AwsCredential;
use reqwest::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::object::credentials::{
    CredentialExchange, IssuedKey, KeyError, ServiceReach, new_request, parse_time,
};

/// A role of an account, as a profile describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::object) struct SsoRole {
    pub(super) profile: String,
    /// Address that issues keys for tokens.
    pub(super) portal: String,
    /// Address that renews tokens.
    pub(super) oidc: String,
    pub(super) account: String,
    pub(super) role: String,
    /// File with the token.
    pub(super) cache: PathBuf,
}

/// The file of the AWS command line with a token. Unknown fields are kept.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SsoLogin {
    access_token: String,
    expires_at: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    refresh_token: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    client_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    client_secret: Option<String>,
    #[serde(flatten)]
    other: Map<String, Value>,
}

/// The response with a new token.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RenewedToken {
    access_token: String,
    expires_in: u64,
    refresh_token: Option<String>,
}

/// The response with keys.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SsoAnswer {
    role_credentials: RoleKeys,
}

/// The keys of a role.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RoleKeys {
    access_key_id: String,
    secret_access_key: String,
    session_token: String,
    /// Time of expiry in milliseconds since 1970.
    expiration: u64,
}

/// Time before their expiry at which tokens are renewed.
const RENEW_BEFORE: Duration = Duration::from_secs(300);

/// Returns the path of the token for the name of a session or, in older profiles, for a start URL.
pub(super) fn cache_file(home: &Path, name: &str) -> PathBuf {
    let name = hex::encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, name.as_bytes()));
    home.join(".aws/sso/cache")
        .join(name)
        .with_extension("json")
}

impl SsoRole {
    /// Names this source of keys in messages.
    pub(super) fn name(&self) -> String {
        format!("the SSO login of the profile {}", self.profile)
    }

    /// Requests keys for the token.
    pub(super) async fn issue(
        &self,
        exchange: &CredentialExchange,
    ) -> Result<IssuedKey<AwsCredential>, KeyError> {
        let token = self.token(exchange).await?;
        let mut url = url::Url::parse(&format!("{}/federation/credentials", self.portal))
            .map_err(|error| KeyError::denied(format!("{} is not a URL: {error}", self.portal)))?;
        url.query_pairs_mut()
            .append_pair("role_name", &self.role)
            .append_pair("account_id", &self.account);
        let headers = [("x-amz-sso_bearer_token", token.as_str())];
        let request = new_request(Method::GET, url.as_str(), &headers, String::new())?;
        let service = format!("IAM Identity Center, asked for the role {},", self.role);
        let answer = exchange
            .json::<SsoAnswer>(&service, ServiceReach::Remote, request)
            .await;
        let keys = answer
            .map_err(|error| self.with_remedy(error))?
            .role_credentials;
        Ok(IssuedKey {
            key: AwsCredential {
                key_id: keys.access_key_id,
                secret_key: keys.secret_access_key,
                token: Some(keys.session_token),
            },
            ends: Some(UNIX_EPOCH + Duration::from_millis(keys.expiration)),
        })
    }

    /// Reads the token. If it expires soon, it is renewed.
    async fn token(&self, exchange: &CredentialExchange) -> Result<String, KeyError> {
        let file = self.cache.clone();
        let read = tokio::task::spawn_blocking(move || millpond_proto::text::read(&file)).await;
        let text = read.map_err(|_| KeyError::unavailable("this process is shutting down"))?;
        let text = text.map_err(|error| {
            let file = self.cache.display();
            self.with_remedy(KeyError::denied(format!(
                "there is no SSO token in {file} ({error})"
            )))
        })?;
        let login: SsoLogin = serde_json::from_str(&text).map_err(|_| {
            let file = self.cache.display();
            self.with_remedy(KeyError::denied(format!("{file} holds no SSO token")))
        })?;
        let ends = parse_time(&login.expires_at).unwrap_or(UNIX_EPOCH);
        let now = SystemTime::now();
        if ends > now + RENEW_BEFORE {
            return Ok(login.access_token);
        }
        match self.renew(exchange, &login).await {
            Some(Ok(token)) => Ok(token),
            _ if ends > now => Ok(login.access_token),
            Some(Err(error)) => Err(self.with_remedy(error)),
            None => {
                let cause = format!("the SSO login ended at {}", login.expires_at);
                Err(self.with_remedy(KeyError::denied(cause)))
            }
        }
    }

    /// Requests a new token. Returns `None` if the login does not allow it.
    async fn renew(
        &self,
        exchange: &CredentialExchange,
        login: &SsoLogin,
    ) -> Option<Result<String, KeyError>> {
        let body = serde_json::json!({
            "clientId": login.client_id.as_ref()?,
            "clientSecret": login.client_secret.as_ref()?,
            "grantType": "refresh_token",
            "refreshToken": login.refresh_token.as_ref()?,
        });
        let asked = async {
            let url = format!("{}/token", self.oidc);
            let headers = [("content-type", "application/json")];
            let request = new_request(Method::POST, &url, &headers, body.to_string())?;
            let service = "IAM Identity Center, asked to renew the login,";
            exchange
                .json::<RenewedToken>(service, ServiceReach::Remote, request)
                .await
        };
        let renewal = match asked.await {
            Ok(renewal) => renewal,
            Err(error) => return Some(Err(error)),
        };
        let ends = OffsetDateTime::now_utc() + Duration::from_secs(renewal.expires_in);
        let renewed = SsoLogin {
            access_token: renewal.access_token.clone(),
            expires_at: ends
                .replace_nanosecond(0)
                .unwrap_or(ends)
                .format(&Rfc3339)
                .unwrap_or_default(),
            refresh_token: renewal
                .refresh_token
                .or_else(|| login.refresh_token.clone()),
            client_id: login.client_id.clone(),
            client_secret: login.client_secret.clone(),
            other: login.other.clone(),
        };
        // The old refresh token may not be valid again, so the AWS command line needs the new one.
        if let Err(error) = replace(&self.cache, &renewed) {
            tracing::warn!(%error, file = %self.cache.display(), "a renewed SSO token cannot be saved");
        }
        Some(Ok(renewal.access_token))
    }

    /// Adds the command for a new login to the error.
    fn with_remedy(&self, error: KeyError) -> KeyError {
        match error.kind {
            millpond_proto::ErrorKind::Denied => KeyError::denied(format!(
                "{}; run aws sso login --profile {}",
                error.cause, self.profile
            )),
            _ => error,
        }
    }
}

/// Replaces the file of a login in one step.
// Other programs read it too, and must find the old token or the new one.
fn replace(path: &Path, login: &SsoLogin) -> std::io::Result<()> {
    use std::os::unix::fs::OpenOptionsExt as _;
    let aside = path.with_extension(format!("{:016x}.tmp", rand::random::<u64>()));
    let mut options = std::fs::OpenOptions::new();
    let mut file = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&aside)?;
    let written = file
        .write_all(&serde_json::to_vec(login)?)
        .and_then(|()| std::fs::rename(&aside, path));
    if written.is_err() {
        // The first error is the one to report.
        let _ = std::fs::remove_file(&aside);
    }
    written
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_token_file_is_named_by_the_hash_of_the_session() {
        let file = cache_file(Path::new("/home/a"), "my-sso");
        let expected = "/home/a/.aws/sso/cache/0ad374308c5a4e22f723adf10145eafad7c4031c.json";
        assert_eq!(file, Path::new(expected));
    }

    #[test]
    fn unknown_fields_of_the_token_survive_its_renewal() {
        let text = r#"{"startUrl":"u","accessToken":"a","expiresAt":"2020-06-17T10:02:08UTC"}"#;
        let login: SsoLogin = serde_json::from_str(text).expect("a token");
        let kept = serde_json::to_value(&login).expect("JSON");
        assert_eq!(kept, serde_json::from_str::<Value>(text).expect("JSON"));
    }
}
