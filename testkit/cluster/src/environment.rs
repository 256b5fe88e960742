//! Environment variables that control tests.

use std::ffi::OsString;
use std::process::Command;

use millpond_process::config::ENV_PREFIX;

/// Returns the value of the variable `name`, or `None` if it is unset or empty.
#[allow(
    clippy::disallowed_methods,
    reason = "test switches are not configuration of a process"
)]
pub(crate) fn test_variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Returns the names of the variables that cargo sets for a running test.
// A cargo process that a test starts must not inherit them. Build scripts that watch them would run again, and
// everything that depends on those would be rebuilt.
pub(crate) fn cargo_variables() -> impl Iterator<Item = OsString> {
    const PREFIXES: [&str; 4] = [
        "CARGO_PKG_",
        "CARGO_MANIFEST_",
        "CARGO_BIN_",
        "CARGO_CRATE_",
    ];
    std::env::vars_os().map(|(name, _)| name).filter(|name| {
        let text = name.to_string_lossy();
        PREFIXES.iter().any(|prefix| text.starts_with(prefix))
    })
}

/// Keeps `command` from inheriting the variables that configure Millpond's processes, except the
/// log level. Variables that were set for the command itself stay.
// A setting that was meant for another process must not reach the started ones.
pub(crate) fn drop_inherited_settings(command: &mut Command) {
    for (name, _) in std::env::vars_os() {
        let is_setting = name.to_string_lossy().starts_with(ENV_PREFIX) && name != "MILLPOND_LOG";
        if is_setting && command.get_envs().all(|(own, _)| own != name) {
            command.env_remove(name);
        }
    }
}
