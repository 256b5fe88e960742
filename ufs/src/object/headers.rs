//! Rules for an object's headers when its content or name changes.

use std::time::SystemTime;

use crate::digest::DIGEST;
use crate::error::UfsError;
use crate::object::backend::ExtraHeaders;
use crate::object::nonce::NONCE;
use crate::object::posix::{self, PosixAttributes};
use crate::object_call::WRITE_ID;
use crate::options::OptionSet;

/// The source of the Content-Type of new objects.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ContentTypes {
    /// The extension of the object's name.
    #[default]
    Extension,
    /// The store, which uses one type for all objects.
    Store,
}

impl ContentTypes {
    /// Reads the option `content_type`.
    pub(crate) fn from_options(options: &OptionSet<'_>) -> Result<Self, UfsError> {
        options.parsed(
            "content_type",
            Self::default(),
            "extension or none",
            |text| match text {
                "extension" | "auto" | "true" | "on" => Some(Self::Extension),
                "none" | "false" | "off" => Some(Self::Store),
                _ => None,
            },
        )
    }

    /// Adds the Content-Type of a new object at `key`, unless `extra` has one.
    pub(crate) fn add_to(self, extra: &mut ExtraHeaders, key: &str) {
        if let Some(guessed) = self.guess(key)
            && !extra.system.contains_key(CONTENT_TYPE)
        {
            extra.system.insert(CONTENT_TYPE, guessed.to_owned());
        }
    }

    /// Changes the Content-Type of an object that is renamed from `from` to `to`. Returns `false`
    /// if it stays. Only a missing type, or one that was guessed from the old name, changes.
    // Programs write `page.html.tmp` and rename it.
    pub(crate) fn update_for_rename(self, extra: &mut ExtraHeaders, from: &str, to: &str) -> bool {
        let Some(new) = self.guess(to) else {
            return false;
        };
        let old = extra.system.get(CONTENT_TYPE).map(String::as_str);
        let is_explicit =
            old.is_some_and(|old| !GENERIC.contains(&old) && self.guess(from) != Some(old));
        if is_explicit || old == Some(new) {
            return false;
        }
        extra.system.insert(CONTENT_TYPE, new.to_owned());
        true
    }

    /// Returns the type for the extension of `key`.
    fn guess(self, key: &str) -> Option<&'static str> {
        match self {
            Self::Extension => mime_guess::from_path(key).first_raw(),
            Self::Store => None,
        }
    }
}

/// Adds the headers of the replaced object `old` to those for new content, except for headers that
/// describe the old content.
pub(crate) fn keep_old_headers(
    new: &mut ExtraHeaders,
    old: ExtraHeaders,
    attributes: PosixAttributes,
    now: SystemTime,
) {
    for (name, value) in old.system {
        let is_archive = ARCHIVES.contains(&value.as_str()) && name != CONTENT_TYPE;
        // A file that was just written must be readable, so it does not go to an archive.
        if !is_archive {
            new.system.entry(name).or_insert(value);
        }
    }
    for (name, value) in old.user {
        let value = match name.as_str() {
            // The new file has a complete set of attributes of its own.
            name if attributes.are_written() && posix::NAMES.contains(&name) => continue,
            posix::MTIME | posix::CTIME => posix::time_to_text(now),
            RCLONE_MD5 | DIGEST | WRITE_ID | NONCE => continue,
            S3CMD => without_sums(&value),
            _ => value,
        };
        new.user.entry(name).or_insert(value);
    }
}

/// Removes checksum and modification time from the attributes that s3cmd keeps with a file.
fn without_sums(attributes: &str) -> String {
    let parts = attributes.split('/');
    let kept = parts.filter(|part| !part.starts_with("md5:") && !part.starts_with("mtime:"));
    kept.collect::<Vec<_>>().join("/")
}

const CONTENT_TYPE: &str = "content-type";

/// Types that stores give to objects without one.
const GENERIC: [&str; 2] = ["application/octet-stream", "binary/octet-stream"];

/// Storage classes and tiers whose objects must be restored before they can be read.
const ARCHIVES: [&str; 3] = ["GLACIER", "DEEP_ARCHIVE", "Archive"];

/// User metadata with the MD5 of the content, which `rclone check` compares
/// (<https://rclone.org/s3/#hashes>).
const RCLONE_MD5: &str = "md5chksum";

/// User metadata with attributes and the MD5 of the content (<https://github.com/s3tools/s3cmd>,
/// `S3/FileLists.py`).
const S3CMD: &str = "s3cmd-attrs";

#[cfg(test)]
mod tests {
    use super::*;

    fn extra(system: &[(&'static str, &str)], user: &[(&str, &str)]) -> ExtraHeaders {
        ExtraHeaders {
            system: system.iter().map(|(n, v)| (*n, (*v).to_owned())).collect(),
            user: user
                .iter()
                .map(|(n, v)| ((*n).to_owned(), (*v).to_owned()))
                .collect(),
        }
    }

    #[test]
    fn new_objects_have_the_type_of_their_extension() {
        for (key, expected) in [
            ("d/page.html", Some("text/html")),
            ("a.JSON", Some("application/json")),
            ("image.png", Some("image/png")),
            ("model.unknownext", None),
            ("html", None),
        ] {
            let mut new = ExtraHeaders::default();
            ContentTypes::Extension.add_to(&mut new, key);
            assert_eq!(new.system.get(CONTENT_TYPE).map(String::as_str), expected);
            let mut plain = ExtraHeaders::default();
            ContentTypes::Store.add_to(&mut plain, key);
            assert_eq!(plain, ExtraHeaders::default());
        }
    }

    #[test]
    fn a_rename_changes_only_a_guessed_type() {
        for (old, from, to, expected) in [
            (None, "page.html.tmp", "page.html", Some("text/html")),
            (Some("binary/octet-stream"), "x", "a.png", Some("image/png")),
            (
                Some("text/html"),
                "a.html",
                "a.json",
                Some("application/json"),
            ),
            (Some("text/x-own"), "a.html", "a.json", None),
            (Some("text/html"), "a.html", "a.unknownext", None),
            (Some("text/html"), "a.html", "b.html", None),
        ] {
            let mut extra = ExtraHeaders::default();
            if let Some(old) = old {
                extra.system.insert(CONTENT_TYPE, old.to_owned());
            }
            let before = extra.clone();
            let changed = ContentTypes::Extension.update_for_rename(&mut extra, from, to);
            assert_eq!(changed, expected.is_some(), "{from} -> {to}");
            match expected {
                Some(expected) => assert_eq!(extra.system[CONTENT_TYPE], expected),
                None => assert_eq!(extra, before),
            }
        }
    }

    #[test]
    fn new_content_keeps_headers_that_do_not_describe_the_old_content() {
        let old = || {
            extra(
                &[
                    ("content-type", "text/html"),
                    ("x-amz-storage-class", "STANDARD_IA"),
                ],
                &[
                    ("team", "vision"),
                    ("mode", "33188"),
                    ("mtime", "1"),
                    ("md5chksum", "x"),
                    ("s3cmd-attrs", "atime:1/md5:2/mode:3"),
                ],
            )
        };
        let now = SystemTime::UNIX_EPOCH;
        let mut new = ExtraHeaders::default();
        keep_old_headers(&mut new, old(), PosixAttributes::Off, now);
        let expected = extra(
            &[
                ("content-type", "text/html"),
                ("x-amz-storage-class", "STANDARD_IA"),
            ],
            &[
                ("team", "vision"),
                ("mode", "33188"),
                ("mtime", "0.000000000"),
                ("s3cmd-attrs", "atime:1/mode:3"),
            ],
        );
        assert_eq!(new, expected);
        let mut new = extra(&[], &[("mode", "33152")]);
        keep_old_headers(&mut new, old(), PosixAttributes::Full, now);
        assert_eq!(new.user["mode"], "33152");
        assert_eq!(new.user["team"], "vision");
        assert!(!new.user.contains_key("mtime"));
        let mut new = ExtraHeaders::default();
        let archived = extra(&[("x-amz-storage-class", "GLACIER")], &[]);
        keep_old_headers(&mut new, archived, PosixAttributes::Off, now);
        assert_eq!(new, ExtraHeaders::default());
    }
}
