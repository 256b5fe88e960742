//! The target that the user names: opened, emptied of caches, and asked for its use of the store.

use std::sync::Arc;

use anyhow::{Context as _, Result};
use millpond_client::ClientConfig;

use super::args::{ReadArgs, TargetKind};
use crate::cluster::{Binaries, LibraryClient, MountProcess, UfsUsage, memory_limit_for};
use crate::record::KernelCache;
use crate::scenario::Context;
use crate::workload::{DataSource, FileInfo, pages, total_bytes};

/// A directory, or a namespace that a client in this process reads.
#[derive(Debug)]
pub(super) struct ReadTarget<'a> {
    context: &'a Context,
    args: &'a ReadArgs,
    source: DataSource,
    // Order matters: the mount ends before the client.
    mount: Option<MountProcess>,
    client: Option<LibraryClient>,
    /// Use of the store by clients that have ended.
    ended_clients: UfsUsage,
}

impl<'a> ReadTarget<'a> {
    /// Opens the target of the kind `kind` that `args` name: connects a client to a store or a cluster, and mounts the
    /// cluster if the user wants that.
    ///
    /// # Errors
    /// If it cannot be reached.
    pub(super) fn open(context: &'a Context, args: &'a ReadArgs, kind: TargetKind) -> Result<Self> {
        let mut target = Self {
            context,
            args,
            source: DataSource::Dir(args.dir.clone().unwrap_or_default()),
            mount: None,
            client: None,
            ended_clients: UfsUsage::default(),
        };
        match kind {
            TargetKind::Dir => {}
            TargetKind::Uri => target.new_client()?,
            TargetKind::Cluster => {
                // A mounted cluster needs a client, too: it asks the nodes for their use of the store.
                target.new_client()?;
                if args.mount {
                    target.mount()?;
                }
            }
        }
        Ok(target)
    }

    /// Returns the first part of the target's case names.
    pub(super) const fn name(&self) -> &'static str {
        match (&self.source, &self.mount) {
            (DataSource::Library(_), _) => "library",
            (DataSource::Dir(_), Some(_)) => "mount",
            (DataSource::Dir(_), None) => "dir",
        }
    }

    /// Returns the source of the measured reads.
    pub(super) const fn source(&self) -> &DataSource {
        &self.source
    }

    /// Returns the ids of the processes whose CPU time is part of the reads, as far as they are known.
    pub(super) fn pids(&self) -> Vec<u32> {
        self.mount.iter().map(MountProcess::pid).collect()
    }

    /// Empties the caches that can be emptied: the kernel's pages of `files`, or the client library, which is replaced
    /// by a new one. Returns the result for the kernel's pages, or `None` for a library target.
    ///
    /// # Errors
    /// If the pages cannot be counted, or no new client can be connected.
    pub(super) fn drop_caches(&mut self, files: &[FileInfo]) -> Result<Option<KernelCache>> {
        let dropped = self.source.drop_pages(files)?;
        if dropped.is_none() {
            self.new_client()?;
        }
        if self.args.drop_caches {
            pages::drop_system_caches()?;
        }
        Ok(dropped)
    }

    /// Returns a text for the note of a row: which caches [`drop_caches`](Self::drop_caches) empties, and which it does
    /// not.
    pub(super) const fn cache_note(&self) -> &'static str {
        match (&self.source, &self.mount) {
            (DataSource::Library(_), _) => "the client was new in each run; caches of nodes stayed",
            (DataSource::Dir(_), _) => {
                "the kernel's pages were dropped before each run; caches of the process behind a \
                 mount stayed"
            }
        }
    }

    /// Returns the target's use of its store so far, or `None` if it is unknown.
    ///
    /// # Errors
    /// If a running process does not answer.
    pub(super) fn ufs_usage(&self) -> Result<Option<UfsUsage>> {
        let Some(client) = &self.client else {
            return Ok(None);
        };
        let mut sum = client.ufs_usage()?;
        sum += self.ended_clients;
        if let Some(mount) = &self.mount {
            sum += UfsUsage::of_mounts(&[mount])?;
        }
        let view = client.filesystem.view();
        for member in view.serving() {
            let asking = client.filesystem.data().node_stats(member.id);
            let stats = self.context.runtime.block_on(asking)?;
            sum += UfsUsage {
                requests: stats.ufs_reads,
                gets: stats.ufs_reads,
                bytes: stats.ufs_bytes,
            };
        }
        Ok(Some(sum))
    }

    /// Replaces the client by a new one, and makes that the source of the reads.
    fn new_client(&mut self) -> Result<()> {
        if let Some(client) = self.client.take() {
            self.ended_clients += client.ufs_usage()?;
        }
        let (context, args) = (self.context, self.args);
        let config = ClientConfig {
            coordinators: args.coordinator.clone(),
            state_dir: context.dir().join("client"),
            memory: args.memory().bytes(),
            ..ClientConfig::default()
        };
        let store = args.uri.as_deref().map(|uri| (uri, args.ufs_options()));
        let what = (args.uri.clone()).unwrap_or_else(|| args.coordinator.join(","));
        let client = LibraryClient::connect(context, store, config);
        let client = client.with_context(|| format!("cannot open {what}"))?;
        self.source = DataSource::library(&client.filesystem, &self.root(), &context.runtime);
        self.client = Some(client);
        Ok(())
    }

    /// Mounts the cluster, and makes the mount the source of the reads.
    fn mount(&mut self) -> Result<()> {
        let parent = self.context.new_dir("running")?;
        let memory = memory_limit_for(self.args.memory());
        let mount = MountProcess::of_cluster(
            &Binaries::here()?,
            &self.args.coordinator.join(","),
            &parent,
            "mount",
            &["--memory-limit", &memory],
        )?;
        let below = self.root();
        self.source = DataSource::Dir(mount.path().join(below.trim_start_matches('/')));
        self.mount = Some(mount);
        Ok(())
    }

    /// Returns the directory of the namespace that is read.
    fn root(&self) -> String {
        self.args.path.clone().unwrap_or_else(|| "/".to_owned())
    }
}

/// Lists the target's files, and makes sure that there is something to read.
///
/// # Errors
/// If they cannot be listed, or contain no bytes.
pub(super) fn non_empty_files(target: &ReadTarget<'_>) -> Result<Arc<[FileInfo]>> {
    let files = target.source.files()?;
    if total_bytes(&files) == 0 {
        let message = "the target contains no data to read";
        return Err(millpond_process::UsageError::new(message).into());
    }
    Ok(files)
}
