//! Roles whose keys the Security Token Service issues.

use std::fmt;
use std::path::PathBuf;

use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::HttpRequest;

use crate::object::credentials::{
    CredentialExchange, CredentialSource, IssuedKey, KeyError, ServiceReach, form_request,
    parse_time, read_token,
};
use crate::object::s3::keys::source::S3KeySource;
use crate::object::xml;

/// A role that the keys of `base` may assume
/// (<https://docs.aws.amazon.com/sdkref/latest/guide/feature-assume-role-credentials.html>).
#[derive(Clone, PartialEq, Eq)]
pub(in crate::object) struct AssumedRole {
    pub(super) base: S3KeySource,
    pub(super) service: TokenService,
    pub(super) arn: String,
    pub(super) session: Option<String>,
    pub(super) external_id: Option<String>,
    /// Seconds for which the keys are valid.
    pub(super) duration: Option<String>,
}

/// A role that the token in a file may assume.
#[derive(Clone, PartialEq, Eq)]
pub(in crate::object) struct WebIdentity {
    pub(super) service: TokenService,
    pub(super) arn: String,
    pub(super) session: Option<String>,
    pub(super) token_file: PathBuf,
    /// Setting that names the role, for messages.
    pub(super) from: String,
}

/// The address of the service, and the region in the signatures of requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::object) struct TokenService {
    pub(super) url: String,
    pub(super) region: String,
}

/// Default name of sessions, by which the role's log shows who used it.
const SESSION: &str = "millpond";

/// Version of the service's API.
const VERSION: &str = "2011-06-15";

impl AssumedRole {
    /// Names this source of keys in messages.
    pub(super) fn name(&self) -> String {
        format!(
            "the role {} assumed with {}",
            self.arn,
            CredentialSource::name(&self.base)
        )
    }

    /// Requests keys of the role.
    pub(super) async fn issue(
        &self,
        exchange: &CredentialExchange,
        base: &AwsCredential,
    ) -> Result<IssuedKey<AwsCredential>, KeyError> {
        let mut fields = vec![
            ("Action", "AssumeRole"),
            ("Version", VERSION),
            ("RoleArn", self.arn.as_str()),
            (
                "RoleSessionName",
                self.session.as_deref().unwrap_or(SESSION),
            ),
        ];
        let more = [
            ("ExternalId", &self.external_id),
            ("DurationSeconds", &self.duration),
        ];
        fields.extend(
            more.into_iter()
                .filter_map(|(name, value)| Some((name, value.as_deref()?))),
        );
        let mut request = form_request(&format!("{}/", self.service.url), &fields)?;
        AwsAuthorizer::new(base, "sts", &self.service.region)
            .try_authorize(&mut request, None)
            .map_err(|error| KeyError::denied(error.to_string()))?;
        self.service.issue(exchange, request, &self.arn).await
    }
}

impl WebIdentity {
    /// Names this source of keys in messages.
    pub(super) fn name(&self) -> String {
        format!("the role of {}", self.from)
    }

    /// Requests keys of the role for the token.
    pub(super) async fn issue(
        &self,
        exchange: &CredentialExchange,
    ) -> Result<IssuedKey<AwsCredential>, KeyError> {
        // Kubernetes replaces the token long before the keys expire.
        let token = read_token(&self.token_file).await?;
        let request = form_request(
            &format!("{}/", self.service.url),
            &[
                ("Action", "AssumeRoleWithWebIdentity"),
                ("Version", VERSION),
                ("RoleArn", &self.arn),
                (
                    "RoleSessionName",
                    self.session.as_deref().unwrap_or(SESSION),
                ),
                ("WebIdentityToken", &token),
            ],
        )?;
        self.service.issue(exchange, request, &self.arn).await
    }
}

impl TokenService {
    /// Sends `request` and parses the keys of `role`.
    async fn issue(
        &self,
        exchange: &CredentialExchange,
        request: HttpRequest,
        role: &str,
    ) -> Result<IssuedKey<AwsCredential>, KeyError> {
        let service = format!("the Security Token Service, asked for the role {role},");
        let body = exchange
            .send(&service, ServiceReach::Remote, request)
            .await?;
        parse(&body).ok_or_else(|| KeyError::denied(format!("{service} answered without keys")))
    }
}

/// Parses the keys in a response.
fn parse(body: &[u8]) -> Option<IssuedKey<AwsCredential>> {
    let text = std::str::from_utf8(body).ok()?;
    let keys = xml::elements(text, &["Credentials"]).next()?.content;
    let value = |tag| Some(xml::text(keys, tag)?.trim().to_owned());
    Some(IssuedKey {
        key: AwsCredential {
            key_id: value("AccessKeyId")?,
            secret_key: value("SecretAccessKey")?,
            token: value("SessionToken"),
        },
        ends: value("Expiration").and_then(|text| parse_time(&text)),
    })
}

impl fmt::Debug for AssumedRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AssumedRole({})", self.arn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_found_in_the_answer() {
        let body = "<AssumeRoleResponse xmlns=\"https://sts.amazonaws.com/doc/2011-06-15/\"><AssumeRoleResult>\
            <AssumedRoleUser><Arn>a</Arn></AssumedRoleUser><Credentials><AccessKeyId>A</AccessKeyId>\
            <SecretAccessKey>S/&amp;</SecretAccessKey><SessionToken>\n T== </SessionToken>\
            <Expiration>2100-01-01T00:00:00Z</Expiration></Credentials></AssumeRoleResult></AssumeRoleResponse>";
        let issued = parse(body.as_bytes()).expect("keys");
        assert_eq!(issued.key.key_id, "A");
        assert_eq!(issued.key.secret_key, "S/&");
        assert_eq!(issued.key.token.as_deref(), Some("T=="));
        assert!(issued.ends.is_some());
        assert!(parse(b"<html/>").is_none());
    }
}
