//! The paths that the keys of objects have in the namespace.

use millpond_proto::path::join;
use millpond_ufs::name::{LONG_HEADERS_DIR, find_fault};
use millpond_ufs::shared_upload::UPLOADS_DIR;

/// The place in the namespace that a key names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum KeyPath {
    /// The key is that of the file at this path.
    File(String),
    /// The key ends in `/`. It is that of an empty object, by which S3 programs mark an empty directory, and which
    /// exists if the store has it, or the directory at this path is empty.
    Marker(String),
}

impl KeyPath {
    /// Returns the place of `key` in a bucket that shows `directory`; `None` if no path can have this key.
    pub(crate) fn new(directory: &str, key: &str) -> Option<Self> {
        let (names, is_marker) = match key.strip_suffix('/') {
            Some(names) => (names, true),
            None => (key, false),
        };
        if !names.split('/').all(is_name) {
            return None;
        }
        let path = join(directory, names);
        Some(match is_marker {
            true => Self::Marker(path),
            false => Self::File(path),
        })
    }

    /// Returns the path in the namespace.
    pub(crate) fn path(&self) -> &str {
        match self {
            Self::File(path) | Self::Marker(path) => path,
        }
    }
}

/// Reports whether `name`, a part of a key between two slashes, can be a name in a path.
// Millpond hides objects with other names, since a path cannot lead to them. The parts of uploads belong to
// the holders of other keys.
pub(crate) fn is_name(name: &str) -> bool {
    find_fault(name).is_none() && name != UPLOADS_DIR && name != LONG_HEADERS_DIR
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_a_path_below_the_directory_of_its_bucket() {
        let file = |directory, key| match KeyPath::new(directory, key) {
            Some(KeyPath::File(path)) => path,
            other => panic!("{key}: {other:?}"),
        };
        assert_eq!(file("/data", "a b/c%2F#?"), "/data/a b/c%2F#?");
        assert_eq!(file("/", "a"), "/a");
        let marker = KeyPath::new("/data", "a/b/");
        assert_eq!(marker, Some(KeyPath::Marker("/data/a/b".to_owned())));
    }

    #[test]
    fn keys_that_no_path_can_have_lead_nowhere() {
        for key in [
            "", "/", "/a", "a//b", "a//", "./a", "a/./b", "a/..", "../a", "a\nb",
        ] {
            assert_eq!(KeyPath::new("/data", key), None, "{key:?}");
        }
        assert_eq!(KeyPath::new("/data", &"x".repeat(256)), None);
        assert!(KeyPath::new("/data", &"x".repeat(255)).is_some());
    }
}
