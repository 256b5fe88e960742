//! Entries of the mount table that show the same files, such as a bucket and a folder in it.

use std::collections::HashMap;
use std::path::Path;

use crate::change::{PathChange, is_below};
use crate::mount::{Mount, MountTable};
use crate::path::join;

/// The place of a mount's root, as far as its URI and options tell it. Two names of one endpoint
/// count as different places.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct StoreLocation<'a> {
    /// The usual scheme of the store's driver.
    driver: String,
    endpoint: Option<&'a str>,
    account: Option<&'a str>,
    /// Bucket and prefix as one path.
    root: &'a Path,
}

impl<'a> StoreLocation<'a> {
    fn of(mount: &'a Mount) -> Self {
        let (scheme, root) = mount.ufs.split_once("://").unwrap_or(("file", &mount.ufs));
        let scheme = scheme.to_ascii_lowercase();
        let driver = match scheme.as_str() {
            "s3a" => "s3",
            "gcs" => "gs",
            "azure" | "abfs" | "abfss" => "az",
            other => other,
        };
        let option = |name: &str| Some(mount.options.get(name)?.trim_end_matches('/'));
        Self {
            driver: driver.to_owned(),
            endpoint: option("endpoint"),
            account: option("account"),
            root: Path::new(root),
        }
    }

    /// Returns this location and all that hold it.
    fn ancestors(&self) -> impl Iterator<Item = Self> {
        self.root.ancestors().map(|root| Self {
            root,
            ..self.clone()
        })
    }
}

/// Reports whether the root of one of the two mounts is in the store of the other.
pub fn share_files(one: &Mount, other: &Mount) -> bool {
    let one = StoreLocation::of(one);
    let other = StoreLocation::of(other);
    one.ancestors().any(|it| it == other) || other.ancestors().any(|it| it == one)
}

/// The directories of the namespace that have a second path, each paired with that path.
#[derive(Debug, Default, Clone)]
pub struct PathAliases(Vec<(String, String)>);

impl PathAliases {
    /// Finds the entries of `table` that [share files](share_files).
    pub fn of(table: &MountTable) -> Self {
        let mut by_location: HashMap<_, Vec<&Mount>> = HashMap::new();
        for mount in table.iter() {
            let mounts = by_location.entry(StoreLocation::of(mount)).or_default();
            mounts.push(mount);
        }
        let mut pairs = Vec::new();
        for inner in table.iter() {
            let location = StoreLocation::of(inner);
            for above in location.ancestors() {
                let Ok(below) = location.root.strip_prefix(above.root) else {
                    continue;
                };
                for outer in by_location.get(&above).into_iter().flatten() {
                    let in_outer = outer.path.join(&below.to_string_lossy());
                    pairs.push((inner.path.to_string(), in_outer.clone()));
                    pairs.push((in_outer, inner.path.to_string()));
                }
            }
        }
        pairs.retain(|(path, alias)| path != alias);
        pairs.sort_unstable();
        pairs.dedup();
        Self(pairs)
    }

    /// Returns `change` under each other path that its files have.
    pub fn of_change(&self, change: &PathChange) -> impl Iterator<Item = PathChange> {
        self.0.iter().filter_map(|(dir, alias)| {
            let path = if is_below(&change.path, dir) {
                join(alias, change.path[dir.len()..].trim_start_matches('/'))
            } else {
                change.concerns(dir).then(|| alias.clone())?
            };
            let recursive = change.recursive;
            (!change.concerns(&path)).then_some(PathChange { path, recursive })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{MountId, MountPath};

    /// Returns the other paths of a change. Each mount is a path, a URI and an endpoint.
    fn aliases(mounts: &[[&str; 3]], path: &str, recursive: bool) -> Vec<String> {
        let mut table = MountTable::default();
        for [path, uri, endpoint] in mounts {
            let mount = Mount {
                id: MountId(1),
                path: MountPath::parse(path).unwrap(),
                ufs: (*uri).to_owned(),
                options: [("endpoint".to_owned(), (*endpoint).to_owned())].into(),
            };
            table.add(mount).unwrap();
        }
        let path = path.to_owned();
        let change = PathChange { path, recursive };
        let aliases = PathAliases::of(&table);
        aliases.of_change(&change).map(|it| it.path).collect()
    }

    #[test]
    fn a_change_has_a_path_in_each_mount_that_shows_its_file() {
        let mounts = [
            ["/", "s3://b", "http://one"],
            ["/train", "s3a://b/sets/train/", "http://one/"],
            ["/again", "s3://b/sets/train", "http://one"],
        ];
        let of = |path, recursive| aliases(&mounts, path, recursive);
        assert_eq!(of("/sets/train/d/f", false), ["/again/d/f", "/train/d/f"]);
        assert_eq!(of("/train/f", false), ["/again/f", "/sets/train/f"]);
        assert_eq!(of("/sets", true), ["/again", "/train"]);
        assert!(of("/sets", false).is_empty() && of("/sets/training", true).is_empty());
        assert!(of("/", true).is_empty());
    }

    #[test]
    fn other_prefixes_drivers_and_endpoints_share_nothing() {
        let mounts = [
            ["/a", "s3://b/a", "http://one"],
            ["/ab", "s3://b/ab", "http://one"],
            ["/google", "gs://b/a", "http://one"],
            ["/far", "s3://b/a", "http://two"],
        ];
        assert!(aliases(&mounts, "/a", true).is_empty());
    }
}
