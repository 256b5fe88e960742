//! Owners in a user namespace that has one user, such as that of `millpond run`.
//!
//! The kernel refuses every change of a file whose user or group the namespace lacks, whatever its
//! mode allows. So such a file is shown as the user's own.

use fuser::FileAttr;

/// The one user and group of this process's namespace.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OnlyUser {
    uid: u32,
    gid: u32,
}

impl OnlyUser {
    /// Returns `None` if the namespace has several users or groups.
    pub(crate) fn of_namespace() -> Option<Self> {
        let only_id = |path| {
            let map = std::fs::read_to_string(path).ok()?;
            match Vec::from_iter(map.split_whitespace())[..] {
                [inside, _outside, "1"] => inside.parse().ok(),
                _ => None,
            }
        };
        Some(Self {
            uid: only_id("/proc/self/uid_map")?,
            gid: only_id("/proc/self/gid_map")?,
        })
    }

    /// Makes the user the owner. Of another user's file she gets the rights of its group and of
    /// others, because the namespace hides which groups she is in.
    pub(crate) const fn apply(self, attr: &mut FileAttr) {
        if attr.uid != self.uid {
            let rights = (attr.perm >> 3 | attr.perm) & 0o7;
            attr.perm = attr.perm & !0o700 | rights << 6;
        }
        (attr.uid, attr.gid) = (self.uid, self.gid);
    }
}
