//! The choice among the sources of S3 keys.
//!
//! The default chain of aws-config has another order than the command line, ignores
//! `duration_seconds`, and takes the machine's role if a named profile is missing.

mod identity;
mod sdk;
mod sso;

use std::path::Path;

use millpond_proto::ErrorKind;

use crate::error::{UfsError, UfsOp};
use crate::object::credentials::{CredentialSource, Found, Issuer, first_found, required};
use crate::object::network::CredentialMode;
use crate::object::s3::profile::AwsSettings;
use identity::key_of;
pub(in crate::object) use identity::{AwsIdentity, key_in_json, key_in_variables};
use sdk::{Role, SdkSettings};
use sso::SsoLogin;

type Source = CredentialSource<AwsIdentity>;

impl AwsSettings<'_> {
    /// Finds the source that the option `credentials` names, or `None` if requests are not signed.
    pub(super) fn source(&self) -> Found<AwsIdentity> {
        let (options, name) = (self.options, self.named.unwrap_or("default"));
        let in_variables = || {
            let role =
                || self.web_identity("AWS_WEB_IDENTITY_TOKEN_FILE", |key| self.variable(key));
            self.in_variables().or_else(role)
        };
        match CredentialMode::from_options(options)? {
            CredentialMode::Static => required(options, self.in_options()?, "the options"),
            CredentialMode::Env => {
                let found = in_variables().or_else(|| self.container());
                required(options, found, "the environment")
            }
            CredentialMode::Profile => self.in_named_profile(name, &[]).map(Some),
            CredentialMode::Instance => Ok(Some(self.instance())),
            CredentialMode::Anonymous => Ok(None),
            CredentialMode::Auto => first_found::<AwsIdentity>(&[
                &|| self.in_options(),
                &|| Ok(in_variables().filter(|_| options.text("profile").is_none())),
                &|| match self.named {
                    Some(_) => self.in_named_profile(name, &[]).map(Some),
                    None => self.in_profile(name, &[]),
                },
                &|| Ok(self.container()),
                &|| Ok(Some(self.instance())),
            ]),
        }
    }

    fn in_options(&self) -> Found<AwsIdentity> {
        let get = |key: &str| self.options.text(key);
        match (get("access_key_id"), get("secret_access_key")) {
            (Some(_), None) => Err(self.options.invalid("secret_access_key", "missing")),
            (None, Some(_)) => Err(self.options.invalid("access_key_id", "missing")),
            _ => Ok(key_of(get).map(|key| Issuer::Fixed.source("the options", key))),
        }
    }

    fn in_variables(&self) -> Option<Source> {
        Some(Issuer::Settings.source("the environment", key_in_variables(self.environment)?))
    }

    /// Returns the role that a token may assume. `get` reads the settings in `place`.
    fn web_identity<'s>(
        &self,
        place: &str,
        get: impl Fn(&str) -> Option<&'s str>,
    ) -> Option<Source> {
        let file = Path::new(get("web_identity_token_file")?);
        let file = self.environment.expand_home(file);
        let session = get("role_session_name").unwrap_or(SESSION_NAME);
        let mut sdk = SdkSettings::new(self);
        sdk.set("web_identity_token_file", file.to_str());
        sdk.set("role_arn", Some(get("role_arn")?));
        sdk.set("role_session_name", Some(session));
        Some(Issuer::Service.source(format!("the role of {place}"), AwsIdentity::Sdk(sdk)))
    }

    fn container(&self) -> Option<Source> {
        let keys = [
            "container_credentials_relative_uri",
            "container_credentials_full_uri",
            "container_authorization_token",
            "container_authorization_token_file",
        ];
        keys[..2].iter().find_map(|key| self.variable(key))?;
        let sdk = SdkSettings::new(self).with(self, &keys);
        Some(Issuer::Service.source("the role of the container", AwsIdentity::Sdk(sdk)))
    }

    fn instance(&self) -> Source {
        if self.flag("ec2_metadata_disabled") {
            let name = "options, environment, default profile and container";
            return Issuer::Settings.source(name, AwsIdentity::MetadataDisabled);
        }
        let keys = [
            "ec2_metadata_service_endpoint",
            "ec2_metadata_service_endpoint_mode",
        ];
        let mut sdk = SdkSettings::new(self).with(self, &keys);
        sdk.set("ec2_metadata_disabled", Some("false"));
        let issuer = Issuer::of_machine(self.options, self.get(keys[0]).is_some());
        issuer.source("instance metadata", AwsIdentity::Sdk(sdk))
    }

    fn in_named_profile(&self, name: &str, above: &[&str]) -> Result<Source, UfsError> {
        let missing = || self.error(ErrorKind::NotFound, &self.describe_missing(name));
        self.in_profile(name, above)?.ok_or_else(missing)
    }

    /// Returns the source in a profile. `above` are the profiles whose roles take keys from it.
    fn in_profile(&self, name: &str, above: &[&str]) -> Found<AwsIdentity> {
        if let Some((kind, cause)) = &self.damage {
            return Err(self.error(*kind, cause));
        }
        let get = |key: &str| self.value("profile", name, key);
        let place = format!("the profile {name}");
        let key = key_of(|key| get(&format!("aws_{key}")));
        let key = key.map(|key| Issuer::Settings.source(&place, key));
        // A profile may name itself as source_profile. It then means its own keys.
        if key.is_some() && !above.is_empty() {
            return Ok(key);
        }
        let source =
            |what: &str, identity| Issuer::Service.source(format!("{what} of {place}"), identity);
        let program = get("credential_process").map(|line| AwsIdentity::Program(line.to_owned()));
        let role = self.role(name, above)?;
        if let Some(role) = role.or_else(|| self.web_identity(&place, get)) {
            return Ok(Some(role));
        }
        let lacks = |what| {
            self.error(
                ErrorKind::Invalid,
                &format!("the SSO login of {place} lacks {what}"),
            )
        };
        let login = SsoLogin::find(self, name).map_err(lacks)?;
        let found = (login.map(|login| source("the SSO login", AwsIdentity::Sso(login))))
            .or(key)
            .or_else(|| Some(source("credential_process", program?)));
        if found.is_none() && get("login_session").is_some() {
            let cause = format!(
                "{place} is a session of aws login; use another one with credential_process = \
                 aws configure export-credentials --profile {name} --format process"
            );
            return Err(self.error(ErrorKind::Unsupported, &cause));
        }
        Ok(found)
    }

    /// Returns the role of a profile, if other keys assume it.
    fn role(&self, name: &str, above: &[&str]) -> Found<AwsIdentity> {
        let get = |key: &str| self.value("profile", name, key);
        let error = |kind, why: &str| self.error(kind, &format!("the profile {name:?} {why}"));
        let invalid = |why: &str| error(ErrorKind::Invalid, why);
        let Some(arn) = get("role_arn") else {
            return Ok(None);
        };
        if get("mfa_serial").is_some() {
            let why = "has mfa_serial, but a mount cannot ask for a code; use credential_process";
            return Err(error(ErrorKind::Unsupported, why));
        }
        let platform = get("credential_source").map(str::to_ascii_lowercase);
        let base = match (get("source_profile"), platform.as_deref()) {
            _ if above.contains(&name) => return Err(invalid("is its own source_profile")),
            (Some(base), _) => Some(self.in_named_profile(base, &[above, &[name]].concat())?),
            (_, Some("environment")) => self.in_variables(),
            (_, Some("ecscontainer")) => self.container(),
            (_, Some("ec2instancemetadata")) => Some(self.instance()),
            (_, Some(_)) => return Err(invalid("has an unknown credential_source")),
            (None, None) => return Ok(None),
        };
        let base = base.ok_or_else(|| invalid("has a credential_source without keys"))?;
        let seconds = get("duration_seconds").map(str::parse::<u32>).transpose();
        let role = AwsIdentity::Role(Box::new(Role {
            base: base.identity,
            sdk: SdkSettings::new(self),
            arn: arn.to_owned(),
            session: get("role_session_name").unwrap_or(SESSION_NAME).to_owned(),
            external_id: get("external_id").map(str::to_owned),
            seconds: seconds.map_err(|_| invalid("needs a whole number as duration_seconds"))?,
        }));
        let name = format!("the role {arn} assumed with {}", base.name);
        Ok(Some(Issuer::Service.source(name, role)))
    }

    fn error(&self, kind: ErrorKind, cause: &str) -> UfsError {
        UfsError::new(kind, UfsOp::Open, self.options.uri(), cause)
    }
}

/// Default name of sessions, by which the role's log shows who used it.
const SESSION_NAME: &str = "millpond";

#[cfg(test)]
mod exchanges;
#[cfg(test)]
mod tests;
