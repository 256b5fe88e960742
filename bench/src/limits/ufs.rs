//! Cases of direct ranged GETs, which show what the store can do without Millpond in between.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::StreamExt;
use millpond_s3_fixture::S3Fixture;
use millpond_ufs::{EntryKind, Ufs};
use tokio::runtime::Handle;

use super::case_group::{BYTES, LimitBench, LimitCase};
use crate::measure::Sample;
use crate::record::FigureProof;
use crate::workload::gets::{GetWorkload, open_store};
use crate::workload::{FileInfo, SeededFiles};

/// Cases by the number of GETs in parallel.
pub(super) const CASES: &[LimitCase] = &[("get-1", BYTES), ("get-8", BYTES), ("get-32", BYTES)];

/// The store and the object to read.
#[derive(Debug, Clone, Default)]
pub(super) struct StoreTarget {
    /// URI of the store, or `None` for an S3 server in this process.
    pub(super) uri: Option<String>,
    pub(super) options: BTreeMap<String, String>,
    /// Path of the object, or `None` for the largest at the root.
    pub(super) path: Option<String>,
    /// Bytes of one GET.
    pub(super) part: u64,
    /// Size of the object in an S3 server of this process, in bytes.
    pub(super) size: u64,
    pub(super) seed: u64,
}

/// An open store, and the object that is read.
pub(super) struct GetBench {
    gets: GetWorkload,
    proof: FigureProof,
    note: String,
    _server: Option<S3Fixture>,
}

const BUCKET: &str = "limits";

impl GetBench {
    /// Opens the store and chooses the object. Verifies the object if its content is known.
    pub(super) fn new(runtime: &Handle, store: &StoreTarget) -> Result<Self> {
        let Some(uri) = &store.uri else {
            return Self::with_own_server(runtime, store);
        };
        let ufs = open_store(runtime, uri, &store.options)?;
        let path = match &store.path {
            Some(path) => path.clone(),
            None => runtime.block_on(largest_file(&*ufs))?,
        };
        let size = runtime.block_on(ufs.stat(&path))?.size;
        let gets = GetWorkload::new(runtime, &ufs, &FileInfo::single(&path, size), store.part)?;
        ensure!(size > 0, "{path} of {uri} is empty");
        Ok(Self {
            gets,
            proof: FigureProof::default(),
            note: format!("GETs of {} KiB of {path}", store.part >> 10),
            _server: None,
        })
    }

    fn with_own_server(runtime: &Handle, store: &StoreTarget) -> Result<Self> {
        let server = runtime.block_on(S3Fixture::start());
        // In memory, so that no GET has to compute it.
        let data = SeededFiles::new(FileInfo::single("object", store.size), store.seed).in_memory();
        data.put(&server, BUCKET, "");
        let ufs = open_store(runtime, &format!("s3://{BUCKET}"), &server.options())?;
        let mut gets = GetWorkload::new(runtime, &ufs, data.files(), store.part)?;
        gets.expected = Some(data);
        let proof = FigureProof::verified(gets.pass(8)?.bytes);
        gets.expected = None;
        let mib = store.part >> 20;
        Ok(Self {
            gets,
            proof,
            note: format!(
                "GETs of {mib} MiB from an S3 server in this very process, whose CPU time counts"
            ),
            _server: Some(server),
        })
    }
}

/// Returns the name of the largest file at the root of the store.
async fn largest_file(ufs: &dyn Ufs) -> Result<String> {
    let mut pages = ufs.list("");
    let mut found: Option<(u64, String)> = None;
    while let Some(page) = pages.next().await.transpose()? {
        for entry in page {
            let size = entry.metadata.size;
            let larger = found.as_ref().is_none_or(|(most, _)| size > *most);
            if entry.metadata.kind == EntryKind::File && larger {
                found = Some((size, entry.name));
            }
        }
    }
    let (_, name) = found.with_context(|| {
        format!(
            "there is no file at the root of {}: name one with --path",
            ufs.uri()
        )
    })?;
    Ok(name)
}

impl LimitBench for GetBench {
    /// Reads the whole object repeatedly for `duration`, at least once.
    fn measure(&self, case: &str, duration: Duration) -> Result<Sample> {
        let parallel = case.strip_prefix("get-").context("no such case")?.parse()?;
        let mut all = Sample::default();
        while all.ops == 0 || all.elapsed < duration {
            all.append(self.gets.pass(parallel)?);
        }
        Ok(all)
    }

    fn proof(&self) -> FigureProof {
        self.proof.clone()
    }

    fn note(&self) -> Option<String> {
        Some(self.note.clone())
    }
}
