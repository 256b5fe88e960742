//! Prints settings as TOML for `--print-config`.

use figment::value::{Dict, Value};
use millpond_proto::credentials::is_secret_option;
use serde::Serialize;
use toml_writer::ToTomlKey as _;

use super::{dict_of, invalid};
use crate::error::UsageError;

/// Returns `settings` as TOML that can be loaded again. Secret values are replaced by `***`, and missing ones become
/// comments.
///
/// # Errors
/// If the settings are not a table, or have a value that TOML cannot hold.
pub fn to_toml(settings: &impl Serialize) -> Result<String, UsageError> {
    section("", &dict_of(settings)?)
}

/// Returns the keys of a section, and then its subsections. `prefix` is its name with a dot.
fn section(prefix: &str, dict: &Dict) -> Result<String, UsageError> {
    let mut keys = String::new();
    let mut subsections = String::new();
    for (key, value) in dict {
        let name = key.to_toml_key();
        match value {
            Value::Dict(_, below) => {
                subsections += &format!("\n[{prefix}{name}]\n");
                subsections += &section(&format!("{prefix}{name}."), below)?;
            }
            Value::Empty(..) => keys += &format!("# {name} is not set\n"),
            _ if is_secret_option(key) => keys += &format!("{name} = \"***\"\n"),
            _ => {
                let value = toml::Value::try_from(value).map_err(|why| invalid(key, why))?;
                keys += &format!("{name} = {value}\n");
            }
        }
    }
    Ok(keys + &subsections)
}
