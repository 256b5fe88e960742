//! Compares the version that programs have open with a later one.
//!
//! The later one counts as an append if its writers have announced that, or if it has all bytes of
//! the old one. Where only some can be compared, it counts only for a log that no writer in the
//! cluster has replaced. The rest is then `ESTALE` for earlier descriptors.

use fuser::FileAttr;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_client::{Attr, ClientError, FileHandle};
use millpond_proto::{ErrorKind, FileId, FileVersion};

use crate::adapter::MountState;
use crate::inode::{ReadBytes, ReadRun, UncomparedStart, VersionEnd};

/// Most bytes of one read of the new version.
pub(super) const MAX_READ: u64 = 1 << 20;

/// Number of runs that are compared at a time.
const PARALLEL_RUNS: usize = 8;

/// The version that is open on an inode, or that it is bound to.
pub(super) struct OldVersion {
    ino: u64,
    pub(super) version: FileId,
    /// Its attributes, as the kernel knows them.
    pub(super) attr: FileAttr,
    /// The store's name for it, if it was opened.
    stored: Option<FileVersion>,
    /// Its last bytes, if it was read to its end.
    end: Option<VersionEnd>,
    read: ReadBytes,
}

impl OldVersion {
    /// Describes the version of `ino`. `None` if there is none, or if it has changes that the store
    /// does not have.
    pub(super) fn of_inode(mount: &MountState, ino: u64) -> Option<Self> {
        let (draft, bound) = {
            let inodes = mount.inodes.lock();
            (inodes.draft(ino), inodes.bound_version(ino))
        };
        let read = mount.inodes.lock().read_bytes(ino)?;
        let new = |version, attr, stored| Self {
            ino,
            version,
            attr,
            stored,
            read: read.clone(),
            end: mount.inodes.lock().end_of(ino, version),
        };
        if let Some((version, attr)) = bound {
            return Some(new(version, attr, read.stored.clone()));
        }
        let open = |version, attr: &Attr| {
            let shown = mount.attr_defaults.file_attr(ino, attr);
            new(version, shown, attr.version.clone())
        };
        if let Some(draft) = draft {
            let version = draft.version()?;
            let mut old = open(version, &draft.attr());
            // The end of a file written here is in the kernel's pages, and was never read from the
            // mount.
            if old.end.is_none() {
                let len = VersionEnd::MAX_LEN;
                let from = old.attr.size.saturating_sub(len.into());
                let read = draft.try_read(from, len.into());
                old.end = read.map(|read| VersionEnd::new(version, &read));
            }
            return Some(old);
        }
        let handle = mount.files.all().into_iter().find(|open| open.ino == ino)?;
        let file = handle.file.as_ref()?;
        Some(open(file.file_id(), file.attr()))
    }

    /// Returns the runs that are compared.
    pub(super) fn runs(&self) -> &[ReadRun] {
        self.read.runs().unwrap_or_default()
    }

    /// Returns the identity that the local file `new` would have with this version's change time.
    fn id_with_old_ctime(&self, mount: &MountState, path: &str, new: &Attr) -> Option<FileId> {
        let mut former = new.clone();
        let Some(FileVersion::Local { ctime_ns, .. }) = &mut former.version else {
            return None;
        };
        let since_epoch = self.attr.ctime.duration_since(std::time::UNIX_EPOCH).ok()?;
        *ctime_ns = since_epoch.as_nanos().try_into().ok()?;
        mount.fs.reading().identity_at(path, &former)
    }

    /// Compares this version with `new` at `path`. Returns `None` unless `new` continues it, and
    /// else the part of which that is not known.
    pub(super) async fn compare(
        &self,
        mount: &MountState,
        path: &str,
        new: &FileHandle,
    ) -> Result<Option<UncomparedStart>, ClientError> {
        let (old_size, size) = (self.attr.size, new.attr().size);
        let is_same_inode = match local_inode(self.stored.as_ref()) {
            Some(number) => local_inode(new.attr().version.as_ref()) == Some(number),
            None => self.id_with_old_ctime(mount, path, new.attr()) == Some(self.version),
        };
        if new.file_id() == self.version {
            return Ok(Some(UncomparedStart::default()));
        }
        if size == old_size
            && let Some(stored) = &self.stored
            && new.has_content_of(stored).await
        {
            return Ok(Some(UncomparedStart::default()));
        }
        if size == old_size && is_same_inode && Some(self.attr.mtime) == new.attr().mtime {
            // A program outside the cluster has changed its mode, or has written and set the time back.
            let is_same = self.read.is_complete() && has_runs(new, self.runs().to_vec()).await?;
            return Ok(is_same.then(UncomparedStart::default));
        }
        if size == old_size
            && let Some(former) = mount.fs.former_attr(path, new.attr()).await
            && former.file_id == Some(self.version)
        {
            // Write-back has shipped the same file.
            return Ok(Some(UncomparedStart::default()));
        }
        if size < old_size || (size == old_size && !is_same_inode) {
            return Ok(None);
        }
        // Changes may have been announced while `new` was opened.
        let latest = mount.inodes.lock().read_bytes(self.ino);
        let announced = latest.as_ref().unwrap_or(&self.read);
        let is_recent = mount
            .kernel
            .recent_appends()
            .lead_to(path, self.version, size);
        // An inode without a name does not hear of a replacement.
        let has_name = mount.inodes.lock().current_path(self.ino).is_some();
        let is_announced =
            size > old_size && (is_recent || (has_name && announced.was_appended(size)));
        let end = match self.end {
            Some(end) if u64::from(end.len()) >= old_size.min(VersionEnd::MIN_COMPARED) => end,
            _ if old_size == 0 || is_announced => VersionEnd::new(self.version, &[]),
            _ => return Ok(None),
        };
        let from = old_size - u64::from(end.len());
        // With the first appended bytes: whoever follows the file wants them next.
        let last = match new.read(from, (size - from).min(MAX_READ) as u32).await {
            // The versions of a busy log are gone before they can be read.
            Err(error) if is_announced && error.kind() == ErrorKind::Stale => {
                return Ok(Some(UncomparedStart::default()));
            }
            read => read?,
        };
        if !end.begins(&last) {
            return Ok(None);
        }
        if is_announced {
            return Ok(Some(UncomparedStart::default()));
        }
        let start = UncomparedStart {
            len: self.read.summed_from(from),
            new_size: size,
        };
        let has_log_name = mount
            .log_names
            .matches(path.rsplit('/').next().unwrap_or(path));
        let is_text = !last[..end.len().into()].contains(&0);
        let may_be_log =
            !announced.was_rewritten && (has_log_name || (is_text && self.read.runs().is_some()));
        let is_continued =
            (start.len == 0 || may_be_log) && has_runs(new, self.runs().to_vec()).await?;
        Ok(is_continued.then_some(start))
    }
}

/// Returns the inode number of a file in a local directory.
const fn local_inode(version: Option<&FileVersion>) -> Option<u64> {
    match version {
        Some(FileVersion::Local { ino, .. }) => Some(*ino),
        _ => None,
    }
}

/// Reports whether `file` has the bytes of all `runs`.
async fn has_runs(file: &FileHandle, runs: Vec<ReadRun>) -> Result<bool, ClientError> {
    let has_run = |run: ReadRun| async move {
        let mut found = ReadRun::empty(run.range.start);
        for offset in run.range.clone().step_by(MAX_READ as usize) {
            let len = (run.range.end - offset).min(MAX_READ);
            found.extend(&file.read(offset, len as u32).await?);
        }
        Ok(found == run)
    };
    let compared = stream::iter(runs)
        .map(has_run)
        .buffer_unordered(PARALLEL_RUNS);
    compared.try_all(std::future::ready).await
}
