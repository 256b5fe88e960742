//! Calls of the file system that several packages make in the same way.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{
    DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _,
};
use std::path::Path;

use rustix::buffer::spare_capacity;
use rustix::io::{Errno, pread};

/// Creates `dir` and the directories above it if they are missing, accessible to this user only.
///
/// # Errors
/// If a directory cannot be created.
pub fn make_private_dir(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

/// Creates or empties the file at `path` for writing. A new one is accessible to this user only.
///
/// # Errors
/// As [`File::create`].
pub fn create_private(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.write(true).create(true).truncate(true);
    options.mode(0o600).open(path)
}

/// Replaces the file at `path` by a private one that `write` fills. A crash or a power failure leaves
/// the old file or the new one. Only one process may write `path` at a time.
///
/// # Errors
/// If the file cannot be written.
pub fn replace_private(path: &Path, write: impl FnOnce(&File) -> io::Result<()>) -> io::Result<()> {
    // A fixed name, so that crashes leave at most one such file.
    let aside = path.with_added_extension("new");
    let file = create_private(&aside)?;
    write(&file)?;
    file.sync_all()?;
    fs::rename(aside, path)
}

/// Takes all permissions for the file or directory at `path` from other users than its owner.
///
/// # Errors
/// If it is missing, or they have some and its mode cannot be changed.
pub fn make_private(path: &Path) -> io::Result<()> {
    match fs::metadata(path)?.mode() & 0o7777 {
        mode if mode & !0o077 == mode => Ok(()),
        mode => fs::set_permissions(path, Permissions::from_mode(mode & !0o077)),
    }
}

/// Reads `len` bytes at `offset`, or fewer at the end of the file. Blocks the thread.
///
/// # Errors
/// If the file cannot be read.
pub fn read_up_to(file: impl AsFd, offset: u64, len: usize) -> io::Result<Vec<u8>> {
    // Not zeroed first: blocks are large, and each byte is about to be overwritten.
    let mut buffer = Vec::with_capacity(len);
    while buffer.len() < len {
        let at = offset + buffer.len() as u64;
        match pread(&file, spare_capacity(&mut buffer), at) {
            Ok(0) => break,
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    // The allocator may provide more capacity than requested, and `pread` fills all of it.
    buffer.truncate(len);
    Ok(buffer)
}
