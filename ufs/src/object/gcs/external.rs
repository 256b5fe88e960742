//! Workload identity federation through reqsign (<https://google.aip.dev/auth/4117>).

use http::Request;
use object_store::aws::AwsAuthorizer;
use object_store::client::HttpRequestBody;
use object_store::gcp::GcpCredential;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reqsign_core::{CommandExecute, CommandOutput, Context, Error, FileRead, StaticEnv};
use reqsign_google::StaticCredentialProvider;
use serde_json::{Value, json};

use crate::environment::Environment;
use crate::object::credentials::{
    CredentialError, Identity as _, Issued, TokenClient, field, read_token, run_program,
};
use crate::object::gcs::keys::provide;
use crate::object::s3::{AwsIdentity, REGION_VARIABLES, key_in_json, key_in_variables};

/// Exchanges the proof that the key file `key` describes for a token of Google.
pub(super) async fn issue(
    key: &Value,
    environment: &Environment,
    client: &TokenClient,
) -> Issued<GcpCredential> {
    // reqsign does not say which field is missing.
    for name in ["audience", "subject_token_type", "token_url"] {
        field(key, name)?;
    }
    let mut host = Host {
        key: key.clone(),
        client: client.clone(),
        proof: None,
    };
    if key["credential_source"]["environment_id"] == "aws1" {
        host.proof = Some(aws_proof(key, environment, client).await?);
        host.key["credential_source"] = json!({"file": "proof"});
    }
    let mut variables = StaticEnv::default();
    let name = "GOOGLE_EXTERNAL_ACCOUNT_ALLOW_EXECUTABLES";
    let value = environment.get(name).unwrap_or_default();
    variables.envs.insert(name.to_owned(), value.to_owned());
    let provider = StaticCredentialProvider::new(host.key.to_string());
    let context = Context::new()
        .with_env(variables)
        .with_file_read(host.clone())
        .with_command_execute(host)
        .with_http_send(client.clone());
    provide(provider, &context, client).await
}

/// Gives reqsign the files and programs for one key file.
#[derive(Clone)]
struct Host {
    key: Value,
    client: TokenClient,
    /// A proof that reqsign reads in place of a file.
    proof: Option<String>,
}

millpond_proto::debug_fields!(Host {});

impl FileRead for Host {
    async fn file_read(&self, path: &str) -> Result<Vec<u8>, Error> {
        if let Some(proof) = &self.proof {
            return Ok(proof.clone().into());
        }
        let text = read_token(path).await;
        let text = text.map_err(|error| Error::config_invalid(error.cause))?;
        // A program runs again if it has left a damaged file, or a token that never expires.
        let is_output = self.key["credential_source"]["executable"]["output_file"] == path;
        let json: Value = serde_json::from_str(&text).unwrap_or_default();
        match is_output && json["expiration_time"].is_null() {
            true => Err(Error::unexpected("no valid token")),
            false => Ok(text.into()),
        }
    }
}

impl CommandExecute for Host {
    async fn command_execute(&self, program: &str, args: &[&str]) -> Result<CommandOutput, Error> {
        let mut command = tokio::process::Command::new(program);
        command.env("GOOGLE_EXTERNAL_ACCOUNT_INTERACTIVE", "0");
        let output = run_program(command.args(args)).await?;
        let output = CommandOutput {
            status: output.status.code().unwrap_or(-1),
            stdout: output.stdout,
            stderr: output.stderr,
        };
        // reqsign leaves the reason out of its error.
        if let Some(reason) = reason_of_failure(&output) {
            self.client.fail(CredentialError::denied(reason));
        }
        Ok(output)
    }
}

/// Returns the reason that a program gives for its failure. The rest of its output may be secret.
fn reason_of_failure(output: &CommandOutput) -> Option<String> {
    let answer: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    if answer["success"] == false {
        let get = |name: &str| answer[name].as_str().unwrap_or_default();
        return Some(format!(
            "its program has failed with the code {}: {}",
            get("code"),
            get("message")
        ));
    }
    let said = String::from_utf8_lossy(&output.stderr);
    (!output.success()).then(|| {
        format!(
            "its program has ended with status {}: {}",
            output.status,
            said.trim()
        )
    })
}

/// Signs a `GetCallerIdentity` request, which Google sends to AWS to learn the identity.
// reqsign leaves its body unsigned, does not encode it for a URL, and mistakes local zones.
async fn aws_proof(
    key: &Value,
    environment: &Environment,
    client: &TokenClient,
) -> Result<String, CredentialError> {
    let source = &key["credential_source"];
    let url = field(source, "regional_cred_verification_url")?;
    let region = environment.first(&REGION_VARIABLES);
    let (identity, mut session) = (key_in_variables(environment), None);
    if region.is_none() || identity.is_none() {
        let disabled = environment.get("AWS_EC2_METADATA_DISABLED");
        if disabled.is_some_and(|text| text.eq_ignore_ascii_case("true")) {
            let cause = "with AWS_EC2_METADATA_DISABLED, it needs AWS_REGION and keys in variables";
            return Err(CredentialError::denied(cause));
        }
        if let Some(url) = source["imdsv2_session_token_url"].as_str() {
            let head = Request::put(url).header("x-aws-ec2-metadata-token-ttl-seconds", "600");
            session = Some(client.text(head, "").await?);
        }
    }
    let get = |url: &str| match &session {
        Some(token) => Request::get(url).header("x-aws-ec2-metadata-token", token),
        None => Request::get(url),
    };
    let region = match region {
        Some(region) => region.to_owned(),
        None => region_of(&client.text(get(&field(source, "region_url")?), "").await?).to_owned(),
    };
    let identity = match identity {
        Some(identity) => identity,
        None => {
            let roles = format!("{}/", field(source, "url")?.trim_end_matches('/'));
            let role = client.text(get(&roles), "").await?;
            let json = client.json(get(&format!("{roles}{role}")), "").await?;
            AwsIdentity::Key(key_in_json(&json, "Token")?.0)
        }
    };
    let (aws_key, _) = identity.issue(client).await?;
    let url = url.replace("{region}", &region);
    let parsed = url::Url::parse(&url).map_err(CredentialError::denied)?;
    let mut request = Request::post(parsed.as_str())
        .header("x-goog-cloud-target-resource", field(key, "audience")?)
        .body(HttpRequestBody::empty())
        .map_err(CredentialError::denied)?;
    let signed = AwsAuthorizer::new(&aws_key, "sts", &region).try_authorize(&mut request, None);
    signed.map_err(CredentialError::denied)?;
    // The signature covers the host too, but the signer leaves that header to the HTTP client.
    let mut headers = vec![json!({"key": "host", "value": parsed.authority()})];
    for (name, value) in request.headers() {
        headers.push(json!({"key": name.as_str(), "value": value.to_str().ok()}));
    }
    let proof = json!({"url": url, "method": "POST", "headers": headers});
    Ok(encode(&proof))
}

fn encode(json: &Value) -> String {
    utf8_percent_encode(&json.to_string(), NON_ALPHANUMERIC).to_string()
}

/// Returns the region of a zone. It ends with the first number in the name.
fn region_of(zone: &str) -> &str {
    let is_digit = |c: char| c.is_ascii_digit();
    let number = zone.trim_start_matches(|c| !is_digit(c));
    &zone[..zone.len() - number.trim_start_matches(is_digit).len()]
}

#[cfg(test)]
mod tests;
