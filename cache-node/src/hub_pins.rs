//! Finds the pin that covers a file of the model hub.
//!
//! Revisions share their equal files, so such a file has many paths, and is pinned while any of them
//! is. The catalog keeps one path for each file. It gets a pinned one whenever there is one.

use std::collections::HashMap;

use millpond_proto::change::is_below;
use millpond_proto::path::join;
use millpond_proto::{FileId, FileVersion, Mount, MountTable};
use millpond_ufs::UfsError;
use millpond_ufs::hub::{HubMount, RevisionPath};

use crate::ufs_table::UfsTable;

/// The pins that lie in revisions of the hub, or cover a mount of one.
#[derive(Debug, Default)]
pub(crate) struct HubPins {
    by_repository: HashMap<String, Vec<HubPin>>,
}

#[derive(Debug)]
struct HubPin {
    path: String,
    mount: Mount,
    hub: HubMount,
    /// The pinned path in `mount`.
    below: String,
    place: RevisionPath,
}

/// A pinned path that has a file.
#[derive(Debug)]
pub(crate) struct PinnedPlace<'a> {
    pub(crate) pin: &'a str,
    pub(crate) mount: &'a Mount,
    pub(crate) below: String,
    pub(crate) version: FileVersion,
}

impl HubPins {
    pub(crate) fn new<'a>(
        mounts: &MountTable,
        pins: impl Iterator<Item = &'a str> + Clone,
    ) -> Self {
        let mut found = Self::default();
        for mount in mounts.iter() {
            let Some(hub) = HubMount::of(&mount.ufs) else {
                continue;
            };
            for pin in pins.clone() {
                let covers_mount = is_below(mount.path.as_str(), pin);
                let below = mount.path.strip(pin).or_else(|| covers_mount.then_some(""));
                if let Some((below, place)) = below.and_then(|it| Some((it, hub.in_revision(it)?)))
                {
                    let of_repository = found.by_repository.entry(place.repository());
                    of_repository.or_default().push(HubPin {
                        path: pin.to_owned(),
                        mount: mount.clone(),
                        hub: hub.clone(),
                        below: below.to_owned(),
                        place,
                    });
                }
            }
        }
        found
    }

    /// Reports whether a pin covers a path at which the file at `below` in `mount` may also be.
    pub(crate) fn may_cover(&self, mount: &Mount, below: &str) -> bool {
        !self.namesakes(mount, below).is_empty()
    }

    /// Returns a pinned path of the file `id`, which is at `below` in `mount` with `version`.
    ///
    /// # Errors
    /// None was found, and the hub has to be asked again about one.
    pub(crate) async fn find(
        &self,
        stores: &UfsTable,
        mount: &Mount,
        below: &str,
        id: FileId,
        version: &FileVersion,
    ) -> Result<Option<PinnedPlace<'_>>, UfsError> {
        let mut failure = None;
        for (pin, below) in self.namesakes(mount, below) {
            let found = match pin.place.always_has(version) {
                true => Ok(Some(version.clone())),
                false => pin.look_for(stores, &below, id, version).await,
            };
            match found {
                Ok(Some(version)) => {
                    return Ok(Some(PinnedPlace {
                        pin: &pin.path,
                        mount: &pin.mount,
                        below,
                        version,
                    }));
                }
                Err(error) if error.kind().is_transient() => failure = Some(error),
                Ok(None) | Err(_) => {}
            }
        }
        failure.map_or(Ok(None), Err)
    }

    /// Returns the pinned paths with the same name in the same repository. Its own comes first.
    fn namesakes(&self, mount: &Mount, below: &str) -> Vec<(&HubPin, String)> {
        let hub = (!self.by_repository.is_empty()).then(|| HubMount::of(&mount.ufs));
        let Some(file) = hub.flatten().and_then(|hub| hub.in_revision(below)) else {
            return Vec::new();
        };
        let pins = self.by_repository.get(&file.repository()).into_iter();
        let mut found: Vec<_> = (pins.flatten())
            .filter_map(|pin| Some((pin, join(&pin.below, pin.place.way_to(&file)?))))
            .collect();
        found.sort_by_key(|(pin, path)| pin.mount.id != mount.id || path != below);
        found
    }
}

impl HubPin {
    async fn look_for(
        &self,
        stores: &UfsTable,
        below: &str,
        id: FileId,
        version: &FileVersion,
    ) -> Result<Option<FileVersion>, UfsError> {
        let ufs = stores.get(&self.mount).await?;
        self.hub.find(&*ufs, below, id, version).await
    }
}
