//! Reads the files of a snapshot from their bucket, also after they were replaced or deleted there.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use futures::FutureExt as _;
use millpond_proto::{ErrorKind, FileVersion};
use millpond_ufs::error::if_found;
use millpond_ufs::object_call::{ObjectCall, ObjectInfo};
use millpond_ufs::ufs::{ByteStream, RangeChooser};
use millpond_ufs::{Ufs, UfsError, UfsOp};
use moka::future::Cache;

use crate::old_versions::{self, OldVersion};
use crate::reader::hides_absence;

/// Most bytes for the outcomes of searches for old versions. One takes about 400.
const SEARCHES_CAPACITY: u64 = 16 << 20;

/// Bytes that an outcome takes beside its path.
const ENTRY_OVERHEAD: usize = 350;

/// The range that was chosen for a read, and its bytes.
type ChosenRead = Option<(Range<u64>, ByteStream)>;

/// Reads files by their ETags.
#[derive(Debug)]
pub(super) struct FileReader {
    store: Arc<dyn Ufs>,
    /// By the path and the ETag of each file that a read has found changed.
    searches: Cache<(String, FileVersion), OldVersion>,
}

impl FileReader {
    pub(super) fn new(store: Arc<dyn Ufs>) -> Self {
        let searches = Cache::builder()
            .max_capacity(SEARCHES_CAPACITY)
            .weigher(|(path, _): &(String, _), _| (path.len() + ENTRY_OVERHEAD) as u32)
            .build();
        Self { store, searches }
    }

    /// Reads the range that `choose` returns of the file with the ETag `version`. A read of its
    /// last bytes fails unless the object has the `doubtful_size` that its row gives.
    ///
    /// # Errors
    /// `Stale` if the bucket has lost that version; `Corrupt` for another size.
    pub(super) async fn read(
        &self,
        path: &str,
        version: &FileVersion,
        doubtful_size: Option<u64>,
        choose: RangeChooser<'_>,
    ) -> Result<ChosenRead, UfsError> {
        let key = (path.to_owned(), version.clone());
        let (old, choose) = match self.searches.get(&key).await {
            Some(kept @ OldVersion::Kept(..)) => (kept, choose),
            // A lost version may have been put back.
            _ => {
                let chosen = OnceLock::new();
                let remember = Box::new(|| chosen.get_or_init(choose).clone());
                let latest = self.read_latest(path, version, doubtful_size, remember);
                let error = match latest.await {
                    Ok(read) => return Ok(read),
                    Err(error) => error,
                };
                if !is_changed(&error) && !hides_absence(&*self.store, path, &error).await {
                    return Err(error);
                }
                let search = Box::pin(old_versions::find(&*self.store, path, version));
                let old = Box::pin(self.searches.try_get_with(key.clone(), search)).await;
                let range = chosen.into_inner().flatten();
                let again: RangeChooser<'_> = Box::new(|| range);
                (old.map_err(Arc::unwrap_or_clone)?, again)
            }
        };
        let OldVersion::Kept(id, size) = old else {
            if matches!(old, OldVersion::Hidden) {
                // The permission may be given at any time.
                self.searches.invalidate(&key).await;
            }
            return Err(self.lost(path, &old));
        };
        self.check_size(path, doubtful_size, size)?;
        match self.store.read_chosen(path, &id, choose).await {
            Err(error) if is_changed(&error) => {
                self.searches.invalidate(&key).await;
                Err(self.lost(path, &OldVersion::Lost))
            }
            read => read,
        }
    }

    /// Does the same for a file that is still the latest at its path.
    async fn read_latest(
        &self,
        path: &str,
        version: &FileVersion,
        doubtful_size: Option<u64>,
        choose: RangeChooser<'_>,
    ) -> Result<ChosenRead, UfsError> {
        let Some(expected) = doubtful_size else {
            return self.store.read_chosen(path, version, choose).await;
        };
        let description = self.store.describe_next_read(path);
        let read = self.store.read_chosen(path, version, choose).await;
        let described = description.and_then(|it| it.arrived().now_or_never()?);
        let needs_size = match &read {
            Ok(chosen) => chosen.as_ref().is_some_and(|it| it.0.end == expected),
            // The range may lie beyond the object.
            Err(error) => error.kind() == ErrorKind::Invalid,
        };
        let metadata = match described {
            Some(described) => Some(described.metadata),
            None if needs_size => {
                let call = ObjectCall::Describe(None);
                let answer = if_found(self.store.object_call(path, &call).await)?;
                let info = answer.map(ObjectInfo::try_from).transpose()?;
                info.map(|info| info.metadata)
            }
            None => return read,
        };
        let metadata = metadata.filter(|it| it.version.as_ref() == Some(version));
        let metadata = metadata.ok_or_else(|| self.lost(path, &OldVersion::Lost))?;
        self.check_size(path, doubtful_size, metadata.size)?;
        read
    }

    fn check_size(&self, path: &str, expected: Option<u64>, size: u64) -> Result<(), UfsError> {
        let Some(expected) = expected.filter(|expected| *expected != size) else {
            return Ok(());
        };
        let cause = format!("the object has {size} bytes, but the snapshot gives it {expected}");
        let uri = self.store.object_uri(path);
        Err(UfsError::new(ErrorKind::Corrupt, UfsOp::Read, uri, cause)
            .with_hint("correct its size in the list, and create the snapshot again"))
    }

    /// Returns the error of a file for which the search has had this `outcome`.
    fn lost(&self, path: &str, outcome: &OldVersion) -> UfsError {
        let cause = "the object was replaced or deleted after the snapshot was made";
        let hint = outcome.reason_of_loss();
        let uri = self.store.object_uri(path);
        UfsError::new(ErrorKind::Stale, UfsOp::Read, uri, cause).with_hint(hint)
    }
}

/// Reports whether a read has failed because its object was replaced or deleted.
pub(crate) fn is_changed(error: &UfsError) -> bool {
    matches!(error.kind(), ErrorKind::Stale | ErrorKind::NotFound)
}
