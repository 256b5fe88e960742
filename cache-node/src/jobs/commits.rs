//! Loads the tree and the description of each commit of the model hub that a job has met, so that
//! the commit can be read without the hub.

use std::collections::BTreeSet;

use millpond_proto::error::error_chain;
use millpond_proto::wire::frame::BlockSource;
use millpond_proto::wire::manage::Fill;
use millpond_proto::{BlockId, ClusterView, FileId, Mount, MountId};
use millpond_ufs::error::if_found;
use millpond_ufs::hub::{HubMount, outwait_pauses};

use super::run::JobRun;
use crate::catalog::blocks_of;

/// The directories of commits, each in its mount.
#[derive(Debug, Default)]
pub(super) struct Commits(BTreeSet<(MountId, String)>);

impl Commits {
    /// Adds the commit of `file`, if that is of the hub.
    pub(super) fn add(&mut self, view: &ClusterView, file: &BlockSource) {
        let hub = view.mounts.by_id(file.mount);
        let hub = hub.and_then(|mount| HubMount::of(&mount.ufs));
        let dir = hub.and_then(|hub| hub.commit_directory(&file.path, &file.version));
        self.0.extend(dir.map(|dir| (file.mount, dir)));
    }
}

impl JobRun {
    /// Has the records of `commits` cached. Their owners pin them if a pin lies in the commit.
    pub(super) async fn load_records(&self, commits: &Commits) {
        let placement = self.nodes.view.load();
        for (mount, dir) in &commits.0 {
            let Some(mount) = placement.view().mounts.by_id(*mount) else {
                continue;
            };
            if let Err(error) = self.load_records_at(mount, dir).await {
                let reason = format!("cannot cache its tree and description: {error}");
                self.progress.fail(&mount.path.join(dir), &reason);
            }
        }
    }

    async fn load_records_at(&self, mount: &Mount, dir: &str) -> Result<(), String> {
        let ufs = self.host.ufs.get(mount).await;
        let ufs = ufs.map_err(|error| error_chain(&error))?;
        for files in HubMount::record_paths(dir) {
            let mut head = None;
            for path in files {
                let found = if_found(outwait_pauses(|| ufs.stat(&path)).await)
                    .map_err(|error| error_chain(&error))?;
                if let Some((version, size)) = found.and_then(|it| Some((it.version?, it.size))) {
                    let file = ufs.file_id(&ufs.object_uri(&path), &version, size);
                    let source = BlockSource {
                        mount: mount.id,
                        path,
                        version,
                    };
                    let head = *head.get_or_insert(file);
                    self.load_record_file(&source, file, size, head).await?;
                }
            }
        }
        Ok(())
    }

    /// Makes the owners of `file` fill its blocks from the owner of `head`, which has its record.
    async fn load_record_file(
        &self,
        source: &BlockSource,
        file: FileId,
        size: u64,
        head: FileId,
    ) -> Result<(), String> {
        let placement = self.nodes.view.load();
        let (ring, replicas) = (placement.ring(), self.spec.replicas.max(1).into());
        let fetcher = ring.owner(&BlockId::new(head, 0));
        for block in blocks_of(file, size, placement.view().block_size) {
            let owners = ring.owners(&block, replicas);
            for node in fetcher.iter().chain(owners.as_slice()) {
                let call = Fill {
                    block,
                    source: source.clone(),
                    file_size: size,
                    pin: false,
                    holder: fetcher.filter(|fetcher| fetcher != node),
                };
                let filled = Box::pin(self.nodes.call(*node, &call)).await;
                filled.map_err(|error| error_chain(&error))?;
            }
        }
        Ok(())
    }
}
