//! The sources of Azure credentials.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use async_trait::async_trait;
use http::Request;
use object_store::azure::{AzureAccessKey, AzureCredential, authority_hosts, split_sas};
use reqsign_azure_storage::{
    ClientSecretCredentialProvider, Credential, WorkloadIdentityCredentialProvider,
};
use reqsign_core::{Context, ProvideCredential as _, StaticEnv};

use crate::environment::Environment;
use crate::object::credentials::{
    Found, Identity, Issued, Issuer, TokenClient, field, read_token, search,
};
use crate::options::OptionSet;

#[derive(PartialEq)]
pub(super) enum AzureIdentity {
    AccessKey(AzureAccessKey),
    /// The parameters of a shared access signature.
    Sas(Vec<(String, String)>),
    /// The variables of an application for reqsign, and its token file unless it has a secret.
    Application(Vec<(String, String)>, Option<String>),
    /// The URL of a managed identity's tokens, and a header that proves who asks.
    Managed(String, Option<(&'static str, String)>),
}

/// Finds the source in options, variables or the managed identity.
pub(super) fn find(options: &OptionSet<'_>, environment: &Environment) -> Found<AzureIdentity> {
    let given = || find_in(options, environment, true);
    let variables = || find_in(options, environment, false);
    let machine = || managed_identity(options, environment);
    search::<AzureIdentity>(options, [&given, &variables, &machine])
}

fn find_in(
    options: &OptionSet<'_>,
    environment: &Environment,
    in_options: bool,
) -> Found<AzureIdentity> {
    let get = |option: &str, variable: &str| match in_options {
        true => options.text(option),
        false => environment.get(variable),
    };
    let from = if in_options { "options" } else { "environment" };
    let found = |issuer: Issuer, identity| Ok(Some(issuer.source(format!("the {from}"), identity)));
    if let Some(key) = get("access_key", "AZURE_STORAGE_ACCOUNT_KEY") {
        let key = AzureAccessKey::try_new(key);
        let key = key.map_err(|_| options.invalid("access_key", "it is not base64"))?;
        return found(Issuer::Settings, AzureIdentity::AccessKey(key));
    }
    let file = get("federated_token_file", "AZURE_FEDERATED_TOKEN_FILE").map(str::to_owned);
    let secret = get("client_secret", "AZURE_CLIENT_SECRET");
    if file.is_some() || secret.is_some() {
        let host = login_host(options, environment);
        let mut variables = vec![("AZURE_AUTHORITY_HOST".to_owned(), host.to_owned())];
        variables.extend(secret.map(|text| ("AZURE_CLIENT_SECRET".to_owned(), text.to_owned())));
        // Kubernetes sets the variables for all containers, and a mount may use another identity.
        for option in ["tenant_id", "client_id"] {
            let variable = format!("AZURE_{}", option.to_ascii_uppercase());
            let value = options.text(option).or_else(|| environment.get(&variable));
            let value = value.ok_or_else(|| options.invalid(option, "missing"))?;
            variables.push((variable, value.to_owned()));
        }
        return found(Issuer::Service, AzureIdentity::Application(variables, file));
    }
    match get("sas_token", "AZURE_STORAGE_SAS_TOKEN").map(split_sas) {
        Some(Ok(pairs)) => found(Issuer::Settings, AzureIdentity::Sas(pairs)),
        Some(Err(_)) => Err(options.invalid("sas_token", "it is no signature")),
        None => Ok(None),
    }
}

/// Returns the login service in the variable, or else that of the cloud that has the account.
fn login_host<'a>(options: &OptionSet<'_>, environment: &'a Environment) -> &'a str {
    let account = url::Url::parse(options.text("endpoint").unwrap_or_else(|| options.uri())).ok();
    let of_cloud = match account.as_ref().and_then(url::Url::host_str) {
        Some(host) if host.ends_with(".chinacloudapi.cn") => authority_hosts::AZURE_CHINA,
        Some(host) if host.ends_with(".usgovcloudapi.net") => authority_hosts::AZURE_GOVERNMENT,
        _ => authority_hosts::AZURE_PUBLIC_CLOUD,
    };
    environment.get("AZURE_AUTHORITY_HOST").unwrap_or(of_cloud)
}

/// Returns the identity of the machine, pod or app. reqsign knows only the protocol of machines.
fn managed_identity(options: &OptionSet<'_>, environment: &Environment) -> Found<AzureIdentity> {
    let get = |name: &str| environment.get(name);
    let named = get("AZURE_POD_IDENTITY_AUTHORITY_HOST");
    let host = named.unwrap_or("http://169.254.169.254");
    let machine = host.trim_end_matches('/').to_owned() + "/metadata/identity/oauth2/token";
    let header = get("IDENTITY_HEADER").map(|value| ("x-identity-header", value.to_owned()));
    let secret = get("MSI_SECRET").map(|value| ("secret", value.to_owned()));
    let (url, version, id_name, proof) = match (get("IDENTITY_ENDPOINT"), get("MSI_ENDPOINT")) {
        (Some(url), _) => (url, "2019-08-01", "client_id", header),
        (_, Some(url)) if secret.is_some() => (url, "2017-09-01", "clientid", secret),
        (_, url) => (url.unwrap_or(&machine), "2018-02-01", "client_id", None),
    };
    let issuer = Issuer::of_machine(options, named.is_some() || url != machine);
    let id = options.text("client_id").or_else(|| get("AZURE_CLIENT_ID"));
    let mut query = vec![("api-version", version), ("resource", RESOURCE)];
    query.extend(id.map(|id| (id_name, id)));
    let url = url::Url::parse_with_params(url, query)
        .map_err(|error| options.invalid("credentials", format!("{url} is not a URL: {error}")))?;
    let name = format!("the managed identity {}", id.unwrap_or("of this machine"));
    let identity = AzureIdentity::Managed(url.into(), proof);
    Ok(Some(issuer.source(name, identity)))
}

#[async_trait]
impl Identity for AzureIdentity {
    type Key = AzureCredential;

    async fn issue(&self, client: &TokenClient) -> Issued<AzureCredential> {
        let (token, expiry) = match self {
            Self::AccessKey(key) => return Ok((AzureCredential::AccessKey(key.clone()), None)),
            Self::Sas(pairs) => return Ok((AzureCredential::SASToken(pairs.clone()), None)),
            Self::Application(variables, file) => {
                let mut env = StaticEnv::default();
                env.envs.extend(variables.clone());
                let context = Context::new().with_env(env).with_http_send(client.clone());
                let found = if let Some(file) = file {
                    let token = read_token(file).await?;
                    let pod = WorkloadIdentityCredentialProvider::new().with_subject_token(token);
                    pod.provide_credential(&context).await
                } else {
                    let application = ClientSecretCredentialProvider::new();
                    application.provide_credential(&context).await
                };
                let found = found.map_err(|error| client.explain(error))?;
                let Some(Credential::BearerToken { token, expires_in }) = found else {
                    return Err(client.explain("it has no token"));
                };
                (token, expires_in.map(|at| at.as_system_time()))
            }
            Self::Managed(url, proof) => {
                let mut head = Request::get(url).header("metadata", "true");
                if let Some((name, value)) = proof {
                    head = head.header(*name, value);
                }
                let answer = client.json(head, "").await?;
                // Some services write the numbers as text.
                let time = |name: &str, since: SystemTime| {
                    let seconds = answer[name].to_string().trim_matches('"').parse().ok()?;
                    since.checked_add(Duration::from_secs(seconds))
                };
                let expiry = time("expires_on", UNIX_EPOCH);
                let expiry = expiry.or_else(|| time("expires_in", SystemTime::now()));
                (field(&answer, "access_token")?, expiry)
            }
        };
        Ok((AzureCredential::BearerToken(token), expiry))
    }

    fn secrets(key: &AzureCredential) -> Vec<String> {
        match key {
            // The key itself is never sent, so no error can repeat it.
            AzureCredential::AccessKey(_) => Vec::new(),
            AzureCredential::SASToken(pairs) => {
                let signature = pairs.iter().filter(|(name, _)| name == "sig");
                signature.map(|(_, value)| value.clone()).collect()
            }
            AzureCredential::BearerToken(token) => vec![token.clone()],
        }
    }
}

/// Resource for which managed identities ask tokens.
const RESOURCE: &str = "https://storage.azure.com/";

#[cfg(test)]
mod tests;
