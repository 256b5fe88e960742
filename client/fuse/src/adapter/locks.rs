//! The locks of `flock` and `fcntl`.
//!
//! Locks between hosts order writes. What was written to the file, or appended to others under its
//! lock, is sent before others can get that lock. Whoever gets one sees what earlier holders have
//! closed, synced or unlocked.
//!
//! | module | holds |
//! |---|---|
//! | `calls` | answers `setlk` and `getlk` |
//! | `closing` | ends locks when their file is closed |
//! | `kept_file` | the steps of locking and unlocking, and what each keeper does in them |
//! | `host` | settles conflicts between the programs of this mount |
//! | `volume` | keeps a copy of their locks in a volume's database, against other mounts |
//! | `coordinators` | asks the coordinators, which settle all conflicts |

mod calls;
mod closing;
mod coordinators;
mod host;
mod kept_file;
mod volume;

use std::sync::Arc;

use millpond_client::RecordId;

use super::{MountState, locked_appends};
use crate::locks::{Lease, SavedLocks};

pub(super) use calls::{LockRequest, getlk, setlk};
pub(super) use closing::{flush, note_close, release};

/// Continues the locks that an earlier process has `saved`, once its handles are open again.
pub(crate) fn resume_locks(mount: &Arc<MountState>, saved: Vec<(RecordId, SavedLocks)>) {
    let table = &mount.locks;
    for (id, locks) in saved {
        table.resume(id, &locks);
        let mut is_renewed = false;
        for fh in locks.handles() {
            let Some(open) = mount.files.get(fh) else {
                table.forget_handle(fh);
                continue;
            };
            let is_lost = table.is_lost(open.ino, fh);
            let lease = table.lease(open.ino).or_else(|| is_lost.then(Lease::ended));
            if let Some((lease, draft)) = lease.zip(open.draft()) {
                lease.limit(&draft);
            }
            if !is_lost && !std::mem::replace(&mut is_renewed, true) {
                volume::keep_renewing(mount, &open);
            }
        }
    }
    locked_appends::resume(mount);
}
