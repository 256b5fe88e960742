//! Asks the store, and no cache, whether it still has the snapshot of a mount.

use std::collections::BTreeMap;

use millpond_proto::{FileVersion, compiled_once};
use millpond_ufs::{UfsContext, UfsError};

use crate::address::{Location, SnapshotName};
use crate::data_set::DataSet;
use crate::object::RangeCache;

/// The snapshot that a mount shows.
#[derive(Debug)]
pub struct MountedSnapshot {
    data_set: DataSet,
    name: SnapshotName,
    /// The version of its object that was found to have the id of the mount.
    confirmed: Option<FileVersion>,
}

impl MountedSnapshot {
    /// Takes the `uri` and `options` of the mount. Makes no request.
    ///
    /// # Errors
    /// As [`open`](crate::open).
    #[compiled_once]
    pub async fn open(
        uri: &str,
        options: &BTreeMap<String, String>,
        context: UfsContext,
    ) -> Result<Self, UfsError> {
        let (location, name) = Location::of_snapshot(uri, options)?;
        Ok(Self {
            data_set: DataSet::at(location, context, RangeCache::for_memory(0), None).await?,
            name,
            confirmed: None,
        })
    }

    /// Checks that a new process could open it. Costs one HEAD while its object stays the same.
    ///
    /// # Errors
    /// `Corrupt` if it is missing, damaged or another one; an error of the store.
    #[compiled_once]
    pub async fn check(&mut self) -> Result<(), UfsError> {
        let (object, _) = self.data_set.object_of(&self.name).await?;
        if self.confirmed.as_ref() != Some(&object.version) {
            self.data_set.snapshot(&self.name).await?;
            self.confirmed = Some(object.version);
        }
        Ok(())
    }
}
