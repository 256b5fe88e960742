//! Copies the driver's program to where the mounter can run it.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

/// Copies `program` into `dir` and returns the copy's path, which depends on its content. Removes other copies unless
/// they are `in_use`.
pub(super) fn install(program: &Path, dir: &Path, in_use: &[PathBuf]) -> io::Result<PathBuf> {
    let mut hasher = blake3::Hasher::new();
    hasher.update_reader(File::open(program)?)?;
    // A directory for each, so that `ps` shows the usual name.
    let copy = dir.join(&hasher.finalize().to_hex()[..16]).join("millpond");
    let home = copy.parent().unwrap_or(dir);
    fs::create_dir_all(home)?;
    if !copy.exists() {
        let next = copy.with_extension("next");
        fs::copy(program, &next)?;
        File::open(&next)?.sync_data()?;
        fs::rename(&next, &copy)?;
    }
    for entry in fs::read_dir(dir)? {
        let other = entry?.path();
        if other != home && !in_use.iter().any(|path| path.starts_with(&other)) {
            fs::remove_dir_all(other)?;
        }
    }
    Ok(copy)
}
