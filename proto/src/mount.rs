//! The mount table: maps paths of the namespace to stores (UFS).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::credentials::{CredentialScope, allows_anonymous_read, is_nodes_only, is_secret_option};
use crate::error::ErrorKind;
use crate::hedge::HedgeLimit;
use crate::id::MountId;
use crate::metadata::MetadataOptions;
use crate::price::Prices;
use crate::profile::{
    Profile, cache_idle, cache_quota, cache_ttl, caches_writes, copies_on_link, is_shared,
    prefetches_models, restores_pins,
};
use crate::schedule::LoadSchedule;

/// An absolute, normalized path of the Millpond namespace.
///
/// It starts with `/`, and has no empty, `.` or `..` component, no trailing `/` (except the root), no NUL, and at most
/// 4096 bytes.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Path, pattern = "^/"))]
pub struct MountPath(String);

impl MountPath {
    /// Returns the root path, `/`.
    pub fn root() -> Self {
        Self("/".to_owned())
    }

    /// Parses a mount path. A trailing `/` is accepted and dropped.
    ///
    /// # Errors
    /// [`MountTableError::BadPath`] if the text is not an absolute, normalized path.
    pub fn parse(text: &str) -> Result<Self, MountTableError> {
        let bad = |why| MountTableError::BadPath {
            path: text.to_owned(),
            why,
        };
        if !text.starts_with('/') {
            return Err(bad("it must start with /"));
        }
        // These are the limits of Linux: PATH_MAX here, and NAME_MAX for a component below.
        if text.len() > 4096 {
            return Err(bad("it is longer than 4096 bytes"));
        }
        if text.contains('\0') {
            return Err(bad("it contains a NUL byte"));
        }
        let trimmed = text.strip_suffix('/').unwrap_or(text);
        if trimmed.is_empty() {
            return Ok(Self::root());
        }
        for component in trimmed[1..].split('/') {
            match component {
                "" => return Err(bad("it contains an empty component (//)")),
                "." | ".." => return Err(bad("it contains . or ..")),
                name if name.len() > 255 => return Err(bad("a component exceeds 255 bytes")),
                _ => {}
            }
        }
        Ok(Self(trimmed.to_owned()))
    }

    /// Returns the path as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the path of the namespace that lies at `below`, a relative path or an empty one.
    pub fn join(&self, below: &str) -> String {
        crate::path::join(self.as_str(), below)
    }

    /// Reports whether the normalized `path` is this path or lies below it.
    pub fn covers(&self, path: &str) -> bool {
        self.strip(path).is_some()
    }

    /// Reports whether one of the two paths covers the other.
    pub fn overlaps(&self, other: &Self) -> bool {
        self.covers(other.as_str()) || other.covers(self.as_str())
    }

    /// Returns the part of `path` below this mount path, without a leading `/`; `None` if `path` is not below it.
    /// `path` must be normalized like a mount path.
    pub fn strip<'p>(&self, path: &'p str) -> Option<&'p str> {
        if self.0 == "/" {
            return path.strip_prefix('/');
        }
        let rest = path.strip_prefix(self.0.as_str())?;
        if rest.is_empty() {
            Some(rest)
        } else {
            rest.strip_prefix('/')
        }
    }
}

impl fmt::Display for MountPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl TryFrom<String> for MountPath {
    type Error = MountTableError;

    fn try_from(text: String) -> Result<Self, MountTableError> {
        Self::parse(&text)
    }
}

impl From<MountPath> for String {
    fn from(path: MountPath) -> Self {
        path.0
    }
}

/// A store (UFS) that is mounted at a path of the namespace.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// The mount's number.
    pub id: MountId,
    /// The path at which the store appears in the namespace.
    pub path: MountPath,
    /// URI of the store: `s3://bucket/prefix`, `gs://…`, `az://…`, `http(s)://…`, `file:///dir` or `memory:///name`.
    pub ufs: String,
    /// Options of the mount and of the store's driver (endpoint, region, credentials, …).
    #[serde(default)]
    pub options: BTreeMap<String, String>,
}

impl Mount {
    /// Returns the options to set and the keys to unset, so that the mount has exactly `wanted`.
    pub fn changes_to(
        &self,
        wanted: &BTreeMap<String, String>,
    ) -> (BTreeMap<String, String>, Vec<String>) {
        let mut set = wanted.clone();
        set.retain(|key, value| self.options.get(key) != Some(value));
        let unset = self.options.keys().filter(|key| !wanted.contains_key(*key));
        (set, unset.cloned().collect())
    }

    /// Returns the options for printing, with secret values replaced by `***`.
    pub fn redacted_options(&self) -> BTreeMap<String, String> {
        let mut options = self.options.clone();
        for (key, value) in &mut options {
            if is_secret_option(key) {
                "***".clone_into(value);
            }
        }
        options
    }
}

// Mounts appear in logs, so their secrets are left out here too.
crate::debug_fields!(Mount as it { id: it.id.0, path: it.path.0, ufs, options: it.redacted_options() });

/// Checks the options that Millpond itself interprets. Options of the store's driver are not checked.
///
/// # Errors
/// [`MountTableError::BadOption`] names the first option with an invalid value.
pub fn check_options(options: &BTreeMap<String, String>) -> Result<(), MountTableError> {
    Profile::from_options(options)?;
    MetadataOptions::from_options(options)?;
    cache_ttl(options)?;
    cache_idle(options)?;
    restores_pins(options)?;
    LoadSchedule::from_options(options)?;
    Prices::from_options(options)?;
    cache_quota(options)?;
    caches_writes(options)?;
    copies_on_link(options)?;
    is_shared(options)?;
    prefetches_models(options)?;
    HedgeLimit::from_options(options)?;
    is_nodes_only(options)?;
    allows_anonymous_read(options)?;
    Ok(())
}

/// All mounts of a namespace. Mounts may be nested, and one may be at `/`; the longest matching path wins.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct MountTable {
    mounts: BTreeMap<MountPath, Mount>,
}

impl MountTable {
    /// Returns the table of a standalone client: one mount at `/`.
    pub fn standalone(ufs: String, options: BTreeMap<String, String>) -> Self {
        let root = MountPath::root();
        let mount = Mount {
            id: MountId(0),
            path: root.clone(),
            ufs,
            options,
        };
        Self {
            mounts: BTreeMap::from([(root, mount)]),
        }
    }

    /// Returns the table of `mounts`, which are taken from a valid one.
    pub(crate) fn of(mounts: impl IntoIterator<Item = Mount>) -> Self {
        let mounts = mounts.into_iter().map(|it| (it.path.clone(), it)).collect();
        Self { mounts }
    }

    /// Adds `mount`.
    ///
    /// # Errors
    /// [`MountTableError::Exists`] if the path is taken; [`MountTableError::BadOption`] as for [`check_options`].
    pub fn add(&mut self, mount: Mount) -> Result<(), MountTableError> {
        check_options(&mount.options)?;
        if let Some(taken) = self.mounts.get(&mount.path) {
            let (path, ufs) = (taken.path.to_string(), taken.ufs.clone());
            return Err(MountTableError::Exists { path, ufs });
        }
        self.mounts.insert(mount.path.clone(), mount);
        Ok(())
    }

    /// Replaces the options of the mount at `path`.
    ///
    /// # Errors
    /// [`MountTableError::NotFound`] if there is none; [`MountTableError::BadOption`] as for [`check_options`].
    pub fn update(
        &mut self,
        path: &MountPath,
        options: BTreeMap<String, String>,
    ) -> Result<(), MountTableError> {
        check_options(&options)?;
        match self.mounts.get_mut(path) {
            Some(mount) => mount.options = options,
            None => return Err(self.missing(path)),
        }
        Ok(())
    }

    /// Removes and returns the mount at `path`.
    ///
    /// # Errors
    /// [`MountTableError::NotFound`] if there is none.
    pub fn remove(&mut self, path: &MountPath) -> Result<Mount, MountTableError> {
        self.mounts.remove(path).ok_or_else(|| self.missing(path))
    }

    /// Returns the error for a path without a mount. It lists the mounted paths.
    fn missing(&self, path: &MountPath) -> MountTableError {
        let known: Vec<_> = self.mounts.keys().map(MountPath::as_str).collect();
        let known = if known.is_empty() {
            "none".to_owned()
        } else {
            known.join(", ")
        };
        MountTableError::NotFound {
            path: path.to_string(),
            known,
        }
    }

    /// Returns all mounts, sorted by path.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Mount> {
        self.mounts.values()
    }

    /// Removes the secrets from all mounts whose credentials are not in `credentials`.
    pub fn withhold(&mut self, credentials: CredentialScope) {
        for mount in self.mounts.values_mut() {
            credentials.withhold(&mut mount.options);
        }
    }

    /// Returns the paths at which only one of the two tables has a mount, or both have different ones.
    pub fn differing_paths<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a MountPath> {
        let changed = self.iter().filter(|it| other.at(&it.path) != Some(it));
        let added = other.iter().filter(|it| self.at(&it.path).is_none());
        changed.chain(added).map(|mount| &mount.path)
    }

    /// Reports whether the table has no mount.
    pub fn is_empty(&self) -> bool {
        self.mounts.is_empty()
    }

    /// Returns the mount whose path is exactly `path`.
    pub fn at(&self, path: &MountPath) -> Option<&Mount> {
        self.mounts.get(path)
    }

    /// Returns the mount with this number.
    pub fn by_id(&self, id: MountId) -> Option<&Mount> {
        self.mounts.values().find(|m| m.id == id)
    }

    /// Returns the mount that serves the absolute, normalized `path`, and the part of `path` below it (empty at the
    /// mount's root).
    pub fn resolve<'p>(&self, path: &'p str) -> Option<(&Mount, &'p str)> {
        let mut prefix = path;
        loop {
            let key = if prefix.is_empty() { "/" } else { prefix };
            if let Some(mount) = self.mounts.get(&MountPath(key.to_owned())) {
                return Some((mount, mount.path.strip(path)?));
            }
            if key == "/" {
                return None;
            }
            prefix = &prefix[..prefix.rfind('/')?];
        }
    }

    /// Returns, sorted, the names directly below the directory `path` that lead to a mount. They exist whatever the
    /// store behind `path` holds.
    pub fn children(&self, path: &str) -> BTreeSet<&str> {
        let Ok(MountPath(mut first)) = MountPath::parse(path) else {
            return BTreeSet::new();
        };
        if first != "/" {
            first.push('/');
        }
        // The paths below a directory are neighbours in the table. Most look-ups are below all mounts, and find none.
        let first = MountPath(first);
        let from_there = self.mounts.range::<MountPath, _>(&first..);
        from_there
            .map_while(|(mount, _)| mount.as_str().strip_prefix(first.as_str()))
            .filter_map(|below| below.split('/').next())
            .filter(|name| !name.is_empty())
            .collect()
    }
}

/// An error of a change to the mount table.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MountTableError {
    /// The text is not a valid mount path.
    #[error("invalid mount path {path:?}: {why}")]
    BadPath {
        /// The text.
        path: String,
        /// The rule that the text breaks.
        why: &'static str,
    },
    /// Another mount has the path.
    #[error(
        "{path} is already mounted from {ufs}; remove it first (`millpond mounts rm {path}`) \
         or choose another path"
    )]
    Exists {
        /// The path.
        path: String,
        /// URI of the store that is mounted there.
        ufs: String,
    },
    /// An option has an invalid value.
    #[error("invalid mount option {option}: {why}")]
    BadOption {
        /// Name of the option.
        option: &'static str,
        /// The reason, with an example of a valid value.
        why: String,
    },
    /// No mount has the path.
    #[error("no mount at {path}; mounted paths: {known}")]
    NotFound {
        /// The path.
        path: String,
        /// The paths that are mounted, for the message.
        known: String,
    },
}

impl MountTableError {
    /// Returns the kind of the error.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::BadPath { .. } | Self::Exists { .. } | Self::BadOption { .. } => {
                ErrorKind::Invalid
            }
            Self::NotFound { .. } => ErrorKind::NotFound,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_path_below_a_mount_is_joined_with_one_slash() {
        let join = |mount, below| MountPath::parse(mount).unwrap().join(below);
        assert_eq!([join("/", ""), join("/", "a/b")], ["/", "/a/b"]);
        assert_eq!([join("/m", ""), join("/m", "a/b")], ["/m", "/m/a/b"]);
    }

    /// Returns a table with mounts at `paths`, numbered from 1.
    fn table(paths: &[&str]) -> MountTable {
        let mut table = MountTable::default();
        for (i, path) in paths.iter().enumerate() {
            let path = MountPath::parse(path).unwrap();
            let ufs = format!("memory:///{i}");
            let mount = Mount {
                id: MountId(i as u64 + 1),
                path,
                ufs,
                options: BTreeMap::new(),
            };
            table.add(mount).unwrap();
        }
        table
    }

    /// Returns the number of the mount that serves `path`, and the path below it.
    fn resolved(table: &MountTable, path: &str) -> Option<(u64, String)> {
        table
            .resolve(path)
            .map(|(m, rest)| (m.id.0, rest.to_owned()))
    }

    #[test]
    fn nested_mounts_take_precedence() {
        let t = table(&["/", "/data", "/data/hot", "/database"]);
        assert_eq!(resolved(&t, "/"), Some((1, String::new())));
        assert_eq!(resolved(&t, "/x/y"), Some((1, "x/y".into())));
        assert_eq!(resolved(&t, "/data"), Some((2, String::new())));
        assert_eq!(resolved(&t, "/data/a"), Some((2, "a".into())));
        assert_eq!(resolved(&t, "/data/hot/a"), Some((3, "a".into())));
        assert_eq!(resolved(&t, "/data/hotter"), Some((2, "hotter".into())));
        assert_eq!(resolved(&t, "/database/x"), Some((4, "x".into())));
    }

    #[test]
    fn without_a_root_mount_other_paths_resolve_to_nothing() {
        let t = table(&["/a/b"]);
        assert_eq!(resolved(&t, "/"), None);
        assert_eq!(resolved(&t, "/a"), None);
        assert_eq!(resolved(&t, "/a/b/c"), Some((1, "c".into())));
        assert_eq!(t.children("/").into_iter().collect::<Vec<_>>(), ["a"]);
        assert_eq!(t.children("/a").into_iter().collect::<Vec<_>>(), ["b"]);
        assert!(t.children("/a/b").is_empty());
        // In the order of the table, `/a-b` lies between `/a` and `/a/b`.
        let t = table(&["/a", "/a-b/x", "/a/b/c", "/a/b/d", "/a/e", "/a0", "/b"]);
        assert_eq!(t.children("/a").into_iter().collect::<Vec<_>>(), ["b", "e"]);
        assert_eq!(t.children("/").len(), 4);
    }

    #[test]
    fn malformed_mount_paths_are_refused() {
        for bad in ["", "data", "/a//b", "/a/../b", "/.", "/a\0"] {
            assert!(MountPath::parse(bad).is_err(), "{bad:?}");
        }
        assert_eq!(MountPath::parse("/a/b/").unwrap().as_str(), "/a/b");
        assert_eq!(MountPath::parse("/").unwrap(), MountPath::root());
    }

    #[test]
    fn errors_name_the_taken_path_and_the_known_ones() {
        let mut t = table(&["/data"]);
        let again = t.iter().next().unwrap().clone();
        assert!(t.add(again).unwrap_err().to_string().contains("/data"));
        let missing = t.remove(&MountPath::parse("/date").unwrap()).unwrap_err();
        assert!(missing.to_string().contains("/data"), "{missing}");
        assert_eq!(missing.kind(), ErrorKind::NotFound);
    }

    #[test]
    fn a_mount_with_an_invalid_option_is_refused_and_changes_nothing() {
        let mut t = table(&["/data"]);
        let path = MountPath::parse("/data").unwrap();
        let options = |value: &str| [("metadata".to_owned(), value.to_owned())].into();
        t.update(&path, options("strict")).unwrap();
        let error = t.update(&path, options("sometimes")).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Invalid);
        assert_eq!(t.at(&path).unwrap().options["metadata"], "strict");
        let mut new = t.at(&path).unwrap().clone();
        new.path = MountPath::parse("/new").unwrap();
        new.options = options("x");
        assert!(t.add(new).is_err());
    }

    #[test]
    fn secrets_are_not_printed() {
        let options = [
            ("endpoint", "http://x"),
            ("secret_access_key", "hush"),
            ("sas_token", "hush"),
        ];
        let options = options.map(|(k, v)| (k.to_owned(), v.to_owned())).into();
        let table = MountTable::standalone("s3://b".into(), options);
        let printed = format!("{table:?}");
        assert!(
            !printed.contains("hush") && printed.contains("http://x"),
            "{printed}"
        );
    }

    proptest! {
        /// Compares with a search through all mounts for the longest one that contains the path.
        #[test]
        fn a_path_resolves_to_the_longest_mount_that_contains_it(
            mounts in proptest::collection::btree_set("(/[ab]{1,2}){0,3}", 0..6),
            path in "(/[ab]{1,2}){1,4}",
        ) {
            let mounts: Vec<_> =
                mounts.iter().map(|m| if m.is_empty() { "/" } else { m.as_str() }).collect();
            let t = table(&mounts);
            let expected = mounts
                .iter()
                .filter(|m| **m == "/" || path == **m || path.starts_with(&format!("{m}/")))
                .max_by_key(|m| m.len());
            let got = t.resolve(&path).map(|(m, _)| m.path.as_str());
            prop_assert_eq!(got, expected.copied());
        }
    }
}
