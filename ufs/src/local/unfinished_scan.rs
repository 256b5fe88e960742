//! The search for files that were left unfinished.

use std::sync::Arc;

use futures::StreamExt;
use millpond_proto::path::join;
use rustix::fs::{AtFlags, Dir, FileType, OFlags};
use rustix::io::Errno;

use crate::error::{UfsError, UfsOp};
use crate::local::failure::failure;
use crate::local::name_in_dir::is_directory;
use crate::local::root::Root;
use crate::local::{inode, unfinished};
use crate::write::{UnfinishedStream, UnfinishedUpload};

/// Lists unfinished files in the directory `dir` and below, with a page for each directory. Files
/// that are still being written are among them; their time is that of the last write.
pub(super) fn list(root: Arc<Root>, dir: String) -> UnfinishedStream {
    let state = (root, vec![dir]);
    futures::stream::try_unfold(state, |(root, mut dirs)| async move {
        let Some(dir) = dirs.pop() else {
            return Ok(None);
        };
        let (page, below) = root.run(UfsOp::List, &dir, scan_dir).await?;
        dirs.extend(below);
        Ok(Some((page, (root, dirs))))
    })
    .boxed()
}

/// Returns the unfinished files in `dir`, and its subdirectories.
fn scan_dir(root: &Root, dir: &str) -> Result<(Vec<UnfinishedUpload>, Vec<String>), UfsError> {
    let fail = |errno| failure(errno, UfsOp::List, root.uri_of(dir));
    // A link may have replaced the directory since its parent was read. Following it would report
    // the uploads in its target under a second path.
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW;
    let fd = root.open_below(UfsOp::List, dir, flags)?;
    let (mut page, mut below) = (Vec::new(), Vec::new());
    for entry in Dir::read_from(&fd).map_err(fail)? {
        let entry = entry.map_err(fail)?;
        let Ok(name) = entry.file_name().to_str() else {
            continue;
        };
        if let Some((id, kept)) = unfinished::parse_reserved(name) {
            let stat = match rustix::fs::statat(&fd, name, AtFlags::SYMLINK_NOFOLLOW) {
                Ok(stat) => stat,
                Err(Errno::NOENT) => continue,
                Err(errno) => return Err(fail(errno)),
            };
            page.push(UnfinishedUpload {
                path: join(dir, kept),
                id: id.to_owned(),
                started: inode::metadata(&stat).and_then(|metadata| metadata.mtime),
            });
            continue;
        }
        let is_directory = match entry.file_type() {
            FileType::Directory => true,
            // Some file systems do not report types in directories.
            FileType::Unknown => rustix::fs::statat(&fd, name, AtFlags::SYMLINK_NOFOLLOW)
                .is_ok_and(|stat| is_directory(&stat)),
            _ => false,
        };
        if is_directory && name != "." && name != ".." {
            below.push(join(dir, name));
        }
    }
    Ok((page, below))
}
