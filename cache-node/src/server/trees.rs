//! Answers calls about trees that are listed as a whole.

use millpond_names::{NamesPage, TreeCall};
use millpond_net::tls::{PeerIdentity, PeerRole};
use millpond_proto::wire::query::{PathInMount, decode};
use millpond_proto::{ErrorKind, MountId};
use millpond_ufs::hub::HubMount;

use super::access::check_path_access;
use super::paths::encode_answer;
use super::{NodeService, RequestRefusal};

impl NodeService {
    /// Carries out the encoded [`TreeCall`] about `mount`, and returns its encoded answer.
    pub(super) async fn run_tree_call(
        &self,
        caller: &PeerIdentity,
        mount: MountId,
        call: &[u8],
    ) -> Result<Vec<u8>, RequestRefusal> {
        let unknown =
            || RequestRefusal::new(ErrorKind::Invalid, "this call about trees is unknown");
        let call = decode(call).map_err(|_| unknown())?;
        let is_for_clients = matches!(
            call,
            TreeCall::ListFlat { .. }
                | TreeCall::CachedCommits(_)
                | TreeCall::Keys(_)
                | TreeCall::NewKey { .. }
                | TreeCall::DiskState
                | TreeCall::FindRenamed { .. }
        );
        if !is_for_clients && !matches!(caller.role, PeerRole::Node(_)) {
            let message = format!("only nodes may make this call about trees, and not {caller}");
            return Err(RequestRefusal::new(ErrorKind::Denied, message));
        }
        let is_part = matches!(call, TreeCall::TakeOverPart { .. });
        match call {
            TreeCall::ListFlat { below, wanted } => {
                self.check_hears_changes().await?;
                let tree = self.resolve(caller, &PathInMount { mount, below }).await?;
                encode_answer(&self.metadata.list_flat(tree, wanted).await)
            }
            TreeCall::Ask(question) => {
                self.check_hears_changes().await?;
                let below = question.below.clone();
                let at = self.resolve(caller, &PathInMount { mount, below }).await?;
                encode_answer(&self.metadata.answer_from_tree(&at, &question).await)
            }
            TreeCall::Forget { changes, origin } => {
                self.metadata.forget_in_trees(&changes, origin);
                encode_answer(&())
            }
            TreeCall::Remember(trees) => {
                self.metadata.remember_trees(trees);
                encode_answer(&())
            }
            TreeCall::DiskState => encode_answer(&(
                self.metrics.unused_disk.get().unsigned_abs(),
                self.store.disks_scanning(),
            )),
            TreeCall::FindRenamed {
                below,
                version,
                size,
            } => {
                let at = self.resolve(caller, &PathInMount { mount, below }).await?;
                encode_answer(&Box::pin(self.find_renamed(&at, &version, size)).await)
            }
            TreeCall::Recall => encode_answer(&self.metadata.loaded_trees()),
            TreeCall::RememberParts(trees) => {
                self.metadata.remember_parts(trees);
                encode_answer(&())
            }
            TreeCall::RecallParts => encode_answer(&self.metadata.partly_held_trees()),
            TreeCall::Loading(paths) => {
                let placement = self.view.load();
                self.metadata.expect_load(&paths, &placement.view().mounts);
                encode_answer(&())
            }
            TreeCall::ChangesSince(age_ms) => encode_answer(&self.metadata.changes_since(age_ms)),
            TreeCall::NewKey { below, max_age_ms } => {
                self.check_hears_changes().await?;
                let at = self.resolve(caller, &PathInMount { mount, below }).await?;
                encode_answer(&self.metadata.describe_new_key(at, max_age_ms).await)
            }
            TreeCall::Keys(question) => {
                self.check_hears_changes().await?;
                let below = question.below.clone();
                let tree = self.resolve(caller, &PathInMount { mount, below }).await?;
                match self.metadata.list_keys(&tree, question).await {
                    Ok(keys) => encode_answer(&(NamesPage::encode(&keys.entries), keys.next)),
                    Err(error) => Err(RequestRefusal::new(error.kind(), error.to_string())),
                }
            }
            TreeCall::TakeOverPart {
                below,
                listing,
                age_ms,
            }
            | TreeCall::TakeOver {
                below,
                listing,
                age_ms,
            } => {
                let PeerRole::Node(source) = caller.role else {
                    return Err(unknown());
                };
                self.check_hears_changes().await?;
                let tree = self.resolve(caller, &PathInMount { mount, below }).await?;
                let metadata = &self.metadata;
                metadata
                    .take_over_tree(source, &tree, listing, age_ms, is_part)
                    .await;
                encode_answer(&())
            }
            TreeCall::ChangedPaths(listing) => {
                self.check_hears_changes().await?;
                encode_answer(&self.metadata.changed_in_tree(listing))
            }
            TreeCall::Pages { listing, from } => {
                encode_answer(&self.metadata.pages_of_tree(listing, from).await)
            }
            TreeCall::FindLostNames { trees, age_ms } => {
                encode_answer(&self.metadata.find_lost_names(trees, age_ms))
            }
            TreeCall::CachedCommits(dir) => {
                let mount = self.known_mount(mount).await?;
                check_path_access(caller, mount.path.as_str())?;
                let hub = HubMount::of(&mount.ufs).ok_or_else(unknown)?;
                encode_answer(&self.cached_commits(mount.id, hub, dir).await)
            }
            _ => Err(unknown()),
        }
    }
}
