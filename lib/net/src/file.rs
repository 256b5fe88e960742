//! Small files with secrets, readable by their owner alone.

use std::fs;
use std::io::{self, Write};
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
    let mut aside = tempfile::NamedTempFile::new_in(dir)?;
    aside.write_all(content)?;
    aside.as_file().sync_all()?;
    aside.persist(path)?;
    // The new name is part of the directory, which has to be synced too.
    fs::File::open(dir)?.sync_all()
}
