//! Reads the bytes of a content, and writes its staging file and the note for the next client.

use std::io;
use std::ops::{Deref, Range};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use millpond_proto::{Refusal, compiled_once};
use parking_lot::MappedMutexGuard;

use crate::changing::ChangeService;
use crate::changing::write::content_map::{ByteSource, ContentMap, Stretch};
use crate::changing::write::recovery::note::{Begun, NoteLine};
use crate::changing::write::staging::StagedBytes;
use crate::changing::write::staging::buffer::Buffer;
use crate::changing::write::staging::staged::{IN_MEMORY, NotePhase, Staged, StagedFile};
use crate::error::ClientError;
use crate::reading::file::FileHandle;

use super::{Content, STEP, steps, usize_of};

/// The holder of the lock around a content.
pub(crate) trait ContentOwner: Sync {
    /// Locks the content for reading. Only the sharing of its buffer needs it mutable.
    fn content(&self) -> MappedMutexGuard<'_, Content>;

    /// Returns the present path of the file, for notes and errors.
    fn path(&self) -> Option<String>;
}

/// The calls on a content that wait for a disk or a store.
///
/// They lock the content only between their waits, and never change it. Their caller records what
/// they have done to the staging file.
#[derive(Clone, Copy)]
pub(crate) struct ContentIo<'a> {
    pub(crate) service: &'a Arc<ChangeService>,
    owner: &'a (dyn ContentOwner + 'static),
}

impl<'a> ContentIo<'a> {
    pub(crate) const fn new(
        service: &'a Arc<ChangeService>,
        owner: &'a (dyn ContentOwner + 'static),
    ) -> Self {
        Self { service, owner }
    }

    /// Locks the content.
    pub(crate) fn content(self) -> impl Deref<Target = Content> + 'a {
        self.owner.content()
    }

    pub(crate) fn path(self) -> Option<String> {
        self.owner.path()
    }

    /// Returns the place of each range of the file.
    pub(crate) fn stretches(self) -> Vec<Stretch> {
        self.content().plan(0..u64::MAX)
    }

    /// Returns the bytes `range`, cut at the end of the file.
    pub(crate) async fn read_range(self, range: Range<u64>) -> Result<Bytes, ClientError> {
        let plan = self.content().plan(range);
        if let [one] = plan.as_slice() {
            return self.read_stretch(one.range.clone(), one.from).await;
        }
        let len: u64 = plan.iter().map(|it| it.range.end - it.range.start).sum();
        let mut whole = BytesMut::with_capacity(usize_of(len));
        for stretch in plan {
            let part = self.read_stretch(stretch.range, stretch.from).await?;
            whole.extend_from_slice(&part);
        }
        Ok(whole.freeze())
    }

    /// Returns the bytes `range`, a part of an upload. Reads staged bytes into a buffer that earlier parts have used.
    pub(crate) async fn read_part(self, range: Range<u64>) -> Result<Bytes, ClientError> {
        let file = {
            let content = self.content();
            let file = content.file().filter(|_| content.is_staged(&range));
            file.map(Arc::clone)
        };
        let Some(file) = file else {
            return self.read_range(range).await;
        };
        if let Some(filled) = file.filled.take(&range) {
            return Ok(Bytes::from_owner(filled));
        }
        let mut buffer = (self.service.staging.buffers).take(usize_of(range.end - range.start));
        let wanted = range.clone();
        let data = self.blocking("read", move || {
            file.read_part(&mut buffer.bytes, wanted)?;
            Ok(Bytes::from_owner(buffer))
        });
        let data = data.await?;
        if self.content().is_staged(&range) {
            return Ok(data);
        }
        // The range was released or cut off meanwhile, so these bytes may be zeros.
        self.read_exact(range).await
    }

    /// Returns the bytes `range`, all of which come from the source `from`.
    #[compiled_once]
    async fn read_stretch(self, range: Range<u64>, from: ByteSource) -> Result<Bytes, ClientError> {
        // Released bytes cannot be read back before the file is closed: to complete the upload early would show a
        // partial file under its name.
        let len = range.end - range.start;
        match from {
            ByteSource::Zeros => Ok(Bytes::from(vec![0; usize_of(len)])),
            ByteSource::Base => self.read_base(range).await,
            ByteSource::Released => Err(ClientError::Sent {
                path: self.path().unwrap_or_default(),
            }),
            ByteSource::Staged => {
                let file = {
                    let mut content = self.owner.content();
                    if content.is_staged(&range)
                        && let Some(data) = content.read_memory(&range)
                    {
                        return Ok(padded(data, len));
                    }
                    content.file().map(Arc::clone)
                };
                let Some(file) = file else {
                    // The staged bytes were dropped since the read was planned.
                    return Box::pin(self.read_exact(range)).await;
                };
                let wanted = range.clone();
                let data = self.blocking("read", move || file.read(wanted)).await?;
                if self.content().is_staged(&range) {
                    return Ok(data.into());
                }
                // The range was released or cut off meanwhile, so these bytes may be zeros.
                Box::pin(self.read_exact(range)).await
            }
        }
    }

    /// Returns exactly the bytes `range`, with zeros beyond the end of the file.
    pub(crate) async fn read_exact(self, range: Range<u64>) -> Result<Bytes, ClientError> {
        let len = range.end - range.start;
        Ok(padded(self.read_range(range).await?, len))
    }

    /// Returns the bytes `range` of the base version.
    pub(crate) async fn read_base(self, range: Range<u64>) -> Result<Bytes, ClientError> {
        let Some(base) = self.content().base_file().map(Arc::clone) else {
            return Err(self.stale());
        };
        let base = &base;
        let read = move |step: Range<u64>| async move {
            let len = step.end - step.start;
            let data = base.read(step.start, len as u32).await?;
            match data.len() as u64 == len {
                true => Ok(data),
                false => Err(self.stale()),
            }
        };
        let len = range.end - range.start;
        if len <= u64::from(STEP) {
            return read(range).await;
        }
        let mut whole = BytesMut::with_capacity(usize_of(len));
        for step in steps(range) {
            whole.extend_from_slice(&read(step).await?);
        }
        Ok(whole.freeze())
    }

    /// Makes a staging file of `bytes`, the staged bytes in memory. `on_created` learns of the file
    /// before it gets any. With `may_exceed`, the caller makes room for it later.
    pub(crate) async fn make_file(
        self,
        bytes: Bytes,
        may_exceed: bool,
        on_created: impl FnOnce(&StagedFile) + Send + 'static,
    ) -> Result<Arc<StagedFile>, ClientError> {
        let first_line = self.first_line().await?;
        let staging = Arc::clone(&self.service.staging);
        let (held, size) = {
            let content = self.content();
            (content.staged_len(), content.size())
        };
        // At shutdown there is no later time at which there could be room.
        let may_exceed = self.service.drafts.are_ending() || may_exceed;
        let created = self.blocking("make a file in", move || {
            let file = match first_line {
                Some(_) => StagedFile::create(&staging)?,
                None => StagedFile::unnamed(&staging)?,
            };
            on_created(&file);
            if may_exceed {
                file.held.set_beyond_budget(held);
            } else {
                while !file.held.set(held) {
                    if !staging.free_unsent() {
                        return Err(io::ErrorKind::StorageFull.into());
                    }
                }
            }
            file.resize(size)?;
            staging.with_disk_room(|| file.write(0, &bytes))?;
            staging.with_disk_room(|| file.append_to_note(first_line.clone()))?;
            Ok(file)
        });
        Ok(Arc::new(created.await?))
    }

    /// Runs blocking `work`, which changes the staging file. Before it, the note says that the store lacks changes;
    /// after it, `line` is added to the note. `action` names the work in errors.
    pub(crate) async fn change_file(
        self,
        action: &'static str,
        file: &Arc<StagedFile>,
        line: Option<NoteLine>,
        work: impl Fn(&StagedFile) -> io::Result<()> + Send + 'static,
    ) -> Result<(), ClientError> {
        let first = match file.phase() {
            NotePhase::Changing | NotePhase::Gone => None,
            NotePhase::Whole => Some(NoteLine::Changing),
            NotePhase::Stored => self.first_line().await?,
        };
        let file = Arc::clone(file);
        self.blocking(action, move || {
            let staging = file.held.staging();
            staging.with_disk_room(|| file.append_to_note(first.clone()))?;
            staging.with_disk_room(|| work(&file))?;
            staging.with_disk_room(|| file.append_to_note(line.clone()))
        })
        .await
    }

    /// Clears the bytes that a failed write to `range` may have left beyond the base version.
    pub(crate) async fn clear_rest(self, file: &Arc<StagedFile>, range: &Range<u64>) {
        // After a crash, the next client takes all bytes beyond the base version for written ones. So a write that
        // failed must leave none there. Bytes within the base version stay: the note may have a line for them, and
        // the next client would then send zeros.
        let (rest, size) = {
            let content = self.content();
            file.held.set(content.staged_len());
            let beyond = content.base().clamp(range.start, range.end)..range.end;
            (content.not_staged(&beyond), content.size())
        };
        let file = Arc::clone(file);
        let clearing = self.blocking("clear", move || {
            for range in rest {
                file.clear(range)?;
            }
            file.resize(size)
        });
        if let Err(error) = clearing.await {
            tracing::debug!(path = self.path(), %error, "cannot remove the rest of a failed write");
        }
    }

    /// Stages a copy of the bytes `unsent` at the place that `content` has for them behind `base`,
    /// and the bytes `start` of that. They replace others, so they may exceed the budget.
    #[compiled_once]
    pub(crate) async fn restage(
        self,
        start: Bytes,
        unsent: Range<u64>,
        base: Option<&FileHandle>,
        content: &ContentMap,
    ) -> Result<Staged, ClientError> {
        if unsent.is_empty() {
            return Ok(Staged::new());
        }
        let staging = Arc::clone(&self.service.staging);
        if content.size() <= IN_MEMORY {
            let mut bytes = Buffer::default();
            bytes.write(0, &start);
            bytes.write(usize_of(content.base()), &self.read_range(unsent).await?);
            let held = StagedBytes::in_memory(&staging);
            held.set_beyond_budget(content.size());
            return Ok(Staged::Memory {
                bytes,
                held: Some(held),
            });
        }
        let creating = self.blocking("make a file in", move || StagedFile::for_copy(&staging));
        let file = Arc::new(creating.await?);
        file.held.set_beyond_budget(content.staged_len());
        let write = |offset: u64, data: Bytes| {
            let file = Arc::clone(&file);
            self.blocking("write", move || {
                file.held
                    .staging()
                    .with_disk_room(|| file.write(offset, &data))
            })
        };
        if !start.is_empty() {
            write(0, start).await?;
        }
        for step in steps(unsent.clone()) {
            let offset = content.base() + (step.start - unsent.start);
            write(offset, self.read_range(step).await?).await?;
        }
        let mut line = self.first_line().await?;
        if let Some(NoteLine::Begun(begun)) = &mut line {
            begun.below = base.map(|base| base.source().version.clone());
            begun.content = content.clone();
        }
        let noting = move || file.append_to_note(line).map(|()| Staged::File(file));
        self.blocking("write the note of", noting).await
    }

    /// [Frees unsent files](crate::changing::write::Staging::free_unsent), if there are any.
    pub(crate) async fn free_unsent(self) -> Result<bool, ClientError> {
        let staging = Arc::clone(&self.service.staging);
        if staging.unsent_bytes() == 0 {
            return Ok(false);
        }
        self.blocking("look through", move || Ok(staging.free_unsent()))
            .await
    }

    /// Returns the first line of a note, which names the file and its base version; `None` if no note is to be written.
    pub(crate) async fn first_line(self) -> Result<Option<NoteLine>, ClientError> {
        let staging = &self.service.staging;
        let (path, uri) = match self.path() {
            _ if staging.notes().is_none() => return Ok(None),
            Some(path) => {
                let target = self.service.cluster.writable_target("write", &path).await?;
                (path, target.ufs.object_uri(&target.below))
            }
            // The next process of this mount needs the file for the programs that have it open.
            None if staging.records().is_some() => Default::default(),
            None => return Ok(None),
        };
        let content = self.content();
        Ok(Some(NoteLine::Begun(Box::new(Begun {
            path,
            uri,
            below: content.base_version().cloned(),
            content: content.copy_for_note(),
            boot: staging.boot().to_owned(),
        }))))
    }

    /// Adds `line` to the note. A failure is only logged: it costs the recovery after a crash.
    #[compiled_once]
    pub(crate) async fn note(self, line: NoteLine) {
        let Some(file) = self.content().file().map(Arc::clone) else {
            return;
        };
        if matches!(file.phase(), NotePhase::Gone | NotePhase::Stored) {
            return;
        }
        let written = self.blocking("write the note of", move || file.append_to_note(Some(line)));
        if let Err(error) = written.await {
            tracing::debug!(path = self.path(), %error, "a note was not written");
        }
    }

    /// Keeps later mounts from taking the staging file for unsent changes, since the draft has lost its name.
    pub(crate) fn disown_staging_file(self) {
        let file = self.content().file().map(Arc::clone);
        match file {
            Some(file) if self.service.staging.records().is_some() => file.mark_removed(),
            Some(file) => file.unlink(),
            None => {}
        }
    }

    /// Removes the staging file's name and note, so that the next client does not find the bytes. They stay usable
    /// here.
    pub(crate) fn unlink_staging_file(self) {
        let file = self.content().file().map(Arc::clone);
        if let Some(file) = file {
            file.unlink();
        }
    }

    /// Runs blocking `work` on the staging file. `action` names it in errors.
    pub(crate) async fn blocking<T: Send + 'static>(
        self,
        action: &'static str,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, ClientError> {
        // Boxed, so that the runtime's code for a task is compiled once for each type of result.
        let work: Box<dyn FnOnce() -> io::Result<T> + Send> = Box::new(work);
        let Ok(done) = tokio::task::spawn_blocking(work).await else {
            // The runtime is shutting down.
            return Err(ClientError::ShutDown);
        };
        done.map_err(|error| self.staging_error(action, error))
    }

    fn staging_error(self, action: &'static str, error: io::Error) -> ClientError {
        match error.kind() {
            // These failures come from the file system of the staging directory.
            io::ErrorKind::FileTooLarge => self.refusal_error(action, Refusal::TooLarge),
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                tracing::warn!(path = self.path(), %error, "the staging directory is full");
                self.refusal_error(action, Refusal::NoSpace)
            }
            _ => ClientError::State {
                action,
                path: format!("the staging file of {}", self.path().unwrap_or_default()),
                source: Arc::new(error),
            },
        }
    }

    /// Returns the error for a refused `action` on this file.
    pub(crate) fn refusal_error(self, action: &'static str, refusal: Refusal) -> ClientError {
        ClientError::refused(action, &self.path().unwrap_or_default(), refusal)
    }

    /// Returns the error for bytes of the base version that are not available any more.
    pub(crate) fn stale(self) -> ClientError {
        ClientError::Stale {
            path: self.path().unwrap_or_default(),
        }
    }
}

/// Extends `data` with zeros to `len` bytes.
fn padded(data: Bytes, len: u64) -> Bytes {
    if data.len() as u64 == len {
        return data;
    }
    let mut whole = BytesMut::from(&data[..]);
    whole.resize(usize_of(len), 0);
    whole.freeze()
}
