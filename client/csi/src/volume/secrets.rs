//! The secrets of a request.

use std::fmt;

use millpond_proto::credentials::is_secret_option;
use millpond_ufs::options::VOLUME_OPTIONS;
use millpond_ufs::{all_options, known_options};
use tonic::Status;

use super::key_file::VARIABLES;
use super::{SourceAccess, TextMap, VolumeSource};

/// Secrets by their keys. `Debug` shows only the keys.
#[derive(Clone, Default)]
pub(crate) struct Secrets(TextMap);

impl Secrets {
    /// Takes the field `secrets` of a request.
    pub(crate) fn new(secrets: &TextMap) -> Self {
        let entries = secrets.iter().map(|(key, value)| {
            let mut aliases = VARIABLES
                .into_iter()
                .map(|(option, name)| (name, option))
                .chain(OTHER_VARIABLES);
            let alias = aliases.find(|(name, _)| name == key);
            let key = alias.map_or(key.as_str(), |(_, option)| option);
            // Secrets that are made from files or with `echo` end in a newline.
            (
                key.to_owned(),
                value.trim_end_matches(['\r', '\n']).to_owned(),
            )
        });
        Self(entries.collect())
    }

    /// Adds the secrets that `source` uses to `store_options`, which win. One secret may serve several kinds of source.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for a key that no source knows, and for an option that this one does not.
    pub(super) fn apply(
        &self,
        source: &VolumeSource,
        store_options: &TextMap,
    ) -> Result<SourceAccess, Status> {
        // A misspelt key must not make the mount fall back to the credentials of the host.
        let is_known = |key: &str| {
            key == TOKEN
                || all_options()
                    .map(|(_, spec)| spec)
                    .chain(VOLUME_OPTIONS)
                    .any(|spec| spec.key == key)
        };
        if let Some(key) = self.0.keys().find(|key| !is_known(key)) {
            return Err(Status::invalid_argument(format!(
                "the secret has the unknown key {key:?}; expected token, or options of the store such as \
                 access_key_id and secret_access_key"
            )));
        }
        let (known, token) = match source {
            VolumeSource::Store(uri) => (known_options(uri.scheme()), None),
            VolumeSource::Formatted(uri) => (
                VOLUME_OPTIONS
                    .iter()
                    .chain(known_options(uri.scheme()))
                    .collect(),
                None,
            ),
            VolumeSource::Cluster { .. } => (Vec::new(), self.0.get(TOKEN).cloned()),
        };
        let applies = |key: &str| known.iter().any(|spec| spec.key == key);
        if let Some(key) = store_options.keys().find(|key| !applies(key)) {
            return Err(Status::invalid_argument(match source {
                VolumeSource::Store(_) | VolumeSource::Formatted(_) => {
                    format!("option.{key} is no option of {source}")
                }
                VolumeSource::Cluster { .. } => format!(
                    "option.{key} needs a store as source; for the stores of a cluster, use `millpond mounts \
                     update`"
                ),
            }));
        }
        let mut all = self.0.clone();
        all.retain(|key, _| applies(key));
        all.extend(store_options.clone());
        Ok(SourceAccess {
            source: source.clone(),
            store_options: all,
            token: token.filter(|token| !token.is_empty()),
        })
    }

    /// Returns `status` without the secret values. Its message may quote a store, or a parser.
    pub(crate) fn redact(&self, status: &Status) -> Status {
        let mut message = status.message().to_owned();
        for (key, value) in &self.0 {
            if is_secret_option(key) && value.len() >= SHORTEST_REDACTED {
                message = message.replace(value, "***");
            }
        }
        // It may also quote a request. gRPC sends it in a header, whose size is limited.
        message.truncate(message.floor_char_boundary(LONGEST_MESSAGE));
        Status::new(status.code(), message)
    }
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

/// Key of the token for a cluster.
const TOKEN: &str = "token";

/// Further keys that secrets for other programs have, and the options that they stand for.
const OTHER_VARIABLES: [(&str, &str); 7] = [
    ("AWS_REGION", "region"),
    ("AWS_ENDPOINT_URL", "endpoint"),
    ("AWS_ENDPOINT_URL_S3", "endpoint"),
    ("AWS_DEFAULT_REGION", "region"),
    ("AWS_SECURITY_TOKEN", "session_token"),
    ("AZURE_STORAGE_ACCOUNT", "account"),
    ("AZURE_STORAGE_ACCOUNT_NAME", "account"),
];

/// Least length of a value that is removed from messages. Shorter ones occur in ordinary words.
const SHORTEST_REDACTED: usize = 6;

/// Most bytes of a message.
const LONGEST_MESSAGE: usize = 2000;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volume::text_map;

    #[test]
    fn values_are_neither_shown_nor_quoted() {
        let secrets = Secrets::new(&text_map(&[
            ("token", "first-value\n"),
            ("AWS_SECRET_ACCESS_KEY", "second-value"),
        ]));
        let store = VolumeSource::parse("s3://b").unwrap();
        let access = secrets.apply(&store, &TextMap::new()).unwrap();
        assert_eq!(access.store_options["secret_access_key"], "second-value");
        assert_eq!(access.token, None);
        assert!(!format!("{secrets:?} {access:?}").contains("-value"));
        let status = secrets.redact(&Status::internal("first-value, second-value"));
        assert_eq!(status.message(), "***, ***");
    }
}
