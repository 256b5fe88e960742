//! Options of stores: the `--option KEY=VALUE` flags, and the flags that set some of the options.

use std::collections::BTreeMap;

use millpond_process::UsageError;

use crate::output::PrintArgs;

/// The arguments of a command that works on one store or volume, without a cluster.
#[derive(Debug, clap::Args)]
pub(crate) struct StoreArgs {
    /// URI of the store or volume: s3://bucket/prefix, volume+file:///dir, …
    #[arg(value_name = "URI")]
    pub(crate) uri: String,
    /// Option of the store, such as region=eu-central-1; may be repeated
    #[arg(long = "option", value_name = "KEY=VALUE", value_parser = parse_option)]
    options: Vec<(String, String)>,
    #[command(flatten)]
    pub(crate) output: PrintArgs,
}

impl StoreArgs {
    /// Returns the options as a [map](option_map).
    pub(crate) fn options(&self) -> Result<BTreeMap<String, String>, UsageError> {
        option_map(self.options.clone())
    }
}

/// Flags that limit the load on a store. Each sets the store option of the same name.
#[derive(Debug, Default, Clone, clap::Args)]
pub(crate) struct StoreLimitArgs {
    /// Bandwidth limit of each process for this store, such as 1GB/s, or unlimited
    /// [default: unlimited]
    ///
    /// The limit counts bytes per second, read and written. It applies to each cache node and each
    /// mount separately, so four nodes can together use four times as much.
    #[arg(long, value_name = "BYTES/s")]
    ufs_bandwidth: Option<String>,
    /// Maximum requests per second from each process to this store, or unlimited
    /// [default: unlimited]
    #[arg(long, value_name = "N")]
    ufs_requests: Option<String>,
}

impl StoreLimitArgs {
    /// Returns `options` with the options that these flags set.
    pub(crate) fn merge(&self, options: &[(String, String)]) -> Vec<(String, String)> {
        let flags = [
            ("ufs_bandwidth", &self.ufs_bandwidth),
            ("ufs_requests", &self.ufs_requests),
        ];
        let flags = flags.into_iter().filter_map(|(key, value)| {
            let value = value.as_ref()?;
            Some((key.to_owned(), value.clone()))
        });
        options.iter().cloned().chain(flags).collect()
    }

    /// Reports whether neither flag was given.
    pub(crate) const fn is_empty(&self) -> bool {
        self.ufs_bandwidth.is_none() && self.ufs_requests.is_none()
    }
}

/// Parses `key=value`. The value may contain further `=`.
pub(crate) fn parse_option(text: &str) -> Result<(String, String), UsageError> {
    match text.split_once('=') {
        // Nodes and other clients open the file, and have other working directories.
        Some((key @ "encryption", file)) if !matches!(file, "" | "none") => {
            let file = std::path::absolute(file)
                .map_err(|error| UsageError(format!("option {key}: {error}")))?;
            Ok((key.to_owned(), file.display().to_string()))
        }
        Some((key, value)) if !key.trim().is_empty() => {
            Ok((key.trim().to_owned(), value.to_owned()))
        }
        // The message does not repeat the text, which may be a secret.
        _ => Err(UsageError::new(
            "an option is written key=value, like endpoint=http://localhost:9000",
        )),
    }
}

/// Converts options to a map.
///
/// # Errors
/// [`UsageError`] if a key appears twice.
pub(crate) fn option_map(
    pairs: Vec<(String, String)>,
) -> Result<BTreeMap<String, String>, UsageError> {
    let mut map = BTreeMap::new();
    for (key, value) in pairs {
        if map.insert(key.clone(), value).is_some() {
            return Err(UsageError(format!("option {key} is given twice")));
        }
    }
    Ok(map)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_key_and_value() {
        let pair = |k: &str, v: &str| Ok((k.to_owned(), v.to_owned()));
        assert_eq!(parse_option("region=eu-1"), pair("region", "eu-1"));
        assert_eq!(parse_option("sas_token=a=b="), pair("sas_token", "a=b="));
        assert_eq!(parse_option("empty="), pair("empty", ""));
        for bad in ["region", "=x", ""] {
            assert!(parse_option(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn limit_flags_set_store_options() {
        let budget = StoreLimitArgs {
            ufs_bandwidth: Some("1GB/s".to_owned()),
            ufs_requests: None,
        };
        let region = ("region".to_owned(), "eu-1".to_owned());
        let map = option_map(budget.merge(&[region])).unwrap();
        assert_eq!((map.len(), map["ufs_bandwidth"].as_str()), (2, "1GB/s"));
        let twice = ("ufs_bandwidth".to_owned(), "2GB/s".to_owned());
        let error = option_map(budget.merge(&[twice])).unwrap_err();
        assert!(error.to_string().contains("ufs_bandwidth"), "{error}");
        assert!(!budget.is_empty() && StoreLimitArgs::default().is_empty());
    }

    #[test]
    fn a_repeated_option_is_refused() {
        let pair = |v: &str| ("region".to_owned(), v.to_owned());
        let error = option_map(vec![pair("a"), pair("b")]).unwrap_err();
        assert!(error.to_string().contains("region"), "{error}");
    }
}
