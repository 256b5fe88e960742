//! Requests on formatted volumes. The kernel's inodes are the volume's, so each call goes by inode,
//! or by a directory and a name.
//!
//! | module | holds |
//! |---|---|
//! | `attributes` | `getattr` and `setattr`, and what the kernel may cache |
//! | `lookup` | look-ups |
//! | `names` | making, removing and renaming entries |
//! | `open` | `open` and `create` |
//! | `stale_names` | names that the kernel trusts although another host has changed them |
//! | `versions` | moves open files to the versions that other hosts make |

mod attributes;
mod lookup;
mod names;
mod open;
mod stale_names;
mod versions;

use millpond_client::FileRef;

use super::MountState;

pub(super) use attributes::{
    entry_validity, get_attributes, location_report, refreshed_size, set_attributes,
};
pub(super) use lookup::{look_up_inode, lookup};
pub(super) use names::{link, make, remove, rename};
pub(super) use open::{create, open};
pub(crate) use versions::follow_open_files;
pub(super) use versions::{catch_up, catch_up_all};

/// Returns the path under which caches may know `name` in `dir`.
pub(super) fn child_path(dir: &FileRef, name: &str) -> String {
    format!("{}/{name}", dir.path().trim_end_matches('/'))
}

/// Reports whether other hosts announce their changes to this one.
fn is_in_cluster(mount: &MountState) -> bool {
    !mount.fs.config().coordinators.is_empty()
}
