//! The reader's side of the [lease protocol](millpond_proto::lease). Pure: time is an argument.
//!
//! A call takes a [`Ticket`] before it asks a store or node, and [`Reader::may_cache`] judges the
//! answer by it. That is right because of three rules:
//!
//! 1. A ticket is valid only for directories for which writers wait until this client confirms.
//! 2. A change is logged before its entries are forgotten. So an older answer either arrives before
//!    that and is forgotten too, or arrives later and is refused.
//! 3. The lease grows, and changes are confirmed, only after their entries are forgotten. A new
//!    lease begins with a change of everything.
//!
//! ```text
//!              Granted              Forgotten
//! no lease ------------> forgetting ----------> held
//!    ^                      |   ^--- Granted ----|
//!    +------- Lost ---------+--------------------+
//! ```

use std::collections::{HashMap, HashSet, VecDeque};
use std::time::Duration;

use millpond_net::block_client::PeerAddr;
use millpond_net::clock::BootTime;
use millpond_proto::lease::WatchedPaths;
use millpond_proto::timeouts::Timeouts;
use millpond_proto::wire::query::{LeaseAnswer, WatchPosition};
use millpond_proto::{ChangeLog, PathChange};

/// Changes that are remembered one by one. After more of them, everything counts as changed.
const REMEMBERED_CHANGES: usize = 1024;

/// Number of late confirmations within [`LATENESS_MEMORY`] that suspend a client.
const MAX_LATE: usize = 3;

/// Time for which a late confirmation counts. It outlasts a suspension, so that a client which is
/// still slow afterwards holds up writers only once.
const LATENESS_MEMORY: Duration = Duration::from_secs(60);

/// All that decides whether a client may cache an answer.
#[derive(Debug)]
pub(crate) struct Reader {
    has_cluster: bool,
    timeouts: Timeouts,
    /// The lease under which the cache is used.
    held: Option<MetadataLease>,
    /// The lease that takes its place once the changes that came with it are forgotten.
    granted: Option<MetadataLease>,
    /// The node of the latest lease, also if that has ended.
    last_node: Option<PeerAddr>,
    /// The paths that calls have asked about under this lease.
    wanted: WatchedPaths,
    /// The paths for which writers wait for this client.
    watched: WatchedPaths,
    /// The number of the last [`WatchRequest`].
    requested_version: u64,
    /// The number up to which requests are outdated, by a later one or by the end of their lease.
    settled_version: u64,
    log: ChangeLog,
    /// The pending changes of this client, by the numbers of their calls.
    own_pending: HashMap<u64, Vec<PathChange>>,
    others_pending: HashSet<PathChange>,
    /// Those of them that have ended. They stay pending until the followers have been told that.
    others_ended: Vec<PathChange>,
    /// The times of the recent late confirmations.
    late: VecDeque<BootTime>,
}

/// A lease from one node.
#[derive(Debug, Clone)]
pub(crate) struct MetadataLease {
    pub(crate) node: PeerAddr,
    /// The position in the node's log up to which the changes are forgotten.
    pub(crate) seen: WatchPosition,
    pub(crate) end: BootTime,
    /// True if writers wait for this client to confirm some of the changes that came with it.
    is_awaited: bool,
}

/// The paths on which an answer depends.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Scope<'a> {
    /// None: it follows from the mount table.
    MountTable,
    /// The entries of a directory.
    Entries(&'a str),
    /// All that is below a directory.
    Tree(&'a str),
}

/// The state of a reader just before a question is asked.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ticket {
    /// The number of the last change that was known.
    pub(crate) seq: u64,
    /// True if the client was sure to hear of each later change of the answer.
    pub(crate) is_valid: bool,
}

/// A message that tells a node which paths this client watches.
#[derive(Debug)]
pub(crate) struct WatchRequest {
    pub(crate) node: PeerAddr,
    pub(crate) version: u64,
    pub(crate) paths: WatchedPaths,
}

/// Something that has happened to a reader. An `own_delay` is the time that this process, and not
/// the node, has lost in a renewal.
#[derive(Debug)]
pub(crate) enum Event {
    /// `node` has answered the request for a lease that was sent at `asked`.
    Granted {
        node: PeerAddr,
        asked: BootTime,
        answer: LeaseAnswer,
        own_delay: Duration,
    },
    /// The actions for the node's last answer are carried out.
    Forgotten,
    /// The node grants no lease, or has left service.
    Lost { own_delay: Duration },
    /// A call is about to ask about the entries of `dir`; with `is_tree`, about all below it.
    FirstLook { dir: String, is_tree: bool },
    /// It is time to tell the node which paths are wanted.
    WatchDue,
    /// The node has taken `request`. Writers have not waited for its changes up to number `first`.
    Watched { request: WatchRequest, first: u64 },
    /// The call `number` of this client begins to make `changes`.
    OwnBegun {
        number: u64,
        changes: Vec<PathChange>,
    },
    /// That call has ended.
    OwnEnded { number: u64 },
    /// The client has found a change by itself.
    Found(PathChange),
}

/// Something that a reader asks for. Whoever reports changes of this client forgets them unasked.
#[derive(Debug)]
pub(crate) enum Action {
    /// Remove what the change concerns from the cache, and pass it on to the followers.
    Publish(PathChange),
    /// Empty the cache. The followers have cached nothing since the last lease ended.
    EmptyCache,
    /// Wait until the followers have forgotten all that was published.
    AwaitFollowers,
    /// Send the request, and report [`Event::Watched`].
    Watch(WatchRequest),
    /// Ask for no lease for a while, since this client holds up writers of these paths.
    Suspend(WatchedPaths),
}

impl Ticket {
    /// Returns the ticket for an answer that may be as old as change number `seq`.
    pub(crate) fn since(self, seq: u64) -> Self {
        let seq = seq.min(self.seq);
        Self { seq, ..self }
    }
}

impl Reader {
    pub(super) fn new(has_cluster: bool, timeouts: Timeouts) -> Self {
        Self {
            timeouts,
            has_cluster,
            held: None,
            granted: None,
            last_node: None,
            wanted: WatchedPaths::default(),
            watched: WatchedPaths::default(),
            requested_version: 0,
            settled_version: 0,
            log: ChangeLog::new(REMEMBERED_CHANGES),
            own_pending: HashMap::new(),
            others_pending: HashSet::new(),
            others_ended: Vec::new(),
            late: VecDeque::new(),
        }
    }

    /// Returns the ticket for a question about `scope` that is asked right after `now`.
    pub(crate) fn ticket(&self, scope: Scope<'_>, now: BootTime) -> Ticket {
        Ticket {
            seq: self.seq(),
            is_valid: now < self.lease_end() && self.watches(scope),
        }
    }

    /// Reports whether the answer to the question with `ticket` may be cached at `now`. `outdates`
    /// tells whether a change makes it wrong. Every cache of a client's metadata asks here.
    pub(crate) fn may_cache(
        &self,
        ticket: Ticket,
        outdates: impl FnMut(&PathChange) -> bool,
        now: BootTime,
    ) -> bool {
        ticket.is_valid && now < self.lease_end() && !self.changed_since(ticket.seq, outdates)
    }

    /// Takes `event`, and returns the actions that follow from it.
    pub(super) fn on(&mut self, event: Event, now: BootTime) -> Vec<Action> {
        match event {
            Event::Granted {
                node,
                asked,
                answer,
                own_delay,
            } => {
                let is_awaited = self.is_awaited_for(&answer);
                let has_ended = self.held.as_ref().is_some_and(|held| now >= held.end);
                if self.is_late_too_often(own_delay, is_awaited || has_ended, now) {
                    return self.suspend();
                }
                if has_ended {
                    return self.end_lease();
                }
                let lease = MetadataLease {
                    node,
                    seen: answer.news.seen,
                    end: asked + self.timeouts.lease(),
                    is_awaited,
                };
                return self.take_grant(lease, answer);
            }
            Event::Forgotten => {
                self.held = self.granted.take().or_else(|| self.held.take());
                for change in self.others_ended.drain(..) {
                    self.others_pending.remove(&change);
                }
            }
            // A client whose lease has ended cannot know whether writers have waited for it.
            Event::Lost { own_delay } if self.is_late_too_often(own_delay, true, now) => {
                return self.suspend();
            }
            Event::Lost { .. } => return self.end_lease(),
            Event::FirstLook { dir, is_tree } => self.wanted.add(&dir, is_tree),
            Event::WatchDue => return self.watch_wanted().into_iter().collect(),
            Event::Watched { request, first } => {
                if request.version > self.settled_version && self.has_seen(first) {
                    self.settled_version = request.version;
                    self.watched = request.paths;
                }
            }
            Event::OwnBegun { number, changes } => {
                self.log_all(changes.iter().cloned());
                self.own_pending.insert(number, changes);
            }
            Event::OwnEnded { number } => {
                let changes = self.own_pending.remove(&number);
                self.log_all(changes.into_iter().flatten());
            }
            Event::Found(change) => self.log_all([change]),
        }
        Vec::new()
    }

    /// Logs the changes that came with `lease`, which holds once they are forgotten.
    fn take_grant(&mut self, lease: MetadataLease, answer: LeaseAnswer) -> Vec<Action> {
        self.last_node = Some(lease.node.clone());
        self.granted = Some(lease);
        let pending: HashSet<_> = answer.pending.into_iter().collect();
        let changes = answer.news.changes.filter(|_| self.held.is_some());
        // The answer names those of its changes that are still pending; without changes, all.
        let has_ended = |change: &&PathChange| !pending.contains(change);
        self.others_ended = match &changes {
            Some(changes) => changes.iter().filter(has_ended).cloned().collect(),
            None => self.others_pending().filter(has_ended).cloned().collect(),
        };
        self.others_pending.extend(pending);
        if let Some(changes) = changes {
            self.log_all(changes.iter().cloned());
            return changes.into_iter().map(Action::Publish).collect();
        }
        self.log_all([PathChange::everything()]);
        if self.held.is_some() {
            // More has changed than the node remembers.
            return vec![Action::Publish(PathChange::everything())];
        }
        // Until the node is told otherwise, it has all writers wait for a new client.
        self.watch_nothing();
        let mut actions = vec![Action::EmptyCache];
        actions.extend(self.watch_wanted());
        actions
    }

    fn end_lease(&mut self) -> Vec<Action> {
        self.granted = None;
        if self.held.take().is_none() {
            return Vec::new();
        }
        self.watch_nothing();
        self.log_all([PathChange::everything()]);
        // A kernel with millions of names takes longer to forget them than the next lease would hold.
        vec![
            Action::Publish(PathChange::everything()),
            Action::AwaitFollowers,
        ]
    }

    /// Ends the lease, and tells its node that no writer has to wait for this client any more.
    fn suspend(&mut self) -> Vec<Action> {
        let wanted = self.wanted.clone();
        let mut actions = self.end_lease();
        actions.extend(self.watch_wanted());
        actions.push(Action::Suspend(wanted));
        actions
    }

    fn watch_nothing(&mut self) {
        self.wanted = WatchedPaths::default();
        self.watched = WatchedPaths::default();
        self.settled_version = self.requested_version;
    }

    fn watch_wanted(&mut self) -> Option<Action> {
        self.requested_version += 1;
        Some(Action::Watch(WatchRequest {
            node: self.last_node.clone()?,
            version: self.requested_version,
            paths: self.wanted.clone(),
        }))
    }

    /// Reports whether writers wait for this client to confirm `answer`.
    fn is_awaited_for(&self, answer: &LeaseAnswer) -> bool {
        let mut changes = answer.news.changes.iter().flatten();
        changes.any(|change| self.wanted.is_near(change))
    }

    /// Records a renewal that has held up writers, if it did. Reports whether there were too many.
    fn is_late_too_often(&mut self, own_delay: Duration, is_awaited: bool, now: BootTime) -> bool {
        let has_held_up = |held: &MetadataLease| is_awaited || held.is_awaited;
        if own_delay <= self.timeouts.late_renewal() || !self.held.as_ref().is_some_and(has_held_up)
        {
            return false;
        }
        self.late.retain(|at| now < *at + LATENESS_MEMORY);
        self.late.push_back(now);
        self.late.len() >= MAX_LATE
    }

    fn log_all(&mut self, changes: impl IntoIterator<Item = PathChange>) {
        for change in changes {
            self.log.push(change);
        }
    }

    /// Returns the lease, also if its time is over.
    pub(crate) const fn lease(&self) -> Option<&MetadataLease> {
        self.held.as_ref()
    }

    /// Returns the time until which the cache may be used.
    pub(super) const fn lease_end(&self) -> BootTime {
        match &self.held {
            Some(held) => held.end,
            None if self.has_cluster => BootTime(Duration::ZERO),
            None => BootTime(Duration::MAX),
        }
    }

    /// Reports whether the changes of the lease's node up to number `seq` are forgotten.
    pub(crate) fn has_seen(&self, seq: u64) -> bool {
        self.held.as_ref().is_some_and(|held| held.seen.seq >= seq)
    }

    /// Reports whether writers wait for this client if they change something in `scope`.
    pub(crate) fn watches(&self, scope: Scope<'_>) -> bool {
        match scope {
            _ if !self.has_cluster => true,
            Scope::MountTable => true,
            Scope::Entries(dir) => self.watched.covers(dir, false),
            Scope::Tree(dir) => self.watched.covers(dir, true),
        }
    }

    /// Reports whether writers wait for this client if they remove `path` with all below it.
    pub(crate) fn watches_near(&self, path: &str) -> bool {
        self.watched.is_near(&PathChange {
            path: path.to_owned(),
            recursive: true,
        })
    }

    /// Returns the number of the last known change.
    // Changes are numbered and not timed, so that no clock decides whether an answer is older.
    pub(crate) const fn seq(&self) -> u64 {
        self.log.seq()
    }

    /// Returns the changes after number `seq`; `None` if there were too many to remember.
    pub(crate) fn changes_since(&self, seq: u64) -> Option<impl Iterator<Item = &PathChange>> {
        self.log.since(seq)
    }

    /// Returns the changes that other clients are making right now.
    pub(crate) fn others_pending(&self) -> impl Iterator<Item = &PathChange> {
        self.others_pending.iter()
    }

    /// Reports whether a pending change of this client concerns `path`.
    pub(crate) fn is_changing(&self, path: &str) -> bool {
        self.own_pending
            .values()
            .flatten()
            .any(|change| change.concerns(path))
    }

    /// Reports whether a pending change of any client fulfils `concerned`.
    pub(crate) fn is_pending(&self, concerned: impl FnMut(&PathChange) -> bool) -> bool {
        let own = self.own_pending.values().flatten();
        own.chain(&self.others_pending).any(concerned)
    }

    /// Reports whether a pending change, or one after number `seq`, fulfils `concerned`. If there
    /// were too many to remember, it counts as if one did.
    pub(crate) fn changed_since(
        &self,
        seq: u64,
        mut concerned: impl FnMut(&PathChange) -> bool,
    ) -> bool {
        let changes = self.changes_since(seq);
        self.is_pending(&mut concerned) || changes.is_none_or(|mut it| it.any(concerned))
    }
}

#[cfg(test)]
mod tests;
