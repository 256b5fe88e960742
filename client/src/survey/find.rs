//! Finds the files at and below some paths, in many directories at a time: as they are stored, or
//! as a reader would, through links and patterns and each once.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::stream::{self, BoxStream, SelectAll};
use futures::{FutureExt as _, StreamExt as _};
use millpond_proto::change::is_below;

use super::links::{LinkResolver, is_dead_end};
use super::pattern::{MAX_ALTERNATIVES, PathPattern, expand_braces, is_pattern, tidy};
use super::refresh::{Refresher, is_covered};
use super::walk::{WalkStep, WalkedFiles, list};
use crate::attr::{Attr, FileKind};
use crate::changing::ChangeService;
use crate::error::ClientError;

/// Number of directories that are listed, and of paths that are looked up, at a time.
const PARALLEL_REQUESTS: usize = 32;

/// Number of named paths that are taken, and refreshed, together.
const ROOT_BATCH: usize = 1 << 16;

/// Most single files that are remembered. Further ones may be found twice.
const MAX_CLAIMED: usize = 1 << 18;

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
    /// Links and patterns are resolved. A load passes a refresher.
    AsRead(Option<Refresher>),
}

/// The rest of a pattern, which selects among the entries of a directory.
#[derive(Clone)]
struct Selection {
    /// The path as it was named.
    named: Arc<str>,
    pattern: PathPattern,
}

/// The reason for a look-up.
enum Origin {
    Named,
    Link,
    /// The path may be a directory in which a pattern goes on.
    Pattern(Selection),
}

/// A request that waits for its turn.
enum Task {
    LookUp(String, Origin),
    List(String, Option<Selection>),
}

/// The answer to a request.
enum Answer {
    LookedUp(String, Origin, Result<Box<(String, Attr)>, ClientError>),
    Listed(WalkStep, Option<Selection>),
}

/// The state of a search.
struct Finder {
    resolver: Arc<LinkResolver>,
    /// False in [`FindMode::AsStored`].
    resolves: bool,
    roots: Box<dyn Iterator<Item = String> + Send>,
    waiting: Vec<Task>,
    running: SelectAll<BoxStream<'static, Answer>>,
    ready: Vec<WalkStep>,
    /// Real paths that were named, matched or linked to. Each is visited once, which also ends loops.
    claimed: BTreeSet<String>,
    /// Patterns that have matched nothing so far.
    unmatched: BTreeSet<Arc<str>>,
}

/// Returns the files for which `roots` stand.
pub(crate) fn find(
    files: &Arc<ChangeService>,
    roots: Box<dyn Iterator<Item = String> + Send>,
    mode: FindMode,
) -> BoxStream<'static, WalkStep> {
    let (resolves, refresher) = match mode {
        FindMode::AsStored => (false, None),
        FindMode::AsRead(refresher) => (true, refresher),
    };
    let finder = Finder {
        resolves,
        resolver: Arc::new(LinkResolver {
            files: Arc::clone(files),
            refresher,
        }),
        roots: Box::new(roots.fuse()),
        waiting: Vec::new(),
        running: SelectAll::new(),
        ready: Vec::new(),
        claimed: BTreeSet::new(),
        unmatched: BTreeSet::new(),
    };
    stream::unfold(finder, |mut finder| async {
        Some((finder.next().await?, finder))
    })
    .boxed()
}

impl Finder {
    /// Returns the next step, or `None` at the end.
    async fn next(&mut self) -> Option<WalkStep> {
        loop {
            if let Some(step) = self.ready.pop() {
                return Some(step);
            }
            self.start_more();
            if self.running.is_empty() && !self.take_roots().await {
                let path = self.unmatched.pop_first()?.to_string();
                return Some(WalkStep::Failed(
                    path.clone(),
                    ClientError::NotFound { path },
                ));
            }
            match self.running.next().await {
                Some(Answer::LookedUp(_, origin, Ok(found))) => self.enter(*found, origin),
                Some(Answer::LookedUp(path, origin, Err(error))) => self.fail(path, origin, error),
                Some(Answer::Listed(WalkStep::Files(page), selection)) => {
                    self.take_page(page, selection.as_ref())
                }
                Some(Answer::Listed(WalkStep::Failed(path, error), Some(selection))) => {
                    self.fail(path, Origin::Pattern(selection), error)
                }
                Some(Answer::Listed(failed, None)) => return Some(failed),
                None => {}
            }
        }
    }

    /// Queues the next named paths. Returns false if there are none.
    async fn take_roots(&mut self) -> bool {
        let roots: Vec<String> = self.roots.by_ref().take(ROOT_BATCH).collect();
        if roots.is_empty() {
            return false;
        }
        let unreachable = match &self.resolver.refresher {
            Some(refresher) => Box::pin(refresher.refresh_named(&roots)).await,
            None => Vec::new(),
        };
        for root in roots.into_iter().rev() {
            match unreachable
                .iter()
                .find(|(tree, _)| root == *tree || is_below(&root, tree))
            {
                Some((_, error)) => self.ready.push(WalkStep::Failed(root, error.clone())),
                None => self.waiting.push(Task::LookUp(root, Origin::Named)),
            }
        }
        true
    }

    /// Starts requests until [`PARALLEL_REQUESTS`] are running.
    fn start_more(&mut self) {
        while self.running.len() < PARALLEL_REQUESTS
            && let Some(task) = self.waiting.pop()
        {
            let (resolver, resolves) = (Arc::clone(&self.resolver), self.resolves);
            self.running.push(match task {
                Task::List(dir, selection) => list(&resolver.files, dir.into())
                    .map(move |step| Answer::Listed(step, selection.clone()))
                    .boxed(),
                Task::LookUp(path, origin) => {
                    let answer = async move {
                        let found = match resolves {
                            true => resolver.resolve(&path).await,
                            false => resolver
                                .files
                                .stat(&path)
                                .await
                                .map(|attr| (path.clone(), attr)),
                        };
                        Answer::LookedUp(path, origin, found.map(Box::new))
                    };
                    answer.into_stream().boxed()
                }
            });
        }
    }

    /// Queues a directory for listing, or yields a file. Skips paths that were seen before.
    fn enter(&mut self, (path, attr): (String, Attr), origin: Origin) {
        match origin {
            Origin::Pattern(selection) if attr.is_dir() => {
                self.waiting.push(Task::List(path, Some(selection)))
            }
            Origin::Pattern(_) => {}
            Origin::Named if !attr.is_dir() && !attr.is_file() => {
                self.ready.push(WalkStep::Failed(
                    path.clone(),
                    ClientError::NotAFile { path },
                ));
            }
            _ if self.resolves && !self.claim(&path, &attr) => {}
            _ if attr.is_dir() => self.waiting.push(Task::List(path, None)),
            _ => self
                .ready
                .push(WalkStep::Files(WalkedFiles::single(&path, attr))),
        }
    }

    /// Handles a path that cannot be looked up or listed.
    fn fail(&mut self, path: String, origin: Origin, error: ClientError) {
        match (origin, is_dead_end(&error)) {
            (Origin::Named, true) if self.resolves => self.reinterpret(path, error),
            (Origin::Link, true) if self.resolver.refresher.is_none() => {}
            (Origin::Pattern(_), true) => {}
            // A retry must repeat the pattern, and not load all of the directory.
            (Origin::Pattern(selection), false) => {
                self.unmatched.remove(&selection.named);
                self.ready
                    .push(WalkStep::Failed(selection.named.to_string(), error));
            }
            _ => self.ready.push(WalkStep::Failed(path, error)),
        }
    }

    /// Takes a named path that does not exist as a pattern, or as a name with stray characters.
    fn reinterpret(&mut self, path: String, error: ClientError) {
        let tidied = tidy(&path);
        if tidied != path && !tidied.is_empty() {
            return self.waiting.push(Task::LookUp(tidied, Origin::Named));
        }
        let Some(alternatives) = expand_braces(&path, MAX_ALTERNATIVES) else {
            let why = "its braces stand for too many paths; use a wildcard";
            return self.ready.push(WalkStep::Failed(
                path.clone(),
                ClientError::BadPath { path, why },
            ));
        };
        let named: Arc<str> = path.as_str().into();
        for text in alternatives.into_iter().rev() {
            if is_pattern(&text) {
                let (dir, pattern) = PathPattern::split(&text);
                self.unmatched.insert(Arc::clone(&named));
                let selection = Selection {
                    named: Arc::clone(&named),
                    pattern,
                };
                self.waiting
                    .push(Task::LookUp(dir.to_owned(), Origin::Pattern(selection)));
            } else if text == path {
                self.ready
                    .push(WalkStep::Failed(path.clone(), error.clone()));
            } else {
                self.waiting.push(Task::LookUp(text, Origin::Named));
            }
        }
    }

    /// Queues the directories and links of `page`, and hands on its files that are wanted and new.
    fn take_page(&mut self, mut page: WalkedFiles, selection: Option<&Selection>) {
        let mut skipped = Vec::with_capacity(page.entries().len());
        for entry in page.entries() {
            let path = page.path_of(entry);
            let is_wanted = match selection {
                Some(selection) => self.select(selection, &path, &entry.name, &entry.attr),
                None => !self.claimed.contains(&path),
            };
            skipped.push(!is_wanted);
            match entry.attr.kind {
                FileKind::Directory if is_wanted => self.waiting.push(Task::List(path, None)),
                FileKind::Symlink if is_wanted && self.resolves => {
                    self.waiting.push(Task::LookUp(path, Origin::Link))
                }
                _ => {}
            }
        }
        page.skipped = skipped;
        self.ready.push(WalkStep::Files(page));
    }

    /// Reports whether an entry is a new match of the whole pattern. Queues the search below it.
    fn select(&mut self, selection: &Selection, path: &str, name: &str, attr: &Attr) -> bool {
        let Selection { named, pattern } = selection;
        let (is_match, rest) = (pattern.matches_first(name), pattern.rest());
        if is_match && rest.is_none() {
            self.unmatched.remove(named);
            return self.claim(path, attr);
        }
        // As in a shell, `**` enters no links.
        if attr.is_dir() && pattern.enters(name) {
            self.waiting
                .push(Task::List(path.to_owned(), Some(selection.clone())));
        }
        if let Some(pattern) = rest.filter(|_| is_match && !attr.is_file()) {
            let named = Arc::clone(named);
            let origin = Origin::Pattern(Selection { named, pattern });
            self.waiting.push(Task::LookUp(path.to_owned(), origin));
        }
        false
    }

    /// Takes on the tree at the real `path`. Returns false if it lies in one that was taken on before.
    fn claim(&mut self, path: &str, attr: &Attr) -> bool {
        let is_new = !is_covered(path, &self.claimed);
        if is_new && (attr.is_dir() || self.claimed.len() < MAX_CLAIMED) {
            self.claimed.insert(path.to_owned());
        }
        is_new
    }
}
