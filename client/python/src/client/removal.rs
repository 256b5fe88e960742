//! Removes whole trees.

use millpond_client::HiddenData;
use millpond_proto::ErrorKind;
use parking_lot::Mutex;

use crate::error::{AtUrl as _, Failure};
use crate::location::Location;

/// Files that are removed at a time.
const PARALLEL_REMOVALS: usize = 32;

/// Removes a file, or a directory with everything below it. Returns the first failure, after all other entries were tried.
pub(super) async fn remove_tree(at: Location) -> Result<(), Failure> {
    if !at.client.stat(&at.path).await.at(&at.url)?.is_dir() {
        return at.client.unlink(&at.path).await.at(&at.url);
    }
    let first_error = Mutex::new(None);
    let removed =
        at.client
            .remove_all(&at.path, PARALLEL_REMOVALS, HiddenData::Remove, |removal| {
                if let Err(error) = removal.result
                    && error.kind() != ErrorKind::NotFound
                {
                    first_error.lock().get_or_insert(error);
                }
            });
    removed.await.at(&at.url)?;
    first_error.into_inner().map_or(Ok(()), Err).at(&at.url)
}
