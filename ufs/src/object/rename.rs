//! Renames of objects: a copy, then a removal.

use millpond_proto::{ErrorKind, Refusal};

use super::{HeadResult, ObjectMeta, ObjectTree};
use crate::error::{UfsError, UfsOp};
use crate::ufs::ignore_replaced;
use crate::write::{Condition, RenameMode};

impl ObjectTree {
    /// Renames a file. Directories cannot be renamed.
    pub(super) async fn rename(
        &self,
        from: &str,
        to: &str,
        mode: RenameMode,
    ) -> Result<(), UfsError> {
        let op = UfsOp::Rename;
        let old = self.writable_key(op, from).await?;
        let new = self.writable_key(op, to).await?;
        let unsupported = |cause| Err(self.error(ErrorKind::Unsupported, op, from, cause));
        if mode == RenameMode::Exchange {
            return unsupported("an object store cannot exchange two files in one step");
        }
        let (old_below, new_below) = (format!("{old}/"), format!("{new}/"));
        let (source, target) = futures::try_join!(
            self.look_up(&old, &old_below),
            self.look_up(&new, &new_below)
        )?;
        let object = match source {
            (_, true) => {
                return unsupported("an object store cannot rename a directory in one step");
            }
            (Some(object), false) => object,
            (None, false) => return Err(self.not_found(op, from)),
        };
        let is_new = matches!(target, (None, false));
        let condition = match (mode, target) {
            (RenameMode::NoReplace, (None, false)) => Condition::Absent,
            (RenameMode::NoReplace, _) => {
                return Err(self.refused(
                    Refusal::Exists,
                    op,
                    to,
                    "a file or directory of the new name exists",
                ));
            }
            (_, (_, true)) => {
                let cause = "the new name is that of a directory";
                return Err(self.refused(Refusal::IsADirectory, op, to, cause));
            }
            (_, (_, false)) => Condition::Any,
        };
        if old == new {
            return Ok(());
        }
        let copy = self
            .writer()
            .copy(op, &object, &new, None, &condition)
            .await?;
        let removed = ignore_replaced(self.remove(from, object.version.as_ref()).await);
        // A leased or immutable object can be copied but not removed.
        if is_new && removed.as_ref().is_err_and(|e| e.refusal().is_some()) {
            self.remove_copy(&copy).await;
        }
        removed
    }

    /// Removes `copy` after the store has refused to remove the original, so that a failed rename
    /// leaves one name. A file that has replaced the copy stays.
    async fn remove_copy(&self, copy: &ObjectMeta) {
        let there = match self.backend.head(&copy.key).await {
            Ok(HeadResult::Object(there)) if there.version == copy.version => there,
            _ => return,
        };
        if let Err(error) = self.writer().delete(UfsOp::Rename, &there.key).await {
            tracing::warn!(%error, "a failed rename left a copy of the file, which could not be removed");
        }
    }
}
