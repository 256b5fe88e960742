//! Small files with secrets, readable by their owner alone.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use crate::NetError;

/// Reads a text file; `None` if it does not exist.
pub(crate) fn read(path: &Path) -> Result<Option<String>, NetError> {
    match millpond_proto::text::read(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(NetError::File {
            doing: "read",
            path: path.to_owned(),
            source,
        }),
    }
}

/// Replaces a file atomically and syncs it to disk, with mode 0600. Creates its directory if needed.
pub(crate) fn write(path: &Path, content: &[u8]) -> Result<(), NetError> {
    let failed = |source| NetError::File {
        doing: "write",
        path: path.to_owned(),
        source,
    };
    replace(path, content).map_err(failed)
}

/// Does the work of [`write`] with plain errors.
fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let dir = match path.parent() {
        Some(dir) if !dir.as_os_str().is_empty() => dir,
        _ => Path::new("."),
    };
    fs::create_dir_all(dir)?;
    let name = path
        .file_name()
        .ok_or_else(|| io::Error::from(io::ErrorKind::InvalidInput))?;
    // Written beside its place and renamed, so that a crash leaves the old file or the new one.
    let mut aside = name.to_owned();
    aside.push(format!(".{:016x}.tmp", rand::random::<u64>()));
    let aside = dir.join(aside);
    let written = fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&aside)
        .and_then(|mut file| {
            file.write_all(content)?;
            file.sync_all()
        })
        .and_then(|()| fs::rename(&aside, path))
        // The new name is part of the directory, which has to be synced too.
        .and_then(|()| fs::File::open(dir)?.sync_all());
    if written.is_err() {
        // An error here would hide the one that matters.
        let _ = fs::remove_file(&aside);
    }
    written
}
