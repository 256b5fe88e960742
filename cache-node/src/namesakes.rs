//! Finds the path of an object in another cluster mount. Snapshots share their objects with each
//! other, and with the live mount of their bucket.

use millpond_proto::Mount;
use millpond_proto::store_kind::snapshot_source;

use crate::ufs_table::is_snapshot;

/// Returns the path below `other` that names the same object as `below` in `own`, if one of the two
/// is a snapshot. It may have another version there, or none.
pub(crate) fn namesake(own: &Mount, below: &str, other: &Mount) -> Option<String> {
    if own.id == other.id || !(is_snapshot(own) || is_snapshot(other)) {
        return None;
    }
    let object = format!("{}/{below}", prefix_of(own));
    let below = object.strip_prefix(prefix_of(other))?.strip_prefix('/')?;
    Some(below.to_owned())
}

/// Returns the URI below which the objects of `mount` lie.
fn prefix_of(mount: &Mount) -> &str {
    let source = snapshot_source(&mount.ufs).unwrap_or(&mount.ufs);
    source.trim_end_matches('/')
}
