//! Loads the configuration of a process from layers: defaults, TOML file, environment, flags. Later layers win.
//!
//! A process describes its settings as one serde struct `T`. The `Default` of `T` holds the default values. Every key
//! must be serialized (no `skip_serializing_if`), because the defaults also serve as the list of known keys, and each
//! section must deny unknown fields. The flags
//! are a second struct with the same shape. [`settings!`](crate::settings) declares both.

mod declare;
mod env;
mod keys;
mod print;

use std::fmt;
use std::path::{Path, PathBuf};

use figment::error::Kind;
use figment::providers::{Format, Toml};
use figment::value::{Dict, Map, Value};
use figment::{Figment, Metadata, Profile, Provider};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::UsageError;

pub use declare::is_not_given;
pub use millpond_proto::size::{BadSize, Size};
pub use print::to_toml;

/// The prefix of all environment variables of Millpond.
pub const ENV_PREFIX: &str = "MILLPOND_";

/// Loads the settings `T`: its defaults, then the TOML `file`, then environment variables (`MILLPOND_SECTION__KEY`),
/// then the `flags` that were given.
///
/// - An unknown key in the file is an error. An unknown environment variable is ignored.
/// - In `flags`, `None` stands for a flag that was not given.
///
/// # Errors
/// [`UsageError`], which names the key and the layer of its value.
pub fn load<T: DeserializeOwned + Serialize + Default>(
    file: Option<&Path>,
    flags: &impl Serialize,
) -> Result<T, UsageError> {
    extract(&merge_layers::<T>(file, variables(), flags)?, file)
}

/// Does the same as [`load`], and reports whether any layer above the defaults sets the dotted `key`.
///
/// # Errors
/// The errors of [`load`].
pub fn load_and_find<T: DeserializeOwned + Serialize + Default>(
    file: Option<&Path>,
    flags: &impl Serialize,
    key: &str,
) -> Result<(T, bool), UsageError> {
    let layers = merge_layers::<T>(file, variables(), flags)?;
    let is_set = layers
        .find_metadata(key)
        .is_some_and(|it| it.name != DEFAULT_LAYER);
    Ok((extract(&layers, file)?, is_set))
}

/// Returns the settings that `load` reads with `file`, for a process that loads them again later.
/// `None` if they are wrong, or if `file` can be read only once, as a pipe can.
pub fn peek<T, E>(file: Option<&Path>, load: impl FnOnce() -> Result<T, E>) -> Option<T> {
    file.is_none_or(Path::is_file).then(load)?.ok()
}

/// The name of the lowest layer.
const DEFAULT_LAYER: &str = "default";

/// Returns the environment.
fn variables() -> impl Iterator<Item = (String, String)> {
    // Unknown variables are ignored: all processes share the prefix, and orchestrators set variables named after
    // services, such as MILLPOND_COORDINATOR_PORT.
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
}

/// Lays the file, the variables and the flags over the defaults of `T`.
fn merge_layers<T: Serialize + Default>(
    file: Option<&Path>,
    variables: impl Iterator<Item = (String, String)>,
    flags: &impl Serialize,
) -> Result<Figment, UsageError> {
    let defaults = dict_of(&T::default())?;
    let file = ConfigLayer::of_file(file, &defaults)?;
    let mut layers = Figment::from(ConfigLayer::new(DEFAULT_LAYER, defaults.clone())).merge(file);
    for (name, dict) in env::layers(variables, ENV_PREFIX, &defaults) {
        layers = layers.merge(ConfigLayer::new(
            format!("environment variable {name}"),
            dict,
        ));
    }
    let flags = keys::without_empty(dict_of(flags)?);
    Ok(layers.merge(ConfigLayer::new("command line", flags)))
}

fn extract<T: DeserializeOwned>(layers: &Figment, file: Option<&Path>) -> Result<T, UsageError> {
    layers.extract().map_err(|error| explain(&error, file))
}

/// Returns the default data directory for `role`.
///
/// This is `/var/lib/millpond/<role>` for root, else `$XDG_DATA_HOME/millpond/<role>`, else
/// `~/.local/share/millpond/<role>`. Without a home directory it lies in a directory of the user in the system's
/// temporary one. The root of a user namespace counts as root only if it may write there.
pub fn default_data_dir(role: &str) -> PathBuf {
    let Some(uid) = ordinary_user() else {
        return Path::new(SYSTEM_DIR).join(role);
    };
    let absolute = |name| {
        std::env::var_os(name)
            .map(PathBuf::from)
            .filter(|p| p.is_absolute())
    };
    absolute("XDG_DATA_HOME")
        .or_else(|| absolute("HOME").map(|home| home.join(".local/share")))
        .map(|data| data.join("millpond"))
        .unwrap_or_else(|| std::env::temp_dir().join(format!("millpond-{uid}")))
        .join(role)
}

/// The parent of root's data directories.
const SYSTEM_DIR: &str = "/var/lib/millpond";

/// Returns the ID of the user whose home has the default directories; `None` for root.
pub fn ordinary_user() -> Option<u32> {
    let uid = nix::unistd::geteuid();
    if !uid.is_root() {
        return Some(uid.as_raw());
    }
    // Each line has an ID in this namespace, that ID outside, and a count.
    let map = std::fs::read_to_string("/proc/self/uid_map").ok()?;
    let outside = |line: &str| {
        line.trim()
            .strip_prefix("0 ")?
            .split_whitespace()
            .next()?
            .parse()
            .ok()
    };
    let user = map.lines().find_map(outside).filter(|user| *user != 0)?;
    // The root of a container has directories of its own.
    let nearest = Path::new(SYSTEM_DIR).ancestors().find(|dir| dir.exists())?;
    let denied = nix::unistd::access(nearest, nix::unistd::AccessFlags::W_OK).is_err();
    denied.then_some(user)
}

/// Returns the error for a value that has the right type but is not allowed. For checks that a
/// process makes after loading.
pub fn invalid(key: &str, why: impl fmt::Display) -> UsageError {
    UsageError(format!("`{key}` (configuration): {why}"))
}

/// Describes an error of figment. `file` is the configuration file that may have caused it.
fn explain(error: &figment::Error, file: Option<&Path>) -> UsageError {
    let mut path = error.path.clone();
    let (Kind::UnknownField(field, known), Some(file)) = (&error.kind, file) else {
        let origins = error.origins();
        let origin = origins
            .first()
            .map_or("configuration", |it| &it.metadata.name);
        return UsageError(format!("`{}` ({origin}): {}", path.join("."), error.kind));
    };
    path.pop_if(|last| last == field);
    let with_section = |key: &str| [&path[..], &[key.to_owned()]].concat().join(".");
    let hint = match keys::nearest(field, known.iter().copied()) {
        Some(nearest) => format!("did you mean `{}`?", with_section(&nearest)),
        None => "--print-config lists the known keys".to_owned(),
    };
    let key = with_section(field);
    UsageError(format!("unknown key `{key}` in {}; {hint}", file.display()))
}

/// One layer of the configuration, with its name for error messages.
struct ConfigLayer {
    name: String,
    dict: Dict,
}

impl ConfigLayer {
    fn new(name: impl Into<String>, dict: Dict) -> Self {
        Self {
            name: name.into(),
            dict,
        }
    }

    /// Reads `file`, and corrects the case of the keys in `known`. Without a file, the layer is empty.
    fn of_file(file: Option<&Path>, known: &Dict) -> Result<Self, UsageError> {
        let Some(path) = file else {
            return Ok(Self::new("no file", Dict::new()));
        };
        let dict = keys::with_known_case(read_file(path)?, known);
        Ok(Self::new(path.display().to_string(), dict))
    }
}

impl Provider for ConfigLayer {
    fn metadata(&self) -> Metadata {
        Metadata::named(self.name.clone())
    }

    fn data(&self) -> Result<Map<Profile, Dict>, figment::Error> {
        Ok(Map::from([(Profile::Default, self.dict.clone())]))
    }
}

/// Reads a TOML file.
fn read_file(path: &Path) -> Result<Dict, UsageError> {
    let file = path.display();
    let text = millpond_proto::text::read(path).map_err(|error| {
        UsageError(format!(
            "cannot read the configuration file {file}: {error}"
        ))
    })?;
    Toml::from_str(&text).map_err(|error| {
        let why = error.to_string();
        UsageError(format!(
            "the configuration file {file} is not valid TOML: {}",
            why.trim_end()
        ))
    })
}

/// Converts settings or flags into a table. Fails if they are not a struct.
fn dict_of(value: &impl Serialize) -> Result<Dict, UsageError> {
    match Value::serialize(value) {
        Ok(Value::Dict(_, dict)) => Ok(dict),
        // No flags at all.
        Ok(Value::Empty(..)) => Ok(Dict::new()),
        Ok(_) => Err(invalid("", "settings must be a table")),
        Err(error) => Err(invalid("", error)),
    }
}

#[cfg(test)]
mod tests;
