//! Clears set-user-ID and set-group-ID bits when a user without the right to keep them changes a
//! file.
//!
//! With `FUSE_HANDLE_KILLPRIV_V2` this mount takes that over from the kernel, which then need not
//! request the attribute `security.capability` before each write. For writes, truncations and
//! changes of the owner the kernel reports that the caller lacks `CAP_FSETID`; for `fallocate` it
//! reports nothing.
//!
//! File capabilities need no handling: stores keep none with a written file, and mounts show none.

use millpond_client::{AttributeChange, ClientError, Draft};

use super::MountState;
use crate::inode::Event;

/// Returns `mode` without the bits that must be cleared, or `None` if it has none of them. A
/// set-group-ID bit without execute permission for the group gives no rights and stays.
pub(super) const fn remaining(mode: u32) -> Option<u32> {
    let mut left = mode & !libc::S_ISUID;
    if mode & libc::S_IXGRP != 0 {
        left &= !libc::S_ISGID;
    }
    if left == mode { None } else { Some(left) }
}

/// Clears the bits of the file `ino`, which was just changed, and has the kernel drop its cached
/// mode.
pub(super) async fn clear(mount: &MountState, ino: u64, draft: &Draft) -> Result<(), ClientError> {
    if draft.mode().and_then(remaining).is_none() {
        return Ok(());
    }
    clear_unannounced(mount, draft).await?;
    // After a write the kernel refreshes size and times by itself, but not the mode.
    mount.kernel.report(ino, Event::AttributesChanged);
    Ok(())
}

/// Clears the bits, for a request whose reply contains the attributes anyway.
pub(super) async fn clear_unannounced(
    mount: &MountState,
    draft: &Draft,
) -> Result<(), ClientError> {
    let Some(mode) = draft.mode().and_then(remaining) else {
        return Ok(());
    };
    let change = AttributeChange {
        mode: Some(mode),
        ..AttributeChange::default()
    };
    if draft.attributes_changed(&change) {
        return Ok(());
    }
    // The draft has no changes to upload, so the store must get the new mode separately.
    if let Some(file) = draft.file() {
        let changed = file.set_attributes(&change).await?;
        draft.note_attributes(&changed);
    } else if let Some(path) = draft.path() {
        mount.fs.set_attributes(&path, &change).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bits_that_give_rights_are_cleared() {
        assert_eq!(remaining(0o0755), None);
        assert_eq!(remaining(0o4755), Some(0o0755));
        assert_eq!(remaining(0o2755), Some(0o0755));
        assert_eq!(remaining(0o2745), None, "mandatory locking");
        assert_eq!(remaining(0o6745), Some(0o2745));
        assert_eq!(remaining(0o7777), Some(0o1777));
    }
}
