//! Keeps the last cluster view and the coordinators' addresses in a JSON file.

use std::path::Path;

use millpond_proto::ClusterView;
use serde_json::Value;

use crate::{NetError, file};

/// The JSON key of the coordinators' addresses, beside the fields of the view.
// Part of the same object as the view, so that releases without it can still read the file.
const COORDINATORS: &str = "coordinators";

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

/// Replaces the file `path`. It is readable by its owner alone, because mount options may contain secrets.
pub(super) fn save(
    path: &Path,
    view: &ClusterView,
    coordinators: &[String],
) -> Result<(), NetError> {
    let mut kept = serde_json::to_value(view).map_err(|error| NetError::damaged(path, error))?;
    kept[COORDINATORS] = coordinators.into();
    file::write(
        path,
        &serde_json::to_vec_pretty(&kept).map_err(|error| NetError::damaged(path, error))?,
    )
}
