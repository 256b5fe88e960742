//! Writes of encoded files, and the copies and renames of files that are bound to their names or paths.

use std::ops::Range;

use bytes::Bytes;
use millpond_proto::{ErrorKind, FileVersion, Refusal};

use super::binding::Binding;
use super::encoder::{ObjectEncoder, SLICE};
use super::upload::{EncodedUpload, spool_error};
use super::{EncodedUfs, etag};
use crate::error::{UfsError, UfsOp};
use crate::metadata::{EntryKind, Metadata};
use crate::move_file::FileMove;
use crate::object_call::{ObjectCall, ObjectInfo};
use crate::parts::{abort_on_error, equal_parts, send_parts};
use crate::ufs::{PathErrors, Ufs as _, read_to_bytes};
use crate::write::{Attributes, Condition, RemoveMode, RenameMode, Upload};

/// Slices of a file that are rewritten at a time.
const PARALLEL_SLICES: usize = 4;

impl EncodedUfs {
    /// Encodes `data`, and writes it as the file at `path` with one request.
    pub(super) async fn put_encoded(
        &self,
        path: &str,
        data: Bytes,
        attributes: &Attributes,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        let stored_path = self.stored_path(UfsOp::Put, path)?;
        let mut encoder = ObjectEncoder::begin(self.keys.as_deref(), self.compresses, path).await;
        for slice in data.chunks(SLICE) {
            let written = encoder.write(data.slice_ref(slice)).await;
            encoder = written.map_err(|error| spool_error(&self.object_uri(path), &error))?;
        }
        let size = data.len() as u64;
        // The writer's memory limit counts the file once.
        drop(data);
        let condition = etag::stored_condition(condition);
        let stored = self
            .inner
            .put(
                &stored_path,
                encoder.finish(),
                &self.stored_attributes(attributes),
                &condition,
            )
            .await?;
        Ok(etag::shown_metadata(stored, size))
    }

    /// Returns the size and version of the file at `from` if a copy to `to` has to rewrite it; `None`
    /// if the store can copy what is there.
    pub(super) async fn file_to_rewrite(
        &self,
        from: &str,
        to: &str,
    ) -> Result<Option<(u64, FileVersion)>, UfsError> {
        let binding = self.binding();
        if binding.associated_data(from) == binding.associated_data(to) {
            return Ok(None);
        }
        let metadata = self.stat(from).await?;
        if metadata.kind == EntryKind::Directory && binding == Binding::Path {
            let cause = "with bind_to=path, a directory is moved file by file";
            return Err(self.error(ErrorKind::Unsupported, UfsOp::Rename, from, cause));
        }
        Ok(metadata.version.map(|version| (metadata.size, version)))
    }

    /// Reads the file at `from`, and writes it to `to` with its attributes and headers.
    pub(super) async fn rewrite(
        &self,
        from: &str,
        (size, version): (u64, FileVersion),
        to: &str,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        let mut attributes = self.attributes(from, None).await?;
        let described = self.object_call(from, &ObjectCall::Describe(None)).await?;
        let mut headers = ObjectInfo::try_from(described)?.headers;
        headers.tags = match self.object_call(from, &ObjectCall::Tags(None)).await {
            // Not every store has tags, and not all credentials may read them.
            Err(error) if matches!(error.kind(), ErrorKind::Denied | ErrorKind::Unsupported) => {
                headers.tags
            }
            tags => tags?.try_into()?,
        };
        attributes.headers = Some(Box::new(headers));
        let read = |range| read_to_bytes(self, from, &version, range);
        if size <= SLICE as u64 {
            let data = read(0..size).await?;
            return self.put_encoded(to, data, &attributes, condition).await;
        }
        let is_conditional = *condition != Condition::Any;
        let upload = &EncodedUpload::begin(self, to, &attributes, is_conditional).await?;
        let send = |(number, range): (u32, Range<u64>)| async move {
            upload.part(number, range.start, read(range).await?).await
        };
        let copied = async {
            send_parts(equal_parts(size, SLICE as u64), PARALLEL_SLICES, send).await?;
            upload.complete(size, condition).await
        };
        abort_on_error(upload, to, copied.await).await
    }

    /// Moves `file`, which is at `from`, to `to` by rewriting it.
    pub(super) async fn rename_bound(
        &self,
        from: &str,
        file: (u64, FileVersion),
        to: &str,
        mode: RenameMode,
    ) -> Result<(), UfsError> {
        let refused = |refusal, cause| Err(self.refused(refusal, UfsOp::Rename, to, cause));
        let there = self.stat(to).await;
        let file_move = FileMove {
            ufs: self,
            from,
            to,
            is_new_name: there.is_err(),
        };
        let condition = match (there, mode) {
            (Err(error), _) if error.kind() != ErrorKind::NotFound => return Err(error),
            (Ok(_), RenameMode::NoReplace) => {
                return refused(Refusal::Exists, "the new name exists");
            }
            (Ok(there), _) if there.is_directory() => {
                return refused(Refusal::IsADirectory, "it is a directory");
            }
            (_, RenameMode::NoReplace) => Condition::Absent,
            _ => Condition::Any,
        };
        let copied = file.1.clone();
        let copy = self.rewrite(from, file, to, &condition).await?;
        // After a power failure, a local directory must have one of the two.
        self.sync(to).await?;
        let removed =
            crate::ufs::ignore_replaced(self.remove(from, RemoveMode::Copied(&copied)).await);
        if let Err(error) = &removed {
            file_move.undo_if_refused(&copy, error).await;
        }
        removed
    }
}
