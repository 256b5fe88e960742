//! Decides which processes receive the credentials of stores.

use std::collections::BTreeMap;

use crate::mount::MountTableError;
use crate::profile::flag;

/// Mount option: if true, clients get no credentials of the mount's store and reach it only through the cache nodes.
pub const NODES_ONLY_OPTION: &str = "nodes_only";

/// Reads [`NODES_ONLY_OPTION`]; false if it is not set.
///
/// # Errors
/// [`MountTableError::BadOption`] for a value that is neither true nor false.
pub fn is_nodes_only(options: &BTreeMap<String, String>) -> Result<bool, MountTableError> {
    flag(options, NODES_ONLY_OPTION)
}

/// Mount option: if true, gateways let requests without an access key read and list the mount.
pub const ANONYMOUS_READ_OPTION: &str = "anonymous_read";

/// Reads [`ANONYMOUS_READ_OPTION`]; false if it is not set.
///
/// # Errors
/// [`MountTableError::BadOption`] for a value that is neither true nor false.
pub fn allows_anonymous_read(options: &BTreeMap<String, String>) -> Result<bool, MountTableError> {
    flag(options, ANONYMOUS_READ_OPTION)
}

/// The set of stores whose credentials a process may receive.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum CredentialScope {
    /// The credentials of all stores. Cache nodes get these.
    #[default]
    All,
    /// The credentials of all mounts that do not set [`NODES_ONLY_OPTION`]. Clients get these.
    AsMountsSay,
    /// No credentials: the process reaches all stores through the cache nodes.
    None,
}

impl CredentialScope {
    /// Removes the credentials from a mount's `options` if this scope does not include them. It then sets
    /// [`NODES_ONLY_OPTION`], so that the receiver knows to go through the cache nodes.
    pub fn withhold(self, options: &mut BTreeMap<String, String>) {
        let withheld = match self {
            Self::All => false,
            // The mount table accepts no invalid value. Should one appear, withholding them is the safe answer.
            Self::AsMountsSay => is_nodes_only(options).unwrap_or(true),
            Self::None => true,
        };
        if withheld {
            options.retain(|key, _| !is_credential_option(key));
            options.insert(NODES_ONLY_OPTION.to_owned(), "true".to_owned());
        }
    }
}

/// Reports whether the value of the UFS option `key` is secret and must never be printed.
// The id of an access key grants nothing without its secret, and shows people which key is in use.
pub fn is_secret_option(key: &str) -> bool {
    is_credential_option(key) && !key.to_ascii_lowercase().ends_with("access_key_id")
}

/// Reports whether the UFS option `key` is part of a credential, secret or not.
pub fn is_credential_option(key: &str) -> bool {
    let key = key.to_ascii_lowercase();
    [
        "secret",
        "token",
        "password",
        "sas",
        "account_key",
        "access_key",
        "private_key",
        "service_account",
    ]
    .iter()
    .any(|word| key.contains(word))
        // The value of such an option is the path of a file, not its content.
        && !key.ends_with("_file")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_removed_from_mounts_outside_the_scope() {
        let options = |nodes_only: &str| -> BTreeMap<String, String> {
            let pairs = [
                ("region", "x"),
                ("access_key_id", "AKIA"),
                ("secret_access_key", "hush"),
                (NODES_ONLY_OPTION, nodes_only),
            ];
            pairs
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into()
        };
        for (to, nodes_only, given) in [
            (CredentialScope::All, "true", true),
            (CredentialScope::AsMountsSay, "false", true),
            (CredentialScope::AsMountsSay, "true", false),
            (CredentialScope::None, "false", false),
        ] {
            let mut limited = options(nodes_only);
            to.withhold(&mut limited);
            assert_eq!(limited.contains_key("secret_access_key"), given, "{to:?}");
            assert_eq!(limited.contains_key("access_key_id"), given, "{to:?}");
            assert_eq!(limited["region"], "x");
            assert_eq!(is_nodes_only(&limited), Ok(nodes_only == "true" || !given));
        }
    }
}
