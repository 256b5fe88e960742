//! The URIs and options that name a snapshot.
//!
//! A mount has the URI `snapshot+s3://bucket/prefix@NAME.ID`, which releases without snapshots
//! cannot open. No driver accepts the option `snapshot`, so nobody takes the live bucket for it.

use std::collections::BTreeMap;

use millpond_proto::metadata::{MODE_OPTION, TTL_OPTION};
use millpond_proto::store_kind::{SNAPSHOT_OBJECT_PREFIX, SNAPSHOT_PREFIX, is_snapshot};
use millpond_proto::{ErrorKind, MetadataMode};
use millpond_ufs::{Scheme, UfsError, UfsOp, UfsUri};

use crate::format::Hash;

/// The option with which users name a snapshot of the store that they mount.
pub const SNAPSHOT_OPTION: &str = "snapshot";

/// The option that names another place for the snapshots than the data set's own prefix.
const PLACE_OPTION: &str = "snapshots";

/// The end of the name of a snapshot's object.
const OBJECT_SUFFIX: &str = ".csv.zst";

/// Most bytes of a snapshot's name.
const MAX_NAME_LEN: usize = 128;

/// Options with which a mount shows other bytes or attributes than a listing of its bucket has.
const REFUSED_OPTIONS: [&str; 5] = [
    "encryption",
    "compression",
    "posix_attributes",
    "shared",
    "write_back",
];

/// The name of a snapshot, and its id if that is demanded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SnapshotName {
    pub(crate) name: String,
    pub(crate) id: Option<Hash>,
}

/// A data set, and the way to it and its snapshots.
#[derive(Clone)]
pub(crate) struct Location {
    /// Canonical URI of the data set.
    pub(crate) source: String,
    /// URI of the directory with the snapshots, if it is not `source`.
    pub(crate) place: Option<String>,
    pub(crate) driver_options: BTreeMap<String, String>,
}

impl SnapshotName {
    /// Parses `NAME` or `NAME.ID`. `uri` is named in the error.
    pub(crate) fn parse(text: &str, uri: &str) -> Result<Self, UfsError> {
        let with_id = text.rsplit_once('.');
        let with_id = with_id.and_then(|(name, id)| Some((name, Some(Hash::parse(id)?))));
        let (name, id) = with_id.unwrap_or((text, None));
        let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
        if name.is_empty() || name.len() > MAX_NAME_LEN || !name.chars().all(is_plain) {
            let cause = format!(
                "{text:?} is not the name of a snapshot, which has 1 to {MAX_NAME_LEN} letters, \
                 digits, dots, hyphens and underscores"
            );
            return Err(invalid(uri, cause));
        }
        let name = name.to_owned();
        Ok(Self { name, id })
    }

    /// Returns the name of the snapshot that the object `key` holds, if it holds one.
    pub(crate) fn of_object(key: &str) -> Option<Self> {
        let name = key.strip_prefix(SNAPSHOT_OBJECT_PREFIX)?;
        let name = name.strip_suffix(OBJECT_SUFFIX)?.to_owned();
        Some(Self { name, id: None })
    }

    /// Returns the name of its object.
    pub(crate) fn object(&self) -> String {
        format!("{SNAPSHOT_OBJECT_PREFIX}{}{OBJECT_SUFFIX}", self.name)
    }

    /// Returns the URI with which this snapshot of `source` is mounted.
    pub(crate) fn uri(&self, source: &str) -> String {
        let id = self.id.map(|id| format!(".{id}")).unwrap_or_default();
        format!("{SNAPSHOT_PREFIX}{source}@{}{id}", self.name)
    }
}

impl Location {
    /// Checks that the store `uri` can have snapshots with these `options`.
    pub(crate) fn new(uri: &str, options: &BTreeMap<String, String>) -> Result<Self, UfsError> {
        let source = bucket_uri(uri)?;
        let is_set = |name: &&str| {
            let value = options.get(*name).map_or("", String::as_str);
            !matches!(value, "" | "none" | "off" | "false" | "no" | "0")
        };
        if let Some(option) = REFUSED_OPTIONS.into_iter().find(is_set) {
            let cause = format!("snapshots do not work with the option {option}");
            return Err(invalid(&source, cause).with_hint("leave it out"));
        }
        if options.contains_key(SNAPSHOT_OPTION) {
            let cause = format!("the option {SNAPSHOT_OPTION} cannot be given here");
            return Err(invalid(&source, cause).with_hint("the snapshot is named already"));
        }
        let mut driver_options = options.clone();
        let place = driver_options.remove(PLACE_OPTION);
        Ok(Self {
            source,
            place: place.as_deref().map(bucket_uri).transpose()?,
            driver_options,
        })
    }

    /// Parses the `uri` of a snapshot.
    pub(crate) fn of_snapshot(
        uri: &str,
        options: &BTreeMap<String, String>,
    ) -> Result<(Self, SnapshotName), UfsError> {
        let parts = uri.strip_prefix(SNAPSHOT_PREFIX);
        let (source, name) = parts.and_then(|it| it.rsplit_once('@')).ok_or_else(|| {
            let cause = format!("expected {SNAPSHOT_PREFIX}s3://bucket/prefix@NAME");
            invalid("a snapshot", cause)
        })?;
        let location = Self::new(source, options)?;
        let name = SnapshotName::parse(name, &location.source)?;
        Ok((location, name))
    }
}

/// Returns the URI that the store `uri` stands for with these `options`, from which it takes the
/// option `snapshot`. A snapshot's attributes then do not expire, unless the options say so.
///
/// # Errors
/// `Invalid` for a wrong name, and for a store or an option that does not work with snapshots.
pub fn expand_option(
    uri: &str,
    options: &mut BTreeMap<String, String>,
) -> Result<String, UfsError> {
    let uri = match options.contains_key(SNAPSHOT_OPTION) && !is_snapshot(uri) {
        true => {
            let name = options.remove(SNAPSHOT_OPTION).unwrap_or_default();
            let source = Location::new(uri, options)?.source;
            SnapshotName::parse(&name, &source)?.uri(&source)
        }
        false => uri.to_owned(),
    };
    if is_snapshot(&uri) && !options.contains_key(TTL_OPTION) {
        let mode = options.entry(MODE_OPTION.to_owned());
        mode.or_insert_with(|| MetadataMode::Immutable.to_string());
    }
    Ok(uri)
}

/// Returns the URI of the object that lists the files of the snapshot `uri`, without a request.
///
/// # Errors
/// `Invalid` if `uri` names no snapshot, or one of the `options` does not work with snapshots.
pub fn object_uri(uri: &str, options: &BTreeMap<String, String>) -> Result<String, UfsError> {
    let (location, name) = Location::of_snapshot(uri, options)?;
    let place = location.place.unwrap_or(location.source);
    Ok(format!("{}/{}", place.trim_end_matches('/'), name.object()))
}

/// Returns the canonical form of `uri`, if its store gives each object an ETag.
fn bucket_uri(uri: &str) -> Result<String, UfsError> {
    const BUCKETS: [Scheme; 4] = [Scheme::S3, Scheme::Gcs, Scheme::Azure, Scheme::Memory];
    // The text is not shown, since it may have credentials.
    let refuse = |cause: String| {
        invalid("a snapshot", cause).with_hint("snapshots are of buckets: s3://, gs:// or az://")
    };
    let parsed = UfsUri::parse(uri).map_err(|error| refuse(error.to_string()))?;
    match BUCKETS.contains(&parsed.scheme()) {
        true => Ok(parsed.to_string()),
        false => Err(refuse(format!("{parsed} is no bucket"))),
    }
}

fn invalid(uri: &str, cause: String) -> UfsError {
    UfsError::new(ErrorKind::Invalid, UfsOp::Open, uri, cause)
}
