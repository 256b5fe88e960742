//! Log output on stderr, as text or JSON.

use std::io::IsTerminal;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, Registry, fmt};

use crate::error::UsageError;

/// Filters that apply unless the user sets others for the same target.
// openraft reports ordinary races of elections as errors, and a missing coordinator twice a second, which Millpond's
// own log reports once. fuser warns about unmounts that Millpond made itself, and about each call whose caller was
// killed. object_store logs each retry, which the final error sums up. s3s reports every
// request with a wrong signature as an error of the server. The OTLP exporter warns about every failed export, which
// `telemetry` reports once. The libraries for credentials log failures that the mount reports, and trace tokens.
const DEFAULT_FILTERS: &str = "openraft=error,openraft::replication=off,fuser::session=error,fuser::reply=off,\
                               object_store=warn,s3s=off,opentelemetry=warn,opentelemetry-otlp=error,aws=off,\
                               reqsign=off";

/// The `[log]` section of a configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LogConfig {
    /// The log level: `error`, `warn`, `info`, `debug`, `trace`, or filters like `info,millpond_net=debug`.
    pub level: String,
    /// The format of log lines.
    pub format: LogFormat,
}

/// The format of log lines.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// One readable line per event, coloured on a terminal.
    #[default]
    Human,
    /// One JSON object per line.
    Json,
}

/// The log flags of every command. Only the flags that were given are serialized, so the struct can be the field `log`
/// of a process's flags.
#[derive(Debug, Default, Clone, PartialEq, Serialize, clap::Args)]
pub struct LogArgs {
    /// Log level: error, warn, info, debug or trace [default: info; warn for commands that print a result]
    ///
    /// Filters set levels for parts of the program, such as info,millpond_net=debug.
    #[arg(long, env = "MILLPOND_LOG", value_name = "LEVEL", global = true)]
    #[serde(rename = "level", skip_serializing_if = "Option::is_none")]
    pub log_level: Option<String>,
    /// Format of log lines [default: human]
    #[arg(long, value_enum, value_name = "FORMAT", global = true)]
    #[serde(rename = "format", skip_serializing_if = "Option::is_none")]
    pub log_format: Option<LogFormat>,
}

impl LogArgs {
    /// Returns the flags with defaults for those that were not given. For commands without a configuration file.
    pub fn config(&self) -> LogConfig {
        self.config_or("info")
    }

    /// Does the same as [`config`](Self::config) for a command whose default is `level`.
    pub fn config_or(&self, level: &str) -> LogConfig {
        let default = LogConfig::of_environment(level);
        LogConfig {
            level: self.log_level.clone().unwrap_or(default.level),
            format: self.log_format.unwrap_or(default.format),
        }
    }
}

impl LogConfig {
    /// Returns the settings of `RUST_LOG` and `LOG_FORMAT`, or else `level` and readable lines.
    // Other programs use these variables too, so a value without a meaning here is no error.
    #[allow(
        clippy::disallowed_methods,
        reason = "this is the lowest layer of the configuration"
    )]
    fn of_environment(level: &str) -> Self {
        let variable = |name| {
            std::env::var(name)
                .ok()
                .filter(|text| !text.trim().is_empty())
        };
        let format =
            variable("LOG_FORMAT").and_then(|text| LogFormat::from_str(text.trim(), true).ok());
        Self {
            level: match variable("RUST_LOG").filter(|text| filter(text).is_ok()) {
                Some(text)
                    if text
                        .split(',')
                        .any(|part| part.parse::<LevelFilter>().is_ok()) =>
                {
                    text
                }
                // Filters for the targets of another program must not silence this one.
                Some(targets) => format!("{level},{targets}"),
                None => level.to_owned(),
            },
            format: format.unwrap_or_default(),
        }
    }
}

impl Default for LogConfig {
    fn default() -> Self {
        Self::of_environment("info")
    }
}

/// Starts to write the process's logs to stderr. Only the first call has an effect.
///
/// # Errors
/// [`UsageError`] if `level` is not a valid filter.
pub fn init(config: &LogConfig) -> Result<(), UsageError> {
    init_with(config, None)
}

/// Does the work of [`init`], and also passes spans to the layer `export`, which has a filter of its own.
pub(crate) fn init_with(
    config: &LogConfig,
    export: Option<Box<dyn Layer<Registry> + Send + Sync>>,
) -> Result<(), UsageError> {
    let filter = filter(&config.level)?;
    let stderr = std::io::stderr;
    let lines = fmt::layer().with_writer(stderr);
    let lines: Box<dyn Layer<Registry> + Send + Sync> = match config.format {
        LogFormat::Human => lines.with_ansi(stderr().is_terminal()).boxed(),
        LogFormat::Json => lines.json().flatten_event(true).boxed(),
    };
    let registry = tracing_subscriber::registry();
    let result = match export {
        None => registry.with(lines).with(filter).try_init(),
        Some(export) => {
            // Each layer has its own filter, so that the log's level does not limit the export. They are joined in a
            // list, because `and_then` would apply the highest level of only one of them.
            let layers = vec![export, lines.with_filter(filter).boxed()];
            registry.with(layers).try_init()
        }
    };
    // An error means that a subscriber is set already, as in tests that share a process.
    let _ = result;
    Ok(())
}

/// Returns the filter for the log level `level`, together with [`DEFAULT_FILTERS`].
fn filter(level: &str) -> Result<EnvFilter, UsageError> {
    // A later filter replaces an earlier one of the same target.
    EnvFilter::try_new(format!("{DEFAULT_FILTERS},{level}")).map_err(|error| {
        UsageError(format!(
            "log level {level:?} is not a filter ({error}); use error, warn, info, debug, trace, \
             or target=level pairs separated by commas"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_names_an_invalid_filter() {
        for good in ["info", "warn,millpond_net=debug", "openraft=debug", "off"] {
            assert!(filter(good).is_ok(), "{good}");
        }
        let error = filter("millpond=loud").unwrap_err().to_string();
        assert!(
            error.contains("millpond=loud") && error.contains("debug"),
            "{error}"
        );
    }

    #[test]
    fn a_filter_replaces_the_default_one_for_the_same_target() {
        assert!(
            filter("info")
                .unwrap()
                .to_string()
                .contains("openraft=error")
        );
        let asked = filter("info,openraft=debug").unwrap().to_string();
        assert!(
            asked.contains("openraft=debug") && !asked.contains("openraft=error"),
            "{asked}"
        );
    }

    #[test]
    fn flags_replace_only_the_defaults_that_they_name() {
        let args = LogArgs {
            log_format: Some(LogFormat::Json),
            ..LogArgs::default()
        };
        let config = args.config();
        assert_eq!(
            (config.level.as_str(), config.format),
            ("info", LogFormat::Json)
        );
        assert_eq!(
            serde_json::to_string(&args).unwrap(),
            r#"{"format":"json"}"#
        );
    }

    #[test]
    fn init_may_be_called_twice() {
        init(&LogConfig::default()).unwrap();
        init(&LogConfig::default()).unwrap();
    }
}
