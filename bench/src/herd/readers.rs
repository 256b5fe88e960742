//! The data of a herd, and the clients that read it.

use std::collections::BTreeMap;

use anyhow::Result;
use millpond_client::ClientConfig;
use millpond_s3_fixture::S3Fixture;

use super::HerdMode;
use crate::cluster::Cluster;
use crate::measure::Sample;
use crate::scenario::Context;
use crate::workload::workers::run_threads;
use crate::workload::{DataSource, FileInfo, FileOrder, FileWork, SeededFiles};

/// Memory of each client in bytes: enough for its readahead, and much less than the data.
const MEMORY: u64 = 32 << 20;

/// Files in an S3 server of this process. Each round has them in a bucket of its own, which is new to the cluster.
#[derive(Debug)]
pub(crate) struct HerdData<'a> {
    context: &'a Context,
    pub(super) store: S3Fixture,
    pub(super) files: SeededFiles,
}

impl<'a> HerdData<'a> {
    /// Starts the server for `count` files with a total of `size` bytes.
    pub(crate) fn new(context: &'a Context, size: u64, count: usize) -> Self {
        let mut files = FileInfo::numbered("", count as u64, size / count as u64).to_vec();
        files[0].size += size % count as u64;
        Self {
            context,
            store: context.runtime.block_on(S3Fixture::start()),
            files: SeededFiles::new(files.into(), context.seed).in_memory(),
        }
    }

    /// Stores the files in the new bucket `name`. Returns its URI, and the options of the store with `more`.
    pub(super) fn new_bucket(
        &self,
        name: &str,
        more: &BTreeMap<String, String>,
    ) -> (String, BTreeMap<String, String>) {
        self.files.put(&self.store, name, "");
        let mut options = self.store.options();
        options.extend(more.clone());
        (format!("s3://{name}"), options)
    }

    /// Stores the files in the new bucket `name`, and adds it to `cluster` under that name, with `options`.
    pub(crate) fn add_to(
        &self,
        cluster: &Cluster,
        name: &str,
        options: &BTreeMap<String, String>,
    ) -> Result<()> {
        let (uri, options) = self.new_bucket(name, options);
        cluster.add_ufs(&format!("/{name}"), &uri, &options)
    }

    /// Connects `count` new clients to the bucket `name` of `cluster`.
    pub(crate) fn connect(
        &self,
        cluster: &Cluster,
        name: &str,
        count: usize,
    ) -> Result<Vec<DataSource>> {
        let connect = |_| {
            let config = ClientConfig {
                memory: MEMORY,
                ..ClientConfig::default()
            };
            let client = cluster.client(self.context, config)?;
            Ok(DataSource::library(
                &client,
                &format!("/{name}"),
                &self.context.runtime,
            ))
        };
        (0..count).map(connect).collect()
    }

    /// Makes each of `clients` read and verify all files, in the order that `mode` determines. All start at the same
    /// moment. The sample includes the CPU time of `cluster`.
    ///
    /// # Errors
    /// If a read fails or has wrong bytes.
    pub(crate) fn read(
        &self,
        cluster: &Cluster,
        clients: &[DataSource],
        mode: HerdMode,
    ) -> Result<Sample> {
        let work = |(number, client)| {
            FileWork::verified_reads(client, &self.files).order(match mode {
                HerdMode::Together => FileOrder::Ranges,
                HerdMode::Shuffled => FileOrder::Shuffled(self.context.seed + number),
            })
        };
        let works: Vec<_> = (0..).zip(clients).map(work).collect();
        let steps = works.iter().flat_map(|work| work.steps(false));
        run_threads(steps.collect(), None, &cluster.pids())?.without_errors()
    }
}
