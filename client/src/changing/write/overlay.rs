//! Shows drafts in this client's look-ups and listings.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream;

use crate::attr::{Attr, DirEntry};
use crate::changing::ChangeService;
use crate::cluster::namespace;
use crate::error::ClientError;
use crate::metadata::cache::Directory;
use crate::metadata::listing::{self, ListingPage, Pages};
use crate::metadata::lookup::LookupAnswer;

impl ChangeService {
    /// Returns the attributes of `path` as this client sees it: those of its draft, else those of the store.
    pub(crate) async fn stat(&self, path: &str) -> Result<Attr, ClientError> {
        let found = self.look_up(path).await?;
        let absent = || ClientError::NotFound {
            path: path.to_owned(),
        };
        found.attr.map(|attr| (*attr).clone()).ok_or_else(absent)
    }

    /// Looks up `path`, drafts included. A missing path is an answer, and no error.
    pub(crate) async fn look_up(&self, path: &str) -> Result<LookupAnswer, ClientError> {
        let path = namespace::normalize(path)?;
        match self.draft_answer(path) {
            Some(drafted) => Ok(drafted),
            None => Ok(self.metadata.find_for_reader(path).await?.into()),
        }
    }

    /// Looks up `path`, drafts included, from memory alone; `None` if the store would have to be asked.
    pub(crate) fn look_up_cached(&self, path: &str) -> Option<LookupAnswer> {
        let path = namespace::normalize(path).ok()?;
        let drafted = self.draft_answer(path);
        drafted.or_else(|| self.metadata.cached(path).map(LookupAnswer::from))
    }

    /// Returns the cached listing of the directory `path`; `None` if there is none, or a file is being written there.
    pub(crate) fn list_cached(&self, path: &str) -> Option<Arc<Directory>> {
        let path = namespace::normalize(path).ok()?;
        let drafted = self.draft_entries(path);
        let listed = || self.metadata.cached_directory(path);
        drafted.is_empty().then(listed).flatten()
    }

    /// Lists the directory `path`, drafts included.
    pub(crate) fn pages(&self, path: &str) -> Pages {
        match namespace::normalize(path) {
            Ok(path) => {
                let drafted = self.draft_entries(path);
                let pages = listing::list(Arc::clone(&self.metadata), path.to_owned());
                add_drafts(pages, drafted)
            }
            Err(error) => stream::iter([Err(error)]).boxed(),
        }
    }

    /// Returns the answer to a look-up of the normalized `path`, if it has a changed draft. It must not be cached.
    fn draft_answer(&self, path: &str) -> Option<LookupAnswer> {
        // A draft without changes is a version like any other. Hiding it here lets changes of other clients show.
        let draft = self.drafts.changed(path)?;
        Some(LookupAnswer {
            attr: Some(Arc::new(draft.attr())),
            valid: Duration::ZERO,
        })
    }

    /// Returns the entries of the directory at the normalized `path` that have changed drafts, by name.
    fn draft_entries(&self, path: &str) -> BTreeMap<Box<str>, DirEntry> {
        let below = self.drafts.in_tree(path).into_iter();
        let entry = |(at, draft): (Box<str>, Arc<super::draft::Draft>)| {
            let name = at.rsplit_once('/')?.1;
            let in_it = at.len() - name.len() == path.trim_end_matches('/').len() + 1;
            (in_it && draft.is_changed()).then(|| {
                let entry = DirEntry {
                    name: name.into(),
                    attr: Arc::new(draft.attr()),
                };
                (Box::from(name), entry)
            })
        };
        below.filter_map(entry).collect()
    }
}

/// Adds `drafted`, entries with drafts, to the `pages` of a directory. They replace the store's entries of the same
/// name.
fn add_drafts(pages: Pages, drafted: BTreeMap<Box<str>, DirEntry>) -> Pages {
    if drafted.is_empty() {
        return pages;
    }
    stream::unfold(Some((pages, drafted)), |state| async {
        let (mut pages, mut drafted) = state?;
        match pages.next().await {
            Some(Ok(page)) => {
                let page = page.with_replacements(|entry| drafted.remove(&*entry.name));
                Some((Ok(page), Some((pages, drafted))))
            }
            Some(Err(error)) => Some((Err(error), None)),
            // These files are not in the store yet.
            None if drafted.is_empty() => None,
            None => Some((Ok(ListingPage::uncached(drafted.into_values())), None)),
        }
    })
    .boxed()
}
