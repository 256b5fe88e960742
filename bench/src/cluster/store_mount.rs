//! A mount of one store for a scenario, with or without a cluster in between.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::Result;

use super::{Binaries, Cluster, ClusterSpec, MountProcess, UfsUsage, option_flags};
use crate::scenario::Context;
use crate::workload::DataSource;

/// Flags of mounts that trust attributes for an hour, so that only first visits reach the store.
pub(crate) const LONG_TTL: [&str; 2] = ["--metadata-ttl", "1h"];

/// A mount, with everything that serves it.
#[derive(Debug)]
pub(crate) struct StoreMount {
    /// Directory in the mount that shows the store's root.
    pub(crate) root: PathBuf,
    // Order matters: the mount reads from the cluster and must end before it.
    pub(crate) process: MountProcess,
    pub(crate) cluster: Option<Cluster>,
}

impl StoreMount {
    /// Mounts the store `uri` with `options` and with `flags` of `millpond mount`: through a new `cluster`, or directly.
    ///
    /// # Errors
    /// If a process does not start. The error contains the end of its log.
    pub(crate) fn start(
        context: &Context,
        (uri, options): (&str, &BTreeMap<String, String>),
        cluster: Option<ClusterSpec>,
        flags: &[&str],
    ) -> Result<Self> {
        if let Some(spec) = cluster {
            return Self::through(Cluster::start_in(context, spec)?, (uri, options), flags);
        }
        // The directory stays until the context removes its own. By then nothing is mounted in it.
        let dir = tempfile::tempdir_in(context.dir())?.keep();
        let mut own = option_flags(options);
        own.push(format!("--state-dir={}", dir.join("state").display()));
        let flags: Vec<_> = own
            .iter()
            .map(String::as_str)
            .chain(flags.to_vec())
            .collect();
        let (root, log) = (dir.join("mnt"), dir.join("log"));
        let process =
            MountProcess::standalone_writable(&Binaries::here()?, uri, &root, &log, &flags)?;
        Ok(Self {
            root,
            process,
            cluster: None,
        })
    }

    /// Adds the store to `cluster` as `/data`, and mounts that with `flags`.
    ///
    /// # Errors
    /// If the cluster refuses the store, or the mount does not start.
    pub(crate) fn through(
        cluster: Cluster,
        (uri, options): (&str, &BTreeMap<String, String>),
        flags: &[&str],
    ) -> Result<Self> {
        cluster.add_ufs("/data", uri, options)?;
        let process = cluster.new_writable_mount(flags)?;
        Ok(Self {
            root: process.path().join("data"),
            process,
            cluster: Some(cluster),
        })
    }

    /// Returns the store's root in the mount as a source of reads.
    pub(crate) fn source(&self) -> DataSource {
        DataSource::Dir(self.root.clone())
    }

    /// Returns the ids of the processes of cluster and mount.
    pub(crate) fn pids(&self) -> Vec<u32> {
        let cluster = self.cluster.iter().flat_map(|cluster| cluster.pids());
        cluster.chain([self.process.pid()]).collect()
    }

    /// Returns the use of the UFS by the mount and its cluster so far.
    pub(crate) fn ufs_usage(&self) -> Result<UfsUsage> {
        match &self.cluster {
            Some(cluster) => cluster.ufs_usage(&[&self.process]),
            None => UfsUsage::of_mounts(&[&self.process]),
        }
    }
}
