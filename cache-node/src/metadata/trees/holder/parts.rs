//! Lists single pages for walks, and keeps them for other hosts and for outages. The walk decides
//! which pages it has earned, so no key is listed twice, and none for a tree that it skips.

use millpond_names::{KeyQuestion, KeyRange, ListingId, NamesPage, WantedListing};
use millpond_ufs::{SortedKeys, UfsEntry, UfsError};

use super::{ListingUse, TreeHolder};
use crate::metadata::ResolvedPath;

/// Most series of pages that walks follow in one listing at a time.
const MAX_CONTINUATIONS: usize = 64;

/// Most parts that walks leave of one tree. Each has to note all changes in it.
const MAX_PARTS_PER_TREE: usize = 4;

impl TreeHolder {
    /// Asks the store for the page of `tree` that `question` names, and keeps what it proves.
    pub(in crate::metadata::trees) async fn list_page(
        &self,
        tree: &ResolvedPath,
        question: KeyQuestion,
    ) -> Result<SortedKeys, UfsError> {
        let KeyQuestion {
            after,
            token,
            max_age_ms,
            ..
        } = question;
        let id = self.open(
            tree,
            WantedListing::YoungerThan(max_age_ms),
            ListingUse::Part,
        );
        let mut parts = 0;
        self.retain(&mut self.held.lock(), |it| {
            let is_counted = it.is_part_of(tree);
            parts += usize::from(is_counted);
            !is_counted || parts <= MAX_PARTS_PER_TREE
        });
        // A client's word that a token belongs to a key must not show absence to others.
        let is_continued = match &token {
            Some(token) => {
                let step = (after.clone(), token.clone());
                self.with_tree(id, |it| it.continuations.contains(&step)) == Some(true)
            }
            None => after.is_empty(),
        };
        let begins_anywhere = tree.ufs.lists_from_any_key();
        let token = token.filter(|_| is_continued || !begins_anywhere);
        self.metrics.metadata_requests.inc();
        let keys = tree.ufs.sorted_keys(&tree.below, &after, token).await?;
        let names = std::iter::once(&after).chain(keys.entries.iter().map(|it| &it.name));
        if !names.is_sorted_by(|a, b| a < b) {
            self.retain(&mut self.held.lock(), |it| it.listing.id() != id);
        } else if is_continued || begins_anywhere {
            self.keep_page(id, is_continued.then_some(after), &keys)
                .await;
        }
        Ok(keys)
    }

    /// Adds `keys` to the part `id`. Without a proven `start`, they show nothing beyond the first
    /// and the last of them.
    async fn keep_page(
        &self,
        id: ListingId,
        start: Option<String>,
        keys: &SortedKeys,
    ) -> Option<()> {
        let is_at_end = start.is_some() && keys.next.is_none();
        let after = start.or_else(|| Some(keys.entries.first()?.name.clone()))?;
        let last = keys.entries.last().map_or(&after, |it| &it.name).clone();
        if let Some(token) = keys.next.clone() {
            self.with_tree(id, |held| {
                held.continuations.push_front((last.clone(), token));
                held.continuations.truncate(MAX_CONTINUATIONS);
            })?;
        }
        let range = KeyRange::new(after, (!is_at_end).then_some(last));
        self.add_keys(id, range, &keys.entries).await;
        Some(())
    }

    /// Fills the gaps that the part `id` has in `range`. The sorted `keys` include all of that range.
    async fn add_keys(&self, id: ListingId, range: KeyRange, keys: &[UfsEntry]) {
        let _turn = self.adding.lock().await;
        let gaps = self.with_tree(id, |held| held.listing.gaps_within(&range));
        for mut gap in gaps.unwrap_or_default() {
            let later = &keys[keys.partition_point(|it| it.name <= gap.after)..];
            let mut within = &later[..later.partition_point(|it| gap.contains(&it.name))];
            // Some stores ignore the limit of a page.
            if within.len() > NamesPage::MAX_ENTRIES {
                within = &within[..NamesPage::MAX_ENTRIES];
                gap.last = within.last().map(|it| it.name.clone());
            }
            self.add_page(id, gap, NamesPage::encode(within).pop())
                .await;
        }
    }
}
