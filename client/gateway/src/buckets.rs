//! The buckets of a gateway: directories of the namespace, each under a name.

use std::collections::BTreeMap;
use std::str::FromStr;

use millpond_process::UsageError;
use millpond_proto::path::join;
use millpond_proto::{MountPath, MountTable};
use s3s::path::check_bucket_name;

use crate::objects::key_path::is_name;

/// A directory of the namespace that clients see as a bucket. Written as `NAME=/path`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bucket {
    /// A name as S3 allows it.
    pub name: String,
    /// The directory.
    pub path: MountPath,
}

/// Returns the message for a `name` that S3 does not allow.
pub(crate) fn wrong_name(name: &str) -> String {
    format!(
        "{name:?} is not a name for a bucket: use 3 to 63 lower-case letters, digits, - and ., with \
         a letter or digit at both ends"
    )
}

impl FromStr for Bucket {
    type Err = UsageError;

    fn from_str(text: &str) -> Result<Self, UsageError> {
        let Some((name, path)) = text.split_once('=') else {
            return Err(UsageError(format!(
                "{text:?} is not a bucket: write NAME=/PATH, like models=/data/models"
            )));
        };
        if !check_bucket_name(name) {
            return Err(UsageError(wrong_name(name)));
        }
        let path = MountPath::parse(path)
            .map_err(|why| UsageError(format!("bucket {name} cannot show {path:?}: {why}")))?;
        Ok(Self {
            name: name.to_owned(),
            path,
        })
    }
}

/// The buckets of a gateway. By default, each mount of the namespace is one.
///
/// The name of a mount's bucket is its path without the first `/`, in lower case, with `-` for every character but
/// letters, digits and `.`: `/data/Train_1` is `data-train-1`. The mount at `/` is the bucket `root`.
#[derive(Debug, Clone, Default)]
pub struct Buckets {
    /// The buckets that were named.
    named: BTreeMap<String, MountPath>,
    /// The directory whose subdirectories are buckets.
    parent: Option<MountPath>,
}

/// The reason for which a name leads to no bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum NoBucket {
    /// There is none of this name.
    Unknown,
    /// Two mounts would have the name.
    Ambiguous(MountPath, MountPath),
}

impl Buckets {
    /// Returns these buckets and no others. Without any, each mount is a bucket.
    ///
    /// # Errors
    /// If a name comes twice.
    pub fn new(buckets: impl IntoIterator<Item = Bucket>) -> Result<Self, UsageError> {
        let mut named = BTreeMap::new();
        for Bucket { name, path } in buckets {
            if named.insert(name.clone(), path).is_some() {
                return Err(UsageError(format!(
                    "bucket {name} is given twice: choose another name for one of them"
                )));
            }
        }
        Ok(Self {
            named,
            parent: None,
        })
    }

    /// Makes the directories in `parent` buckets, in place of the mounts. Clients can create and delete these.
    #[must_use]
    pub fn with_parent(self, parent: MountPath) -> Self {
        Self {
            parent: Some(parent),
            ..self
        }
    }

    /// Returns the directory of [`with_parent`](Self::with_parent).
    pub fn parent(&self) -> Option<&str> {
        self.parent.as_ref().map(MountPath::as_str)
    }

    /// Returns the directory in [`parent`](Self::parent) that is or contains `path`.
    pub(crate) fn child_with<'a>(&self, path: &'a str) -> Option<&'a str> {
        let below = self.parent.as_ref()?.strip(path)?;
        let name = below.split('/').next().filter(|name| !name.is_empty())?;
        Some(&path[..path.len() - below.len() + name.len()])
    }

    /// Reports whether `dir` was named as a bucket.
    pub(crate) fn is_named(&self, dir: &str) -> bool {
        self.named.values().any(|path| path.as_str() == dir)
    }

    fn are_mounts(&self) -> bool {
        self.named.is_empty() && self.parent.is_none()
    }

    /// Returns the directories of the buckets that were named.
    pub fn named(&self) -> impl Iterator<Item = (&str, &MountPath)> {
        self.named.iter().map(|(name, path)| (name.as_str(), path))
    }

    /// Returns the directory that the bucket `name` shows, in a namespace with `mounts`. One in
    /// [`parent`](Self::parent) may not exist.
    pub(crate) fn directory(&self, mounts: &MountTable, name: &str) -> Result<String, NoBucket> {
        if !self.are_mounts() {
            let child = || Some(join(self.parent().filter(|_| is_served_child(name))?, name));
            return self
                .named
                .get(name)
                .cloned()
                .map(String::from)
                .or_else(child)
                .ok_or(NoBucket::Unknown);
        }
        let paths = mounts.iter().map(|mount| &mount.path);
        let mut matching = paths.filter(|path| name_of(path).eq(name.chars()));
        match (matching.next(), matching.next()) {
            (None, _) => Err(NoBucket::Unknown),
            (Some(path), None) => Ok(path.clone().into()),
            // Either could be meant, and a mount that is added later must not take the place of another.
            (Some(one), Some(other)) => Err(NoBucket::Ambiguous(one.clone(), other.clone())),
        }
    }

    /// Reports whether `path` is served: it lies in a bucket or is their parent, or the mounts are the buckets.
    pub(crate) fn contain(&self, path: &str) -> bool {
        self.are_mounts()
            || self
                .named
                .values()
                .chain(&self.parent)
                .any(|dir| dir.strip(path).is_some())
    }

    /// Returns the names of the buckets in a namespace with `mounts`, in order, without those in [`parent`](Self::parent).
    pub(crate) fn names(&self, mounts: &MountTable) -> Vec<String> {
        if !self.are_mounts() {
            return self.named.keys().cloned().collect();
        }
        let mut counts = BTreeMap::<String, u32>::new();
        for mount in mounts.iter() {
            *counts.entry(name_of(&mount.path).collect()).or_default() += 1;
        }
        let unique = counts.into_iter().filter(|(_, count)| *count == 1);
        unique.map(|(name, _)| name).collect()
    }
}

/// Reports whether a directory called `name` is a bucket. It need not be a name that a new bucket could have.
fn is_served_child(name: &str) -> bool {
    // `v1` begins the paths of plain HTTP.
    is_name(name) && !name.starts_with(['.', '_']) && !matches!(name, "lost+found" | "v1")
}

/// Returns the characters of the name that the bucket of the mount at `path` has.
fn name_of(path: &MountPath) -> impl Iterator<Item = char> {
    let text = match path.as_str() {
        "/" => "root",
        path => path.trim_start_matches('/'),
    };
    text.chars().map(|c| match c {
        'a'..='z' | '0'..='9' | '.' => c,
        'A'..='Z' => c.to_ascii_lowercase(),
        _ => '-',
    })
}

#[cfg(test)]
mod tests {
    use millpond_proto::{Mount, MountId};

    use super::*;

    fn mounts(paths: &[&str]) -> MountTable {
        let mut table = MountTable::default();
        for (number, path) in (1..).zip(paths) {
            let mount = Mount {
                id: MountId(number),
                path: MountPath::parse(path).unwrap(),
                ufs: format!("memory:///{number}"),
                options: BTreeMap::new(),
            };
            table.add(mount).unwrap();
        }
        table
    }

    #[test]
    fn each_mount_is_a_bucket_named_after_its_path() {
        let mounts = mounts(&["/", "/data/Train_1", "/ü", "/a.b"]);
        let buckets = Buckets::default();
        assert_eq!(buckets.names(&mounts), ["-", "a.b", "data-train-1", "root"]);
        let path = |name: &str| buckets.directory(&mounts, name);
        assert_eq!(path("data-train-1"), Ok("/data/Train_1".to_owned()));
        assert_eq!(path("root"), Ok("/".to_owned()));
        assert_eq!(path("data"), Err(NoBucket::Unknown));
    }

    #[test]
    fn two_mounts_with_one_name_are_no_bucket() {
        let mounts = mounts(&["/a/b", "/a-b", "/c"]);
        let buckets = Buckets::default();
        assert_eq!(buckets.names(&mounts), ["c"]);
        let ambiguous = buckets.directory(&mounts, "a-b").unwrap_err();
        assert!(matches!(ambiguous, NoBucket::Ambiguous(..)));
    }

    #[test]
    fn named_buckets_hide_the_mounts() {
        let models: Bucket = "models=/data/models/".parse().unwrap();
        let buckets = Buckets::new([models.clone()]).unwrap();
        let mounts = mounts(&["/data"]);
        assert_eq!(buckets.names(&mounts), ["models"]);
        assert_eq!(
            buckets.directory(&mounts, "models"),
            Ok(models.path.to_string())
        );
        assert!(buckets.directory(&mounts, "data").is_err());
        assert!(Buckets::new([models.clone(), models]).is_err());
    }

    #[test]
    fn a_wrong_bucket_is_an_error_that_names_it() {
        for (text, part) in [
            ("models", "NAME=/PATH"),
            ("M=/data", "lower-case"),
            ("ab=/data", "3 to 63"),
            ("models=data", "must start with /"),
        ] {
            let error = text.parse::<Bucket>().unwrap_err().to_string();
            assert!(error.contains(part), "{text}: {error}");
        }
    }
}
