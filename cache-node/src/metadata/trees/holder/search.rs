//! Finds the answer to one question in the flat listings of this node.

use millpond_names::{
    DirectoryScan, FlatMiss, ListingId, NameState, NamesPage, PageId, TreeAnswer, TreeQuestion,
    TreeSubject,
};
use millpond_net::clock;
use millpond_proto::change::parent;

use super::HeldTree;
use crate::metadata::ResolvedPath;

/// Most entries in one answer, as in a page of an object store.
const MAX_ENTRIES: usize = 1000;

/// Number of spilled pages after which an answer makes do with the entries that it has.
const MAX_PAGE_READS: usize = 32;

/// The next step towards an answer.
pub(super) enum Step {
    Answer(TreeAnswer),
    Read(PageId),
    /// This listing may still bring it.
    WaitFor(ListingId),
}

/// The search for the answer to one question.
pub(super) struct TreeSearch<'a> {
    at: &'a ResolvedPath,
    question: &'a TreeQuestion,
    /// The spilled pages that were read.
    loaded: Vec<(PageId, NamesPage)>,
    scan: DirectoryScan,
    /// The listing in which the scan has begun. No other may continue it.
    scanned: Option<ListingId>,
}

impl<'a> TreeSearch<'a> {
    pub(super) fn new(at: &'a ResolvedPath, question: &'a TreeQuestion) -> Self {
        let (scanned, next) = match &question.about {
            TreeSubject::MoreEntries(id, next) => (Some(*id), next.clone()),
            _ => (None, String::new()),
        };
        Self {
            at,
            question,
            loaded: Vec::new(),
            scan: DirectoryScan::at(next),
            scanned,
        }
    }

    /// Takes a spilled page that a step has asked for.
    pub(super) fn add_page(&mut self, id: PageId, page: NamesPage) {
        self.loaded.push((id, page));
    }

    /// Reports whether some entries were found, so that only their listing can bring the rest.
    pub(super) const fn has_begun(&self) -> bool {
        self.scanned.is_some()
    }

    /// Searches the listings, the latest first. One that is being renewed still answers meanwhile.
    pub(super) fn next_step(
        &mut self,
        held: &mut [HeldTree],
        is_trusted: impl Fn(&HeldTree) -> bool,
    ) -> Step {
        let at = self.at;
        // Any listing will do for that, also one in doubt.
        let wants_last_known = self.question.max_age_ms == 0;
        let mut fallback = Step::Answer(TreeAnswer::NotHeld);
        for tree in held.iter_mut().filter(|it| it.covers(at)) {
            let id = tree.listing.id();
            if self.scanned.is_some_and(|scanned| scanned != id) {
                continue;
            }
            if !wants_last_known && !is_trusted(tree) {
                continue;
            }
            // Another listing or the other holder may have what such a one lacks.
            let is_part = tree.is_part();
            let is_young = self.scanned.is_some() || tree.is_younger_than(self.question.max_age_ms);
            let is_waiting = matches!(fallback, Step::WaitFor(_));
            // An old state is still the last known one.
            if !is_young && (is_waiting || self.question.about != TreeSubject::State) {
                return if is_waiting || is_part {
                    fallback
                } else {
                    Step::Answer(TreeAnswer::AskStore)
                };
            }
            tree.used_at = clock::now();
            match self.search(tree) {
                Ok(answer) => return Step::Answer(answer),
                Err(FlatMiss::NeedsPage(page)) => return Step::Read(page),
                Err(FlatMiss::Unlisted) if is_waiting || is_part || wants_last_known => {}
                // The path has changed since this listing, but not since the later one.
                Err(_) if is_waiting => break,
                Err(FlatMiss::Unlisted) if is_young => fallback = Step::WaitFor(id),
                Err(_) => return Step::Answer(TreeAnswer::AskStore),
            }
        }
        fallback
    }

    fn search(&mut self, tree: &HeldTree) -> Result<TreeAnswer, FlatMiss> {
        let listing = &tree.listing;
        let age_ms = tree.age_ms();
        if self.question.about == TreeSubject::State {
            let state = listing.look_up(&self.at.path, &self.loaded)?;
            let dir = parent(&self.at.path).unwrap_or_default();
            if matches!(state, NameState::Absent) && !tree.shows_absence_in(dir) {
                return Err(FlatMiss::Unlisted);
            }
            return Ok(TreeAnswer::State { state, age_ms });
        }
        let can_finish = self.has_begun() || tree.is_awaited || tree.has_entries_of(&self.at.path);
        if !can_finish || !tree.shows_absence_in(&self.at.path) {
            return Err(FlatMiss::Unlisted);
        }
        let outcome = listing.list(&self.at.path, &mut self.scan, MAX_ENTRIES, &self.loaded);
        if !self.scan.next.is_empty() {
            self.scanned = Some(listing.id());
        }
        let has_read_enough = self.loaded.len() >= MAX_PAGE_READS && !self.scan.entries.is_empty();
        match outcome {
            Err(FlatMiss::NeedsPage(_)) if has_read_enough => {}
            outcome => outcome?,
        }
        let more = TreeSubject::MoreEntries(listing.id(), self.scan.next.clone());
        Ok(TreeAnswer::Entries {
            page: NamesPage::encode(&self.scan.entries).pop(),
            more: (!self.scan.is_at_end).then_some(more),
            age_ms,
        })
    }
}
