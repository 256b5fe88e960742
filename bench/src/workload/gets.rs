//! Parallel ranged GETs, which show what the store can do without anything in between.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use futures::{StreamExt as _, TryStreamExt as _};
use millpond_proto::FileVersion;
use millpond_ufs::{Ufs, UfsContext};
use tokio::runtime::Handle;

use super::{BlockLayout, FileInfo, SeededFiles};
use crate::measure::Sample;
use crate::workload::workers::{Until, run_requests};

/// Number of files whose versions are asked for at a time.
const PARALLEL_STATS: usize = 64;

/// Files of a store with their versions, ready to be read.
#[derive(Debug, Clone)]
pub(crate) struct GetWorkload {
    runtime: Handle,
    ufs: Arc<dyn Ufs>,
    layout: BlockLayout,
    versions: Vec<FileVersion>,
    /// Content that the files must have.
    pub(crate) expected: Option<SeededFiles>,
    /// Local files that receive the bytes, one for each file. Without them, bytes are discarded.
    copies: Option<Arc<[File]>>,
}

/// Opens a store with a client like that of mounts and nodes.
pub(crate) fn open_store(
    runtime: &Handle,
    uri: &str,
    options: &BTreeMap<String, String>,
) -> Result<Arc<dyn Ufs>> {
    Ok(runtime.block_on(millpond_ufs::open(uri, options, UfsContext::detached()))?)
}

impl GetWorkload {
    /// Describes GETs of `part` bytes that read `files` of `ufs`, and asks for the versions of the files.
    pub(crate) fn new(
        runtime: &Handle,
        ufs: &Arc<dyn Ufs>,
        files: &Arc<[FileInfo]>,
        part: u64,
    ) -> Result<Self> {
        let version = async |info: &FileInfo| {
            let version = ufs.stat(&info.path).await?.version;
            version.with_context(|| format!("{} is not a file", info.path))
        };
        let versions = futures::stream::iter(&**files).map(version);
        Ok(Self {
            versions: runtime.block_on(versions.buffered(PARALLEL_STATS).try_collect())?,
            runtime: runtime.clone(),
            ufs: Arc::clone(ufs),
            layout: BlockLayout::new(files, part.max(1)),
            expected: None,
            copies: None,
        })
    }

    /// Reads all files once, with `parallel` GETs in progress at any moment. The latencies of the sample are the times
    /// from a request to its last byte.
    ///
    /// # Errors
    /// If a GET fails, is short, or has other bytes than expected.
    pub(crate) fn pass(&self, parallel: usize) -> Result<Sample> {
        let (gets, until) = (Arc::new(self.clone()), Until::Count(self.layout.blocks()));
        run_requests(&self.runtime, parallel, until, &[], move |number| {
            Arc::clone(&gets).get(number)
        })
    }

    /// Does the same, and saves the files in `dir`, without syncing them.
    pub(crate) fn download(&self, parallel: usize, dir: &Path) -> Result<Sample> {
        let create = |info: &FileInfo| File::create(dir.join(&info.path));
        let copies: std::io::Result<_> = self.layout.files.iter().map(create).collect();
        let saving = Self {
            copies: Some(copies?),
            ..self.clone()
        };
        saving.pass(parallel)
    }

    async fn get(self: Arc<Self>, number: u64) -> Result<u64> {
        let piece = self.layout.position(number);
        let (path, version) = (
            &self.layout.files[piece.file].path,
            &self.versions[piece.file],
        );
        let (mut at, end) = (piece.offset, piece.offset + piece.len as u64);
        let mut body = self.ufs.read(path, version, at..end).await?;
        while let Some(found) = body.try_next().await? {
            if let Some(data) = &self.expected {
                data.check(piece.file, at, &found)
                    .with_context(|| path.clone())?;
            }
            if let Some(copies) = &self.copies {
                copies[piece.file].write_all_at(&found, at)?;
            }
            at += found.len() as u64;
        }
        ensure!(at == end, "{path} ends at {at}, not at {end}");
        Ok(piece.len as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_is_read_once_in_parts_and_wrong_ones_are_found() {
        let (runtime, dir) = (
            tokio::runtime::Runtime::new().unwrap(),
            tempfile::tempdir().unwrap(),
        );
        let data = SeededFiles::write(dir.path(), FileInfo::numbered("", 2, 1030), 1).unwrap();
        let ufs = open_store(runtime.handle(), &data.uri(), &BTreeMap::new()).unwrap();
        let mut gets = GetWorkload::new(runtime.handle(), &ufs, data.files(), 100).unwrap();
        gets.expected = Some(data.clone());
        let sample = gets.pass(4).unwrap();
        assert_eq!((sample.bytes, sample.ops), (2060, 22));

        let copies = tempfile::tempdir().unwrap();
        gets.download(4, copies.path()).unwrap();
        for file in &**data.files() {
            let content = |dir: &Path| std::fs::read(dir.join(&file.path)).unwrap();
            assert_eq!(content(copies.path()), content(dir.path()));
        }

        gets.expected = Some(SeededFiles::new(Arc::clone(data.files()), 7));
        assert!(format!("{:#}", gets.pass(4).unwrap_err()).contains("wrong"));
        assert!(GetWorkload::new(runtime.handle(), &ufs, &FileInfo::single("gone", 1), 1).is_err());
    }
}
