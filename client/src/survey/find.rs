//! Finds the files at and below some paths, in many directories at a time: as they are stored, or
//! as a reader would, through links and patterns and each once.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::{BoxFuture, ready};
use futures::stream::{self, BoxStream, FuturesUnordered};
use futures::{FutureExt as _, StreamExt as _};
use millpond_proto::change::is_below;
use millpond_proto::{ErrorKind, MountPath};
use millpond_ufs::EntryKind;
use tokio::sync::watch;

use super::claims::Claims;
use super::links::{LinkResolver, is_dead_end};
use super::pattern::{is_pattern, tidy};
use super::refresh::Refresher;
use super::room::{PARALLEL_REQUESTS, QueueRoom, Room};
use super::search::{FoundPath, Match, SearchedTree, search};
use super::walk::{WalkStep, WalkedFiles, steps_of};
use super::walked_tree::WalkedTree;
use crate::attr::Attr;
use crate::changing::ChangeService;
use crate::error::ClientError;
use crate::metadata::flat_trees::WalkOrder;

/// Requests that may run however much other searches take.
const OWN_REQUESTS: usize = 8;

/// Number of named paths that are taken, and refreshed, together.
const ROOT_BATCH: usize = 1 << 16;

/// Most bytes of these paths.
const ROOT_BATCH_BYTES: usize = 4 << 20;

/// Memory that such a batch has however much other searches take.
const OWN_ROOT_BYTES: usize = 512 << 10;

/// The use of the files that [`FileSystem::find_files`](crate::FileSystem::find_files) finds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FindPurpose {
    /// Work on cached blocks: cached metadata count, and broken links are skipped.
    Survey,
    /// A load: the store is listed whatever the metadata mode, and broken links are failures.
    Load,
}

/// The view that a search takes of the tree.
pub(crate) enum FindMode {
    /// Paths mean only themselves, and links are not followed.
    AsStored,
    /// Links and patterns are resolved.
    AsRead {
        /// Present for a load.
        refresher: Option<Refresher>,
        /// The paths that the search must not leave.
        within: Option<Vec<MountPath>>,
    },
}

/// The reason for a look-up.
#[derive(Clone, Copy)]
enum Origin {
    Named,
    /// A link or a pattern leads there.
    Link,
}

/// A request that waits for its turn.
enum Task {
    LookUp(String, Origin),
    List(String, Arc<WalkedTree>),
    /// A listing that goes on after its last page.
    NextPage(Steps, Arc<WalkedTree>),
    /// The search for a named path that does not exist, with the error that says so.
    Search(String, ClientError),
    /// A search that goes on once the path that it has named is being looked up.
    Resume(Matches),
}

/// The answer to a request.
enum Answer {
    LookedUp(String, Origin, Result<Box<FoundPath>, ClientError>),
    /// A page of a listing or `None` at its end, and the further ones.
    Listed(Option<WalkStep>, Steps, Arc<WalkedTree>),
    /// A result of a search or `None` at its end, and the further ones.
    Searched(Option<SearchResult>, Matches),
}

type Steps = BoxStream<'static, WalkStep>;

/// A match, or a pattern with the failure of its search.
type SearchResult = Result<Match<WalkedFiles>, (String, ClientError)>;

type Matches = BoxStream<'static, SearchResult>;

/// The way in which a page was found.
enum PageSource<'a> {
    /// It is a part of this tree.
    Tree(&'a Arc<WalkedTree>),
    /// A pattern matches its entries at these positions. The others do not count.
    Search(BTreeSet<usize>),
}

/// The state of a search.
struct Finder {
    resolver: Arc<LinkResolver>,
    /// False in [`FindMode::AsStored`].
    resolves: bool,
    roots: Box<dyn Iterator<Item = String> + Send>,
    /// The tasks for named paths, the next one last. They begin when `waiting` is empty.
    named: Vec<Task>,
    /// The tasks for the paths that were found, the next one last.
    waiting: Vec<Task>,
    queue_room: QueueRoom,
    /// True while `waiting` is long.
    is_behind: watch::Sender<bool>,
    running: FuturesUnordered<BoxFuture<'static, Answer>>,
    /// Number of searches for patterns in `running`. They may wait for the other requests.
    searches: usize,
    ready: Vec<WalkStep>,
    claims: Claims,
    /// The memory of `named`.
    room: Room,
}

/// Returns the files for which `roots` stand.
pub(crate) fn find(
    files: &Arc<ChangeService>,
    roots: Box<dyn Iterator<Item = String> + Send>,
    mode: FindMode,
) -> BoxStream<'static, WalkStep> {
    let finder = Finder::new(files, roots, mode);
    stream::unfold(finder, |mut finder| async {
        Some((finder.next().await?, finder))
    })
    .boxed()
}

impl Finder {
    fn new(
        files: &Arc<ChangeService>,
        roots: Box<dyn Iterator<Item = String> + Send>,
        mode: FindMode,
    ) -> Self {
        let resolves = matches!(mode, FindMode::AsRead { .. });
        let (refresher, within) = match mode {
            FindMode::AsStored => (None, None),
            FindMode::AsRead { refresher, within } => (refresher, within),
        };
        Self {
            resolves,
            resolver: Arc::new(LinkResolver {
                files: Arc::clone(files),
                refresher,
                within,
            }),
            roots: Box::new(roots.fuse()),
            named: Vec::new(),
            waiting: Vec::new(),
            queue_room: QueueRoom::new(OWN_REQUESTS),
            is_behind: watch::Sender::new(false),
            running: FuturesUnordered::new(),
            searches: 0,
            ready: Vec::new(),
            claims: Claims::default(),
            room: Room::new(0),
        }
    }

    /// Returns the next step, or `None` at the end.
    async fn next(&mut self) -> Option<WalkStep> {
        loop {
            if let Some(step) = self.ready.pop() {
                return Some(step);
            }
            self.start_more();
            if self.running.is_empty() && !self.take_roots().await {
                return None;
            }
            match self.next_answer().await {
                Some(Answer::LookedUp(_, origin, Ok(found))) => self.enter(*found, origin),
                Some(Answer::LookedUp(path, origin, Err(error))) => self.fail(path, origin, error),
                Some(Answer::Listed(Some(step), rest, tree)) => self.take_step(step, rest, tree),
                Some(Answer::Searched(result, rest)) => {
                    self.searches -= 1;
                    if let Some(result) = result {
                        self.take_match(result, rest);
                    }
                }
                Some(Answer::Listed(None, ..)) | None => {}
            }
        }
    }

    /// Returns the next answer, but passes over the ends of listings while other requests run.
    // Requests then go out in waves, so that more directories are answered from the keys that were
    // listed ahead for earlier ones. Otherwise `load_small` of decision 68 takes two thirds more.
    async fn next_answer(&mut self) -> Option<Answer> {
        loop {
            match self.running.next().await {
                Some(Answer::Listed(None, ..)) if self.running.len() > self.searches => {}
                answer => return answer,
            }
        }
    }

    /// Handles a `step` of a listing in `tree`, and queues the `rest`.
    fn take_step(&mut self, step: WalkStep, rest: Steps, tree: Arc<WalkedTree>) {
        let before = self.waiting.len();
        match step {
            WalkStep::Files(page) => self.take_page(page, &PageSource::Tree(&tree)),
            // It was removed after its parent was listed. Or it has only old versions, which MinIO lists.
            WalkStep::Failed(dir, error)
                if error.kind() == ErrorKind::NotFound && !tree.has_root(&dir) => {}
            failed => self.ready.push(failed),
        }
        let queued = self.waiting.len();
        let place = match self.queue_room.is_long(queued) {
            true => before,
            false => queued,
        };
        self.waiting.insert(place, Task::NextPage(rest, tree));
    }

    /// Handles a `result` of a search, and continues with the `rest`.
    fn take_match(&mut self, result: SearchResult, rest: Matches) {
        match result {
            // Braces make names far faster than these are looked up, and they would pile up.
            Ok(Match::Name(_, path)) => {
                self.named.push(Task::Resume(rest));
                return self.named.push(Task::LookUp(path, Origin::Named));
            }
            Ok(Match::Path(_, found)) => self.enter(*found, Origin::Link),
            Ok(Match::Entries(_, page, matches)) => {
                let positions = matches.into_iter().map(|(_, position)| position);
                self.take_page(page, &PageSource::Search(positions.collect()));
            }
            Err((pattern, error)) => self.ready.push(WalkStep::Failed(pattern, error)),
        }
        self.start(Task::Resume(rest));
    }

    /// Queues the next named paths. Returns false if there are none.
    async fn take_roots(&mut self) -> bool {
        let mut roots = Vec::new();
        let mut bytes = 0;
        self.named.shrink_to_fit();
        self.waiting.shrink_to_fit();
        self.room = Room::new(OWN_ROOT_BYTES);
        for root in self.roots.by_ref().take(ROOT_BATCH) {
            bytes += root.len();
            let fits = self.room.add(root.len() + size_of::<Task>());
            roots.push(root);
            if bytes >= ROOT_BATCH_BYTES || !fits {
                break;
            }
        }
        if roots.is_empty() {
            return false;
        }
        roots.retain(|root| match self.resolver.check_within(root, root) {
            Ok(()) => true,
            Err(error) => {
                self.ready.push(WalkStep::Failed(root.clone(), error));
                false
            }
        });
        let unreachable = match &self.resolver.refresher {
            Some(refresher) => Box::pin(refresher.refresh_named(&roots)).await,
            None => Vec::new(),
        };
        self.named.reserve_exact(roots.len());
        for root in roots.into_iter().rev() {
            match unreachable
                .iter()
                .find(|(tree, _)| root == *tree || is_below(&root, tree))
            {
                Some((_, error)) => self.ready.push(WalkStep::Failed(root, error.clone())),
                None => self.named.push(Task::LookUp(root, Origin::Named)),
            }
        }
        true
    }

    /// Starts as many requests as there is room for.
    fn start_more(&mut self) {
        while (self.queue_room).admits(self.waiting.len(), self.running.len() - self.searches)
            && let Some(task) = self.next_task()
        {
            self.start(task);
        }
        let is_long = self.queue_room.is_long(self.waiting.len());
        (self.is_behind).send_if_modified(|was| std::mem::replace(was, is_long) != is_long);
    }

    fn next_task(&mut self) -> Option<Task> {
        let may_begin = self.running.len() < PARALLEL_REQUESTS;
        (self.waiting.pop()).or_else(|| self.named.pop_if(|_| may_begin))
    }

    fn start(&mut self, task: Task) {
        let (resolver, resolves) = (Arc::clone(&self.resolver), self.resolves);
        self.searches += usize::from(matches!(task, Task::Search(..) | Task::Resume(_)));
        self.running.push(match task {
            Task::List(dir, tree) => {
                let pages = Arc::clone(&tree).pages(&resolver.files, &dir, WalkOrder::Any);
                next_page(steps_of(dir.into(), pages), tree)
            }
            Task::NextPage(rest, tree) => next_page(rest, tree),
            Task::Search(pattern, missing) => {
                let tree = PacedTree {
                    resolver,
                    is_behind: self.is_behind.subscribe(),
                };
                next_match(matches_of(tree, pattern, missing))
            }
            Task::Resume(rest) => next_match(rest),
            Task::LookUp(path, origin) => Box::pin(async move {
                let found = match resolves {
                    true => resolver.resolve(&path).await,
                    false => resolver
                        .files
                        .stat(&path)
                        .await
                        .map(|attr| (path.clone(), attr)),
                };
                Answer::LookedUp(path, origin, found.map(Box::new))
            }),
        });
    }

    /// Queues a directory for listing, or yields a file. Skips paths that were seen before.
    fn enter(&mut self, (path, attr): (String, Attr), origin: Origin) {
        let may_loop = matches!(origin, Origin::Link) && attr.is_dir();
        match origin {
            Origin::Named if !attr.is_dir() && !attr.is_file() => {
                self.ready.push(WalkStep::Failed(
                    path.clone(),
                    ClientError::NotAFile { path },
                ));
            }
            _ if self.resolves && !self.claims.claim(&path, may_loop) => {}
            _ if attr.is_dir() => {
                let tree = self.new_tree(&path, &attr);
                self.waiting.push(Task::List(path, tree));
            }
            _ => self
                .ready
                .push(WalkStep::Files(WalkedFiles::single(&path, attr))),
        }
    }

    fn new_tree(&self, root: &str, attr: &Attr) -> Arc<WalkedTree> {
        let refresher = self.resolver.refresher.as_ref();
        WalkedTree::new(root, attr, refresher.map(|it| it.began))
    }

    /// Handles a path that cannot be looked up or listed.
    fn fail(&mut self, path: String, origin: Origin, error: ClientError) {
        match (origin, is_dead_end(&error)) {
            (Origin::Named, true) if self.resolves => self.reinterpret(path, error),
            (Origin::Link, true) if self.resolver.refresher.is_none() => {}
            _ => self.ready.push(WalkStep::Failed(path, error)),
        }
    }

    /// Takes a named path that does not exist as a pattern, or as a name with stray characters.
    fn reinterpret(&mut self, path: String, error: ClientError) {
        let tidied = tidy(&path);
        self.named.push(match tidied != path && !tidied.is_empty() {
            true => Task::LookUp(tidied, Origin::Named),
            false => Task::Search(path, error),
        });
    }

    /// Queues the directories and links of `page`, and hands on its files that are new.
    fn take_page(&mut self, mut page: WalkedFiles, source: &PageSource<'_>) {
        let queued = self.waiting.len();
        let mut skipped = Vec::with_capacity(page.entries().len());
        for (position, entry) in page.entries().iter().enumerate() {
            let path = page.path_of(entry);
            let is_wanted = match source {
                PageSource::Search(matches) => {
                    matches.contains(&position) && self.claims.claim(&path, false)
                }
                PageSource::Tree(_) => !self.claims.contains(&path),
            };
            skipped.push(!is_wanted);
            match entry.attr.kind {
                EntryKind::Directory if is_wanted => {
                    let tree = match source {
                        PageSource::Tree(tree) => tree.enter(&path, &entry.attr),
                        PageSource::Search(_) => self.new_tree(&path, &entry.attr),
                    };
                    self.waiting.push(Task::List(path, tree));
                }
                EntryKind::Symlink if is_wanted && self.resolves => {
                    self.waiting.push(Task::LookUp(path, Origin::Link))
                }
                _ => {}
            }
        }
        // The first entry is taken first, as a flat listing brings it first.
        self.waiting[queued..].reverse();
        page.skipped = skipped;
        self.ready.push(WalkStep::Files(page));
    }
}

/// Returns the request for the next page of a listing in `tree`.
fn next_page(steps: Steps, tree: Arc<WalkedTree>) -> BoxFuture<'static, Answer> {
    let answer = |(step, rest)| Answer::Listed(step, rest, tree);
    steps.into_future().map(answer).boxed()
}

/// Returns the request for the next result of a search.
fn next_match(matches: Matches) -> BoxFuture<'static, Answer> {
    let answer = |(result, rest)| Answer::Searched(result, rest);
    matches.into_future().map(answer).boxed()
}

/// Returns the matches of `pattern`, and the error `missing` if it stands for nothing.
fn matches_of(tree: PacedTree, pattern: String, missing: ClientError) -> Matches {
    let (mut missing, has_wildcard) = (Some(missing), is_pattern(&pattern));
    let results = search(tree, &pattern).map(Some).chain(stream::iter([None]));
    let answers = results.filter_map(move |result| {
        // Plain names in braces do not make up for wildcards that match nothing.
        let result = result.or_else(|| missing.take().map(Err));
        if !(has_wildcard && matches!(result, Some(Ok(Match::Name(..))))) {
            missing = None;
        }
        // A retry must repeat the pattern, and not load all of a directory.
        ready(result.map(|result| result.map_err(|error| (pattern.clone(), error))))
    });
    answers.boxed()
}

/// The tree in which a [`Finder`] has patterns searched. It gives no pages while that is behind.
// The finder cannot just stop polling a search: it may need a listing whose lock that one holds.
struct PacedTree {
    resolver: Arc<LinkResolver>,
    is_behind: watch::Receiver<bool>,
}

impl SearchedTree for PacedTree {
    type Page = WalkedFiles;
    type Error = ClientError;

    const ENTERS_LINKS: bool = true;

    fn look_up(&self, path: String) -> BoxFuture<'static, Result<Option<FoundPath>, ClientError>> {
        let resolver = Arc::clone(&self.resolver);
        Box::pin(async move {
            match resolver.resolve(&path).await {
                Err(error) if is_dead_end(&error) => Ok(None),
                found => found.map(Some),
            }
        })
    }

    fn pages(&self, dir: &str) -> BoxStream<'static, Result<WalkedFiles, ClientError>> {
        if self.resolver.check_within(dir, dir).is_err() {
            return stream::empty().boxed();
        }
        let pages = steps_of(dir.into(), self.resolver.files.pages(dir, None)).filter_map(|step| {
            ready(match step {
                WalkStep::Files(page) => Some(Ok(page)),
                WalkStep::Failed(_, error) => (!is_dead_end(&error)).then_some(Err(error)),
            })
        });
        let state = (pages, self.is_behind.clone());
        let paced = stream::unfold(state, |(mut pages, mut is_behind)| async {
            is_behind.wait_for(|is_behind| !is_behind).await.ok()?;
            Some((pages.next().await?, (pages, is_behind)))
        });
        paced.boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{fresh_store, small, standalone};

    #[tokio::test]
    async fn a_directory_that_is_gone_when_it_is_listed_counts_as_empty() {
        let (store, uri) = fresh_store();
        store.put("set/gone/image", "x");
        store.put("set/kept/image", "x");
        let fs = standalone(&uri, small()).await;
        let mode = FindMode::AsRead {
            refresher: None,
            within: None,
        };
        let roots = Box::new(std::iter::once("/set".to_owned()));
        let mut finder = Finder::new(&fs.services.changing, roots, mode);
        // The page of the parent.
        assert!(matches!(finder.next().await, Some(WalkStep::Files(_))));
        store.delete("set/gone/image");
        let mut found = 0;
        while let Some(step) = finder.next().await {
            match step {
                WalkStep::Files(page) => found += page.files().count(),
                WalkStep::Failed(path, error) => panic!("{path}: {error}"),
            }
        }
        assert_eq!(found, 1);
    }

    #[tokio::test]
    async fn without_room_all_files_are_found_with_one_page_in_the_queue() {
        let (store, uri) = fresh_store();
        for number in 0..1500 {
            store.put(&format!("set/{number:04}/image"), "x");
        }
        let fs = standalone(&uri, small()).await;
        // More searches than may run at a time, each of which waits for the directories of others.
        let many = (0..40).map(|number| format!("/set/{number:03}?")).collect();
        for (roots, expected) in [
            (vec!["/set".to_owned()], 1500),
            (vec!["/set/*".to_owned()], 1500),
            (many, 400),
        ] {
            let mode = FindMode::AsRead {
                refresher: None,
                within: None,
            };
            let mut finder = Finder::new(&fs.services.changing, Box::new(roots.into_iter()), mode);
            finder.queue_room = QueueRoom::cramped();
            let mut found = 0;
            while let Some(step) = finder.next().await {
                assert!(finder.waiting.len() <= 1002, "{}", finder.waiting.len());
                match step {
                    WalkStep::Files(page) => found += page.files().count(),
                    WalkStep::Failed(path, error) => panic!("{path}: {error}"),
                }
            }
            assert_eq!(found, expected);
        }
    }
}
