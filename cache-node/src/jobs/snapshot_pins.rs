//! Finds the pin that covers a file at one of its [namesakes](crate::namesakes).

use millpond_client::{Attr, ClientError, FileSystem};
use millpond_proto::{Mount, MountPath, MountTable};

use crate::namesakes::namesake;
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
        for (pin, other_path) in self.namesakes(path) {
            match Box::pin(files.look_up(&other_path)).await {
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
        let found = self.pinned.iter().filter_map(|(other, pins)| {
            let path = other.path.join(&namesake(own, below, other)?);
            let pin = pins.iter().find(|pin| pin.covers(&path))?;
            Some((*pin, path))
        });
        found.collect()
    }
}
