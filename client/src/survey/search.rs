//! Finds the paths that a pattern stands for, in any tree. Jobs and all commands use this search.
//!
//! Names may contain braces. So braces are expanded only if the pattern matches nothing without
//! that, and an alternative that exists stands for itself.

use std::collections::{BTreeMap, HashSet};
use std::hash::{Hash, Hasher};
use std::iter::Enumerate;
use std::sync::Arc;

use futures::future::{BoxFuture, ready, try_join_all};
use futures::stream::{self, BoxStream, FuturesUnordered};
use futures::{FutureExt as _, StreamExt as _};
use millpond_proto::path::join;
use millpond_ufs::EntryKind;

use super::braces::Alternatives;
use super::claims::Claims;
use super::pattern::{MAX_ALTERNATIVES, PathPattern, is_pattern};
use super::room::{PARALLEL_REQUESTS, QueueRoom, Room};
use crate::attr::{Attr, DirEntry};
use crate::error::ClientError;

/// Requests that a search may run however much other searches take. A job runs dozens of searches.
const OWN_REQUESTS: usize = 2;

/// Most memory of the alternatives that are searched together, and so share their listings.
const BATCH_BYTES: usize = 8 << 20;

/// Memory that such a batch has however much other searches take.
const OWN_BYTES: usize = 48 << 10;

/// A compiled pattern takes about so many times its length.
const COMPILED_FACTOR: usize = 40;

/// A path without links, if its tree resolves them, and its attributes.
pub type FoundPath = (String, Attr);

/// A tree in which patterns are searched.
pub trait SearchedTree: Send + 'static {
    /// Some entries of a directory.
    type Page: AsRef<[DirEntry]> + Send;
    /// The failure of a request.
    type Error: From<ClientError> + Send;

    /// True if a search goes on behind a link that a wildcard has matched.
    const ENTERS_LINKS: bool;

    /// Looks `path` up. Returns `None` if nothing is there.
    fn look_up(&self, path: String) -> BoxFuture<'static, Result<Option<FoundPath>, Self::Error>>;

    /// Lists the directory `dir`.
    fn pages(&self, dir: &str) -> BoxStream<'static, Result<Self::Page, Self::Error>>;
}

/// A result of a search. Each has the number of the braces' alternative that led to it.
#[derive(Debug)]
pub enum Match<Page> {
    /// An alternative without wildcards. It may not exist. No request is running when it is returned.
    Name(usize, String),
    /// A path that was looked up.
    Path(usize, Box<FoundPath>),
    /// A directory, a page of it, and the first alternative and the position of each entry that matches.
    Entries(String, Page, Vec<(usize, usize)>),
}

/// The state of one alternative at some path.
#[derive(Debug, Clone)]
struct Branch {
    number: usize,
    /// The rest of its pattern. There is none behind its last name.
    rest: Option<PathPattern>,
}

impl Branch {
    fn key(&self) -> (usize, Option<usize>) {
        (self.number, self.rest.as_ref().map(PathPattern::position))
    }

    fn with_rest(&self, rest: Option<PathPattern>) -> Self {
        Self {
            number: self.number,
            rest,
        }
    }
}

impl PartialEq for Branch {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for Branch {}

impl Hash for Branch {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.key().hash(state);
    }
}

/// The branches at one path, in order. Thousands of directories may share one such set.
type Branches = Arc<[Branch]>;

/// The next step at a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    /// Queues the requests for a directory. Not before its turn, since each branch may have its own.
    Descend,
    LookUp,
    List,
}

/// A directory that is being listed.
struct Listing<T: SearchedTree> {
    dir: String,
    branches: Branches,
    pages: BoxStream<'static, Result<T::Page, T::Error>>,
}

enum Answer<T: SearchedTree> {
    LookedUp(Branches, Result<Option<Box<FoundPath>>, T::Error>),
    /// The next page of a listing; `None` at its end.
    Listed(Listing<T>, Option<Result<T::Page, T::Error>>),
}

struct Search<T: SearchedTree> {
    tree: T,
    /// The pattern, until its braces are expanded or it has matched.
    unexpanded: Option<String>,
    /// The pattern and those of its numbered alternatives that are still to be searched.
    alternatives: Option<(String, Enumerate<Alternatives>)>,
    /// By path, so that alternatives share a request.
    waiting: BTreeMap<(String, Step), Branches>,
    /// The listings between two pages. While `waiting` is long, each goes on only once that is back
    /// at this length, which it had before the listing's last page.
    paused: Vec<(usize, Listing<T>)>,
    queue_room: QueueRoom,
    running: FuturesUnordered<BoxFuture<'static, Answer<T>>>,
    ready: Vec<Match<T::Page>>,
    /// Each set of branches that this batch has used.
    sets: HashSet<Branches>,
    /// The directories that look-ups have reached. Links and `..` lead to one in many ways.
    seen: Claims,
    /// The memory of this batch.
    room: Room,
}

/// Returns the paths in `tree` for which `pattern` stands, in no particular order. The search goes
/// on after an error. A path may come more than once.
pub fn search<T: SearchedTree>(
    tree: T,
    pattern: &str,
) -> BoxStream<'static, Result<Match<T::Page>, T::Error>> {
    let mut search = Search {
        tree,
        unexpanded: Some(pattern.to_owned()),
        alternatives: None,
        waiting: BTreeMap::new(),
        paused: Vec::new(),
        queue_room: QueueRoom::new(OWN_REQUESTS),
        running: FuturesUnordered::new(),
        ready: Vec::new(),
        sets: HashSet::new(),
        seen: Claims::default(),
        room: Room::new(0),
    };
    if is_pattern(pattern) {
        search.begin(&[(0, pattern)]);
    }
    let next = |mut search: Search<T>| async move { Some((search.next().await?, search)) };
    stream::unfold(search, next).boxed()
}

/// Reports whether `path` exceeds the limits of Linux and the namespace, as a list in braces may.
pub fn is_too_long(path: &str) -> bool {
    path.len() > 4096 || path.split('/').any(|name| name.len() > 255)
}

impl<T: SearchedTree> Search<T> {
    /// Returns the next result, or `None` at the end.
    async fn next(&mut self) -> Option<Result<Match<T::Page>, T::Error>> {
        loop {
            if let Some(found) = self.ready.pop() {
                self.unexpanded = None;
                return Some(Ok(found));
            }
            self.start_more();
            match self.running.next().await {
                Some(Answer::LookedUp(branches, Ok(Some(found)))) => self.enter(*found, &branches),
                Some(Answer::LookedUp(_, Ok(None)) | Answer::Listed(_, None)) => {}
                Some(Answer::LookedUp(_, Err(error))) => return Some(Err(error)),
                Some(Answer::Listed(listing, Some(page))) => {
                    let queued = self.waiting.len();
                    let selected = page.map(|it| self.select(&listing.dir, &listing.branches, it));
                    self.paused.push((queued, listing));
                    if let Err(error) = selected {
                        return Some(Err(error));
                    }
                }
                None => {
                    if let Some(path) = self.unexpanded.take() {
                        let Some(texts) = Alternatives::of(&path, MAX_ALTERNATIVES) else {
                            let why = "its braces stand for too many paths, or too long ones; use a wildcard";
                            return Some(Err(ClientError::BadPath { path, why }.into()));
                        };
                        self.alternatives = Some((path, texts.enumerate()));
                    }
                    let batch = self.next_batch()?;
                    if let Err(error) = self.begin_all(batch).await {
                        self.alternatives = None;
                        return Some(Err(error));
                    }
                }
            }
        }
    }

    /// Returns the next alternatives, or `None` at their end.
    fn next_batch(&mut self) -> Option<Vec<(usize, String)>> {
        let (pattern, texts) = self.alternatives.as_mut()?;
        let mut batch = Vec::new();
        let mut bytes = 0;
        self.seen = Claims::default();
        self.sets.clear();
        self.room = Room::new(OWN_BYTES);
        for (number, text) in texts.filter(|(_, text)| text != pattern) {
            let size = COMPILED_FACTOR * text.len() + size_of::<Match<T::Page>>();
            // A name without wildcards has no listings to share.
            let is_alone = batch.is_empty() && !is_pattern(&text);
            batch.push((number, text));
            bytes += size;
            if is_alone || bytes >= BATCH_BYTES || !self.room.add(size) {
                break;
            }
        }
        Some(batch).filter(|batch| !batch.is_empty())
    }

    /// Begins the search for each of `texts`, which are numbered alternatives.
    async fn begin_all(&mut self, texts: Vec<(usize, String)>) -> Result<(), T::Error> {
        let texts = texts.into_iter();
        let (wild, plain): (Vec<_>, Vec<_>) = texts.partition(|(_, text)| is_pattern(text));
        let names = plain.into_iter().rev();
        self.ready
            .extend(names.map(|(number, text)| Match::Name(number, text)));
        // All are looked up before any search begins, so that the searches share their listings.
        let mut patterns = Vec::new();
        for some in wild.chunks(PARALLEL_REQUESTS) {
            let look_up = |(_, text): &(usize, String)| match is_too_long(text) {
                true => ready(Ok(None)).boxed(),
                false => self.tree.look_up(text.clone()),
            };
            let answers = try_join_all(some.iter().map(look_up));
            for ((number, text), found) in some.iter().zip(answers.await?) {
                match found {
                    Some(found) => self.ready.push(Match::Path(*number, Box::new(found))),
                    None => patterns.push((*number, text.as_str())),
                }
            }
        }
        self.begin(&patterns);
        Ok(())
    }

    /// Begins the search for numbered `patterns`, whose braces are ordinary characters.
    fn begin(&mut self, patterns: &[(usize, &str)]) {
        let branch = |&(number, text): &(usize, &str)| Branch {
            number,
            rest: Some(PathPattern::new(text.strip_prefix("./").unwrap_or(text))),
        };
        for (top, is_absolute) in [("/", true), ("", false)] {
            let here = patterns
                .iter()
                .filter(|(_, text)| text.starts_with('/') == is_absolute);
            self.queue(top.to_owned(), Step::Descend, here.map(branch).collect());
        }
    }

    /// Queues the next requests of the `branches` that have reached the directory `dir`.
    fn descend(&mut self, dir: &str, branches: &[Branch]) {
        let mut requests = BTreeMap::<_, Vec<Branch>>::new();
        for branch in branches {
            let mut path = dir.to_owned();
            let mut step = Step::List;
            let mut rest = branch.rest.clone();
            // A name without wildcards needs no listing, and may be `..` or a link.
            while let Some(pattern) = rest.as_ref().filter(|pattern| !pattern.is_deep())
                && let Some(name) = pattern.literal()
            {
                (path, step, rest) = (join(&path, name), Step::LookUp, pattern.rest());
            }
            if step == Step::List || !is_too_long(&path) {
                requests
                    .entry((path, step))
                    .or_default()
                    .push(branch.with_rest(rest));
            }
        }
        for ((path, step), branches) in requests {
            self.queue(path, step, branches);
        }
    }

    /// Queues `step` at `path` for `branches`, if there are any.
    fn queue(&mut self, path: String, step: Step, mut branches: Vec<Branch>) {
        if branches.is_empty() {
            return;
        }
        let key = (path, step);
        if let Some(others) = self.waiting.get(&key) {
            branches.extend_from_slice(others);
        }
        branches.sort_by_key(Branch::key);
        branches.dedup();
        let shared = self.sets.get(&*branches).cloned().unwrap_or_else(|| {
            let new = Branches::from(branches);
            self.sets.insert(Arc::clone(&new));
            new
        });
        self.waiting.insert(key, shared);
    }

    /// Starts as many requests as there is room for.
    fn start_more(&mut self) {
        while (self.queue_room).admits(self.waiting.len(), self.running.len()) {
            let queued = self.waiting.len();
            let is_long = self.queue_room.is_long(queued);
            let is_due = |(before, _): &(usize, Listing<T>)| !is_long || queued <= *before;
            if let Some(at) = self.paused.iter().rposition(is_due) {
                let (_, listing) = self.paused.remove(at);
                self.read_page(listing);
                continue;
            }
            let Some(((path, step), branches)) = self.waiting.pop_first() else {
                return;
            };
            match step {
                Step::Descend => self.descend(&path, &branches),
                Step::LookUp => {
                    let answer = (self.tree.look_up(path))
                        .map(|found| Answer::LookedUp(branches, found.map(|it| it.map(Box::new))));
                    self.running.push(answer.boxed());
                }
                Step::List => self.read_page(Listing {
                    pages: self.tree.pages(&path),
                    dir: path,
                    branches,
                }),
            }
        }
    }

    /// Starts the request for the next page of `listing`.
    fn read_page(&self, mut listing: Listing<T>) {
        self.running.push(Box::pin(async move {
            let page = listing.pages.next().await;
            Answer::Listed(listing, page)
        }));
    }

    /// Yields a path that was looked up, or goes on below it.
    fn enter(&mut self, (path, attr): FoundPath, branches: &Branches) {
        if let Some(whole) = branches.iter().find(|branch| branch.rest.is_none()) {
            let found = Box::new((path.clone(), attr.clone()));
            self.ready.push(Match::Path(whole.number, found));
        }
        let below = branches
            .iter()
            .filter(|branch| attr.is_dir() && branch.rest.is_some());
        let below: Vec<_> = below.cloned().collect();
        if !below.is_empty() && self.seen.claim_exactly(&(&path, branches)) {
            self.queue(path, Step::Descend, below);
        }
    }

    /// Yields the entries of `page` that match a whole pattern, and goes on below the others.
    fn select(&mut self, dir: &str, branches: &[Branch], page: T::Page) {
        let mut matches = Vec::new();
        for (position, DirEntry { name, attr }) in page.as_ref().iter().enumerate() {
            let step = match attr.kind {
                EntryKind::Directory => Some(Step::Descend),
                EntryKind::Symlink if T::ENTERS_LINKS => Some(Step::LookUp),
                _ => None,
            };
            let mut whole = None;
            let mut below = Vec::new();
            for branch in branches {
                let Some(pattern) = &branch.rest else {
                    continue;
                };
                // As in a shell, `**` enters no links.
                if attr.is_dir() && pattern.enters(name) {
                    below.push(branch.clone());
                }
                if pattern.matches_first(name) {
                    match pattern.rest() {
                        None => whole = whole.or(Some(branch.number)),
                        rest => below.push(branch.with_rest(rest)),
                    }
                }
            }
            matches.extend(whole.map(|number| (number, position)));
            if let Some(step) = step {
                self.queue(join(dir, name), step, below);
            }
        }
        if !matches.is_empty() {
            self.ready
                .push(Match::Entries(dir.to_owned(), page, matches));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use millpond_ufs::Metadata;

    use super::super::room::LONG_QUEUE;
    use super::*;

    /// A tree whose root has pages of 100 directories, each with the file `7.jpg`.
    #[derive(Clone, Default)]
    struct Classes {
        pages: usize,
        listings: Arc<AtomicUsize>,
        /// The most directories that were found and not listed yet.
        most_queued: Arc<AtomicUsize>,
    }

    impl SearchedTree for Classes {
        type Page = Vec<DirEntry>;
        type Error = ClientError;

        const ENTERS_LINKS: bool = false;

        fn look_up(&self, _: String) -> BoxFuture<'static, Result<Option<FoundPath>, ClientError>> {
            ready(Ok(None)).boxed()
        }

        fn pages(&self, dir: &str) -> BoxStream<'static, Result<Self::Page, ClientError>> {
            self.listings.fetch_add(1, Relaxed);
            let entry = |name: String, kind| DirEntry {
                name: name.into(),
                attr: Arc::new(Attr::unmounted(Metadata {
                    kind,
                    ..Metadata::directory()
                })),
            };
            if dir != "/" {
                return stream::iter([Ok(vec![entry("7.jpg".into(), EntryKind::File)])]).boxed();
            }
            let tree = self.clone();
            let page = move |number: usize| {
                let end = (number + 1) * 100;
                let queued = end.saturating_sub(tree.listings.load(Relaxed));
                tree.most_queued.fetch_max(queued, Relaxed);
                let directory = |n: usize| entry(n.to_string(), EntryKind::Directory);
                Ok((end - 100..end).map(directory).collect())
            };
            stream::iter((0..self.pages).map(page)).boxed()
        }
    }

    #[tokio::test]
    async fn hundreds_of_alternatives_behind_a_wildcard_share_one_walk() {
        for pattern in ["/*/{0..599}.jp?", "/**/{0..599}.jpg"] {
            let tree = Classes {
                pages: 1,
                ..Classes::default()
            };
            assert_eq!(search(tree.clone(), pattern).count().await, 100);
            // The first walk takes the braces for ordinary characters.
            assert_eq!(tree.listings.load(Relaxed), 2 * 101, "{pattern}");
        }
    }

    #[tokio::test]
    async fn the_queue_does_not_grow_with_the_directories_of_a_tree() {
        let tree = Classes {
            pages: 2 * LONG_QUEUE / 100,
            ..Classes::default()
        };
        let found = search(tree.clone(), "/*/*.jpg").count().await;
        assert_eq!(found, 2 * LONG_QUEUE);
        assert!(tree.most_queued.load(Relaxed) <= LONG_QUEUE + 200);
    }
}
