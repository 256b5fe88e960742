//! Finds the paths that a pattern stands for, in any tree. Jobs and all commands use this search.
//!
//! Names may contain braces. So braces are expanded only if the pattern matches nothing without
//! that, and an alternative that exists stands for itself.

use std::collections::{BTreeMap, HashSet};
use std::iter::Enumerate;

use futures::future::{BoxFuture, ready, try_join_all};
use futures::stream::{self, BoxStream, SelectAll};
use futures::{FutureExt as _, StreamExt as _};
use millpond_proto::path::join;

use super::braces::Alternatives;
use super::pattern::{MAX_ALTERNATIVES, PathPattern, is_pattern};
use crate::attr::{Attr, DirEntry, FileKind};
use crate::error::ClientError;

/// Number of directories that are listed, and of paths that are looked up, at a time.
const PARALLEL_REQUESTS: usize = 32;

/// Bytes of the alternatives that are searched together, and so share their listings. A compiled
/// pattern takes some forty times its length.
const BATCH_BYTES: usize = 128 << 10;

/// Most alternatives of a batch that may match directories. Each takes memory for all of them.
const MAX_BRANCHING: usize = 32;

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
    /// A directory, a page of it, and the alternative and position of each entry that matches.
    Entries(String, Page, Vec<(usize, usize)>),
}

/// The number of an alternative, and the rest of its pattern. There is no rest behind its last name.
type Branch = (usize, Option<PathPattern>);

/// A request at a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Request {
    LookUp,
    List,
}

enum Answer<T: SearchedTree> {
    LookedUp(Vec<Branch>, Option<Box<FoundPath>>),
    Listed(String, Vec<Branch>, T::Page),
}

struct Search<T: SearchedTree> {
    tree: T,
    /// The pattern, until its braces are expanded or it has matched.
    unexpanded: Option<String>,
    /// The pattern and those of its numbered alternatives that are still to be searched.
    alternatives: Option<(String, Enumerate<Alternatives>)>,
    /// By path, so that alternatives share a request.
    waiting: BTreeMap<(String, Request), Vec<Branch>>,
    running: SelectAll<BoxStream<'static, Result<Answer<T>, T::Error>>>,
    ready: Vec<Match<T::Page>>,
    /// The branches that were listed in each directory. Several `**` reach one in many ways.
    seen: HashSet<(String, usize, usize)>,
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
        running: SelectAll::new(),
        ready: Vec::new(),
        seen: HashSet::new(),
    };
    if is_pattern(pattern) {
        search.begin(0, pattern);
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
                Some(Ok(Answer::LookedUp(branches, Some(found)))) => self.enter(*found, branches),
                Some(Ok(Answer::LookedUp(_, None))) => {}
                Some(Ok(Answer::Listed(dir, branches, page))) => self.select(dir, &branches, page),
                Some(Err(error)) => return Some(Err(error)),
                None if !self.waiting.is_empty() => {}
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
        let mut branching = 0;
        for (number, text) in texts.filter(|(_, text)| text != pattern) {
            let dirs = text.rsplit_once('/').map_or("", |(dirs, _)| dirs);
            branching += usize::from(is_pattern(dirs) || text.ends_with("**"));
            bytes += text.len() + size_of::<String>();
            batch.push((number, text));
            if bytes >= BATCH_BYTES || branching == MAX_BRANCHING {
                break;
            }
        }
        Some(batch).filter(|batch| !batch.is_empty())
    }

    /// Begins the search for each of `texts`, which are numbered alternatives.
    async fn begin_all(&mut self, texts: Vec<(usize, String)>) -> Result<(), T::Error> {
        self.seen.clear();
        let texts = texts.into_iter();
        let (wild, plain): (Vec<_>, Vec<_>) = texts.partition(|(_, text)| is_pattern(text));
        let names = plain.into_iter().rev();
        self.ready
            .extend(names.map(|(number, text)| Match::Name(number, text)));
        // All are looked up before any search begins, so that the searches share their listings.
        for some in wild.chunks(PARALLEL_REQUESTS) {
            let look_up = |(_, text): &(usize, String)| match is_too_long(text) {
                true => ready(Ok(None)).boxed(),
                false => self.tree.look_up(text.clone()),
            };
            let answers = try_join_all(some.iter().map(look_up));
            for ((number, text), found) in some.iter().zip(answers.await?) {
                match found {
                    Some(found) => self.ready.push(Match::Path(*number, Box::new(found))),
                    None => self.begin(*number, text),
                }
            }
        }
        Ok(())
    }

    /// Begins the search for `text`, whose braces are ordinary characters.
    fn begin(&mut self, number: usize, text: &str) {
        let top = if text.starts_with('/') { "/" } else { "" };
        let pattern = PathPattern::new(text.strip_prefix("./").unwrap_or(text));
        self.descend(top.to_owned(), (number, Some(pattern)));
    }

    /// Queues the next request of a branch that has reached the directory `path`.
    fn descend(&mut self, mut path: String, (number, mut rest): Branch) {
        let mut request = Request::List;
        // A name without wildcards needs no listing, and may be `..` or a link.
        while let Some(pattern) = rest.as_ref().filter(|pattern| !pattern.is_deep())
            && let Some(name) = pattern.literal()
        {
            (path, request, rest) = (join(&path, name), Request::LookUp, pattern.rest());
        }
        let is_new = match (request, &rest) {
            (Request::List, Some(rest)) => {
                self.seen.insert((path.clone(), number, rest.position()))
            }
            _ => !is_too_long(&path),
        };
        if is_new {
            self.queue(path, request, (number, rest));
        }
    }

    fn queue(&mut self, path: String, request: Request, branch: Branch) {
        self.waiting
            .entry((path, request))
            .or_default()
            .push(branch);
    }

    /// Starts requests until [`PARALLEL_REQUESTS`] are running.
    fn start_more(&mut self) {
        while self.running.len() < PARALLEL_REQUESTS
            && let Some(((path, request), branches)) = self.waiting.pop_first()
        {
            self.running.push(match request {
                Request::LookUp => (self.tree.look_up(path))
                    .map(|found| Ok(Answer::LookedUp(branches, found?.map(Box::new))))
                    .into_stream()
                    .boxed(),
                Request::List => (self.tree.pages(&path))
                    .map(move |page| Ok(Answer::Listed(path.clone(), branches.clone(), page?)))
                    .boxed(),
            });
        }
    }

    /// Yields a path that was looked up, or goes on below it.
    fn enter(&mut self, (path, attr): FoundPath, branches: Vec<Branch>) {
        for (number, rest) in branches {
            if rest.is_none() {
                let found = Box::new((path.clone(), attr.clone()));
                self.ready.push(Match::Path(number, found));
            } else if attr.is_dir() {
                self.descend(path.clone(), (number, rest));
            }
        }
    }

    /// Yields the entries of `page` that match a whole pattern, and goes on below the others.
    fn select(&mut self, dir: String, branches: &[Branch], page: T::Page) {
        let mut matches = Vec::new();
        for (number, pattern) in branches {
            let Some(pattern) = pattern else { continue };
            let (number, rest) = (*number, pattern.rest());
            for (position, DirEntry { name, attr }) in page.as_ref().iter().enumerate() {
                // As in a shell, `**` enters no links.
                if attr.is_dir() && pattern.enters(name) {
                    self.descend(join(&dir, name), (number, Some(pattern.clone())));
                }
                match attr.kind {
                    _ if !pattern.matches_first(name) => {}
                    _ if rest.is_none() => matches.push((number, position)),
                    FileKind::Directory => self.descend(join(&dir, name), (number, rest.clone())),
                    FileKind::Symlink if T::ENTERS_LINKS => {
                        self.queue(join(&dir, name), Request::LookUp, (number, rest.clone()));
                    }
                    _ => {}
                }
            }
        }
        if !matches.is_empty() {
            self.ready.push(Match::Entries(dir, page, matches));
        }
    }
}
