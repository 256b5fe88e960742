//! Has a node list a tree flat, or one page of it. The owners of its directories then ask that
//! node, and not the store.

use std::time::{Duration, Instant};

use millpond_names::calls::trees::{Keys, ListFlat};
use millpond_names::{FlatProgress, KeyQuestion, KeyRequest, NamesPage, WantedListing, age_in_ms};
use millpond_net::{NetError, clock};
use millpond_proto::MountId;
use millpond_proto::wire::call::NodeCall;
use millpond_ufs::SortedKeys;

use crate::metadata::MetadataService;

/// Longest wait for one answer of the node, which waits for its store for a second.
const CALL_TIMEOUT: Duration = Duration::from_secs(4);

/// The order in which a walk visits directories.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WalkOrder {
    AsListed,
    Any,
}

impl MetadataService {
    /// Has `tree` listed flat, unless a listing was valid at the time `began` or was made since.
    /// Reports whether one has begun. A walk in any order waits for the end if the store is paged
    /// from the start, since it would else pay for each directory ahead of that.
    pub(crate) async fn begin_flat_listing(
        &self,
        tree: &str,
        began: Instant,
        order: WalkOrder,
    ) -> bool {
        let wants_all = order == WalkOrder::Any
            && (self.cluster.mounted_target(tree).await)
                .is_ok_and(|target| !target.ufs.lists_from_any_key());
        let lifetime = self.trust_of(tree).presence().as_millis() as u64;
        loop {
            let max_age_ms = lifetime + age_in_ms(began, clock::now());
            let wanted = match wants_all {
                true => WantedListing::WholeYoungerThan(max_age_ms),
                false => WantedListing::YoungerThan(max_age_ms),
            };
            match self.ask_for_flat_listing(tree, wanted).await {
                Some(FlatProgress::Starting) => {}
                Some(FlatProgress::Running) if wants_all => {}
                Some(FlatProgress::Running | FlatProgress::Complete) => return true,
                _ => return false,
            }
        }
    }

    /// Has `tree` listed anew if it was loaded before, and waits for the end. Returns the id
    /// under which a refresh of the tree spares the new listing.
    pub(crate) async fn renew_flat_listing(&self, tree: &str) -> u64 {
        let id = rand::random();
        let asking = || self.ask_for_flat_listing(tree, WantedListing::Renewal(id));
        while let Some(FlatProgress::Starting | FlatProgress::Running) = asking().await {}
        id
    }

    /// Has the holder send `request` for keys of `tree` to the store, for a walk that `began` then.
    /// Returns `None` if there is no holder.
    pub(super) async fn keys_by_holder(
        &self,
        tree: &str,
        request: &KeyRequest,
        began: Instant,
    ) -> Option<Result<SortedKeys, NetError>> {
        let lifetime = self.trust_of(tree).presence().as_millis() as u64;
        let call = |mount, below| Keys {
            mount,
            question: KeyQuestion {
                below,
                after: request.range.after.clone(),
                token: request.token.clone(),
                max_age_ms: lifetime + age_in_ms(began, clock::now()),
            },
        };
        let answer = self.call_holder(tree, call).await?;
        Some(answer.map(|(pages, next)| SortedKeys {
            entries: pages.iter().flat_map(NamesPage::entries).collect(),
            next,
        }))
    }

    async fn ask_for_flat_listing(
        &self,
        tree: &str,
        wanted: WantedListing,
    ) -> Option<FlatProgress> {
        let call = |mount, below| ListFlat {
            mount,
            below,
            wanted,
        };
        self.call_holder(tree, call).await?.ok()
    }

    /// Calls the owner of the mount's root, which holds its flat listings. `call` gets the mount of
    /// `tree`, and its path there. Returns `None` if there is no such node.
    async fn call_holder<C: NodeCall>(
        &self,
        tree: &str,
        call: impl FnOnce(MountId, String) -> C,
    ) -> Option<Result<C::Answer, NetError>> {
        let snapshot = self.cluster.snapshot();
        let (mount, below) = snapshot.view().mounts.resolve(tree)?;
        let question = self.owner_query(&snapshot, mount.id, "")?;
        let call = call(mount.id, below.to_owned());
        let client = &self.cluster.peers.as_ref()?.client;
        let asking = client.call(question.peers.first()?, call, CALL_TIMEOUT);
        Some(asking.await)
    }
}
