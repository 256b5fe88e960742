//! The locks that the kernel keeps for a mount, which hears nothing of them. `/proc` shows them
//! (proc_pid_fdinfo(5), proc_locks(5)).

use std::{fs, io};

/// An exclusive lock.
#[derive(Debug, PartialEq, Eq)]
struct KernelLock {
    /// The process that took it; -1 for `F_OFD_SETLK`.
    taker: i64,
    ino: u64,
}

/// Returns the inodes of `device` on which one of `processes` holds an exclusive lock. Blocks while
/// one of them is in `exec`.
pub(crate) fn locked_inodes(processes: &[u32], device: (u32, u32)) -> Vec<u64> {
    let mut locks = Vec::new();
    let mut is_hidden = false;
    for process in processes {
        match locks_of_descriptors(*process, device) {
            Ok(found) => locks.extend(found),
            Err(error) => is_hidden |= error.kind() == io::ErrorKind::PermissionDenied,
        }
    }
    // Everybody may read this list. But that takes milliseconds, and the list names only the
    // process that took a lock, not those that have inherited it.
    if is_hidden {
        let all = fs::read_to_string("/proc/locks").unwrap_or_default();
        let all = all.lines().filter_map(|line| exclusive_lock(line, device));
        locks.extend(all.filter(|lock| processes.iter().any(|it| i64::from(*it) == lock.taker)));
    }
    locks.into_iter().map(|lock| lock.ino).collect()
}

/// Returns the exclusive locks that the descriptors of `process` have on files of `device`.
fn locks_of_descriptors(process: u32, device: (u32, u32)) -> io::Result<Vec<KernelLock>> {
    let mut locks = Vec::new();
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
        let lines = info.lines().filter_map(|line| line.strip_prefix("lock:"));
        locks.extend(lines.filter_map(|line| exclusive_lock(line, device)));
    }
    Ok(locks)
}

/// Returns the lock in `line`, if that is granted, exclusive, and on a file of `device`.
fn exclusive_lock(line: &str, device: (u32, u32)) -> Option<KernelLock> {
    let fields: Vec<_> = line.split_whitespace().collect();
    // A request that waits has an arrow as its second field.
    let [_, _, "ADVISORY", "WRITE", taker, file, ..] = fields[..] else {
        return None;
    };
    let (numbers, ino) = file.rsplit_once(':')?;
    let mut numbers = numbers
        .split(':')
        .map(|it| u32::from_str_radix(it, 16).ok());
    let found = (numbers.next()??, numbers.next()??);
    let lock = KernelLock {
        taker: taker.parse().ok()?,
        ino: ino.parse().ok()?,
    };
    (found == device).then_some(lock)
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
            let lock = taker.map(|taker| KernelLock { taker, ino: 5 });
            assert_eq!(exclusive_lock(line, (0, 47)), lock, "{line}");
        }
    }
}
