//! Files that are being written.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt as _;
use millpond_client::{Attributes, ClientError, Condition, Draft};
use pyo3::prelude::*;

use crate::buffer::{Source, Target};
use crate::call::{Call, GiveUp};
use crate::error::{AtUrl as _, Failure};
use crate::location::Location;
use crate::process::{Process, ProcessBound};
use crate::saves::{EarlierSaves, Save};

/// Bytes of a long write or read that are handled at a time.
const STEP: usize = 4 << 20;

/// A file that is open for writing. Its store gets it when it is closed, and never if the writer is dropped before.
#[pyclass(module = "millpond._native")]
#[derive(Debug)]
pub(crate) struct Writer {
    process: &'static Process,
    url: Arc<str>,
    handle: ProcessBound<Unsent>,
    /// True if the store had no such file when it was opened.
    #[pyo3(get)]
    is_new: bool,
    /// True if all writes go to the end of the file.
    appends: bool,
}

/// Discards the written bytes when it is dropped. The client would send them, although they may be incomplete.
#[derive(Debug)]
struct Unsent {
    handle: Option<millpond_client::Writer>,
    /// `None` for a log.
    save: Option<Arc<Save>>,
    /// The saves that this one overtakes when it is stored.
    earlier: EarlierSaves,
}

impl Unsent {
    /// Sends the file. After a failure its bytes are discarded, so that no later attempt replaces the file unnoticed.
    async fn send(mut self) -> Result<(), ClientError> {
        if let Some(handle) = &self.handle {
            handle.flush().await?;
        }
        self.earlier.overtake();
        self.handle = None;
        Ok(())
    }
}

impl Drop for Unsent {
    fn drop(&mut self) {
        // The bytes may be another handle's too.
        if let Some(handle) = self.handle.take().filter(|handle| !handle.is_shared()) {
            handle.discard();
        }
    }
}

impl Writer {
    /// Opens the file at `at` as Python's mode `w`, `x`, `a` or `r+` does. Only logs share their changes with other
    /// handles, so that two saves of one path cannot mix.
    pub(crate) async fn open(
        process: &'static Process,
        mut at: Location,
        mode: char,
        is_log: bool,
    ) -> Result<Self, Failure> {
        match at.follow().await {
            Err(failure) if mode == 'r' || failure.errno != libc::ENOENT => return Err(failure),
            Err(_) if crate::url::names_directory(&at.url) => {
                return Err(Failure::of_errno(libc::EISDIR, &at.url));
            }
            _ => {}
        }
        let create = || match is_log {
            true => at.client.create(&at.path, Attributes::default(), false),
            false => (at.client).create_private(&at.path, Attributes::default(), mode == 'x'),
        };
        let handle = at.with_parents(create).await?;
        if is_log {
            handle.make_log();
        }
        let draft = Arc::clone(handle.draft());
        let is_new = draft.below().is_none();
        let unsent = Unsent {
            handle: Some(handle),
            earlier: match mode {
                'w' | 'x' => process.saves.of_file(&at),
                _ => EarlierSaves::default(),
            },
            save: (!is_log).then(|| process.saves.add(at.client.clone(), Arc::clone(&draft))),
        };
        let handle = ProcessBound::new(process, unsent);
        if mode == 'w' {
            draft.truncate(0).await.at(&at.url)?;
        }
        let url = at.url.into();
        Ok(Self {
            process,
            url,
            handle,
            is_new,
            appends: is_log && mode == 'a',
        })
    }

    /// Returns the file's content, and its URL for errors.
    fn draft(&self) -> Result<(Arc<Draft>, Arc<str>), Failure> {
        let handle = self.handle.get().and_then(|unsent| unsent.handle.as_ref());
        let handle = handle.ok_or_else(|| self.closed())?;
        Ok((Arc::clone(handle.draft()), Arc::clone(&self.url)))
    }

    fn closed(&self) -> Failure {
        let why = "the file is closed, or was opened for writing by the parent of this process";
        Failure::new(libc::EBADF, why, &self.url)
    }
}

#[pymethods]
impl Writer {
    /// The present length of the file in bytes.
    #[getter]
    fn size(&self) -> PyResult<u64> {
        Ok(self.draft()?.0.size())
    }

    /// True in a forked child of the process that opened the file.
    #[getter]
    fn is_inherited(&self) -> bool {
        self.handle.is_inherited()
    }

    /// True if a save of this file that began later was stored meanwhile.
    #[getter]
    fn is_overtaken(&self) -> bool {
        let save = self.handle.get().and_then(|unsent| unsent.save.as_ref());
        save.is_some_and(|save| save.is_overtaken())
    }

    /// Writes `data` at `offset`, or at the end of a log, and returns its length.
    fn write(&self, offset: u64, data: &Bound<'_, PyAny>) -> PyResult<Call> {
        let ((draft, url), source) = (self.draft()?, Source::borrow(data)?);
        let appends = self.appends;
        // The caller may reuse its memory as soon as it has given up, so the write must not go on.
        Ok(Call::new(self.process, GiveUp::Stop, async move {
            let data = source.as_ref();
            for (at, step) in (offset..).step_by(STEP).zip(data.chunks(STEP)) {
                if appends {
                    draft.append(Bytes::copy_from_slice(step)).await.at(&url)?;
                    continue;
                }
                match draft
                    .try_write(at, step)
                    .or_else(|| draft.try_write_to_disk(at, step))
                {
                    Some(()) => tokio::task::yield_now().await,
                    None => draft
                        .write(at, Bytes::copy_from_slice(step))
                        .await
                        .at(&url)?,
                }
            }
            Ok(data.len())
        }))
    }

    /// Fills `buffer` with the bytes at `offset`, and returns their number. It may be short before the end of the file.
    fn read_into(&self, offset: u64, buffer: &Bound<'_, PyAny>) -> PyResult<Call> {
        let ((draft, url), mut target) = (self.draft()?, Target::borrow(buffer)?);
        Ok(Call::new(self.process, GiveUp::Stop, async move {
            let data = draft
                .read(offset, target.len().min(STEP) as u32)
                .await
                .at(&url)?;
            target.bytes_mut()[..data.len()].copy_from_slice(&data);
            Ok(data.len())
        }))
    }

    /// Cuts the file to `size`, or extends it with zeros.
    fn truncate(&self, size: u64) -> PyResult<Call> {
        let (draft, url) = self.draft()?;
        let truncate = async move { draft.truncate(size).await.at(&url) };
        Ok(Call::new(self.process, GiveUp::Finish, truncate))
    }

    /// Sends the file to its store.
    fn close(&mut self) -> PyResult<Call> {
        let unsent = self.handle.take().ok_or_else(|| self.closed())?;
        let url = Arc::clone(&self.url);
        let send = async move { unsent.send().await.at(&url) };
        Ok(Call::new(self.process, GiveUp::Finish, send))
    }

    /// Closes the file without sending it. The store keeps the version that it has.
    fn discard(&mut self) {
        drop(
            self.handle
                .take()
                .map(|unsent| ProcessBound::new(self.process, unsent)),
        );
    }
}

/// Replaces the file at `at` by `data`, without staging it. With `exclusive` the file must not exist.
pub(crate) async fn write_whole(
    process: &Process,
    mut at: Location,
    data: Source,
    exclusive: bool,
) -> Result<(), Failure> {
    at.follow_to_write().await?;
    let (content, attributes) = (Bytes::from_owner(data), Attributes::default());
    let earlier = process.saves.of_file(&at);
    // The client sends nothing directly to a file that is open for writing. A new draft takes the place of that one.
    if !exclusive && at.client.draft(&at.path).is_some() {
        let created = at.client.create_private(&at.path, attributes, false);
        let handle = created.await.at(&at.url)?;
        let draft = Arc::clone(handle.draft());
        let unsent = Unsent {
            handle: Some(handle),
            save: None,
            earlier,
        };
        draft.truncate(0).await.at(&at.url)?;
        for (offset, step) in (0..).step_by(STEP).zip(content.chunks(STEP)) {
            let step = content.slice_ref(step);
            draft.write(offset, step).await.at(&at.url)?;
        }
        return unsent.send().await.at(&at.url);
    }
    let condition = if exclusive {
        Condition::Absent
    } else {
        Condition::Any
    };
    let send = || {
        at.client
            .send(&at.path, &attributes, &condition, &content)
            .boxed()
    };
    at.with_parents(send).await.map(|_| earlier.overtake())
}
