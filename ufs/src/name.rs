//! The rules for names: which object keys are visible as files, and how keys and paths map to each
//! other.

use std::fmt;

use millpond_proto::ErrorKind;
use millpond_proto::path::join;

use crate::error::{UfsError, UfsOp};

/// A reason for which a name cannot be a file name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NameFault {
    /// The name is empty: there is nothing between two slashes.
    Empty,
    /// The name is `.` or `..`.
    Dots,
    /// The name has an ASCII control character.
    Control,
    /// The name has more than [`MAX_NAME`] bytes.
    TooLong,
    /// The name has a slash.
    Slash,
    /// The name begins with [`UNFINISHED`], or is a [flag](flagged_directory).
    Reserved,
}

/// Prefix of temporary names, under which files are written before they are renamed into place.
/// Every store hides these names and refuses to create them for users.
pub const UNFINISHED: &str = ".millpond-unfinished-";

/// Name of the empty file that a rename keeps in each directory to which it is still copying. It
/// sorts before other names, so a listing has it on its first page.
pub const UNFINISHED_RENAME: &str = "!millpond-unfinished-rename";

/// Returns the name of the directory whose *flag* is called `name`, if it is one.
///
/// A flag is an empty, hidden object. Its key begins with the directory's name, so the requests that
/// find the directory find it too. It says that the directory may have an [`UNFINISHED_RENAME`].
pub fn flagged_directory(name: &str) -> Option<&str> {
    name.strip_suffix(UNFINISHED_RENAME)
        .filter(|dir| !dir.is_empty())
}

/// Returns the key of the [flag](flagged_directory) of the directory at `key`.
pub fn flag_of(key: &str) -> String {
    [key, UNFINISHED_RENAME].concat()
}

/// Reports whether the last name of `path` is [`UNFINISHED_RENAME`].
pub fn is_rename_mark(path: &str) -> bool {
    path.strip_suffix(UNFINISHED_RENAME)
        .is_some_and(|dir| dir.is_empty() || dir.ends_with('/'))
}

/// Name of the directory in which a local store keeps headers that are too long for their files.
pub const LONG_HEADERS_DIR: &str = ".millpond-headers";

/// Returns a temporary path in the directory of `path`, and the id by which
/// [`Ufs::abort_upload`](crate::Ufs::abort_upload) removes what is there. `millpond gc` finds what
/// a crash leaves behind.
pub fn temporary_path(path: &str) -> (String, String) {
    let id = unfinished_id();
    let (dir, name) = path.rsplit_once('/').unwrap_or(("", path));
    let name = unfinished_name(name, &id);
    (join(dir, &name), id)
}

/// Returns a random id for a temporary name.
pub(crate) fn unfinished_id() -> String {
    format!("{:016x}", rand::random::<u64>())
}

/// Returns the temporary name of the file `name`, shortened to the longest that file systems allow.
pub(crate) fn unfinished_name(name: &str, id: &str) -> String {
    let end = name.floor_char_boundary(MAX_KEPT);
    format!("{UNFINISHED}{id}-{}", &name[..end])
}

/// Bytes of the original name that fit into a temporary name of 255 bytes.
const MAX_KEPT: usize = MAX_NAME - UNFINISHED.len() - 17;

/// Longest name in bytes, as in Linux.
pub const MAX_NAME: usize = 255;

/// Returns the reason for which `name` cannot be part of a path into an object store, or `None` for
/// a good name.
pub fn find_fault(name: &str) -> Option<NameFault> {
    if name.is_empty() {
        Some(NameFault::Empty)
    } else if name == "." || name == ".." {
        Some(NameFault::Dots)
    } else if name.len() > MAX_NAME {
        Some(NameFault::TooLong)
    } else if name.bytes().any(|byte| byte == b'/') {
        Some(NameFault::Slash)
    } else if name.bytes().any(|byte| byte.is_ascii_control()) {
        Some(NameFault::Control)
    } else if name.starts_with(UNFINISHED) || flagged_directory(name).is_some() {
        Some(NameFault::Reserved)
    } else {
        None
    }
}

/// Reports whether `path` has the form that [`Ufs`](crate::Ufs) requires: `""`, or names separated
/// by single slashes that are not empty, `.` or `..` and have no NUL.
pub fn is_well_formed(path: &str) -> bool {
    path.is_empty()
        || path
            .split('/')
            .all(|name| !matches!(name, "" | "." | "..") && !name.contains('\0'))
}

/// Refuses `op` on a `path` that is not well formed. `uri` names it in the error.
pub(crate) fn check_form(op: UfsOp, path: &str, uri: impl Fn() -> String) -> Result<(), UfsError> {
    match is_well_formed(path) {
        true => Ok(()),
        false => Err(UfsError::new(ErrorKind::Invalid, op, uri(), MALFORMED)),
    }
}

/// The cause in errors about a path that is not well formed.
pub const MALFORMED: &str = "the path has empty, . or .. components";

/// The prefix of the keys that a mount shows. It maps the mount's paths to keys and back.
///
/// The map only adds or removes `prefix/`, so every key has exactly one path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyPrefix(String);

impl KeyPrefix {
    /// Creates the prefix `prefix`, which has no slash at either end. An empty one shows all keys.
    pub fn new(prefix: &str) -> Self {
        Self(prefix.to_owned())
    }

    /// Returns the key of the object at `path`, or `None` if the path has a name that objects
    /// cannot have here.
    pub fn key(&self, path: &str) -> Option<String> {
        if path.is_empty() || path.split('/').any(|name| find_fault(name).is_some()) {
            return None;
        }
        Some(join(&self.0, path))
    }

    /// Returns the prefix of all keys in the directory at `path`: empty, or ending in `/`. Returns
    /// `None` if the path has a name that objects cannot have here.
    pub fn directory(&self, path: &str) -> Option<String> {
        let mut key = match path {
            "" => self.0.clone(),
            path => self.key(path)?,
        };
        if !key.is_empty() {
            key.push('/');
        }
        Some(key)
    }

    /// Returns the path of the object with `key`, or `None` if the key is outside the prefix or
    /// hidden.
    pub fn path<'a>(&self, key: &'a str) -> Option<&'a str> {
        let path = match self.0.as_str() {
            "" => key,
            prefix => key.strip_prefix(prefix)?.strip_prefix('/')?,
        };
        (!path.split('/').any(|name| find_fault(name).is_some())).then_some(path)
    }
}

impl fmt::Display for NameFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Empty => "is empty",
            Self::Dots => "is . or ..",
            Self::Control => "has a control character",
            Self::TooLong => "is longer than 255 bytes",
            Self::Slash => "has a slash",
            Self::Reserved => "is reserved for files that are being written",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn hidden_names_are_exactly_the_documented_ones() {
        for (name, expected) in [
            ("", Some(NameFault::Empty)),
            (".", Some(NameFault::Dots)),
            ("..", Some(NameFault::Dots)),
            ("a\nb", Some(NameFault::Control)),
            ("a\u{7f}", Some(NameFault::Control)),
            (".millpond-unfinished-x", Some(NameFault::Reserved)),
            ("d!millpond-unfinished-rename", Some(NameFault::Reserved)),
            (UNFINISHED_RENAME, None),
            ("...", None),
            (".hidden", None),
            ("a b%2F#?\\*~é☃", None),
        ] {
            assert_eq!(find_fault(name), expected, "{name:?}");
        }
        assert_eq!(find_fault(&"x".repeat(255)), None);
        assert_eq!(find_fault(&"x".repeat(256)), Some(NameFault::TooLong));
        assert_eq!(find_fault(&"é".repeat(128)), Some(NameFault::TooLong));
    }

    #[test]
    fn keys_beside_the_prefix_are_outside() {
        let prefix = KeyPrefix::new("data");
        assert_eq!(prefix.path("data/x"), Some("x"));
        assert_eq!(prefix.path("data-2/x"), None);
        assert_eq!(prefix.path("data"), None);
        assert_eq!(prefix.directory(""), Some("data/".into()));
        assert_eq!(KeyPrefix::new("").directory(""), Some(String::new()));
    }

    proptest! {
        #[test]
        fn path_to_key_and_back_is_the_identity(
            prefix in prop_oneof![Just(String::new()), "[a-z %]{1,4}(/[a-z#]{1,3})?"],
            names in proptest::collection::vec("\\PC{1,20}", 1..5),
        ) {
            let path = names.join("/");
            let prefix = KeyPrefix::new(&prefix);
            match prefix.key(&path) {
                Some(key) => prop_assert_eq!(prefix.path(&key), Some(path.as_str())),
                None => prop_assert!(path.split('/').any(|name| find_fault(name).is_some())),
            }
        }

        #[test]
        fn key_to_path_and_back_is_the_identity(key in "[a-c/%.\u{1}é]{0,12}") {
            let prefix = KeyPrefix::new("a");
            if let Some(path) = prefix.path(&key) {
                prop_assert_eq!(prefix.key(path), Some(key.clone()));
            }
        }
    }
}
