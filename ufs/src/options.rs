//! The options of each scheme, in one table that parsing, redaction and the reference documentation
//! use.

mod table;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use bytesize::ByteSize;
use millpond_proto::ErrorKind;

pub use self::table::VOLUME_OPTIONS;
use self::table::{
    AZURE, COMMON, ENCODING, ERASURE, GCS, HTTP, HUB, KEYED, LOCAL, NETWORK, S3, SHAPE,
};
use crate::error::{UfsError, UfsOp};
use crate::uri::Scheme;

/// The description of one option of a scheme.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OptionSpec {
    /// Key, as in `--option key=value`.
    pub key: &'static str,
    /// Effect of the option, with its unit and the allowed values, in one line.
    pub help: &'static str,
    /// The value that applies if the option is not given, or a description of it.
    pub default: &'static str,
    /// The value grants access and must never be shown.
    pub secret: bool,
}

/// Returns every option of every scheme, in the order in which documentation shows them.
pub fn all_options() -> impl Iterator<Item = (Scheme, &'static OptionSpec)> {
    let schemes = Scheme::ALL.into_iter();
    schemes.flat_map(|scheme| {
        known_options(scheme)
            .into_iter()
            .map(move |spec| (scheme, spec))
    })
}

/// Returns every option that mounts of `scheme` accept.
pub fn known_options(scheme: Scheme) -> Vec<&'static OptionSpec> {
    let groups: &[&[OptionSpec]] = match scheme {
        Scheme::S3 => &[S3, KEYED, NETWORK, COMMON, ENCODING, SHAPE],
        Scheme::Gcs => &[GCS, KEYED, NETWORK, COMMON, ENCODING, SHAPE],
        Scheme::Azure => &[AZURE, KEYED, NETWORK, COMMON, ENCODING, SHAPE],
        Scheme::Http => &[HTTP, NETWORK, COMMON, ENCODING, SHAPE],
        Scheme::Hub => &[HUB, NETWORK, COMMON, ENCODING, SHAPE],
        Scheme::Memory => &[KEYED, COMMON, ENCODING, SHAPE],
        Scheme::Erasure => &[ERASURE, KEYED, COMMON, ENCODING, SHAPE],
        Scheme::File => &[LOCAL, COMMON, ENCODING, SHAPE],
    };
    groups.iter().flat_map(|group| group.iter()).collect()
}

/// The options of one mount, whose keys are known for its scheme.
pub(crate) struct OptionSet<'a> {
    uri: String,
    values: Cow<'a, BTreeMap<String, String>>,
    secrets: Vec<String>,
}

impl<'a> OptionSet<'a> {
    /// Checks that every key of `values` is an option of `scheme`.
    pub(crate) fn new(
        uri: String,
        scheme: Scheme,
        values: &'a BTreeMap<String, String>,
    ) -> Result<Self, UfsError> {
        let known = known_options(scheme);
        for key in values.keys() {
            if !known.iter().any(|spec| spec.key == key) {
                return Err(unknown(&uri, key, &known));
            }
        }
        // These options belong to the mount and not to the driver. They are in the table so that a
        // misspelt one is answered with the nearest key.
        millpond_proto::mount::check_options(values).map_err(|error| invalid(&uri, error))?;
        let secrets = known
            .iter()
            .filter(|spec| spec.secret)
            .filter_map(|spec| values.get(spec.key).cloned())
            .collect();
        Ok(Self {
            uri,
            values: Cow::Borrowed(values),
            secrets,
        })
    }

    /// Copies the options, so that they can be evaluated again later.
    pub(crate) fn to_owned_set(&self) -> OptionSet<'static> {
        OptionSet {
            uri: self.uri.clone(),
            values: Cow::Owned(BTreeMap::clone(&self.values)),
            secrets: self.secrets.clone(),
        }
    }

    /// Returns the value of `key`, or `None` if it is not given or empty.
    pub(crate) fn text(&self, key: &str) -> Option<&str> {
        self.values
            .get(key)
            .map(String::as_str)
            .filter(|value| !value.is_empty())
    }

    /// Reports whether `key` is given with an empty value.
    pub(crate) fn is_blank(&self, key: &str) -> bool {
        self.values.get(key).is_some_and(String::is_empty)
    }

    /// Parses the option `key` as true or false.
    pub(crate) fn flag(&self, key: &str, default: bool) -> Result<bool, UfsError> {
        self.parsed(key, default, "true or false", |text| match text {
            "true" | "yes" | "on" | "1" => Some(true),
            "false" | "no" | "off" | "0" => Some(false),
            _ => None,
        })
    }

    /// Returns the one of `values` that the option `key` names, or else the default.
    pub(crate) fn choice<T: Copy + Default>(
        &self,
        key: &str,
        expected: &str,
        values: &[(&str, T)],
    ) -> Result<T, UfsError> {
        self.parsed(key, T::default(), expected, |text| {
            Some(values.iter().find(|(name, _)| *name == text)?.1)
        })
    }

    /// Parses the option `key` as a duration above zero.
    pub(crate) fn duration(&self, key: &str, default: Duration) -> Result<Duration, UfsError> {
        self.parsed(key, default, "a duration above zero such as 10s", |text| {
            humantime::parse_duration(text)
                .ok()
                .filter(|duration| !duration.is_zero())
        })
    }

    /// Parses the option `key` as a number from `least` to `most`.
    pub(crate) fn number<T: FromStr + PartialOrd + fmt::Display + Copy>(
        &self,
        key: &str,
        default: T,
        least: T,
        most: T,
    ) -> Result<T, UfsError> {
        let expected = format!("a number from {least} to {most}");
        self.parsed(key, default, &expected, |text| {
            text.parse()
                .ok()
                .filter(|number| *number >= least && *number <= most)
        })
    }

    /// Parses the option `key` as bytes per second above zero, such as `85MB/s`. `None` means
    /// `unlimited`.
    pub(crate) fn bandwidth(
        &self,
        key: &str,
        default: Option<u64>,
    ) -> Result<Option<u64>, UfsError> {
        let expected = "a number of bytes per second such as 85MB/s, or unlimited";
        self.parsed(key, default, expected, |text| {
            or_unlimited(text, |text| {
                let bytes: ByteSize = text.strip_suffix("/s").unwrap_or(text).parse().ok()?;
                Some(bytes.as_u64()).filter(|bytes| *bytes > 0)
            })
        })
    }

    /// Parses the option `key` as requests per second above zero. `None` means `unlimited`.
    pub(crate) fn request_rate(
        &self,
        key: &str,
        default: Option<u32>,
    ) -> Result<Option<u32>, UfsError> {
        let expected = "a number of requests per second above zero, or unlimited";
        self.parsed(key, default, expected, |text| {
            or_unlimited(text, |text| text.parse().ok().filter(|rate| *rate > 0))
        })
    }

    /// Creates the error of a wrong value of the option `key`. The message does not repeat the
    /// value.
    pub(crate) fn invalid(&self, key: &str, cause: impl fmt::Display) -> UfsError {
        invalid(&self.uri, format_args!("option {key}: {cause}"))
    }

    /// Returns the canonical URI of the mount that has these options.
    pub(crate) fn uri(&self) -> &str {
        &self.uri
    }

    /// Returns the values of the secret options that are given.
    pub(crate) fn secrets(&self) -> Vec<String> {
        self.secrets.clone()
    }

    /// Returns the value of `key` as parsed by `parse`, or `default` if it is not given. `expected`
    /// describes valid values in the error message.
    pub(crate) fn parsed<T>(
        &self,
        key: &str,
        default: T,
        expected: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<T, UfsError> {
        match self.text(key) {
            None => Ok(default),
            Some(text) => parse(text)
                .ok_or_else(|| self.invalid(key, format_args!("{text:?} is not {expected}"))),
        }
    }
}

/// Time limits and numbers of retries for the calls of one mount to a store over the network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RetryPolicy {
    /// Longest duration of a call that changes nothing.
    pub(crate) timeout: Duration,
    /// Longest duration of one attempt to connect.
    pub(crate) connect: Duration,
    /// Most retries of a request that changes nothing.
    pub(crate) max_retries: usize,
    /// Most retries of a request that changes something. Without the option `max_retries` only the
    /// deadline limits them.
    pub(crate) retries_of_changes: usize,
}

impl RetryPolicy {
    /// Reads the options `timeout`, `connect_timeout` and `max_retries`.
    pub(crate) fn from_options(options: &OptionSet<'_>) -> Result<Self, UfsError> {
        let timeout = options.duration("timeout", DEFAULT_TIMEOUT)?;
        let max_retries = options.number("max_retries", 3, 0, 100)?;
        Ok(Self {
            timeout,
            connect: options
                .duration("connect_timeout", DEFAULT_CONNECT_TIMEOUT)?
                .min(timeout / 3),
            max_retries,
            retries_of_changes: match options.text("max_retries") {
                Some(_) => max_retries,
                // A failed write is lost work, so only its deadline ends the retries.
                None => usize::MAX,
            },
        })
    }

    /// Returns how long a change is retried.
    pub(crate) fn change_retry_time(&self) -> Duration {
        // The last attempt then still ends with its own cause, and not with a bare timeout.
        longest_change(self.timeout).mul_f64(0.9)
    }

    /// Returns how long a call that changes nothing is retried.
    pub(crate) fn read_retry_time(&self) -> Duration {
        // The last attempt then still ends with its own cause, and not with a bare timeout.
        self.timeout / 2
    }

    /// Returns the longest time without any data from the store within one attempt.
    pub(crate) fn max_silence(&self) -> Duration {
        self.timeout / 2
    }
}

/// Returns the deadline of a change, for the `timeout` of other calls.
pub(crate) fn longest_change(timeout: Duration) -> Duration {
    // The clients of stores wait for seconds before they write again, and a failed write is lost
    // work.
    timeout * 3
}

/// Parses the word `unlimited` as `None`, and any other text with `parse`.
fn or_unlimited<T>(text: &str, parse: impl FnOnce(&str) -> Option<T>) -> Option<Option<T>> {
    match text {
        "unlimited" => Some(None),
        text => parse(text).map(Some),
    }
}

/// Creates the error of an unknown option. It suggests the known key that is most similar.
fn unknown(uri: &str, key: &str, known: &[&OptionSpec]) -> UfsError {
    let nearest = known
        .iter()
        .map(|spec| (strsim::damerau_levenshtein(spec.key, key), spec.key))
        .min()
        .filter(|(distance, nearest)| *distance <= nearest.len().max(key.len()) / 2);
    let hint = match nearest {
        Some((_, nearest)) => format!("did you mean {nearest}?"),
        None => {
            let keys: Vec<_> = known.iter().map(|spec| spec.key).collect();
            format!("known options: {}", keys.join(", "))
        }
    };
    invalid(uri, format_args!("unknown option {key:?}")).with_hint(hint)
}

/// Creates the error of settings with which the store `uri` cannot be opened.
pub(crate) fn invalid(uri: &str, cause: impl fmt::Display) -> UfsError {
    UfsError::new(ErrorKind::Invalid, UfsOp::Open, uri, cause.to_string())
}

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
const DEFAULT_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

#[cfg(test)]
pub(crate) mod tests {
    use millpond_proto::credentials::{is_credential_option, is_secret_option};

    use super::*;

    /// Returns `pairs` as a map, for options and for environment variables.
    pub(crate) fn text_map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        let pairs = pairs.iter();
        pairs
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .collect()
    }

    fn refusal(pairs: &[(&str, &str)]) -> String {
        let values = text_map(pairs);
        let set = OptionSet::new("s3://b".into(), Scheme::S3, &values);
        match set.and_then(|set| RetryPolicy::from_options(&set)) {
            Ok(policy) => format!("accepted: {policy:?}"),
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::Invalid);
                error.to_string()
            }
        }
    }

    #[test]
    fn an_unknown_key_names_the_nearest_known_one() {
        assert_eq!(
            refusal(&[("acess_key_id", "x")]),
            "cannot open s3://b: unknown option \"acess_key_id\"; did you mean access_key_id?"
        );
        assert!(refusal(&[("zzzzzzzz", "x")]).contains("known options: endpoint, "));
    }

    #[test]
    fn wrong_values_say_what_is_expected() {
        assert!(refusal(&[("timeout", "soon")]).contains("a duration above zero such as 10s"));
        assert!(refusal(&[("timeout", "0s")]).contains("above zero"));
        assert!(refusal(&[("max_retries", "-1")]).contains("a number from 0 to 100"));
        assert!(refusal(&[("timeout", "5s")]).starts_with("accepted"));
    }

    #[test]
    fn option_keys_are_unique_per_scheme() {
        for scheme in Scheme::ALL {
            let mut keys: Vec<_> = known_options(scheme).iter().map(|spec| spec.key).collect();
            let all = keys.len();
            keys.sort_unstable();
            keys.dedup();
            assert_eq!(keys.len(), all, "{scheme:?}");
        }
    }

    #[test]
    fn every_option_is_documented() {
        for (scheme, spec) in all_options() {
            let is_sentence = spec.help.ends_with('.') && !spec.help.contains('\n');
            assert!(
                is_sentence && !spec.default.is_empty(),
                "{scheme:?}: {}",
                spec.key
            );
        }
    }

    /// Coordinators do not have the table. They hide and withhold options by their names.
    #[test]
    fn the_rules_of_coordinators_agree_with_the_table() {
        for (scheme, spec) in all_options() {
            let key = spec.key;
            assert_eq!(spec.secret, is_secret_option(key), "{scheme:?}: {key}");
            let is_withheld = spec.secret || key == "access_key_id";
            assert_eq!(is_withheld, is_credential_option(key), "{scheme:?}: {key}");
        }
    }
}
