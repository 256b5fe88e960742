//! Lists the windows of a walk in a store that cannot begin at any key. They are the pages of a tree
//! around the walk, from its start up to the directory that the walk has reached.

use std::sync::Arc;
use std::time::{Duration, Instant};

use millpond_names::{KeyRange, RangePlan};
use millpond_net::clock::{self, Age as _};
use millpond_ufs::Ufs;
use millpond_ufs::object_call::PAGED_TOKEN_LIFETIME;

use super::{KeyTree, SharedWalk, WINDOW_TIMEOUT};
use crate::metadata::MetadataService;
use crate::metadata::listing::store_listing::ListedDirectory;
use crate::metadata::listing::walk::{KeyWindow, has_many_directories};

/// The position in the pages of a tree.
#[derive(Debug)]
pub(super) struct PagedTree {
    tree: KeyTree,
    plan: RangePlan,
    /// The greatest key so far; `None` after the last page.
    reached: Option<String>,
    /// The time of the first request. All pages are that old, since MinIO lists them in advance.
    began: Instant,
    /// The number of the last change that was known then.
    seq: u64,
    paged_at: Instant,
}

impl PagedTree {
    /// Returns the text with which the keys of `dir` begin; `None` if it lies outside of the tree.
    fn prefix_of(&self, dir: &str) -> Option<String> {
        let root = format!("{}/", self.tree.path.trim_end_matches('/'));
        format!("{dir}/").strip_prefix(&root).map(str::to_owned)
    }

    fn has_reached(&self, prefix: &str) -> bool {
        self.reached.as_deref().is_none_or(|key| key > prefix)
    }

    /// Reports whether further pages can serve `dir`, whose listing is valid for `lifetime`.
    fn can_serve(&self, dir: &str, lifetime: Duration) -> bool {
        self.prefix_of(dir).is_some()
            && self.began.age() < lifetime
            && self.paged_at.age() < PAGED_TOKEN_LIFETIME
    }
}

impl SharedWalk {
    /// Adds the windows up to `dir`, as far as the walk has earned them. Goes on at `position`,
    /// and leaves the new one there. Returns `None` if `dir` was not reached.
    pub(super) async fn page_up_to(
        &self,
        service: &MetadataService,
        dir: &ListedDirectory,
        ufs: &Arc<dyn Ufs>,
        position: &mut Option<PagedTree>,
    ) -> Option<()> {
        let lifetime = service.trust_of(&dir.path).presence();
        let mut paged = match position.take_if(|it| it.can_serve(&dir.path, lifetime)) {
            Some(paged) => paged,
            None => {
                let levels = self.state.lock().take_tree_to_page(&dir.path)?;
                PagedTree {
                    tree: KeyTree::above(dir, levels, ufs)?,
                    plan: RangePlan::paged(vec![KeyRange::default()]),
                    reached: Some(String::new()),
                    began: clock::now(),
                    seq: service.coherence.seq(),
                    paged_at: clock::now(),
                }
            }
        };
        let prefix = paged.prefix_of(&dir.path)?;
        let deadline = clock::now() + WINDOW_TIMEOUT.min(lifetime / 2);
        while !paged.has_reached(&prefix) {
            let may_go_on = clock::now() < deadline && self.state.lock().pay_for_swept_window();
            if !may_go_on || self.add_page(service, &mut paged, &prefix).await.is_none() {
                self.state.lock().end_sweep(false);
                return None;
            }
        }
        *position = Some(paged);
        Some(())
    }

    /// Adds the next page. The walk wants the directory with the keys `prefix`. Returns `None`
    /// if the store fails, or if the directories before that one are too large to page through.
    async fn add_page(
        &self,
        service: &MetadataService,
        paged: &mut PagedTree,
        prefix: &str,
    ) -> Option<()> {
        let request = paged.plan.next_request()?;
        let answer = self.ask_for_keys(service, &paged.tree, request).await?;
        paged.paged_at = answer.asked_at;
        let (range, entries) = paged.plan.take_answer(answer.request, answer.keys).ok()??;
        paged.reached.clone_from(&range.last);
        let window = KeyWindow::new(&paged.tree.path, range, &entries, paged.began, paged.seq);
        self.state.lock().add_window(window);
        let depth = prefix.matches('/').count();
        (paged.has_reached(prefix) || has_many_directories(&entries, "", depth)).then_some(())
    }
}
