//! Shows drafts, and directories that were just emptied, in this client's look-ups and listings.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_net::clock;
use millpond_proto::ErrorKind;
use millpond_proto::change::parent;

use crate::attr::{Attr, DirEntry};
use crate::changing::ChangeService;
use crate::cluster::namespace;
use crate::error::ClientError;
use crate::metadata::cache::Directory;
use crate::metadata::listing::{self, ListingPage, Pages};
use crate::metadata::lookup::LookupAnswer;
use crate::reading::read_as_look_up::Asker;

use super::draft::Draft;

impl ChangeService {
    /// Returns the attributes of `path` as this client sees it: those of its draft, else those of the store.
    pub(crate) async fn stat(&self, path: &str) -> Result<Attr, ClientError> {
        let found = self.look_up(path).await?;
        let absent = || ClientError::not_found(path);
        found.attr.map(|attr| (*attr).clone()).ok_or_else(absent)
    }

    /// Looks up `path`, drafts included. A missing path is an answer, and no error.
    pub(crate) async fn look_up(&self, path: &str) -> Result<LookupAnswer, ClientError> {
        let path = namespace::normalize(path)?;
        self.check_draft_name(path).await;
        match self.draft_answer(path) {
            Some(drafted) => Ok(drafted),
            None => {
                let began = clock::now();
                let found = self.metadata.find_for_reader(path).await;
                self.cluster.accounts.count_look_up(began, &found);
                Ok(self.with_own_changes(path, found?.into()))
            }
        }
    }

    /// Does the same as [`look_up`](Self::look_up), but may presume that a directory still exists,
    /// and may read a small file in place of its look-up.
    pub(crate) async fn look_up_on_path(&self, path: &str) -> Result<LookupAnswer, ClientError> {
        let path = namespace::normalize(path)?;
        self.check_draft_name(path).await;
        match self.draft_answer(path) {
            Some(drafted) => Ok(drafted),
            None => {
                let began = clock::now();
                let by_read = self.reading.look_up_by_read(path, Asker::Program);
                let found = self.metadata.find_on_path(path, by_read).await;
                self.cluster.accounts.count_look_up(began, &found);
                Ok(self.with_own_changes(path, found?.into()))
            }
        }
    }

    /// Looks up `path`, drafts included, from memory alone; `None` if the store would have to be asked.
    pub(crate) fn look_up_cached(&self, path: &str) -> Option<LookupAnswer> {
        let path = namespace::normalize(path).ok()?;
        if self
            .drafts
            .get(path)
            .is_some_and(|draft| !draft.check_heard_name())
        {
            return None;
        }
        let drafted = self.draft_answer(path);
        drafted.or_else(|| Some(self.with_own_changes(path, self.metadata.cached(path)?.into())))
    }

    /// Returns the cached listing of the directory `path`; `None` if there is none, or a file is being written there.
    pub(crate) fn list_cached(&self, path: &str) -> Option<Arc<Directory>> {
        let path = namespace::normalize(path).ok()?;
        let drafted = self.draft_entries(path);
        let listed = || self.metadata.cached_directory(path);
        let is_drafted = |entry: &DirEntry| self.draft_of(&entry.attr).is_some();
        let listed = drafted.is_empty().then(listed).flatten();
        listed.filter(|dir| !self.drafts.has_inodes() || !dir.entries().iter().any(is_drafted))
    }

    /// Lists the directory `path`, drafts included. For a walk that `began` at a given time, also
    /// takes a listing that was valid then.
    pub(crate) fn pages(self: &Arc<Self>, path: &str, began: Option<Instant>) -> Pages {
        let path = match namespace::normalize(path) {
            Ok(path) => path,
            Err(error) => return stream::iter([Err(error)]).boxed(),
        };
        let mut unchecked = self.drafts.in_tree(path);
        unchecked.retain(|(at, draft)| parent(at) == Some(path) && !draft.check_heard_name());
        if unchecked.is_empty() {
            return self.pages_with_drafts(path, began);
        }
        let (service, path) = (Arc::clone(self), path.to_owned());
        let checking = async move {
            join_all(unchecked.iter().map(|(_, draft)| draft.check_name())).await;
            service.pages_with_drafts(&path, began)
        };
        stream::once(checking).flatten().boxed()
    }

    /// Lists a normalized `path` whose drafts have their names.
    fn pages_with_drafts(self: &Arc<Self>, path: &str, began: Option<Instant>) -> Pages {
        let drafted = self.draft_entries(path);
        let mut pages = listing::list(Arc::clone(&self.metadata), path.to_owned(), began);
        if self.emptied.get(path).is_some() {
            let is_gone = |error: &ClientError| error.kind() == ErrorKind::NotFound;
            pages = pages
                .filter(move |page| ready(!page.as_ref().is_err_and(is_gone)))
                .boxed();
        }
        add_drafts(self.with_inode_drafts(pages), drafted)
    }

    /// Returns the changed draft of the file in a volume that has the attributes `stored`.
    pub(crate) fn draft_of(&self, stored: &Attr) -> Option<Arc<Draft>> {
        self.drafts.changed_inode(stored.inode_id()?)
    }

    /// Returns the attributes of the changed draft of the file in a volume that has `stored`.
    fn drafted_attr(&self, stored: &Attr) -> Option<Arc<Attr>> {
        let draft = self.draft_of(stored)?;
        draft.note_attributes(stored);
        Some(Arc::new(draft.attr()))
    }

    /// Shows the changed draft of the inode that was `found`, if it has one. If `path` was not
    /// found, shows the directory that this client has emptied there.
    fn with_own_changes(&self, path: &str, found: LookupAnswer) -> LookupAnswer {
        let own = match &found.attr {
            Some(attr) => self.drafted_attr(attr),
            None => self.emptied.get(path),
        };
        match own {
            None => found,
            attr => LookupAnswer {
                attr,
                valid: Duration::ZERO,
            },
        }
    }

    /// Gives the entries of `pages` the attributes of their drafts in a volume.
    fn with_inode_drafts(self: &Arc<Self>, pages: Pages) -> Pages {
        if !self.drafts.has_inodes() {
            return pages;
        }
        let service = Arc::clone(self);
        let replace = move |page: ListingPage| {
            page.with_replacements(|entry| {
                let attr = service.drafted_attr(&entry.attr)?;
                Some(DirEntry {
                    name: Arc::clone(&entry.name),
                    attr,
                })
            })
        };
        pages.map_ok(replace).boxed()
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
        let entry = |(at, draft): (Box<str>, Arc<Draft>)| {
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
