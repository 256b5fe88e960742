//! The kinds of identities in AWS.

use std::time::Duration;

use async_trait::async_trait;
use object_store::aws::AwsCredential;
use serde_json::Value;
use tokio::process::Command;

use super::sdk::{Role, SdkSettings};
use super::sso::SsoLogin;
use crate::environment::Environment;
use crate::object::credentials::{
    CredentialError, Identity, Issued, TokenClient, field, parse_time, run_program,
};
use crate::object::s3::profile::variable_of;

#[derive(PartialEq)]
pub(in crate::object) enum AwsIdentity {
    Key(AwsCredential),
    /// The command line of `credential_process`.
    Program(String),
    /// A web identity, or the role of the container or machine.
    Sdk(SdkSettings),
    Sso(SsoLogin),
    Role(Box<Role>),
    MetadataDisabled,
}

#[async_trait]
impl Identity for AwsIdentity {
    type Key = AwsCredential;

    async fn issue(&self, client: &TokenClient) -> Issued<AwsCredential> {
        let (key, expiry) = match self {
            Self::Key(key) => {
                let key = new_key(&key.key_id, &key.secret_key, key.token.as_deref());
                (key, None)
            }
            Self::Program(line) => run(line).await?,
            Self::Sdk(sdk) => sdk.issue(client).await?,
            Self::Sso(login) => login.issue(client).await?,
            Self::Role(role) => role.assume(client).await?,
            Self::MetadataDisabled => {
                let cause = "no keys, and AWS_EC2_METADATA_DISABLED forbids instance metadata";
                return Err(CredentialError::denied(cause));
            }
        };
        // The signer of the store's client panics at what no header can hold.
        let is_invalid = |text: &str| text.contains(char::is_control);
        if is_invalid(&key.key_id) || key.token.as_deref().is_some_and(is_invalid) {
            let cause = "the key id or the session token has a line break or control character";
            return Err(CredentialError::denied(cause));
        }
        Ok((key, expiry))
    }

    fn secrets(key: &AwsCredential) -> Vec<String> {
        key.token.iter().chain([&key.secret_key]).cloned().collect()
    }
}

pub(super) fn new_key(id: &str, secret: &str, token: Option<&str>) -> AwsCredential {
    AwsCredential {
        key_id: id.to_owned(),
        secret_key: secret.to_owned(),
        token: token.filter(|token| !token.is_empty()).map(str::to_owned),
    }
}

/// Returns the key whose parts `get` finds under the names of their options.
pub(super) fn key_of<'a>(get: impl Fn(&str) -> Option<&'a str>) -> Option<AwsIdentity> {
    let token = get("session_token").or_else(|| get("security_token"));
    let key = new_key(get("access_key_id")?, get("secret_access_key")?, token);
    Some(AwsIdentity::Key(key))
}

pub(in crate::object) fn key_in_variables(environment: &Environment) -> Option<AwsIdentity> {
    key_of(|key| environment.get(&variable_of(key)))
}

/// Parses the output of a program or a metadata service, with the session token in `token`.
pub(in crate::object) fn key_in_json(json: &Value, token: &str) -> Issued<AwsCredential> {
    let (id, secret) = (field(json, "AccessKeyId")?, field(json, "SecretAccessKey")?);
    let expiry = json["Expiration"].as_str().and_then(parse_time);
    Ok((new_key(&id, &secret, json[token].as_str()), expiry))
}

/// Runs a `credential_process` in the shell, as all SDKs but Python's do.
async fn run(line: &str) -> Issued<AwsCredential> {
    let mut shell = Command::new("/bin/sh");
    let ended = tokio::time::timeout(PROGRAM_TIMEOUT, run_program(shell.args(["-c", line]))).await;
    let late = |_| CredentialError::denied(format!("it did not end within {PROGRAM_TIMEOUT:?}"));
    let output = ended.map_err(late)?.map_err(CredentialError::denied)?;
    let text = millpond_proto::text::decode_lossy(&output.stdout);
    let json: Value = serde_json::from_str(&text).unwrap_or_default();
    if !output.status.success() || json["Version"] != 1 {
        let (status, stderr) = (output.status, String::from_utf8_lossy(&output.stderr));
        let cause = format!("it failed to print JSON with Version 1 ({status}): {stderr}");
        return Err(CredentialError::denied(cause));
    }
    key_in_json(&json, "SessionToken")
}

/// Enough for a program that asks a service, and short enough to notice one that waits for a person.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(60);
