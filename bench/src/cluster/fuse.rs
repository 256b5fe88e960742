//! FUSE support of this machine, and the mounts that exist.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::{Command, Stdio};

use millpond_fuse::preflight;
use nix::mount::{MntFlags, umount2};

/// Reports whether the running test can mount. If not, prints that it is skipped.
pub fn fuse_or_skip() -> bool {
    millpond_s3_fixture::mount_or_skip(preflight::check_right())
}

/// Reports whether something is mounted at `dir`. Works for a mount that does not respond, too.
pub fn is_mounted(dir: &Path) -> bool {
    let Ok(mounts) = std::fs::read("/proc/self/mountinfo") else {
        return false;
    };
    mounts
        .split(|byte| *byte == b'\n')
        .filter_map(|line| line.split(|byte| *byte == b' ').nth(4))
        // A look at the directory itself would hang if its file system does not respond.
        .any(|at| unescape(at) == dir.as_os_str().as_bytes())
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

/// Decodes the octal escapes of mountinfo, such as `\040` for a space.
fn unescape(field: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(field.len());
    let mut at = 0;
    while at < field.len() {
        let escape = (field[at] == b'\\')
            .then(|| field.get(at + 1..at + 4))
            .flatten()
            .and_then(|digits| std::str::from_utf8(digits).ok())
            .and_then(|digits| u8::from_str_radix(digits, 8).ok());
        match escape {
            Some(byte) => {
                out.push(byte);
                at += 4;
            }
            None => {
                out.push(field[at]);
                at += 1;
            }
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_points_are_recognised() {
        assert!(is_mounted(Path::new("/proc")));
        assert!(!is_mounted(Path::new("/proc/self")));
        assert_eq!(unescape(br"/a\040b\134c"), b"/a b\\c");
    }
}
