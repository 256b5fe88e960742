//! Listens on a Unix socket that an earlier process may have left.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::os::unix::net::UnixStream;
use std::path::Path;

use tokio::net::UnixListener;

use crate::error::{cannot, in_use};

/// Listens at `path` with the permission bits `mode`. Replaces a socket on which nobody listens, and no other file.
pub(crate) fn listen(path: &Path, mode: u32) -> anyhow::Result<UnixListener> {
    let is_socket = fs::symlink_metadata(path).is_ok_and(|found| found.file_type().is_socket());
    if is_socket && UnixStream::connect(path).is_ok() {
        return Err(in_use(path));
    }
    let bind = || -> io::Result<UnixListener> {
        if is_socket {
            fs::remove_file(path)?;
        } else if let Some(parent) = path.parent() {
            fs::create_dir_all(parent)?;
        }
        let listener = UnixListener::bind(path)?;
        fs::set_permissions(path, Permissions::from_mode(mode))?;
        Ok(listener)
    };
    bind().map_err(cannot("listen on", path))
}
