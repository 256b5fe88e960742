//! POSIX attributes of objects, in the convention of s3fs.
//!
//! | user metadata | holds |
//! |---|---|
//! | `mode` | the mode with the bits of the type, decimal; a link is an object of type link with its target as content |
//! | `uid`, `gid` | the owner, decimal |
//! | `mtime`, `atime`, `ctime` | seconds since 1970, with a fraction where there is one |
//! | `xattr` | extended attributes: JSON of names and Base64 of values, percent-encoded |
//!
//! A directory has them on its marker, `dir/`, of type `application/x-directory`
//! (<https://github.com/s3fs-fuse/s3fs-fuse>, `src/metaheader.cpp`, `src/s3fs_xml.cpp`).
//!
//! | `posix_attributes` | a stat costs | a page of a listing | a change of attributes |
//! |---|---|---|---|
//! | `off` | one request | one | is refused |
//! | `read` | one more | one more for each name | is refused |
//! | `full` | one more | one more for each name | a HEAD and a copy of the object onto itself |
//!
//! The first attributes of a file travel with the request that creates it, and cost nothing.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use millpond_proto::SpecialFile;
use millpond_proto::profile::SHARED_OPTION;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::error::UfsError;
use crate::metadata::{EntryKind, Metadata};
use crate::object::backend::{ExtraHeaders, ObjectMeta};
use crate::object::nonce::NONCE;
use crate::options::OptionSet;
use crate::write::{AttributeChange, Attributes};

/// The values of the option `posix_attributes`.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PosixAttributes {
    /// Objects have no attributes.
    // This is the default because of the costs: S3 returns user metadata only for a HEAD of each
    // object.
    #[default]
    Off,
    /// Attributes that other tools have stored are shown.
    Read,
    /// Attributes are shown and stored.
    Full,
}

impl PosixAttributes {
    /// Reads the option `posix_attributes`, whose default follows the option `shared`.
    pub(crate) fn from_options(options: &OptionSet<'_>) -> Result<Self, UfsError> {
        if options.text("posix_attributes").is_none() && options.flag(SHARED_OPTION, false)? {
            return Ok(Self::Full);
        }
        let values = [
            ("off", Self::Off),
            ("read", Self::Read),
            ("full", Self::Full),
        ];
        options.choice("posix_attributes", "off, read or full", &values)
    }

    /// Reports whether attributes are shown.
    pub(crate) const fn are_read(self) -> bool {
        matches!(self, Self::Read | Self::Full)
    }

    /// Reports whether attributes are stored.
    pub(crate) const fn are_written(self) -> bool {
        matches!(self, Self::Full)
    }

    /// Returns the headers of a new object of `kind` that is created at `now`.
    pub(super) fn new_headers(
        self,
        kind: EntryKind,
        attributes: &Attributes,
        now: SystemTime,
    ) -> ExtraHeaders {
        let mut extra = ExtraHeaders::default();
        if kind == EntryKind::Directory {
            let directory = DIRECTORY_TYPE.to_owned();
            extra.system.insert("content-type", directory);
        }
        if self.are_written() {
            let given = AttributeChange {
                // The mode is always stored, since it has the type of the object.
                mode: Some(attributes.mode.unwrap_or_else(|| default_permissions(kind))),
                mtime: attributes.mtime.or(Some(now)),
                ..attributes.to_change()
            };
            apply_change(&mut extra, kind, &given, now);
        }
        extra
    }
}

/// Changes the attributes in the headers `extra` of an object of `kind`.
pub(super) fn apply_change(
    extra: &mut ExtraHeaders,
    kind: EntryKind,
    change: &AttributeChange,
    now: SystemTime,
) {
    // The nonce has served its write, and must not take the room of attributes.
    extra.user.remove(NONCE);
    let mut set = |name: &str, value: Option<String>| {
        if let Some(value) = value {
            extra.user.insert(name.to_owned(), value);
        }
    };
    let mode = change.mode.map(|mode| mode & 0o7777 | type_bits(kind));
    set(MODE, mode.map(|mode| mode.to_string()));
    set(UID, change.uid.map(|uid| uid.to_string()));
    set(GID, change.gid.map(|gid| gid.to_string()));
    set(MTIME, change.mtime.map(time_to_text));
    set(ATIME, change.atime.map(time_to_text));
    set(CTIME, Some(time_to_text(now)));
    if change.xattrs.is_empty() {
        return;
    }
    let mut xattrs = xattrs_of(extra);
    change.apply_to_xattrs(&mut xattrs);
    match xattrs.is_empty() {
        true => extra.user.remove(XATTR),
        false => extra.user.insert(XATTR.to_owned(), xattrs_to_text(&xattrs)),
    };
}

/// Removes from `extra` what dates an earlier write, so that a copy has the time of the store.
pub(super) fn forget_times(extra: &mut ExtraHeaders) {
    for name in [NONCE, MTIME, ATIME, CTIME] {
        extra.user.remove(name);
    }
}

/// Reports whether `change` would only move the time of change of `present`, by less than a second.
// Programs that make a file often give it the mode and the owner that it has.
pub(super) fn is_needless(change: &AttributeChange, present: &Metadata, now: SystemTime) -> bool {
    let keeps = |new: Option<u32>, old| new.is_none() || new == old;
    let age = present
        .ctime
        .and_then(|ctime| now.duration_since(ctime).ok());
    age.is_some_and(|age| age < Duration::from_secs(1))
        && keeps(change.mode.map(|mode| mode & 0o7777), present.mode)
        && keeps(change.uid, present.uid)
        && keeps(change.gid, present.gid)
        && change.mtime.is_none()
        && change.atime.is_none()
        && change.xattrs.is_empty()
}

/// Returns the metadata of the file or link `object` with the headers `extra`.
pub(super) fn describe_file(object: ObjectMeta, extra: &ExtraHeaders) -> Metadata {
    let mut metadata = Metadata::from(object);
    metadata.kind = match number(extra, MODE).map(|mode| mode & TYPES) {
        Some(LINK) => EntryKind::Symlink,
        // Millpond refuses to create pipes and sockets in object stores, but other tools do.
        Some(PIPE) if metadata.size == 0 => EntryKind::Special(SpecialFile::Pipe),
        Some(SOCKET) if metadata.size == 0 => EntryKind::Special(SpecialFile::Socket),
        _ => EntryKind::File,
    };
    if metadata.kind != EntryKind::File {
        metadata.version = None;
    }
    describe(&mut metadata, extra);
    metadata
}

/// Returns the metadata of a directory from the headers of its marker.
pub(super) fn describe_directory(extra: &ExtraHeaders) -> Metadata {
    let mut metadata = Metadata::directory();
    describe(&mut metadata, extra);
    metadata
}

/// Returns all attributes of a file or directory, extended ones from the headers `extra`.
pub(super) fn attributes(metadata: &Metadata, extra: &ExtraHeaders) -> Attributes {
    Attributes {
        xattrs: xattrs_of(extra),
        ..Attributes::of(metadata)
    }
}

/// Returns the size of the user metadata as S3 counts it.
pub(super) fn metadata_size(extra: &ExtraHeaders) -> usize {
    let of_user = extra.user.iter();
    of_user.map(|(name, value)| name.len() + value.len()).sum()
}

/// Adds the attributes in `extra` to `metadata`.
fn describe(metadata: &mut Metadata, extra: &ExtraHeaders) {
    metadata.mode = number(extra, MODE).map(|mode| mode & 0o7777);
    metadata.uid = number(extra, UID);
    metadata.gid = number(extra, GID);
    let time = |name| extra.user.get(name).and_then(|text| parse_time(text));
    metadata.mtime = time(MTIME).or(metadata.mtime);
    metadata.atime = time(ATIME);
    metadata.ctime = time(CTIME);
}

/// Parses the number in the user metadata `name`.
fn number(extra: &ExtraHeaders, name: &str) -> Option<u32> {
    extra.user.get(name)?.trim().parse().ok()
}

fn xattrs_of(extra: &ExtraHeaders) -> BTreeMap<String, Bytes> {
    let text = extra.user.get(XATTR);
    text.map_or_else(BTreeMap::new, |text| parse_xattrs(text))
}

/// Returns the bits of a mode that stand for the type.
const fn type_bits(kind: EntryKind) -> u32 {
    match kind {
        EntryKind::Special(SpecialFile::Pipe) => PIPE,
        EntryKind::Special(SpecialFile::Socket) => SOCKET,
        // No object stands for a device, since the convention has no place for device numbers.
        EntryKind::File | EntryKind::Special(_) => 0o100_000,
        EntryKind::Directory => 0o040_000,
        EntryKind::Symlink => LINK,
    }
}

/// Returns the permissions of a new object of `kind` if its creator gives none.
pub const fn default_permissions(kind: EntryKind) -> u32 {
    match kind {
        EntryKind::File | EntryKind::Special(_) => 0o644,
        EntryKind::Directory => 0o755,
        EntryKind::Symlink => 0o777,
    }
}

/// Formats a time as seconds since 1970 with nine decimals.
pub(super) fn time_to_text(time: SystemTime) -> String {
    match time.duration_since(SystemTime::UNIX_EPOCH) {
        Ok(since) => format!("{}.{:09}", since.as_secs(), since.subsec_nanos()),
        Err(before) => format!(
            "-{}.{:09}",
            before.duration().as_secs(),
            before.duration().subsec_nanos()
        ),
    }
}

/// Parses seconds since 1970 with up to nine decimals.
fn parse_time(text: &str) -> Option<SystemTime> {
    let text = text.trim();
    let (negative, text) = match text.strip_prefix('-') {
        Some(text) => (true, text),
        None => (false, text),
    };
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let digits: String = fraction
        .chars()
        .chain("000000000".chars())
        .take(9)
        .collect();
    let distance = Duration::new(seconds.parse().ok()?, digits.parse().ok()?);
    match negative {
        true => SystemTime::UNIX_EPOCH.checked_sub(distance),
        false => SystemTime::UNIX_EPOCH.checked_add(distance),
    }
}

/// Formats extended attributes for the user metadata `xattr`.
fn xattrs_to_text(xattrs: &BTreeMap<String, Bytes>) -> String {
    let pairs: Vec<String> = xattrs
        .iter()
        .map(|(name, value)| format!("\"{name}\":\"{}\"", BASE64_STANDARD.encode(value)))
        .collect();
    let text = format!("{{{}}}", pairs.join(","));
    utf8_percent_encode(&text, NON_ALPHANUMERIC).to_string()
}

/// Parses the user metadata `xattr`. Malformed pairs are left out.
fn parse_xattrs(text: &str) -> BTreeMap<String, Bytes> {
    let text = percent_decode_str(text).decode_utf8_lossy();
    let pairs = text.trim().trim_start_matches('{').trim_end_matches('}');
    let pairs = pairs.trim();
    let pairs = pairs.strip_prefix('"').unwrap_or(pairs);
    pairs
        .strip_suffix('"')
        .unwrap_or(pairs)
        .split("\",\"")
        .filter_map(|pair| {
            let (name, value) = pair.split_once("\":\"")?;
            let value = BASE64_STANDARD.decode(value).ok()?;
            Some((name.to_owned(), Bytes::from(value)))
        })
        .collect()
}

const MODE: &str = "mode";
const UID: &str = "uid";
const GID: &str = "gid";
pub(super) const MTIME: &str = "mtime";
const ATIME: &str = "atime";
pub(super) const CTIME: &str = "ctime";
const XATTR: &str = "xattr";

/// Names of the user metadata that holds attributes.
pub(super) const NAMES: [&str; 7] = [MODE, UID, GID, MTIME, ATIME, CTIME, XATTR];
/// Content-Type of directory markers.
const DIRECTORY_TYPE: &str = "application/x-directory";

/// Mask for the bits of a mode that stand for the type.
const TYPES: u32 = 0o170_000;
/// Type bits of a symbolic link.
const LINK: u32 = 0o120_000;
/// Type bits of a pipe.
const PIPE: u32 = 0o010_000;
/// Type bits of a socket.
const SOCKET: u32 = 0o140_000;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn object() -> ObjectMeta {
        ObjectMeta {
            key: "k".into(),
            size: 3,
            version: None,
            mtime: Some(SystemTime::UNIX_EPOCH),
        }
    }

    /// As s3fs 1.97 writes them.
    #[test]
    fn attributes_of_s3fs_are_understood() {
        let user = [
            ("mode", "33188"),
            ("uid", "1000"),
            ("gid", "100"),
            ("mtime", "1597070400.5"),
            ("atime", "1597070401"),
            ("ctime", "1597070402.000000007"),
            (
                "xattr",
                "%7B%22user.a%22%3A%22YQ%3D%3D%22%2C%22user.b%22%3A%22%22%7D",
            ),
        ];
        let extra = ExtraHeaders {
            user: user.map(|(name, value)| (name.into(), value.into())).into(),
            ..ExtraHeaders::default()
        };
        let metadata = describe_file(object(), &extra);
        assert_eq!(metadata.kind, EntryKind::File);
        assert_eq!(metadata.mode, Some(0o644));
        assert_eq!((metadata.uid, metadata.gid), (Some(1000), Some(100)));
        let at = |seconds, nanos| Some(SystemTime::UNIX_EPOCH + Duration::new(seconds, nanos));
        assert_eq!(metadata.mtime, at(1_597_070_400, 500_000_000));
        assert_eq!(metadata.atime, at(1_597_070_401, 0));
        assert_eq!(metadata.ctime, at(1_597_070_402, 7));
        let xattrs = attributes(&metadata, &extra).xattrs;
        assert_eq!(
            (&xattrs["user.a"][..], &xattrs["user.b"][..]),
            (&b"a"[..], &b""[..])
        );
        let link = ExtraHeaders {
            user: [("mode".to_owned(), "41471".to_owned())].into(),
            ..ExtraHeaders::default()
        };
        assert_eq!(describe_file(object(), &link).kind, EntryKind::Symlink);
        let pipe = ExtraHeaders {
            user: [("mode".to_owned(), "4516".to_owned())].into(),
            ..ExtraHeaders::default()
        };
        let empty = ObjectMeta {
            size: 0,
            ..object()
        };
        let special = EntryKind::Special(SpecialFile::Pipe);
        assert_eq!(describe_file(empty, &pipe).kind, special);
        let bytes = describe_file(object(), &pipe);
        assert_eq!(bytes.kind, EntryKind::File, "what has bytes can be read");
    }

    #[test]
    fn attributes_are_stored_only_in_mode_full() {
        let attributes = Attributes {
            mode: Some(0o600),
            ..Attributes::default()
        };
        let now = SystemTime::now();
        for mode in [PosixAttributes::Off, PosixAttributes::Read] {
            assert_eq!(
                mode.new_headers(EntryKind::File, &attributes, now),
                ExtraHeaders::default()
            );
        }
        let extra = PosixAttributes::Full.new_headers(EntryKind::File, &attributes, now);
        assert_eq!(extra.user["mode"], "33152");
        assert!(extra.user.contains_key("mtime"));
    }

    proptest! {
        #[test]
        fn stored_attributes_are_read_again(
            mode in 0_u32..0o10000,
            uid in any::<u32>(),
            seconds in 0_u64..1 << 40,
            nanos in 0_u32..1_000_000_000,
            before in any::<bool>(),
            names in proptest::collection::btree_map(
                "user\\.[a-z:é]{1,8}",
                proptest::collection::vec(any::<u8>(), 0..20),
                0..4,
            ),
        ) {
            let distance = Duration::new(seconds, nanos);
            let mtime = match before {
                true => SystemTime::UNIX_EPOCH - distance,
                false => SystemTime::UNIX_EPOCH + distance,
            };
            let given = Attributes {
                mode: Some(mode),
                uid: Some(uid),
                gid: None,
                mtime: Some(mtime),
                atime: Some(mtime),
                xattrs: names.into_iter().map(|(name, value)| (name, value.into())).collect(),
                ..Attributes::default()
            };
            let now = SystemTime::now();
            let extra = PosixAttributes::Full.new_headers(EntryKind::File, &given, now);
            let metadata = describe_file(object(), &extra);
            prop_assert_eq!(attributes(&metadata, &extra), given);
        }
    }
}
