//! Memory use of a process.

use anyhow::{Context, Result};

/// Returns the peak resident memory of the process `pid` so far, in bytes (`VmHWM`).
///
/// # Errors
/// If there is no such process.
pub fn peak_rss(pid: u32) -> Result<u64> {
    status_field(pid, "VmHWM:")
}

/// Returns the current resident memory of the process `pid`, in bytes (`VmRSS`).
///
/// # Errors
/// If there is no such process.
pub fn rss(pid: u32) -> Result<u64> {
    status_field(pid, "VmRSS:")
}

/// Returns the part of [`rss`] that is mapped from files, which is mostly the program (`RssFile`).
///
/// # Errors
/// If there is no such process.
pub fn resident_code(pid: u32) -> Result<u64> {
    status_field(pid, "RssFile:")
}

/// Returns the bytes that the line `field` of `/proc/PID/status` states.
fn status_field(pid: u32, field: &str) -> Result<u64> {
    let path = format!("/proc/{pid}/status");
    let text = std::fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
    let line = text.lines().find_map(|line| line.strip_prefix(field));
    let kib: u64 = line
        .and_then(|line| line.trim().strip_suffix(" kB"))
        .with_context(|| format!("{path} has no {field}"))?
        .parse()?;
    Ok(kib * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_peak_is_at_least_the_present() {
        let pid = std::process::id();
        let now = rss(pid).unwrap();
        assert!(now > 1 << 20);
        assert!(peak_rss(pid).unwrap() + (16 << 20) >= now);
        assert!(rss(u32::MAX).is_err());
    }
}
