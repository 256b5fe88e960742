//! Answers calls about trees that are listed as a whole.

use millpond_names::NamesPage;
use millpond_names::calls::trees::AboutTrees;
use millpond_net::tls::PeerIdentity;
use millpond_proto::wire::query::{PathInMount, decode};
use millpond_proto::{ErrorKind, MountId};
use millpond_ufs::hub::HubMount;

use super::access::check_path_access;
use super::calls::admit;
use super::{NodeService, RequestRefusal};
use crate::metadata::ResolvedPath;

impl NodeService {
    /// Carries out the encoded call about trees in `mount`, and returns its encoded answer.
    pub(super) async fn run_tree_call(
        &self,
        caller: &PeerIdentity,
        mount: MountId,
        call: &[u8],
    ) -> Result<Vec<u8>, RequestRefusal> {
        let metadata = &self.metadata;
        Ok(match admit(caller, decode(call).ok(), mount)? {
            AboutTrees::ListFlat(call, to) => {
                let tree = self.resolve_names(caller, mount, call.below).await?;
                to.encode(&metadata.list_flat(tree, call.wanted).await)
            }
            AboutTrees::Keys(call, to) => {
                let below = call.question.below.clone();
                let tree = self.resolve_names(caller, mount, below).await?;
                let keys = metadata.list_keys(&tree, call.question).await;
                let keys = keys.map_err(|it| RequestRefusal::new(it.kind(), it.to_string()))?;
                to.encode(&(NamesPage::encode(&keys.entries), keys.next))
            }
            AboutTrees::Ask(call, to) => {
                let below = call.question.below.clone();
                let at = self.resolve_names(caller, mount, below).await?;
                to.encode(&metadata.answer_from_tree(&at, &call.question).await)
            }
            AboutTrees::Forget(call, to) => {
                metadata.forget_in_trees(&call.changes, call.origin);
                to.encode(&())
            }
            AboutTrees::Loading(call, to) => {
                metadata.expect_load(&call.paths, &self.view.load().view().mounts);
                to.encode(&())
            }
            AboutTrees::Remember(call, to) => {
                metadata.remember_trees(call.trees);
                to.encode(&())
            }
            AboutTrees::Recall(_, to) => to.encode(&metadata.loaded_trees()),
            AboutTrees::RememberParts(call, to) => {
                metadata.remember_parts(call.trees);
                to.encode(&())
            }
            AboutTrees::RecallParts(_, to) => to.encode(&metadata.partly_held_trees()),
            AboutTrees::FindLostNames(call, to) => {
                to.encode(&metadata.find_lost_names(call.trees, call.age_ms))
            }
            AboutTrees::CachedCommits(call, to) => {
                let mount = self.known_mount(mount).await?;
                check_path_access(caller, mount.path.as_str())?;
                let no_hub =
                    || RequestRefusal::new(ErrorKind::Invalid, "the mount is no model hub");
                let hub = HubMount::of(&mount.ufs).ok_or_else(no_hub)?;
                to.encode(&self.blocks().cached_commits(mount.id, hub, call.dir).await)
            }
            AboutTrees::ChangesSince(call, to) => to.encode(&metadata.changes_since(call.age_ms)),
            AboutTrees::NewKey(call, to) => {
                let at = self.resolve_names(caller, mount, call.below).await?;
                to.encode(&metadata.describe_new_key(at, call.max_age_ms).await)
            }
            AboutTrees::DiskState(_, to) => to.encode(&(
                self.metrics.unused_disk.get().unsigned_abs(),
                self.store.disks_scanning() as u64,
            )),
            AboutTrees::FindRenamed(call, to) => {
                let below = call.below;
                let at = self.resolve(caller, &PathInMount { mount, below }).await?;
                let finding =
                    self.renames
                        .find_renamed(&self.view, metadata, &at, &call.version, call.size);
                to.encode(&Box::pin(finding).await)
            }
        }?)
    }

    /// Resolves a path for a question that only a node which hears all changes may answer.
    async fn resolve_names(
        &self,
        caller: &PeerIdentity,
        mount: MountId,
        below: String,
    ) -> Result<ResolvedPath, RequestRefusal> {
        self.check_hears_changes().await?;
        self.resolve(caller, &PathInMount { mount, below }).await
    }
}
