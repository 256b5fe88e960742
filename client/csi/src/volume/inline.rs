//! Limits on inline volumes, whose authors are not administrators.
//!
//! A mount runs as root on the host. So everything is refused that could make it read a file there, run a program, use
//! the host's identity, or send requests to a server of the author's choice. The lists name what is allowed: a new
//! option of a store is refused until it is added here.

use millpond_ufs::{Scheme, UfsUri};
use serde::{Deserialize, Serialize};
use tonic::Status;
use url::{Origin, Url};

use super::{SourceAccess, TextMap, VolumeSource};

/// The rules for inline volumes.
#[derive(Debug)]
pub(super) struct InlinePolicy {
    /// Servers that may be named.
    endpoints: Vec<Origin>,
}

/// The fields of a Google key that identify a service account. Others can name files, programs and servers.
#[derive(Serialize, Deserialize)]
struct ServiceAccountKey {
    r#type: String,
    private_key: String,
    private_key_id: String,
    client_email: String,
}

impl InlinePolicy {
    /// Allows the servers of the URLs `endpoints`.
    pub(super) fn new(endpoints: &[String]) -> Result<Self, Status> {
        let origins = endpoints.iter().map(|text| {
            origin(text)
                .ok_or_else(|| Status::invalid_argument("expected a URL such as http://minio:9000"))
        });
        let endpoints = origins.collect::<Result<_, _>>()?;
        Ok(Self { endpoints })
    }

    /// Checks `access`, and confines it to the credentials that it has itself.
    pub(super) fn restrict(&self, access: &mut SourceAccess) -> Result<(), Status> {
        match &access.source {
            VolumeSource::Store(uri) => {
                self.check_store(uri)?;
                self.restrict_options(uri.scheme(), &mut access.store_options)
            }
            // Its volume.json could name any server, or a file of the host.
            VolumeSource::Formatted(_) => Err(denied("mount a formatted volume")),
            VolumeSource::Cluster { coordinators, .. } if !coordinators.is_empty() => Err(denied(
                "name coordinators; write the source as a /PATH of the driver's cluster",
            )),
            VolumeSource::Cluster { .. } if access.token.is_none() => Err(denied(
                "use the driver's token; name a secret with the key token in nodePublishSecretRef",
            )),
            VolumeSource::Cluster { .. } => Ok(()),
        }
    }

    /// Checks that `uri` names neither the host's files nor a server that is not allowed.
    fn check_store(&self, uri: &UfsUri) -> Result<(), Status> {
        match (uri.scheme(), uri.account_host()) {
            (Scheme::File | Scheme::Erasure | Scheme::Memory, _) => {
                Err(denied("mount a directory of the host"))
            }
            (Scheme::Http, _) => self.check_endpoint(uri.authority()),
            (_, Some(host)) => self.check_endpoint(&format!("https://{host}")),
            (Scheme::S3 | Scheme::Gcs | Scheme::Azure | Scheme::Hub, None) => Ok(()),
        }
    }

    /// Checks the options of a store, and sets the source of its credentials.
    fn restrict_options(&self, scheme: Scheme, options: &mut TextMap) -> Result<(), Status> {
        for (key, value) in options.iter_mut() {
            match key.as_str() {
                "endpoint" => self.check_endpoint(value)?,
                "service_account_key" => *value = service_account_only(value)?,
                "credentials" if matches!(value.as_str(), "static" | "anonymous") => {}
                key if CREDENTIALS.contains(&key) => {}
                // Some of these become part of a host name.
                key if WORDS.contains(&key) && is_word(value) => {}
                key if WORDS.contains(&key) => {
                    return Err(Status::invalid_argument(format!(
                        "option.{key} may have only letters, digits and hyphens"
                    )));
                }
                key => return Err(denied(&format!("set the option {key}"))),
            }
        }
        if scheme != Scheme::Http {
            let has_keys = options.keys().any(|key| CREDENTIALS.contains(&&**key));
            let source = if has_keys { "static" } else { "anonymous" };
            let credentials = options.entry("credentials".to_owned());
            credentials.or_insert_with(|| source.to_owned());
        }
        Ok(())
    }

    /// Checks that the server of `url` is allowed.
    fn check_endpoint(&self, url: &str) -> Result<(), Status> {
        match origin(url).is_some_and(|origin| self.endpoints.contains(&origin)) {
            true => Ok(()),
            false => Err(denied(
                "name a server that is not an --inline-endpoint of the driver",
            )),
        }
    }
}

/// Returns scheme, host and port of an HTTP URL. `None` also for the forms that parsers read differently.
fn origin(text: &str) -> Option<Origin> {
    let is_unambiguous = (text.chars()).all(|c| c.is_ascii_graphic() && !"\\@#?".contains(c));
    let url = Url::parse(text).ok().filter(|_| is_unambiguous)?;
    matches!(url.scheme(), "http" | "https").then(|| url.origin())
}

/// Returns the Google key `json` with nothing but the identity of its service account.
fn service_account_only(json: &str) -> Result<String, Status> {
    let key = serde_json::from_str::<ServiceAccountKey>(json).ok();
    let key = key.filter(|key| key.r#type == "service_account");
    let json = key.and_then(|key| serde_json::to_string(&key).ok());
    json.ok_or_else(|| denied("use a key of Google whose type is not service_account"))
}

/// Reports whether `value` has only letters, digits and hyphens.
fn is_word(value: &str) -> bool {
    value.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
}

/// Returns the status of an inline volume that wants to do `action`.
pub(super) fn denied(action: &str) -> Status {
    Status::permission_denied(format!(
        "an inline volume may not {action}; an administrator can offer it as a PersistentVolume"
    ))
}

/// Options that are credentials themselves, and do not point to any.
const CREDENTIALS: [&str; 9] = [
    "access_key_id",
    "secret_access_key",
    "session_token",
    "service_account_key",
    "access_key",
    "sas_token",
    "username",
    "password",
    "bearer_token",
];

/// Options that are allowed with a single word as value.
const WORDS: [&str; 11] = [
    "region",
    "account",
    "path_style",
    "request_payer",
    "user_project",
    "checksum",
    "posix_attributes",
    "directories",
    "content_type",
    "compression",
    "timeout",
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volume::text_map;

    fn restricted(source: &str, options: &[(&str, &str)]) -> Result<TextMap, Status> {
        let mut access = SourceAccess {
            source: VolumeSource::parse(source).unwrap(),
            store_options: text_map(options),
            token: None,
        };
        let policy = InlinePolicy::new(&["http://store.test:9000".to_owned()]).unwrap();
        policy.restrict(&mut access).map(|()| access.store_options)
    }

    #[test]
    fn credentials_are_the_volumes_own_or_none() {
        let credentials = |options| restricted("s3://b", options).unwrap()["credentials"].clone();
        assert_eq!(credentials(&[]), "anonymous");
        assert_eq!(credentials(&[("access_key_id", "a")]), "static");
        for source in ["auto", "env", "instance", "profile", ""] {
            assert!(restricted("s3://b", &[("credentials", source)]).is_err());
        }
    }

    #[test]
    fn only_allowed_servers_can_be_named() {
        assert!(restricted("http://store.test:9000/data", &[]).is_ok());
        assert!(restricted("s3://b", &[("endpoint", "http://store.test:9000/")]).is_ok());
        assert!(restricted("http://other.test/data", &[]).is_err());
        assert!(restricted("abfs://c@account.other.test", &[]).is_err());
        assert!(restricted("s3://b", &[("region", "other.test/")]).is_err());
        assert!(restricted("az://c", &[("account", "other.test#")]).is_err());
        for endpoint in [
            "http://store.test:9001",
            "http://store.test:9000@other.test",
            "http://store.test:9000\\@other.test",
            "",
        ] {
            assert!(restricted("s3://b", &[("endpoint", endpoint)]).is_err());
        }
    }

    #[test]
    fn a_key_of_google_names_no_file_program_or_server() {
        let key = |kind: &str| {
            let json = serde_json::json!({
                "type": kind, "private_key": "k", "private_key_id": "i", "client_email": "e",
                "token_uri": "http://other.test", "credential_source": {"file": "/other.test"},
            });
            restricted("gs://b", &[("service_account_key", &json.to_string())])
        };
        assert!(key("external_account").is_err());
        assert!(!key("service_account").unwrap()["service_account_key"].contains("other.test"));
    }
}
