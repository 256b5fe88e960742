//! The login that `aws sso login` keeps in `~/.aws/sso/cache`.
//!
//! aws-config gets a copy in memory. With the file itself it would refuse times with a zone, fail if
//! a renewed token cannot be saved, and let other processes read half of it.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use aws_types::os_shim_internal::Fs;
use object_store::aws::AwsCredential;
use serde_json::Value;

use super::sdk::{EXPIRED_TOKEN, SdkSettings, time_text};
use crate::object::credentials::{
    CredentialError, Issued, TokenClient, field, parse_time, read_token,
};
use crate::object::s3::profile::AwsSettings;

/// The session and the home directory that the library sees, whatever the real ones are.
const SESSION: &str = "login";
const HOME: &str = "/";

/// The SSO login of a profile.
#[derive(PartialEq)]
pub(in crate::object) struct SsoLogin {
    sdk: SdkSettings,
    file: PathBuf,
    /// The command that starts a new login.
    command: String,
}

impl SsoLogin {
    /// Returns the login of the profile `name`, if it has one. The error is the missing setting.
    pub(super) fn find(
        settings: &AwsSettings<'_>,
        name: &str,
    ) -> Result<Option<Self>, &'static str> {
        let get = |key| settings.value("profile", name, key);
        let session = get("sso_session");
        let Some(login) = session.or_else(|| get("sso_start_url")) else {
            return Ok(None);
        };
        let need = |key: &'static str| {
            let of_session = session.and_then(|name| settings.value("sso-session", name, key));
            of_session.or_else(|| get(key)).ok_or(key)
        };
        let mut sdk = SdkSettings::new(settings);
        sdk.profile = format!(
            "[default]\nsso_account_id={}\nsso_role_name={}\nsso_session={SESSION}\n\
             [sso-session {SESSION}]\nsso_region={}\nsso_start_url=unused\n",
            need("sso_account_id")?,
            need("sso_role_name")?,
            need("sso_region")?,
        );
        sdk.variables.insert("HOME".to_owned(), HOME.to_owned());
        let home = settings.environment.home().ok_or("a home directory")?;
        Ok(Some(Self {
            sdk,
            file: cache_file(home, login),
            command: format!("aws sso login --profile {name}"),
        }))
    }

    /// Gets the keys of the role. A token that is due is renewed, and saved if that is possible.
    pub(super) async fn issue(&self, client: &TokenClient) -> Issued<AwsCredential> {
        let issued = self.exchange(client).await;
        issued.map_err(|error| error.with_login(&self.command))
    }

    async fn exchange(&self, client: &TokenClient) -> Issued<AwsCredential> {
        let text = read_token(&self.file.to_string_lossy()).await?;
        let login: Value = serde_json::from_str(&text).unwrap_or_default();
        let no_token = |_| CredentialError::denied(format!("{} has no token", self.file.display()));
        field(&login, "accessToken").map_err(no_token)?;

        let time = |name: &str| login[name].as_str().and_then(parse_time);
        let expiry = time("expiresAt").unwrap_or(UNIX_EPOCH);
        let mut copy = login.clone();
        copy["expiresAt"] = time_text(Some(expiry)).into();
        copy["registrationExpiresAt"] = time_text(time("registrationExpiresAt")).into();
        if expiry <= SystemTime::now() {
            copy["accessToken"] = EXPIRED_TOKEN.into();
        }
        let (path, copy) = (cache_file(Path::new(HOME), SESSION), copy.to_string());
        let files = Fs::from_slice(&[(&*path.to_string_lossy(), &*copy)]);
        let issued = self.sdk.issue_with(client, files.clone()).await;

        // Also after a failure: the old refresh token may not be taken again.
        if let Ok(renewed) = files.read_to_end(&path).await
            && renewed != copy.as_bytes()
        {
            let file = self.file.clone();
            let saving = tokio::task::spawn_blocking(move || save(&file, login, &renewed));
            if let Ok(Err(error)) = saving.await {
                let file = self.file.display();
                tracing::warn!(%error, %file, "a renewed SSO token cannot be saved");
            }
        }
        issued
    }
}

/// Returns the file for the name of a session or, in older profiles, for a start URL.
fn cache_file(home: &Path, login: &str) -> PathBuf {
    let name = hex::encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, login.as_bytes()));
    home.join(format!(".aws/sso/cache/{name}.json"))
}

/// Replaces `file` in one step by `login` with the token in `renewed`. Blocks.
fn save(file: &Path, mut login: Value, renewed: &[u8]) -> io::Result<()> {
    let mut renewed: Value = serde_json::from_slice(renewed)?;
    login["accessToken"] = renewed["accessToken"].take();
    login["refreshToken"] = renewed["refreshToken"].take();
    let expiry = renewed["expiresAt"].as_str().and_then(parse_time);
    login["expiresAt"] = time_text(expiry).into();
    let file = file.canonicalize()?;
    let mut aside = tempfile::NamedTempFile::new_in(file.parent().unwrap_or(&file))?;
    aside.write_all(login.to_string().as_bytes())?;
    aside.persist(&file)?;
    Ok(())
}
