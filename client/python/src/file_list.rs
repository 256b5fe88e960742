//! The files of a dataset, each in the version that was listed.
//!
//! Reading them needs no look-up, so a warm epoch sends no request to the store. The list is one block of bytes and no
//! Python objects, so forked workers share its memory, and spawned ones get it as one string.

use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_client::{Attr, LoadSummary};
use millpond_proto::FileVersion;
use pyo3::exceptions::{PyIndexError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use serde::{Deserialize, Serialize};

use crate::buffer::Target;
use crate::call::{Call, GiveUp};
use crate::client::Client;
use crate::error::{AtUrl as _, Failure};
use crate::fork::current_process;
use crate::location::Location;
use crate::reader::{ListedFile, Reader};
use crate::settings::Settings;

/// Files of a batch that are read at a time.
const PARALLEL_FILES: usize = 64;

/// The number of a file in the list, with the offset and length of a part of it. The part is cut at the file's end.
type FilePart = (usize, u64, u64);

/// Files with their sizes and versions.
#[pyclass(frozen, sequence, module = "millpond._native")]
#[derive(Debug)]
pub(crate) struct FileList {
    settings: Arc<Settings>,
    /// The URL that the names are relative to; empty if they are URLs.
    root: String,
    /// An encoded [`Record`] for each file.
    records: Vec<u8>,
    /// The position of each file's record, in the order of the list.
    starts: Vec<usize>,
}

#[derive(Serialize, Deserialize)]
struct Record<'a> {
    name: &'a str,
    link_target: Option<&'a str>,
    size: u64,
    version: FileVersion,
}

impl FileList {
    pub(crate) const fn empty(settings: Arc<Settings>, root: String) -> Self {
        Self {
            settings,
            root,
            records: Vec::new(),
            starts: Vec::new(),
        }
    }

    /// Adds an entry if it is a file. `link_target` is its path in the namespace, if `name` leads through a link.
    pub(crate) fn push(&mut self, name: &str, attr: &Attr, link_target: Option<&str>) {
        if let Some(version) = attr.version.clone().filter(|_| attr.is_file()) {
            let size = attr.size;
            self.push_record(&Record {
                name,
                link_target,
                size,
                version,
            });
        }
    }

    /// Sorts the files by name, as Python sorts texts.
    pub(crate) fn sort(&mut self) {
        // The name comes first in a record.
        let records = &self.records;
        self.starts
            .sort_by_cached_key(|start| postcard::from_bytes::<&str>(&records[*start..]).ok());
    }

    fn push_record(&mut self, record: &Record<'_>) {
        let start = self.records.len();
        if postcard::to_extend(record, &mut self.records).is_ok() {
            self.starts.push(start);
        }
    }

    fn record(&self, index: usize) -> PyResult<Record<'_>> {
        let bytes = self
            .starts
            .get(index)
            .and_then(|start| self.records.get(*start..));
        let record = bytes.and_then(|bytes| postcard::from_bytes(bytes).ok());
        record.ok_or_else(|| PyIndexError::new_err("file index out of range"))
    }

    fn file(&self, index: usize) -> PyResult<ListedFile> {
        let record = self.record(index)?;
        let is_separated =
            self.root.is_empty() || self.root.ends_with('/') || record.name.is_empty();
        Ok(ListedFile {
            settings: Arc::clone(&self.settings),
            url: [
                self.root.as_str(),
                if is_separated { "" } else { "/" },
                record.name,
            ]
            .concat(),
            link_target: record.link_target.map(str::to_owned),
            version: record.version,
            size: record.size,
        })
    }
}

#[pymethods]
impl FileList {
    /// Returns the list that [`encode`](Self::encode) has described.
    #[new]
    fn decode(client: &Client, encoded: &[u8]) -> PyResult<Self> {
        let decoded: Result<(String, &[u8], _), _> = postcard::from_bytes(encoded);
        let (root, records, starts) =
            decoded.map_err(|_| PyValueError::new_err("this is no list of files"))?;
        Ok(Self {
            settings: Arc::clone(&client.settings),
            records: records.to_vec(),
            root,
            starts,
        })
    }

    /// Returns the list as bytes, for another process with the same release.
    fn encode<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyBytes>> {
        let encoded = postcard::to_vec(&(&self.root, &self.records, &self.starts));
        let encoded = encoded.map_err(|error| PyValueError::new_err(error.to_string()))?;
        Ok(PyBytes::new(py, &encoded))
    }

    fn __len__(&self) -> usize {
        self.starts.len()
    }

    /// Returns the name of a file, relative to the listed directory.
    fn name(&self, index: usize) -> PyResult<&str> {
        Ok(self.record(index)?.name)
    }

    /// Returns the URL of a file.
    fn url(&self, index: usize) -> PyResult<String> {
        Ok(self.file(index)?.url)
    }

    /// Returns the length of a file in bytes.
    fn size(&self, index: usize) -> PyResult<u64> {
        Ok(self.record(index)?.size)
    }

    /// Returns a text that changes whenever the content of a file does.
    fn version(&self, index: usize) -> PyResult<String> {
        serde_json::to_string(&self.record(index)?.version)
            .map_err(|error| PyValueError::new_err(error.to_string()))
    }

    /// Returns a list of these files.
    fn select(&self, indexes: Vec<usize>) -> PyResult<Self> {
        let mut selected = Self::empty(Arc::clone(&self.settings), self.root.clone());
        for index in indexes {
            selected.push_record(&self.record(index)?);
        }
        Ok(selected)
    }

    /// Opens a file in its listed version.
    fn open(&self, index: usize) -> PyResult<Reader> {
        Ok(Reader::new(self.file(index)?))
    }

    /// Returns the bytes of each part; `None` for a part whose file was replaced and is not cached.
    fn read(&self, py: Python<'_>, parts: Vec<FilePart>) -> PyResult<Call> {
        let (process, mut reads) = (current_process(py)?, Vec::with_capacity(parts.len()));
        for (index, offset, len) in parts {
            let file = self.file(index)?;
            let range = file.cut(offset, len);
            let mut target = [Target::new_bytes(py, range.end - range.start)?];
            reads.push(async move {
                let read = file.read_range(process, range.start, &mut target).await;
                let [target] = target;
                match read {
                    Err(failure) if failure.errno == libc::ESTALE => Ok(None),
                    read => read.map(|_| Some(target.into_object())),
                }
            });
        }
        let read = stream::iter(reads)
            .buffered(PARALLEL_FILES)
            .try_collect::<Vec<_>>();
        Ok(Call::new(process, GiveUp::Stop, read))
    }

    /// Makes the cache nodes fetch the blocks of these parts. Returns the numbers of blocks, of those that were fetched,
    /// and of those for which a node had no room.
    fn load(&self, py: Python<'_>, parts: Vec<FilePart>) -> PyResult<Call> {
        let process = current_process(py)?;
        let parts = parts
            .into_iter()
            .map(|(index, offset, len)| Ok((self.file(index)?, offset, len)));
        let parts: Vec<_> = parts.collect::<PyResult<_>>()?;
        Ok(Call::new(process, GiveUp::Stop, async move {
            let _turn = process.load_turns.acquire().await;
            let mut by_client: Vec<(Location, Vec<_>)> = Vec::new();
            for (file, offset, len) in parts {
                let at = file.locate(process).await?;
                let range = (file.open_at(&at).await?, file.cut(offset, len));
                match by_client
                    .iter_mut()
                    .find(|(first, _)| first.client.is_same(&at.client))
                {
                    Some((_, ranges)) => ranges.push(range),
                    None => by_client.push((at, vec![range])),
                }
            }
            let mut sum = LoadSummary::default();
            for (first, ranges) in by_client {
                sum = sum.and(first.client.load_ranges(&ranges).await.at(&first.url)?);
            }
            Ok::<_, Failure>((sum.blocks, sum.filled, sum.not_kept))
        }))
    }
}
