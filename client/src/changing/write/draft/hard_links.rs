//! Keeps the hard links of a local file together while it is written.
//!
//! An upload replaces the file under one name, so that readers never see half of it. Its other names
//! keep the old file until they are linked again. A name that holds any other file by then has been
//! replaced by somebody else, and is left alone. A file whose names are not all known cannot be
//! opened for writing.

use futures::future::BoxFuture;
use millpond_proto::{ErrorKind, FileVersion};

use crate::error::ClientError;

use super::{Draft, DraftState};

/// Returns the inode number of a file in a local directory.
pub(crate) const fn local_inode(version: &FileVersion) -> Option<u64> {
    match version {
        FileVersion::Local { ino, .. } => Some(*ino),
        _ => None,
    }
}

impl DraftState {
    /// Records that an upload has replaced the base version, which may live on under other names.
    pub(super) fn note_base_replaced(&mut self) {
        let linked = (self.base.as_ref()).filter(|base| base.attr().nlink != Some(1));
        let inode = linked.and_then(|base| local_inode(&base.source().version));
        self.replaced_inodes.extend(inode);
    }
}

impl Draft {
    /// Reports whether an upload has left other names with the old content.
    #[doc(hidden)]
    pub fn has_outdated_links(&self) -> bool {
        !self.state().replaced_inodes.is_empty()
    }

    /// Reports whether an upload of this draft replaces, or has just replaced, the local file `inode`.
    #[doc(hidden)]
    pub fn replaces_inode(&self, inode: u64) -> bool {
        let state = self.state();
        let base = (state.base.as_ref()).filter(|_| state.content.is_changed());
        state.replaced_inodes.contains(&inode)
            || base.is_some_and(|base| local_inode(&base.source().version) == Some(inode))
    }

    /// Reports whether the unchanged file has more names in a local directory than the `known` ones.
    #[doc(hidden)]
    pub fn has_unknown_links(&self, known: usize) -> bool {
        let attr = self.attr();
        attr.version.as_ref().and_then(local_inode).is_some()
            && attr.nlink.is_some_and(|names| names as usize > known)
    }

    /// Links those of the paths `others` to the uploaded file that hold a version which this draft
    /// has replaced. Adds the paths to `lost` that are no names of the file afterwards.
    ///
    /// # Errors
    /// The first error by which a name has kept the old content.
    #[doc(hidden)]
    pub fn renew_links<'a>(
        &'a self,
        others: Vec<String>,
        lost: &'a mut Vec<String>,
    ) -> BoxFuture<'a, Result<(), ClientError>> {
        Box::pin(async move {
            let replaced = self.state().replaced_inodes.clone();
            let mut outcome = Ok(());
            for other in others {
                let Some(path) = self.path() else { break };
                let linked = self.service.link_over(&path, &other, Some(&replaced)).await;
                match linked {
                    Ok(true) => {}
                    Ok(false) => lost.push(other),
                    // Somebody has removed one of the two names meanwhile.
                    Err(error) if error.kind() == ErrorKind::NotFound => lost.push(other),
                    Err(error) => {
                        tracing::warn!(
                            path = other,
                            written = path,
                            error = &error as &dyn std::error::Error,
                            "a hard link keeps the old content: it could not be linked to the uploaded file"
                        );
                        lost.push(other);
                        outcome = outcome.and(Err(error));
                    }
                }
            }
            (self.state().replaced_inodes).retain(|inode| !replaced.contains(inode));
            self.note_links(outcome.is_ok());
            outcome
        })
    }

    /// Uploads the draft, and lets it go on at `link`, which is another name of its file.
    ///
    /// # Errors
    /// The errors of [`flush`](Self::flush).
    #[doc(hidden)]
    pub fn move_to_link<'a>(&'a self, link: &'a str) -> BoxFuture<'a, Result<(), ClientError>> {
        Box::pin(async move {
            let Some(path) = self.path() else {
                return Ok(());
            };
            let held = self.service.lock_drafts(&path).await?;
            self.service.drafts.move_paths(&path, link);
            held.rebase_and_unlock().await;
            Ok(())
        })
    }

    /// Lets the draft go on over the version that its file has got by a change of another name.
    #[doc(hidden)]
    pub fn follow_link_change(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let _lock = self.lock().await;
            self.rebase_at_path().await;
        })
    }
}
