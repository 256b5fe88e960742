//! One version of a file, open for reading.

use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};

use millpond_client::{Attr, FileHandle};
use millpond_proto::FileVersion;
use pyo3::prelude::*;
use tokio::sync::OnceCell;

use crate::buffer::Target;
use crate::call::{Call, GiveUp};
use crate::error::{AtUrl as _, Failure};
use crate::fork::current_process;
use crate::location::Location;
use crate::memory_view::MappedBlocks;
use crate::process::{Process, ProcessBound};
use crate::settings::Settings;

/// One version of a file, in a form that any process can open.
#[derive(Debug)]
pub(crate) struct ListedFile {
    pub(crate) settings: Arc<Settings>,
    pub(crate) url: String,
    /// The path of the file in its client's namespace, if the URL leads to it through a symbolic link.
    pub(crate) link_target: Option<String>,
    pub(crate) version: FileVersion,
    pub(crate) size: u64,
}

impl ListedFile {
    /// Returns the file's location. It asks nobody, except to connect.
    pub(crate) async fn locate(&self, process: &Process) -> Result<Location, Failure> {
        let mut at = Location::of(process, &self.settings, self.url.clone()).await?;
        if let Some(target) = &self.link_target {
            at.path.clone_from(target);
        }
        Ok(at)
    }

    /// Returns a new handle on this version.
    pub(crate) async fn open_at(&self, at: &Location) -> Result<FileHandle, Failure> {
        let opened = at
            .client
            .reading()
            .open_listed(&at.path, self.version.clone(), self.size);
        opened.await.at(&self.url)
    }

    /// Fills `targets`, one after another, with the bytes from `offset` on. Returns how many there were.
    pub(crate) async fn read_range(
        &self,
        process: &Process,
        offset: u64,
        targets: &mut [Target],
    ) -> Result<u64, Failure> {
        // With a handle of its own, read-ahead covers exactly this range, whatever other threads read.
        let handle = self.open_at(&self.locate(process).await?).await?;
        let len: u64 = targets.iter().map(|target| target.len() as u64).sum();
        handle.will_read(offset..offset.saturating_add(len));
        let mut at = offset;
        for target in targets {
            at += handle
                .read_into(at, target.bytes_mut())
                .await
                .at(&self.url)? as u64;
        }
        Ok(at - offset)
    }

    /// Returns the range of `len` bytes at `offset`, cut at the end of the file.
    pub(crate) fn cut(&self, offset: u64, len: u64) -> Range<u64> {
        offset.min(self.size)..offset.saturating_add(len).min(self.size)
    }
}

/// A handle that its first read opens.
type LazyHandle = Arc<OnceCell<Arc<FileHandle>>>;

/// One version of a file. A forked child goes on with the same version.
#[pyclass(frozen, module = "millpond._native")]
#[derive(Debug)]
pub(crate) struct Reader {
    file: Arc<ListedFile>,
    /// The handle whose reads are watched for patterns; opened at the first such read.
    // Only locked with the GIL, so never at a fork.
    stream: Mutex<Option<ProcessBound<LazyHandle>>>,
}

/// Returns the attributes of the file at `at`, and moves `at` past symbolic links.
pub(crate) async fn file_attributes(at: &mut Location) -> Result<Attr, Failure> {
    match at.follow().await? {
        attr if attr.is_dir() => Err(Failure::of_errno(libc::EISDIR, &at.url)),
        attr if attr.is_file() && attr.version.is_some() => Ok(attr),
        attr if attr.is_file() => {
            let why = "this process is still writing the file; close it first";
            Err(Failure::new(libc::EBUSY, why, &at.url))
        }
        _ => Err(Failure::new(
            libc::EINVAL,
            "this is no regular file",
            &at.url,
        )),
    }
}

impl Reader {
    pub(crate) fn new(file: ListedFile) -> Self {
        Self {
            file: Arc::new(file),
            stream: Mutex::new(None),
        }
    }

    /// Opens the version that the file has now.
    pub(crate) async fn open(
        process: &'static Process,
        settings: Arc<Settings>,
        mut at: Location,
    ) -> Result<Self, Failure> {
        let handle = match at.client.open(&at.path).await {
            Ok(handle) => handle,
            Err(error) if error.kind().is_transient() => return Err(error).at(&at.url),
            Err(_) => {
                file_attributes(&mut at).await?;
                at.client.open(&at.path).await.at(&at.url)?
            }
        };
        let version = handle.attr().version.clone();
        let file = ListedFile {
            version: version.ok_or_else(|| Failure::of_errno(libc::EINVAL, &at.url))?,
            size: handle.attr().size,
            link_target: at.link_target().map(str::to_owned),
            url: at.url,
            settings,
        };
        let stream = ProcessBound::new(process, Arc::new(OnceCell::from(handle)));
        Ok(Self {
            file: Arc::new(file),
            stream: Mutex::new(Some(stream)),
        })
    }

    /// Returns this process's cell for the handle.
    fn stream(&self, process: &'static Process) -> LazyHandle {
        let mut stream = self.stream.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(cell) = stream.as_ref().and_then(ProcessBound::get) {
            return Arc::clone(cell);
        }
        let cell = Arc::default();
        *stream = Some(ProcessBound::new(process, Arc::clone(&cell)));
        cell
    }
}

#[pymethods]
impl Reader {
    /// The length of the file in bytes.
    #[getter]
    fn size(&self) -> u64 {
        self.file.size
    }

    /// Fills `buffer` with the bytes at `offset`, and returns their number. Reads in a pattern get read-ahead.
    fn read_into(&self, offset: u64, buffer: &Bound<'_, PyAny>) -> PyResult<Call> {
        let (process, mut target) = (current_process(buffer.py())?, Target::borrow(buffer)?);
        let (file, stream) = (Arc::clone(&self.file), self.stream(process));
        Ok(Call::new(process, GiveUp::Stop, async move {
            let open = async || {
                Ok::<_, Failure>(Arc::new(file.open_at(&file.locate(process).await?).await?))
            };
            let handle = stream.get_or_try_init(open).await?;
            handle
                .read_into(offset, target.bytes_mut())
                .await
                .at(&file.url)
        }))
    }

    /// Fills `buffers`, one after another, with the bytes from `offset` on, and returns their number. Fetches nothing else.
    fn read_range_into(
        &self,
        py: Python<'_>,
        offset: u64,
        buffers: Vec<Bound<'_, PyAny>>,
    ) -> PyResult<Call> {
        let (process, file) = (current_process(py)?, Arc::clone(&self.file));
        let mut targets = buffers
            .iter()
            .map(Target::borrow)
            .collect::<PyResult<Vec<_>>>()?;
        let read = async move { file.read_range(process, offset, &mut targets).await };
        Ok(Call::new(process, GiveUp::Stop, read))
    }

    /// Returns up to `len` bytes at `offset`. Fetches nothing else.
    fn read_range(&self, py: Python<'_>, offset: u64, len: u64) -> PyResult<Call> {
        let (process, file) = (current_process(py)?, Arc::clone(&self.file));
        let range = file.cut(offset, len);
        let mut target = [Target::new_bytes(py, range.end - range.start)?];
        Ok(Call::new(process, GiveUp::Stop, async move {
            file.read_range(process, range.start, &mut target).await?;
            let [target] = target;
            Ok(target.into_object())
        }))
    }

    /// Returns up to `len` bytes at `offset` as a `memoryview` of the files of nodes on this host; `None` if they do not
    /// have them all.
    fn map(&self, py: Python<'_>, offset: u64, len: u64, is_writable: bool) -> PyResult<Call> {
        let (process, file) = (current_process(py)?, Arc::clone(&self.file));
        Ok(Call::new(process, GiveUp::Stop, async move {
            let handle = file.open_at(&file.locate(process).await?).await?;
            let mapping = handle.map(file.cut(offset, len)).await;
            Ok(mapping.map(|mapping| MappedBlocks {
                mapping,
                is_writable,
            }))
        }))
    }
}
