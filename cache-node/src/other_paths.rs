//! Finds the pinned paths at which a file may also be. Pure.
//!
//! Cluster mounts that show the same bucket share their equal files, and so do its snapshots, and
//! the revisions of a repository on the model hub. Only a look-up tells whether such a path has the
//! same version.

use std::collections::HashMap;

use millpond_proto::change::is_below;
use millpond_proto::path::join;
use millpond_proto::store_kind::snapshot_source;
use millpond_proto::{Mount, MountId, MountTable};
use millpond_ufs::hub::{HubMount, RevisionPath};

/// The pins, by the place in their stores that they cover.
#[derive(Debug, Default)]
pub(crate) struct OtherPaths {
    mounts: MountTable,
    /// By the repository on the hub, or else by the URI of the pinned file or directory.
    pins: HashMap<String, Vec<PinInMount>>,
    /// A pin in each snapshot, by the URI of the object that lists the snapshot's files.
    lists: HashMap<String, String>,
}

/// The part of a pin that lies in one mount.
#[derive(Debug, Clone)]
struct PinInMount {
    pin: String,
    mount: MountId,
    below: String,
    revision: Option<RevisionPath>,
}

/// A path that `pin` covers.
#[derive(Debug)]
pub(crate) struct PinnedPath<'a> {
    pub(crate) pin: &'a str,
    pub(crate) mount: &'a Mount,
    pub(crate) below: String,
}

impl OtherPaths {
    pub(crate) fn new<'a>(mounts: &MountTable, pins: impl Iterator<Item = &'a str>) -> Self {
        let mut by_place: HashMap<_, Vec<_>> = HashMap::new();
        let mut lists = HashMap::new();
        for pin in pins {
            let around = mounts.resolve(pin).filter(|(_, below)| !below.is_empty());
            let inside = mounts.iter().filter(|it| is_within(it.path.as_str(), pin));
            for (mount, below) in inside.map(|it| (it, "")).chain(around) {
                if let Ok(list) = millpond_snapshot::object_uri(&mount.ufs, &mount.options) {
                    lists.insert(list, pin.to_owned());
                }
                let revision = in_revision(mount, below);
                let place = (revision.as_ref())
                    .map_or_else(|| uri_of(mount, below), RevisionPath::repository);
                by_place.entry(place).or_default().push(PinInMount {
                    pin: pin.to_owned(),
                    mount: mount.id,
                    below: below.to_owned(),
                    revision,
                });
            }
        }
        Self {
            mounts: mounts.clone(),
            pins: by_place,
            lists,
        }
    }

    /// Returns the pins that `earlier` lacks.
    pub(crate) fn since(&self, earlier: &Self) -> Self {
        let mut pins = self.pins.clone();
        pins.retain(|place, here| {
            for old in earlier.pins.get(place).into_iter().flatten() {
                here.retain(|it| it.mount != old.mount || it.below != old.below);
            }
            !here.is_empty()
        });
        Self {
            mounts: self.mounts.clone(),
            pins,
            lists: HashMap::new(),
        }
    }

    /// Returns the mounts with files that a pin may cover at another path.
    pub(crate) fn mounts_with_shared_files(&self) -> impl Iterator<Item = &Mount> {
        self.mounts.iter().filter(|mount| {
            let root = uri_of(mount, "");
            let is_hub = HubMount::of(&mount.ufs).is_some();
            self.pins.iter().any(|(place, pins)| {
                let overlaps = is_within(place, &root) || is_below(&root, place);
                pins.iter().any(|it| match it.revision {
                    Some(_) => is_hub,
                    None => overlaps && it.mount != mount.id,
                })
            })
        })
    }

    /// Returns the other pinned paths that may have the file at `below` in `mount`.
    pub(crate) fn of(&self, mount: &Mount, below: &str) -> Vec<PinnedPath<'_>> {
        if self.pins.is_empty() {
            return Vec::new();
        }
        let pins_at = |place: &str| self.pins.get(place).into_iter().flatten();
        let mut ways = Vec::new();
        let uri = uri_of(mount, below);
        for place in std::iter::successors(Some(&*uri), |it| Some(it.rsplit_once('/')?.0)) {
            let way = uri[place.len()..].trim_start_matches('/');
            ways.extend(pins_at(place).map(|pin| (pin, way)));
        }
        let in_hub = in_revision(mount, below);
        if let Some(file) = &in_hub {
            let pins = pins_at(&file.repository());
            ways.extend(pins.filter_map(|pin| Some((pin, pin.revision.as_ref()?.way_to(file)?))));
        }
        let paths = ways.into_iter().filter_map(|(pin, way)| {
            Some(PinnedPath {
                pin: &pin.pin,
                mount: self.mounts.by_id(pin.mount)?,
                below: join(&pin.below, way),
            })
        });
        let others = paths.filter(|it| it.mount.id != mount.id || it.below != below);
        others.filter(|it| self.is_shown(it)).collect()
    }

    /// Does the same for the file at `path` in the namespace.
    pub(crate) fn of_path(&self, path: &str) -> Vec<PinnedPath<'_>> {
        let found = self.mounts.resolve(path);
        found.map_or_else(Vec::new, |(mount, below)| self.of(mount, below))
    }

    /// Returns a pin in the snapshot whose own object is at `path`. Its files cannot be found
    /// without that object.
    pub(crate) fn pin_of_list(&self, path: &str) -> Option<&str> {
        let resolved = (!self.lists.is_empty()).then(|| self.mounts.resolve(path));
        let (mount, below) = resolved.flatten()?;
        self.lists.get(&uri_of(mount, below)).map(String::as_str)
    }

    /// Reports whether no other mount hides `path`.
    fn is_shown(&self, path: &PinnedPath<'_>) -> bool {
        let whole = path.mount.path.join(&path.below);
        (self.mounts.resolve(&whole)).is_some_and(|(mount, _)| mount.id == path.mount.id)
    }
}

fn is_within(path: &str, dir: &str) -> bool {
    path == dir || is_below(path, dir)
}

fn in_revision(mount: &Mount, below: &str) -> Option<RevisionPath> {
    HubMount::of(&mount.ufs)?.in_revision(below)
}

/// Returns the URI of `below` in the store of `mount`. That of a snapshot is its bucket.
fn uri_of(mount: &Mount, below: &str) -> String {
    let root = snapshot_source(&mount.ufs).unwrap_or(&mount.ufs);
    join(root.trim_end_matches('/'), below)
}

#[cfg(test)]
mod tests {
    use millpond_proto::MountPath;

    use super::*;

    fn pins(paths: &[&str]) -> OtherPaths {
        let mut mounts = MountTable::default();
        let stores = [
            ("/all", "s3://lake"),
            ("/all/hidden", "s3://other"),
            ("/hidden", "s3://lake/hidden"),
            ("/set", "s3://lake/set/"),
            ("/set2", "s3://lake/set2"),
            ("/v1", "snapshot+s3://lake/set@v1"),
            ("/hub", "hf://"),
        ];
        for (id, (path, ufs)) in (0..).zip(stores) {
            let mount = Mount {
                id: MountId(id),
                path: MountPath::parse(path).unwrap(),
                ufs: ufs.to_owned(),
                options: Default::default(),
            };
            mounts.add(mount).unwrap();
        }
        OtherPaths::new(&mounts, paths.iter().copied())
    }

    #[test]
    fn a_file_has_the_paths_of_its_object_in_other_mounts_snapshots_and_revisions() {
        for (pin, file, expected) in [
            ("/v1", "/set/a/b", &["/v1/a/b"][..]),
            ("/set/a/b", "/v1/a/b", &["/set/a/b"]),
            ("/all/set/a", "/v1/a/b", &["/all/set/a/b"]),
            ("/", "/v1/a", &["/set/a", "/all/set/a"]),
            ("/set", "/set/a", &[]),
            ("/set", "/set2/a", &[]),
            ("/set/a", "/v1/ab", &[]),
            ("/all", "/hidden/a", &[]),
            ("/hub/o/m@v1", "/hub/o/m/a", &["/hub/o/m@v1/a"]),
            ("/hub/o/m@v1", "/hub/o/other/a", &[]),
        ] {
            let pins = pins(&[pin]);
            let found = pins.of_path(file).into_iter();
            let found = Vec::from_iter(found.map(|it| it.mount.path.join(&it.below)));
            assert_eq!(found, expected, "{pin} {file}");
        }
    }

    #[test]
    fn a_new_pin_concerns_only_the_mounts_that_share_its_files() {
        let added = pins(&["/set2", "/v1/a"]).since(&pins(&["/set2"]));
        let concerned = added.mounts_with_shared_files().map(|it| it.path.as_str());
        assert_eq!(Vec::from_iter(concerned), ["/all", "/set"]);
    }
}
