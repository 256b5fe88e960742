//! Turns the options of `millpond.Options` into settings of the client.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use millpond_client::{ClientConfig, ClientError};
use millpond_proto::size::Size;
use pyo3::prelude::*;

use crate::error::bad_option;

/// The settings with which clients connect.
#[derive(Debug)]
pub(crate) struct Settings {
    /// The coordinators for URLs that name none, separated by commas.
    pub(crate) coordinator: Option<String>,
    /// Its state directory holds one directory for each cluster.
    pub(crate) config: ClientConfig,
    /// The option `memory`, if it is set.
    pub(crate) memory: Option<u64>,
    /// Options of stores that are read without a cluster.
    pub(crate) store: BTreeMap<String, String>,
    /// Equal for settings that can share a connection to a cluster or store.
    pub(crate) fingerprint: u64,
}

impl Settings {
    /// Checks and converts `options`, whose values are texts.
    pub(crate) fn parse(
        mut options: BTreeMap<String, String>,
        store: BTreeMap<String, String>,
    ) -> PyResult<Self> {
        if store.contains_key("snapshot") {
            // A cluster that has the bucket would ignore it, and serve the live files.
            let why = "add the snapshot with `millpond mounts add`, and use its millpond:// path";
            return Err(bad_option("snapshot", why));
        }
        let coordinator = options.remove("coordinator");
        let mut hasher = DefaultHasher::new();
        (&options, &store).hash(&mut hasher);
        let (mut config, has_memory) = (ClientConfig::default(), options.contains_key("memory"));
        for (name, text) in options {
            let name = name.as_str();
            match name {
                "token_file" => config.token_file = Some(PathBuf::from(text)),
                "state_dir" => config.state_dir = PathBuf::from(text),
                "memory" => config.memory = parse_size(name, &text)?,
                "metadata" => config.metadata_mode = parse(name, &text)?,
                "metadata_ttl" => config.metadata_ttl = parse_duration(name, &text)?,
                "timeout" => config.deadline = parse_duration(name, &text)?,
                "transport" => config.transport = parse(name, &text)?,
                "encryption" => config.encryption = parse(name, &text)?,
                "local_socket" => config.local_socket = parse_bool(name, &text)?,
                "nodes_only" => config.nodes_only = parse_bool(name, &text)?,
                "read_only" => config.read_only = parse_bool(name, &text)?,
                "zone" => config.zone = text,
                "label" => config.label = text,
                "staging_size" => config.staging_size = parse_size(name, &text)?,
                _ => return Err(bad_option(name, "there is no such option")),
            }
        }
        config.validate().map_err(|error| match error {
            ClientError::Config {
                setting: "deadline",
                why,
            } => bad_option("timeout", why),
            ClientError::Config { setting, why } => bad_option(setting, why),
            other => bad_option("of the client", other),
        })?;
        Ok(Self {
            coordinator,
            memory: has_memory.then_some(config.memory),
            config,
            store,
            fingerprint: hasher.finish(),
        })
    }
}

/// Returns the bytes of a size such as `64MiB`. `name` is that of the option, for the error.
#[pyfunction]
pub(crate) fn parse_size(name: &str, text: &str) -> PyResult<u64> {
    parse(name, text).map(Size::bytes)
}

fn parse<T: FromStr<Err: Display>>(name: &str, text: &str) -> PyResult<T> {
    text.parse().map_err(|why| bad_option(name, why))
}

/// Parses a number of seconds, or a text such as `500ms`. Both must be below a century, so that no deadline overflows.
fn parse_duration(name: &str, text: &str) -> PyResult<Duration> {
    let seconds = text
        .parse()
        .ok()
        .and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    let duration = seconds.or_else(|| humantime::parse_duration(text).ok());
    let duration = duration.filter(|duration| duration.as_secs() < 100 * 365 * 24 * 3600);
    duration.ok_or_else(|| {
        bad_option(
            name,
            format!("{text:?} is no duration; write seconds, or a text like 500ms"),
        )
    })
}

fn parse_bool(name: &str, text: &str) -> PyResult<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "1" | "on" | "yes" | "auto" => Ok(true),
        "false" | "0" | "off" | "no" => Ok(false),
        _ => Err(bad_option(
            name,
            format!("{text:?} is neither true nor false"),
        )),
    }
}
