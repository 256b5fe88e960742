//! Credentials of object stores, which may change while a mount is in use. The module `keys` of
//! each store finds their source; retries and renewal are the same for all.

#[cfg(test)]
pub(crate) mod mock;
mod mount_credentials;
mod program;
mod resend;
mod token_client;

use std::error::Error;
use std::path::PathBuf;
use std::time::SystemTime;

use async_trait::async_trait;
use millpond_proto::ErrorKind;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

pub(crate) use mount_credentials::MountCredentials;
pub(crate) use program::run_program;
pub(crate) use resend::{CREDENTIAL_CODES, ResendRejected, StoreTime};
pub(crate) use token_client::TokenClient;

use crate::error::{UfsError, UfsOp};
use crate::object::network::CredentialMode;
use crate::options::OptionSet;

/// The settings with which a cloud issues credentials.
#[async_trait]
pub(crate) trait Identity: PartialEq + Send + Sync + 'static {
    /// The credentials that requests are signed with.
    type Key: PartialEq + Send + Sync + 'static;

    /// Makes one attempt to get credentials.
    async fn issue(&self, client: &TokenClient) -> Issued<Self::Key>;

    /// Returns the parts of `key` that must not appear in messages.
    fn secrets(key: &Self::Key) -> Vec<String>;
}

/// Credentials and their time of expiry, if the source reports one.
pub(crate) type Issued<K> = Result<(K, Option<SystemTime>), CredentialError>;

/// The result of a search for a source.
pub(crate) type Found<I> = Result<Option<CredentialSource<I>>, UfsError>;

/// An identity, and the place where it was found.
#[derive(PartialEq)]
pub(crate) struct CredentialSource<I> {
    /// For messages, as in "from the profile default".
    pub(crate) name: String,
    pub(crate) issuer: Issuer,
    pub(crate) identity: I,
}

/// The origin of credentials. It decides how often they are requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Issuer {
    /// Settings that cannot change while the process runs.
    Fixed,
    /// Settings that may be in a file.
    Settings,
    /// A service or program that the settings name.
    Service,
    /// The metadata service of the machine, which does not exist outside of its cloud.
    Machine,
    /// A metadata service that the settings or the platform announce. It may start after this process.
    ExpectedMachine,
}

impl Issuer {
    /// Returns the issuer for a metadata service. `credentials=instance` announces it, too.
    pub(crate) fn of_machine(options: &OptionSet<'_>, is_announced: bool) -> Self {
        let mode = CredentialMode::from_options(options);
        match is_announced || matches!(mode, Ok(CredentialMode::Instance)) {
            true => Self::ExpectedMachine,
            false => Self::Machine,
        }
    }

    pub(crate) fn source<I>(self, name: impl Into<String>, identity: I) -> CredentialSource<I> {
        CredentialSource {
            name: name.into(),
            issuer: self,
            identity,
        }
    }
}

/// Searches the places that the option `credentials` allows, for a store without profiles. Returns
/// `None` if requests are not signed.
pub(crate) fn search<I>(
    options: &OptionSet<'_>,
    [given, variables, machine]: [&dyn Fn() -> Found<I>; 3],
) -> Found<I> {
    match CredentialMode::from_options(options)? {
        CredentialMode::Auto => first_found(&[given, variables, machine]),
        CredentialMode::Static => required(options, given()?, "the options"),
        CredentialMode::Env => required(options, variables()?, "the environment"),
        CredentialMode::Instance => machine(),
        CredentialMode::Anonymous => Ok(None),
        CredentialMode::Profile => Err(options.invalid("credentials", "only s3 has profiles")),
    }
}

/// Returns the source or the error of the first place that has either.
pub(crate) fn first_found<I>(places: &[&dyn Fn() -> Found<I>]) -> Found<I> {
    let found = places.iter().find_map(|place| place().transpose());
    found.transpose()
}

/// Fails if nothing was `found` in `place`.
pub(crate) fn required<I>(
    options: &OptionSet<'_>,
    found: Option<CredentialSource<I>>,
    place: &str,
) -> Found<I> {
    let cause = format!("no credentials in {place}");
    let error = UfsError::new(ErrorKind::Denied, UfsOp::Open, options.uri(), cause);
    let error = error.with_hint("give them there, or remove the option credentials");
    found.map(Some).ok_or(error)
}

/// The error of a source that issues no credentials. The text has no secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{cause}")]
pub(crate) struct CredentialError {
    /// `Unavailable` if a later attempt may succeed, else `Denied`.
    pub(crate) kind: ErrorKind,
    pub(crate) cause: String,
}

impl CredentialError {
    pub(crate) fn denied(cause: impl ToString) -> Self {
        let (kind, cause) = (ErrorKind::Denied, cause.to_string());
        Self { kind, cause }
    }

    pub(crate) fn unavailable(cause: impl ToString) -> Self {
        let (kind, cause) = (ErrorKind::Unavailable, cause.to_string());
        Self { kind, cause }
    }

    /// Adds the command for a new login, unless the failure may pass by itself.
    pub(crate) fn with_login(self, command: &str) -> Self {
        match self.kind {
            ErrorKind::Denied => Self::denied(format!("{self}; run {command}")),
            _ => self,
        }
    }

    /// Finds an error of this type in the sources of `error`.
    pub(crate) fn find_in<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a Self> {
        let found = error.downcast_ref();
        found.or_else(|| Self::find_in(error.source()?))
    }
}

impl From<CredentialError> for object_store::Error {
    fn from(error: CredentialError) -> Self {
        let (store, source) = ("credentials", Box::new(error));
        Self::Generic { store, source }
    }
}

/// Parses a time of expiry: RFC 3339, or with a zone such as `UTC` or `+0200`, or in UTC without one.
pub(crate) fn parse_time(text: &str) -> Option<SystemTime> {
    let text = text.replace("UTC", "");
    let text = text.trim().replacen(' ', "T", 1).replace(' ', "");
    let (hours, minutes) = text.split_at_checked(text.len().checked_sub(2)?)?;
    let forms = [&text, &format!("{text}Z"), &format!("{hours}:{minutes}")];
    let parse = |form: &String| OffsetDateTime::parse(form, &Rfc3339).ok();
    forms.into_iter().find_map(parse).map(SystemTime::from)
}

/// Returns the text in the field `name` of a key file or an answer, or fails if there is none.
// Unlike the errors of serde, this one never repeats a value.
pub(crate) fn field(json: &serde_json::Value, name: &str) -> Result<String, CredentialError> {
    let text = json[name].as_str().filter(|text| !text.is_empty());
    let missing = || CredentialError::denied(format!("expected JSON with the field {name}"));
    text.map(str::to_owned).ok_or_else(missing)
}

/// Reads a token from a file, without the white space around it.
pub(crate) async fn read_token(path: &str) -> Result<String, CredentialError> {
    let file = PathBuf::from(path);
    let read = tokio::task::spawn_blocking(move || millpond_proto::text::read(&file)).await;
    let cause = match read.map_err(CredentialError::unavailable)? {
        Ok(text) if !text.trim().is_empty() => return Ok(text.trim().to_owned()),
        Ok(_) => format!("the token file {path} is empty"),
        Err(error) => format!("the token file {path} cannot be read: {error}"),
    };
    Err(CredentialError::denied(cause))
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn times_come_in_many_forms() {
        let expected = Some(UNIX_EPOCH + Duration::from_secs(1_592_388_128));
        for text in [
            "2020-06-17T10:02:08Z",
            "2020-06-17T10:02:08UTC",
            "2020-06-17T10:02:08",
            "2020-06-17 10:02:08 UTC",
            "2020-06-17T12:02:08.000+02:00",
            "2020-06-17T05:02:08-0500",
        ] {
            assert_eq!(parse_time(text), expected, "{text}");
        }
        assert_eq!(parse_time("tomorrow"), None);
    }

    #[test]
    fn key_errors_are_found_within_those_of_the_client() {
        let error = CredentialError::denied("no");
        let wrapped = object_store::Error::from(error.clone());
        assert_eq!(CredentialError::find_in(&wrapped), Some(&error));
    }
}
