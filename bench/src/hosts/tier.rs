//! A coordinator and a node that has all data on one host, and mounts on the other.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::Result;
use millpond_process::Size;

use super::network::{SERVER, TwoHosts};
use crate::cluster::{Cluster, ClusterSpec, MountProcess, UfsUsage};
use crate::scenario::Context;
use crate::workload::{SeededFiles, total_bytes};

/// Name of the data in the root of the namespace.
const DATA: &str = "data";

/// Name of the same data as a dataset that does not change.
const DATA_SET: &str = "data-set";

/// The running cluster.
#[derive(Debug)]
pub(super) struct WarmNode<'a> {
    hosts: &'a TwoHosts,
    cluster: Cluster,
    /// Memory of the node and of each mount: a quarter of the data.
    pub(super) memory: Size,
}

impl<'a> WarmNode<'a> {
    /// Starts the cluster, and loads `data` into the node.
    pub(super) fn start(
        context: &Context,
        hosts: &'a TwoHosts,
        data: &SeededFiles,
    ) -> Result<Self> {
        Self::start_several(context, hosts, data, 1)
    }

    /// Does the same with `nodes` that share the data.
    pub(super) fn start_several(
        context: &Context,
        hosts: &'a TwoHosts,
        data: &SeededFiles,
        nodes: usize,
    ) -> Result<Self> {
        let bytes = total_bytes(data.files());
        let memory = Size((bytes / 4).max(64 << 20));
        let spec = ClusterSpec {
            public_ip: Some(SERVER.to_owned()),
            // It permits reads without encryption, and encrypts all others.
            encryption: "off".to_owned(),
            ..ClusterSpec::measured(nodes, memory).with_disk(Size(4 * bytes))
        };
        let cluster = hosts.server.enter(|| {
            let (cluster, path) = (Cluster::start_in(context, spec)?, format!("/{DATA}"));
            cluster.add_ufs(&path, &data.uri(), &BTreeMap::new())?;
            cluster.command_output(&["load", &path, "--wait"])?;
            Ok(cluster)
        })?;
        // Writing the node's files back would count as CPU time of the first readers.
        rustix::fs::sync();
        Ok(Self {
            hosts,
            cluster,
            memory,
        })
    }

    /// Adds `data` to the namespace once more, with `cache_profile=dataset`.
    pub(super) fn add_data_set(&self, data: &SeededFiles) -> Result<()> {
        let path = format!("/{DATA_SET}");
        let options = BTreeMap::from([("cache_profile".to_owned(), "dataset".to_owned())]);
        self.hosts.server.enter(|| {
            self.cluster.add_ufs(&path, &data.uri(), &options)?;
            self.cluster
                .command_output(&["load", &path, "--wait"])
                .map(drop)
        })
    }

    /// Returns the directory of that dataset on `mount`.
    pub(super) fn data_set_in(mount: &MountProcess) -> PathBuf {
        mount.path().join(DATA_SET)
    }

    /// Mounts the cluster on the reading host, with `flags`.
    pub(super) fn mount(&self, flags: &[&str]) -> Result<MountProcess> {
        let memory = self.memory.to_string();
        self.mount_with_default_memory(&[&["--memory-limit", &memory], flags].concat())
    }

    /// Does the same without a limit on memory that follows the size of the data.
    pub(super) fn mount_with_default_memory(&self, flags: &[&str]) -> Result<MountProcess> {
        self.hosts
            .reader
            .enter(|| self.cluster.new_writable_mount(flags))
    }

    /// Returns the directory of the data on `mount`.
    pub(super) fn files_in(mount: &MountProcess) -> PathBuf {
        mount.path().join(DATA)
    }

    /// Returns the bytes that `mount` has read from the store instead of the node.
    pub(super) fn store_bytes(&self, mount: &MountProcess) -> Result<u64> {
        (self.hosts.reader).enter(|| Ok(UfsUsage::of_mounts(&[mount])?.bytes))
    }
}
