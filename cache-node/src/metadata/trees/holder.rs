//! The flat listings that this node holds. One of a whole tree is continued for as long as somebody
//! asks it. A *part* has only the pages that it is given.

mod parts;
mod search;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use millpond_names::{
    FlatListing, FlatProgress, KeyRange, KeyRequest, ListingId, NamesPage, PageKeys, RangePlan,
    TreeAnswer, TreeQuestion, TreeSubject, WantedListing, age_in_ms,
};
use millpond_net::clock::{self, Age as _};
use millpond_proto::{ErrorKind, PathChange};
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio::time::timeout_at;
use tracing::Instrument as _;

use self::search::{Step, TreeSearch};
use crate::metadata::coherence::Coherence;
use crate::metadata::names::{NodeNames, PageRank};
use crate::metadata::{BackgroundTasks, ResolvedPath};
use crate::metrics::NodeMetrics;

/// Longest time that a question waits for pages of the store. It is short, so that the node which
/// asks soon notices a frozen holder.
pub(super) const PAGE_WAIT: Duration = Duration::from_millis(200);

/// The same for a client that has a tree listed.
const PROGRESS_WAIT: Duration = Duration::from_secs(1);

/// Time after the last question at which a listing pauses. So a program that looks at a small part
/// of a huge tree does not pay for all of it.
const IDLE_LIMIT: Duration = Duration::from_secs(2);

/// Number of questions about unlisted keys after which a paused listing goes on.
const MISSES_TO_CONTINUE: u32 = 8;

/// Most listings. The least recently used go.
const MAX_LISTINGS: usize = 256;

pub(in crate::metadata) struct TreeHolder {
    /// The latest is first.
    held: Mutex<Vec<HeldTree>>,
    /// Changes whenever a listing has got a page, or has stopped.
    progress: watch::Sender<()>,
    /// Held while keys are added to a part, so that its pages do not overlap.
    adding: tokio::sync::Mutex<()>,
    names: Arc<NodeNames>,
    coherence: Arc<RwLock<Coherence>>,
    tasks: BackgroundTasks,
    metrics: Arc<NodeMetrics>,
}

struct HeldTree {
    listing: FlatListing,
    tree: ResolvedPath,
    /// A time before the store was asked for any page.
    asked_at: Instant,
    used_at: Instant,
    /// The id of the announcement that spares this listing, because it follows from it.
    renewal: Option<u64>,
    activity: Activity,
    usage: ListingUse,
    rank: PageRank,
    /// True if a tree whose keys it has was changed as a whole. A walk then needs another part.
    has_outdated_keys: bool,
    /// True while a command visits the whole tree. Waiting for pages then saves it a request for
    /// each directory.
    is_awaited: bool,
    /// The last keys of the latest pages of a walk, each with the store's token for the next one.
    continuations: VecDeque<(String, String)>,
}

/// The purpose of a listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ListingUse {
    /// It keeps the pages of walks, and its gaps are not listed.
    Part,
    /// A command visits the whole tree.
    Visit,
    /// A job loads the whole tree, so its pages outrank cached data.
    Load,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Activity {
    Listing,
    /// No page is requested. So many questions have missed since.
    Paused(u32),
    /// The store cannot list so.
    Refused,
    /// The store has ended the listing too early. Its pages count, and the rest is not listed flat.
    Cut,
}

impl TreeHolder {
    pub(in crate::metadata) fn new(
        names: Arc<NodeNames>,
        coherence: Arc<RwLock<Coherence>>,
        tasks: BackgroundTasks,
        metrics: Arc<NodeMetrics>,
    ) -> Self {
        Self {
            held: Mutex::default(),
            progress: watch::Sender::new(()),
            adding: tokio::sync::Mutex::default(),
            names,
            coherence,
            tasks,
            metrics,
        }
    }

    /// Returns a listing that has `tree` and is as `wanted`. A new one has no pages yet.
    pub(super) fn open(
        &self,
        tree: &ResolvedPath,
        wanted: WantedListing,
        usage: ListingUse,
    ) -> ListingId {
        let (renewal, max_age_ms) = match wanted {
            WantedListing::Renewal(id) => (Some(id), u64::MAX),
            WantedListing::YoungerThan(max_age_ms)
            | WantedListing::WholeYoungerThan(max_age_ms) => (None, max_age_ms),
        };
        let mut held = self.held.lock();
        let will_do = |known: &&HeldTree| {
            let has_tree = match usage {
                ListingUse::Part => known.is_part_of(tree) && !known.has_outdated_keys,
                _ => known.covers(tree) && !known.is_part(),
            };
            has_tree
                && self.is_trusted(known)
                && known.listing.changed_tree(&tree.path).is_none()
                && known.is_younger_than(max_age_ms)
                && (renewal.is_none() || known.renewal == renewal)
        };
        if let Some(known) = held.iter().find(will_do) {
            return known.listing.id();
        }
        self.evict_surplus(&mut held);
        let id = rand::random();
        let replaces = renewal.is_some() || held.iter().any(|it| it.is_loaded() && it.covers(tree));
        if let Some(added) = self.new_tree(id, tree, usage, replaces) {
            held.insert(0, HeldTree { renewal, ..added });
        }
        id
    }

    /// Returns an empty listing that does not answer for unfinished changes; `None` if these
    /// concern all of it. The caller has the listings locked, so that later changes find it there.
    fn new_tree(
        &self,
        id: ListingId,
        tree: &ResolvedPath,
        usage: ListingUse,
        replaces_names: bool,
    ) -> Option<HeldTree> {
        let mut listing = FlatListing::new(id, tree.path.clone());
        let coherence = self.coherence.read();
        let is_useful = coherence
            .unfinished()
            .all(|it| listing.mark_changed(it, false));
        is_useful.then(|| HeldTree {
            listing,
            tree: tree.clone(),
            asked_at: clock::now(),
            used_at: clock::now(),
            renewal: None,
            activity: Activity::Paused(0),
            usage,
            rank: match usage {
                ListingUse::Part | ListingUse::Visit => PageRank::Cached,
                ListingUse::Load if replaces_names => PageRank::Replacement,
                ListingUse::Load => PageRank::Loaded,
            },
            has_outdated_keys: false,
            is_awaited: false,
            continuations: VecDeque::new(),
        })
    }

    fn is_trusted(&self, held: &HeldTree) -> bool {
        self.coherence.read().trusts(held.asked_at)
    }

    /// Makes room for one more listing. Paused ones without pages go first, and loaded ones last.
    fn evict_surplus(&self, held: &mut Vec<HeldTree>) {
        if held.len() >= MAX_LISTINGS {
            let is_useful =
                |it: &HeldTree| it.listing.has_pages() || it.activity == Activity::Listing;
            let least = held
                .iter()
                .min_by_key(|it| (is_useful(it), it.is_loaded(), it.used_at));
            let least = least.map(|it| it.listing.id());
            self.retain(held, |it| Some(it.listing.id()) != least);
        }
    }

    /// Returns the trees that were listed from `since` on, and have lost a spilled page.
    pub(super) fn damaged_since(&self, since: Instant) -> Vec<String> {
        let held = self.held.lock();
        let is_lost = |page| !self.names.has_spilled(page);
        let recent = held
            .iter()
            .filter(|it| it.asked_at >= since && !it.is_part());
        let damaged = recent.filter(|it| it.listing.spilled_pages().any(is_lost));
        damaged.map(|it| it.tree.path.clone()).collect()
    }

    /// Has the rest of the listing `id` requested. Waits a moment for its first page, or with
    /// `wants_all` for its last.
    pub(super) async fn continue_listing(
        self: &Arc<Self>,
        id: ListingId,
        wants_all: bool,
    ) -> FlatProgress {
        let deadline = tokio::time::Instant::now() + PROGRESS_WAIT;
        let mut news = self.progress.subscribe();
        self.with_tree(id, |held| {
            held.is_awaited = true;
            self.start(held);
        });
        loop {
            let progress = self.with_tree(id, |held| held.progress());
            let progress = progress.unwrap_or(FlatProgress::Stopped);
            let is_early = progress == FlatProgress::Starting
                || (progress == FlatProgress::Running && wants_all);
            if !is_early || timeout_at(deadline, news.changed()).await.is_err() {
                return progress;
            }
        }
    }

    /// Keeps the listings from answering for the changes of one `call`, which was announced under
    /// the id `origin`.
    pub(in crate::metadata) fn forget(&self, call: &[PathChange], origin: u64) {
        let mut held = self.held.lock();
        if held.is_empty() {
            return;
        }
        self.retain(&mut held, |it| {
            let mut trees = call.iter().filter(|change| change.recursive);
            it.has_outdated_keys |=
                it.is_part() && trees.any(|tree| it.listing.has_any_of(&tree.path));
            let mut mark = |change| {
                it.listing
                    .mark_changed(change, change.only_sets_times(call))
            };
            it.renewal == Some(origin) || call.iter().all(&mut mark)
        });
    }

    /// Returns the part of the latest listing around `at` that has changed as a whole, if any.
    pub(super) fn changed_tree<'a>(&self, at: &'a ResolvedPath) -> Option<&'a str> {
        let held = self.held.lock();
        held.iter()
            .find(|it| it.covers(at) && !it.is_part() && self.is_trusted(it))?
            .listing
            .changed_tree(&at.path)
    }

    /// Answers `question` about `at`. Only a question for entries waits a moment for keys that are
    /// being listed. Nobody knows which request will bring a key, so a look-up is left to the store.
    pub(super) async fn answer(
        self: &Arc<Self>,
        at: &ResolvedPath,
        question: &TreeQuestion,
    ) -> TreeAnswer {
        let deadline = tokio::time::Instant::now() + PAGE_WAIT;
        let mut news = self.progress.subscribe();
        let mut search = TreeSearch::new(at, question);
        let mut has_missed = false;
        loop {
            let step = search.next_step(&mut self.held.lock(), |it| self.is_trusted(it));
            match step {
                Step::Answer(answer) => return answer,
                Step::Read(id) => match self.names.read_spilled(id).await {
                    Some(page) => search.add_page(id, page),
                    None => drop(self.with_tree(id.0, |held| held.listing.lose_page(id))),
                },
                Step::WaitFor(id) => {
                    let is_first = !std::mem::replace(&mut has_missed, true);
                    let may_wait = self.with_tree(id, |held| {
                        self.note_miss(held, is_first)
                            && question.about != TreeSubject::State
                            && (held.is_awaited || search.has_begun())
                    });
                    if may_wait != Some(true) {
                        return TreeAnswer::AskStore;
                    }
                    if timeout_at(deadline, news.changed()).await.is_err() {
                        return TreeAnswer::Later;
                    }
                }
            }
        }
    }

    /// Continues `held` if enough questions have missed; `is_new` counts one more. Reports whether
    /// pages are coming.
    fn note_miss(self: &Arc<Self>, held: &mut HeldTree, is_new: bool) -> bool {
        if let Activity::Paused(misses) = &mut held.activity {
            *misses += u32::from(is_new);
            if *misses >= MISSES_TO_CONTINUE {
                self.start(held);
            }
        }
        held.activity == Activity::Listing
    }

    /// Starts the task that lists the missing ranges of `held`, if it is paused.
    fn start(self: &Arc<Self>, held: &mut HeldTree) {
        held.used_at = clock::now();
        if !matches!(held.activity, Activity::Paused(_)) {
            return;
        }
        held.activity = Activity::Listing;
        let id = held.listing.id();
        let plan = match held.tree.ufs.lists_from_any_key() {
            true => RangePlan::new(held.listing.gaps()),
            false => RangePlan::paged(held.listing.gaps()),
        };
        let tree = held.tree.clone();
        let holder = Arc::clone(self);
        let task = async move {
            let activity = holder.request_pages(id, &tree, plan).await;
            holder.finish(id, activity);
        };
        self.tasks.spawn(task.in_current_span());
    }

    /// Adds the pages of `plan` to the listing `id` while that is used. Returns its next activity.
    async fn request_pages(
        &self,
        id: ListingId,
        tree: &ResolvedPath,
        mut plan: RangePlan,
    ) -> Activity {
        let fetch = |request: KeyRequest| async move {
            self.metrics.metadata_requests.inc();
            let token = request.token.clone();
            let answer = tree
                .ufs
                .sorted_keys(&tree.below, &request.range.after, token);
            (answer.await, request)
        };
        let mut running = FuturesUnordered::new();
        loop {
            let idle_time = self.with_tree(id, |held| held.used_at.age());
            if idle_time.is_some_and(|time| time < IDLE_LIMIT || !plan.may_pause()) {
                running.extend(std::iter::from_fn(|| plan.next_request()).map(fetch));
            }
            let listed = match running.next().await {
                Some((Ok(answer), request)) => plan.take_answer(request, answer),
                Some((Err(error), _)) if error.kind() == ErrorKind::Unsupported => {
                    return Activity::Refused;
                }
                Some((Err(error), _)) if error.kind() == ErrorKind::Stale => return Activity::Cut,
                Some((Err(error), _)) => {
                    tracing::debug!(path = tree.path, %error, "a flat listing has failed");
                    return Activity::Paused(0);
                }
                None => return Activity::Paused(0),
            };
            match listed {
                Ok(Some((range, entries))) => {
                    let keys = NamesPage::encode(&entries).pop();
                    self.add_page(id, range, keys).await;
                }
                Ok(None) => {}
                Err(_) => {
                    tracing::info!(
                        path = tree.path,
                        "the store does not sort its keys, so it is listed directory by directory"
                    );
                    return Activity::Refused;
                }
            }
        }
    }

    /// Adds `keys`, which are all in `range`, to the listing `id`. They replace those of earlier parts.
    async fn add_page(&self, id: ListingId, range: KeyRange, keys: Option<NamesPage>) {
        let next = self.with_tree(id, |held| (held.listing.next_page_id(), held.rank));
        let Some((page_id, rank)) = next else {
            return;
        };
        let keys = match keys {
            Some(page) if self.names.spill_if_due(page_id, &page, rank).await => {
                PageKeys::Spilled(page_id)
            }
            Some(page) => PageKeys::Resident(page),
            None => PageKeys::None,
        };
        let mut held = self.held.lock();
        let mut from_here = held.iter_mut().skip_while(|it| it.listing.id() != id);
        let mut emptied = Vec::new();
        if let Some(later) = from_here.next() {
            later.listing.add_page(range.clone(), keys);
            for earlier in from_here.filter(|it| it.is_part_of(&later.tree)) {
                for page in earlier.listing.give_way_to(&later.listing, &range) {
                    self.names.lock().lose_page(page);
                }
                emptied.extend((!earlier.listing.has_pages()).then(|| earlier.listing.id()));
            }
        } else {
            self.names.lock().lose_page(page_id);
        }
        self.retain(&mut held, |it| !emptied.contains(&it.listing.id()));
        self.progress.send_replace(());
    }

    /// Records that the task of the listing `id` has ended. A complete listing replaces the
    /// earlier ones within it.
    fn finish(&self, id: ListingId, activity: Activity) {
        let mut held = self.held.lock();
        if let Some(place) = held.iter().position(|it| it.listing.id() == id) {
            let finished = &mut held[place];
            finished.activity = activity;
            // Another command than a load may have been interrupted.
            finished.is_awaited &= finished.is_loaded() && !finished.listing.gaps().is_empty();
            if activity == Activity::Refused {
                let empty = FlatListing::new(id, finished.tree.path.clone());
                self.release(&std::mem::replace(&mut finished.listing, empty));
            }
            let finished = &held[place];
            let is_final = matches!(activity, Activity::Refused | Activity::Cut)
                || finished.listing.gaps().is_empty();
            let earlier = held[place + 1..].iter();
            let replaced = earlier.filter(|it| is_final && finished.covers(&it.tree));
            let replaced: Vec<_> = replaced.map(|it| it.listing.id()).collect();
            self.retain(&mut held, |it| !replaced.contains(&it.listing.id()));
        }
        self.progress.send_replace(());
    }

    /// Drops the listings that are not kept, and counts the memory of the others.
    fn retain(&self, held: &mut Vec<HeldTree>, mut is_kept: impl FnMut(&mut HeldTree) -> bool) {
        for dropped in held.extract_if(.., |it| !is_kept(it)) {
            self.release(&dropped.listing);
        }
        let bytes = held.iter().map(|it| it.listing.bytes()).sum();
        self.names.lock().set_reserved(bytes);
    }

    /// Has the blocks of `listing` removed.
    fn release(&self, listing: &FlatListing) {
        let mut names = self.names.lock();
        listing
            .spilled_pages()
            .for_each(|page| names.lose_page(page));
    }

    /// Calls `action` with the listing `id`, unless that was dropped.
    fn with_tree<T>(&self, id: ListingId, action: impl FnOnce(&mut HeldTree) -> T) -> Option<T> {
        let mut held = self.held.lock();
        held.iter_mut().find(|it| it.listing.id() == id).map(action)
    }
}

millpond_proto::debug_fields!(TreeHolder as it { listings: it.held.lock().len() });

impl HeldTree {
    fn is_part(&self) -> bool {
        self.usage == ListingUse::Part
    }

    fn is_loaded(&self) -> bool {
        self.usage == ListingUse::Load
    }

    /// Reports whether `at` lies in this tree. A mount below it hides the keys at its path.
    fn covers(&self, at: &ResolvedPath) -> bool {
        self.tree.mount == at.mount && self.listing.covers(&at.path)
    }

    /// Reports whether this is a part with the root `tree`.
    fn is_part_of(&self, tree: &ResolvedPath) -> bool {
        self.is_part() && self.tree.mount == tree.mount && self.tree.path == tree.path
    }

    /// Reports whether a name that the pages lack in `dir` is absent. A store whose order is not
    /// known may still send it until it has left `dir`, such as `train-extra/` after all of `train/`.
    fn shows_absence_in(&self, dir: &str) -> bool {
        self.tree.ufs.lists_from_any_key() || self.listing.has_passed(dir)
    }

    /// Reports whether the pages show all entries of `dir`. A part may lack the rest of a
    /// subdirectory, since its pages end at keys that exist.
    fn has_entries_of(&self, dir: &str) -> bool {
        if !self.is_part() {
            return self.listing.has_all_of(dir);
        }
        let key = dir[self.tree.path.len()..].trim_start_matches('/');
        let depth = key.split_terminator('/').count();
        let gaps = self.listing.gaps_within(&KeyRange::of_directory(key));
        gaps.iter().all(|gap| {
            let end = gap.after.match_indices('/').nth(depth);
            end.zip(gap.last.as_ref())
                .is_some_and(|((end, _), last)| last.starts_with(&gap.after[..=end]))
        })
    }

    fn age_ms(&self) -> u64 {
        age_in_ms(self.asked_at, clock::now())
    }

    fn is_younger_than(&self, max_age_ms: u64) -> bool {
        self.age_ms() < max_age_ms
    }

    fn progress(&self) -> FlatProgress {
        match self.activity {
            Activity::Listing if self.listing.has_pages() => FlatProgress::Running,
            Activity::Listing => FlatProgress::Starting,
            Activity::Paused(_) if self.listing.gaps().is_empty() => FlatProgress::Complete,
            Activity::Cut => FlatProgress::Complete,
            Activity::Paused(_) | Activity::Refused => FlatProgress::Stopped,
        }
    }
}
