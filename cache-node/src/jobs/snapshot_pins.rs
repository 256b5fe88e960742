//! Finds the pin that covers a file in another cluster mount. Snapshots share their files with each
//! other, and with the live mount of their bucket.

use millpond_client::{Attr, ClientError, FileSystem};
use millpond_proto::store_kind::snapshot_source;
use millpond_proto::{Mount, MountPath, MountTable};

use crate::ufs_table::is_snapshot;

/// The pins that a job has to respect, by the mounts that they reach.
pub(super) struct SnapshotPins<'a> {
    mounts: &'a MountTable,
    pinned: Vec<(&'a Mount, Vec<&'a MountPath>)>,
}

impl<'a> SnapshotPins<'a> {
    pub(super) fn new(mounts: &'a MountTable, pins: &'a [MountPath]) -> Self {
        let has_snapshot = mounts.iter().any(is_snapshot);
        let with_pins = |mount: &'a Mount| {
            let pins = Vec::from_iter(pins.iter().filter(|pin| pin.overlaps(&mount.path)));
            (!pins.is_empty()).then_some((mount, pins))
        };
        let candidates = mounts.iter().filter(|_| has_snapshot);
        let pinned = candidates.filter_map(with_pins).collect();
        Self { mounts, pinned }
    }

    /// Returns a pin of another mount that has the file at `path` in the version of `attr`.
    ///
    /// # Errors
    /// None was found, and a path that may have the file cannot be looked up.
    pub(super) async fn find(
        &self,
        files: &FileSystem,
        path: &str,
        attr: &Attr,
    ) -> Result<Option<&'a MountPath>, ClientError> {
        let mut failure = None;
        for (pin, namesake) in self.namesakes(path) {
            match Box::pin(files.look_up(&namesake)).await {
                Ok(found)
                    if found
                        .attr
                        .as_ref()
                        .is_some_and(|it| it.file_id == attr.file_id) =>
                {
                    return Ok(Some(pin));
                }
                Ok(_) => {}
                Err(error) => failure = Some(error),
            }
        }
        failure.map_or(Ok(None), Err)
    }

    /// Returns the pinned paths in other mounts that name the same object as `path`, each with its pin.
    fn namesakes(&self, path: &str) -> Vec<(&'a MountPath, String)> {
        let place = (!self.pinned.is_empty()).then(|| self.mounts.resolve(path));
        let Some((own, below)) = place.flatten() else {
            return Vec::new();
        };
        let object = format!("{}/{below}", prefix_of(own));
        let shares = |other: &Mount| other.id != own.id && (is_snapshot(other) || is_snapshot(own));
        let others = self.pinned.iter().filter(|(other, _)| shares(other));
        let found = others.filter_map(|(other, pins)| {
            let below = object.strip_prefix(prefix_of(other))?.strip_prefix('/')?;
            let namesake = other.path.join(below);
            let pin = pins.iter().find(|pin| pin.covers(&namesake))?;
            Some((*pin, namesake))
        });
        found.collect()
    }
}

/// Returns the URI below which the objects of `mount` lie.
fn prefix_of(mount: &Mount) -> &str {
    let source = snapshot_source(&mount.ufs).unwrap_or(&mount.ufs);
    source.trim_end_matches('/')
}
