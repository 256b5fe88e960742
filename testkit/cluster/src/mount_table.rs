//! The mounts that exist on this machine.

use std::path::Path;
use std::process::{Command, Stdio};

use millpond_proto::mountinfo;
use nix::mount::{MntFlags, umount2};

/// Reports whether something is mounted at `dir`. Works for a mount that does not respond, too.
pub fn is_mounted(dir: &Path) -> bool {
    let Ok(mounts) = std::fs::read("/proc/self/mountinfo") else {
        return false;
    };
    // A look at the directory itself would hang if its file system does not respond.
    mountinfo::parse(&mounts).any(|mount| mount.mount_point == dir)
}

/// Detaches everything that is mounted at `dir`.
pub fn unmount_lazily(dir: &Path) {
    // Several mounts can lie on top of each other.
    for _ in 0..4 {
        if !is_mounted(dir) {
            return;
        }
        if umount2(dir, MntFlags::MNT_DETACH).is_err() {
            // Users without the right to call umount2(2) may detach their own FUSE mounts this way.
            let _ = Command::new("fusermount3")
                .args(["-u", "-z"])
                .arg(dir)
                .stderr(Stdio::null())
                .status();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_points_are_recognised() {
        assert!(is_mounted(Path::new("/proc")));
        assert!(!is_mounted(Path::new("/proc/self")));
    }
}
