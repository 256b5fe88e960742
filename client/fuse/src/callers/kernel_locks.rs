//! The locks that the kernel keeps for a mount, which hears nothing of them. `/proc` shows them
//! (proc_pid_fdinfo(5), proc_locks(5)).

use std::{fs, io};

/// Reports whether one of `processes` holds an exclusive lock on a file of `device`. Blocks while
/// one of them is in `exec`.
pub(crate) fn holds_exclusive(processes: &[u32], device: (u32, u32)) -> bool {
    let mut is_hidden = false;
    for process in processes {
        match descriptors_hold(*process, device) {
            Ok(true) => return true,
            Ok(false) => {}
            Err(error) => is_hidden |= error.kind() == io::ErrorKind::PermissionDenied,
        }
    }
    // Everybody may read this list. But that takes milliseconds, and the list names only the
    // process that took a lock, not those that have inherited it.
    is_hidden && {
        let all = fs::read_to_string("/proc/locks").unwrap_or_default();
        let mut takers = all.lines().filter_map(|line| exclusive_taker(line, device));
        takers.any(|taker| processes.iter().any(|it| i64::from(*it) == taker))
    }
}

/// Reports whether a descriptor of `process` has an exclusive lock on a file of `device`.
fn descriptors_hold(process: u32, device: (u32, u32)) -> io::Result<bool> {
    for entry in fs::read_dir(format!("/proc/{process}/fd"))? {
        let entry = entry?;
        match fs::read_link(entry.path()) {
            Ok(target) if target.is_absolute() => {}
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Err(error),
            // A socket or a pipe, or it has just been closed.
            _ => continue,
        }
        let info = format!("/proc/{process}/fdinfo/{}", entry.file_name().display());
        let info = fs::read_to_string(info).unwrap_or_default();
        let mut locks = info.lines().filter_map(|line| line.strip_prefix("lock:"));
        if locks.any(|line| exclusive_taker(line, device).is_some()) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the process that took the lock in `line`, if that is granted, exclusive, and on a file
/// of `device`. It is -1 for `F_OFD_SETLK`.
fn exclusive_taker(line: &str, device: (u32, u32)) -> Option<i64> {
    let fields: Vec<_> = line.split_whitespace().collect();
    // A request that waits has an arrow as its second field.
    let [_, _, "ADVISORY", "WRITE", taker, file, ..] = fields[..] else {
        return None;
    };
    let mut numbers = file.split(':').map(|it| u32::from_str_radix(it, 16).ok());
    let found = (numbers.next()??, numbers.next()??);
    taker.parse().ok().filter(|_| found == device)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_granted_exclusive_locks_on_the_device_count() {
        for (line, taker) in [
            ("\t1: FLOCK  ADVISORY  WRITE 71 00:2f:5 0 EOF", Some(71)),
            ("2: POSIX  ADVISORY  WRITE 72 00:2f:5 10 19", Some(72)),
            ("3: OFDLCK ADVISORY  WRITE -1 00:2f:5 0 EOF", Some(-1)),
            ("3: -> FLOCK  ADVISORY  WRITE 73 00:2f:5 0 EOF", None),
            ("4: FLOCK  ADVISORY  READ 74 00:2f:5 0 EOF", None),
            ("5: FLOCK  ADVISORY  WRITE 75 00:47:5 0 EOF", None),
            ("6: LEASE  ACTIVE    WRITE 76 00:2f:5 0 EOF", None),
        ] {
            assert_eq!(exclusive_taker(line, (0, 47)), taker, "{line}");
        }
    }
}
