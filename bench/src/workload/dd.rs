//! Reads by `dd`, as people try a mount.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};

/// The operands of plain reads.
pub(crate) const PLAIN: &[&str] = &["bs=1M"];

/// The operands of reads with `O_DIRECT`, as the fast model loaders make them.
pub(crate) const DIRECT: &[&str] = &["bs=8M", "iflag=direct"];

/// Runs `dd if=FILE of=/dev/null` with `operands` for all files at the same time, and returns their
/// bytes.
///
/// # Errors
/// If `dd` cannot be started or fails. The error contains its error output.
pub(crate) fn dd(files: &[PathBuf], operands: &[&str]) -> Result<u64> {
    let start = |path: &PathBuf| {
        let mut input = OsString::from("if=");
        input.push(path);
        let mut dd = Command::new("dd");
        dd.arg(input).arg("of=/dev/null").args(operands);
        dd.stderr(Stdio::piped()).spawn().context("cannot run dd")
    };
    let running = files.iter().map(start).collect::<Result<Vec<_>>>()?;
    let mut bytes = 0;
    for (child, path) in running.into_iter().zip(files) {
        let output = child.wait_with_output()?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "dd: {}", errors.trim());
        bytes += path.metadata()?.len();
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_has_the_error_output() {
        let dir = tempfile::tempdir().unwrap();
        let error = dd(&[dir.path().join("nothing")], PLAIN).unwrap_err();
        assert!(format!("{error:#}").contains("nothing"), "{error:#}");
    }
}
