//! Keeps the last cluster view and the coordinators' addresses in a JSON file.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use millpond_proto::ClusterView;
use serde_json::Value;
use tokio::sync::watch;
use tracing::warn;

use crate::{NetError, file};

/// The JSON key of the coordinators' addresses, beside the fields of the view.
// Part of the same object as the view, which is the whole content of older files.
const COORDINATORS: &str = "coordinators";

/// The content of the file.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct SavedView {
    pub(super) view: Arc<ClusterView>,
    pub(super) coordinators: Vec<String>,
}

/// Reads the view in the file `path`; `None` if there is no file.
pub(super) fn load(path: &Path) -> Result<Option<ClusterView>, NetError> {
    let Some(text) = file::read(path)? else {
        return Ok(None);
    };
    match serde_json::from_str(&text) {
        Ok(view) => Ok(Some(view)),
        Err(error) => Err(NetError::damaged(path, error)),
    }
}

/// Reads the coordinators' addresses in the file `path`; empty if it has none.
pub(super) fn coordinators(path: &Path) -> Result<Vec<String>, NetError> {
    let Some(text) = file::read(path)? else {
        return Ok(Vec::new());
    };
    let kept: Value =
        serde_json::from_str(&text).map_err(|error| NetError::damaged(path, error))?;
    let addrs = kept[COORDINATORS].as_array().into_iter().flatten();
    Ok(addrs.filter_map(Value::as_str).map(str::to_owned).collect())
}

/// Writes each of `views` to the file `path`, unless it is there already. Of those that arrive
/// during a write, only the last is written. Ends when the sender is gone and its last view saved.
pub(super) async fn save_each(path: PathBuf, mut views: watch::Receiver<Option<SavedView>>) {
    let mut on_disk = None;
    while views.changed().await.is_ok() {
        let newest = views.borrow_and_update().clone();
        let Some(newest) = newest.filter(|newest| on_disk.as_ref() != Some(newest)) else {
            continue;
        };
        let path = path.clone();
        let write = move || save(&path, &newest.view, &newest.coordinators).map(|()| newest);
        match tokio::task::spawn_blocking(write).await {
            Ok(Ok(written)) => on_disk = Some(written),
            Ok(Err(error)) => warn!(
                error = &error as &dyn std::error::Error,
                "cannot save the cluster view"
            ),
            Err(_) => {}
        }
    }
}

/// Replaces the file `path`. It is readable by its owner alone, because mount options may contain secrets.
fn save(path: &Path, view: &ClusterView, coordinators: &[String]) -> Result<(), NetError> {
    let mut kept = serde_json::to_value(view).map_err(|error| NetError::damaged(path, error))?;
    kept[COORDINATORS] = coordinators.into();
    file::write(
        path,
        &serde_json::to_vec_pretty(&kept).map_err(|error| NetError::damaged(path, error))?,
    )
}
