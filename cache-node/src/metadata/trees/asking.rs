//! The owner of a directory asks the holder of a flat listing in place of the store.

use std::sync::Arc;
use std::time::Instant;

use futures::{StreamExt as _, stream};
use millpond_names::{NameState, NamesPage, TreeAnswer, TreeQuestion, TreeSubject, instant_before};
use millpond_net::clock;
use millpond_proto::{ErrorKind, NodeId};
use millpond_ufs::ufs::EntryStream;
use millpond_ufs::{UfsEntry, UfsError, UfsOp};

use super::pays_to_relist;
use crate::metadata::coherence::Ticket;
use crate::metadata::{NodeMetadata, ResolvedPath};

/// Number of times that entries are asked for while the holder is listing. Clients wait for four
/// seconds, and the store has to answer within those too.
const LIST_ATTEMPTS: usize = 15;

/// Most entries of a directory that its owner passes on without keeping them. Keeping them would
/// take more memory than the names do.
const MAX_PASSED_ENTRIES: usize = 64;

/// A directory as the holder has it.
pub(in crate::metadata) enum HeldDirectory {
    /// All its entries, and the time at which the store was asked.
    Small(Vec<UfsEntry>, Instant),
    Large(CopiedListing),
}

/// The pages of a directory, which come from the holder.
pub(in crate::metadata) struct CopiedListing {
    pub(in crate::metadata) pages: EntryStream,
    /// The time at which the store was asked.
    pub(in crate::metadata) asked_at: Instant,
    pub(in crate::metadata) ticket: Ticket,
}

impl NodeMetadata {
    /// Returns the ticket of the question, and the state of `at` in a flat listing with its time.
    /// It may be older than `max_age_ms`. If that is zero, it may also be in doubt.
    pub(in crate::metadata) async fn state_at_holder(
        &self,
        at: &ResolvedPath,
        max_age_ms: u64,
    ) -> Option<(Ticket, (NameState, Instant))> {
        let ticket = self.coherence.read().ticket_for_holder(&at.path)?;
        let began = clock::now();
        match self.ask_holders(at, TreeSubject::State, max_age_ms).await? {
            (_, TreeAnswer::State { state, age_ms }) => {
                Some((ticket, (state, instant_before(age_ms, began))))
            }
            _ => None,
        }
    }

    /// Returns the directory `at` from a flat listing that is younger than `max_age_ms`.
    pub(in crate::metadata) async fn directory_at_holder(
        self: &Arc<Self>,
        at: &ResolvedPath,
        max_age_ms: u64,
    ) -> Option<HeldDirectory> {
        for _ in 0..LIST_ATTEMPTS {
            let ticket = self.coherence.read().ticket_for_holder(&at.path)?;
            let began = clock::now();
            let asking = self.ask_holders(at, TreeSubject::FirstEntries, max_age_ms);
            let (holder, page, more, age_ms) = match asking.await? {
                (holder, TreeAnswer::Entries { page, more, age_ms }) => {
                    (holder, page, more, age_ms)
                }
                (_, TreeAnswer::Later) => continue,
                _ => break,
            };
            let asked_at = instant_before(age_ms, began);
            let first = entries_of(page.as_ref());
            if more.is_none() && first.len() <= MAX_PASSED_ENTRIES {
                return Some(HeldDirectory::Small(first, asked_at));
            }
            let rest = self.further_pages(holder, at.clone(), more);
            return Some(HeldDirectory::Large(CopiedListing {
                pages: stream::iter([Ok(first)]).chain(rest).boxed(),
                asked_at,
                ticket,
            }));
        }
        None
    }

    /// Returns the pages of the directory `at` that `holder` has from `more` on.
    fn further_pages(
        self: &Arc<Self>,
        holder: NodeId,
        at: ResolvedPath,
        more: Option<TreeSubject>,
    ) -> EntryStream {
        let start = (Arc::clone(self), at, more);
        let pages = stream::try_unfold(start, move |(metadata, at, more)| async move {
            let Some(about) = more else {
                return Ok(None);
            };
            for _ in 0..LIST_ATTEMPTS {
                let question = question(&at, about.clone(), u64::MAX);
                match metadata.ask_holder(holder, &at, question).await {
                    Some(TreeAnswer::Entries { page, more, .. }) => {
                        return Ok(Some((entries_of(page.as_ref()), (metadata, at, more))));
                    }
                    Some(TreeAnswer::Later) => {}
                    _ => break,
                }
            }
            let uri = at.ufs.object_uri(&at.below);
            let cause = "the flat listing of its tree is gone; list again";
            Err(UfsError::new(ErrorKind::Stale, UfsOp::List, uri, cause))
        });
        pages.boxed()
    }

    /// Asks the first node that holds a flat listing of `at`. If none does and its answers would
    /// last, has the tree listed again. Returns the node with its answer.
    async fn ask_holders(
        &self,
        at: &ResolvedPath,
        about: TreeSubject,
        max_age_ms: u64,
    ) -> Option<(NodeId, TreeAnswer)> {
        if !self.trees.may_be_held(at) {
            return None;
        }
        let mut question = question(at, about, max_age_ms);
        let mut successor = None;
        for holder in self.trees.links.get()?.holders(at.mount) {
            match self.ask_holder(holder, at, question.clone()).await {
                Some(TreeAnswer::NotHeld) => successor = successor.or(Some(holder)),
                Some(answer) => return Some((holder, answer)),
                None => {}
            }
        }
        let holder = successor.filter(|_| pays_to_relist(max_age_ms))?;
        self.trees.loaded.flat_tree_of(at)?;
        question.may_list = true;
        Some((holder, self.ask_holder(holder, at, question).await?))
    }

    async fn ask_holder(
        &self,
        holder: NodeId,
        at: &ResolvedPath,
        question: TreeQuestion,
    ) -> Option<TreeAnswer> {
        let links = self.trees.links.get()?;
        if holder != links.me {
            return links.ask(holder, at.mount, question, &self.tasks).await;
        }
        // This node may have stood still since the request was let in.
        if self.may_miss_changes() {
            return None;
        }
        Some(self.answer_from_tree(at, &question).await)
    }
}

fn question(at: &ResolvedPath, about: TreeSubject, max_age_ms: u64) -> TreeQuestion {
    TreeQuestion {
        below: at.below.clone(),
        about,
        max_age_ms,
        may_list: false,
    }
}

fn entries_of(page: Option<&NamesPage>) -> Vec<UfsEntry> {
    page.into_iter().flat_map(NamesPage::entries).collect()
}
