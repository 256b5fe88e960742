//! The model's store and nodes. The store ignores all conditions.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Deref;
use std::rc::Rc;
use std::task::Poll;
use std::time::{Duration, Instant};

use millpond_names::{
    NameFate, Sighting, TurnQueue, TurnRequest, UnlinkId, UnlinkLog, UnlinkNote, UnlinkOutcome,
};
use millpond_proto::FileId;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::changing::write::draft::identity::UNKNOWN_VERSION;
use crate::metadata::change_of;

/// Longer than any run.
const LEASE: Duration = Duration::from_secs(3600);

/// A byte that tells who has written it.
pub(super) type Byte = u32;

/// A rule that a run can do without, to show that the model needs it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rule {
    Turns,
    UnlinkNotes,
    UnansweredUploads,
}

/// A version of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Object {
    pub(super) id: FileId,
    pub(super) bytes: Vec<Byte>,
}

pub(super) struct Cluster {
    without: Option<Rule>,
    rng: RefCell<StdRng>,
    start: Instant,
    /// Grows whenever it is read, and also gives the numbers of calls and versions.
    clock: Cell<u64>,
    objects: RefCell<BTreeMap<String, Object>>,
    nodes: [RefCell<TurnQueue>; 2],
    unlinks: RefCell<UnlinkLog>,
    /// The versions that have got another name.
    renamed: RefCell<Vec<FileId>>,
    acknowledged: RefCell<Vec<Byte>>,
    broken_promise: Cell<Option<&'static str>>,
}

impl Cluster {
    pub(super) fn new(seed: u64, without: Option<Rule>) -> Rc<Self> {
        Rc::new(Self {
            without,
            rng: RefCell::new(StdRng::seed_from_u64(seed)),
            start: millpond_net::clock::now(),
            clock: Cell::new(0),
            objects: RefCell::default(),
            nodes: [(); 2].map(|()| RefCell::new(TurnQueue::new(LEASE))),
            unlinks: RefCell::default(),
            renamed: RefCell::default(),
            acknowledged: RefCell::default(),
            broken_promise: Cell::new(None),
        })
    }

    pub(super) fn follows(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    pub(super) fn chance(&self, probability: f64) -> bool {
        self.rng.borrow_mut().random_bool(probability)
    }

    pub(super) fn choose(&self, among: usize) -> usize {
        self.rng.borrow_mut().random_range(0..among)
    }

    fn tick(&self) -> u64 {
        self.clock.set(self.clock.get() + 1);
        self.clock.get()
    }

    pub(super) fn now(&self) -> Instant {
        self.start + Duration::from_micros(self.tick())
    }

    pub(super) fn stat(&self, path: &str) -> Option<Object> {
        self.objects.borrow().get(path).cloned()
    }

    pub(super) fn create(&self, path: &str, bytes: Vec<Byte>) {
        let id = FileId(u128::from(self.tick()).to_le_bytes());
        let object = Object { id, bytes };
        self.objects.borrow_mut().insert(path.to_owned(), object);
    }

    pub(super) fn files(&self) -> BTreeMap<String, Vec<Byte>> {
        let objects = self.objects.borrow().clone().into_iter();
        objects.map(|(path, object)| (path, object.bytes)).collect()
    }

    pub(super) fn was_unlinked(&self, path: &str, base: Option<&Object>, opened: Instant) -> bool {
        let seen = Sighting::at(opened, Some(base.map_or(UNKNOWN_VERSION, |base| base.id)));
        let fate = self.unlinks.borrow().fate(path, seen, self.now(), |_| true);
        self.follows(Rule::UnlinkNotes) && fate > NameFate::Changing
    }

    pub(super) fn was_renamed(&self, version: FileId) -> bool {
        self.renamed.borrow().contains(&version)
    }

    pub(super) fn acknowledge(&self, bytes: impl IntoIterator<Item = Byte>) {
        self.acknowledged.borrow_mut().extend(bytes);
    }

    pub(super) fn acknowledged(&self) -> Vec<Byte> {
        self.acknowledged.borrow().clone()
    }

    pub(super) fn expect(&self, holds: bool, promise: &'static str) {
        if !holds && self.broken_promise.get().is_none() {
            self.broken_promise.set(Some(promise));
        }
    }

    pub(super) const fn broken_promise(&self) -> Option<&'static str> {
        self.broken_promise.get()
    }
}

#[derive(Clone)]
pub(super) struct Host {
    pub(super) id: usize,
    cluster: Rc<Cluster>,
}

/// Ends a turn when it is dropped. For a dead host, that stands for the end of its lease.
pub(super) struct Held(Box<dyn Fn()>);

impl Drop for Held {
    fn drop(&mut self) {
        (self.0)();
    }
}

impl Deref for Host {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl Host {
    pub(super) fn new(cluster: &Rc<Cluster>, id: usize) -> Self {
        let cluster = Rc::clone(cluster);
        Self { id, cluster }
    }

    /// Lets other hosts go first.
    pub(super) async fn step(&self) {
        let mut has_waited = false;
        std::future::poll_fn(|_| match std::mem::replace(&mut has_waited, true) {
            true => Poll::Ready(()),
            false => Poll::Pending,
        })
        .await;
    }

    pub(super) async fn pause(&self) {
        for _ in 0..self.choose(20) {
            self.step().await;
        }
    }

    /// Asks the nodes in any order, and with a clock that is wrong, until all grant the turn.
    pub(super) async fn take_turn(&self, paths: &[&str]) -> Held {
        let number = self.tick();
        let host = self.clone();
        let held = Held(Box::new(move || {
            for node in &host.nodes {
                node.borrow_mut().end(number);
            }
        }));
        let mut request = TurnRequest {
            number,
            client: self.id as u64,
            since_us: number + 30 * self.id as u64,
            round: 0,
            is_exclusive: true,
            paths: paths.iter().map(|path| change_of(path)).collect(),
        };
        let mut must_wait = self.follows(Rule::Turns);
        while must_wait {
            must_wait = false;
            let mut nodes: Vec<_> = self.nodes.iter().collect();
            nodes.shuffle(&mut *self.rng.borrow_mut());
            for node in nodes {
                self.step().await;
                node.borrow_mut().ask(request.clone(), self.now());
                must_wait |= !node.borrow().is_granted(number);
            }
            request.round += 1;
        }
        held
    }

    /// Copies the file, and removes the original if that was unchanged a moment ago. Returns `false`
    /// if there is none.
    pub(super) async fn rename(&self, from: &str, to: &str) -> bool {
        if self.stat(from).is_none() {
            return false;
        }
        let note = UnlinkNote {
            path: from,
            id: UnlinkId::new(0, self.tick() as u32),
            outcome: None,
        };
        let announce = |note| self.unlinks.borrow_mut().hear(note, self.now(), LEASE);
        announce(note);
        let _turn = self.take_turn(&[from, to]).await;
        let original = self.stat(from);
        if let Some(original) = &original {
            self.create(to, original.bytes.clone());
            self.step().await;
            let is_unchanged = self.stat(from).as_ref() == Some(original);
            self.step().await;
            if is_unchanged {
                self.objects.borrow_mut().remove(from);
                self.renamed.borrow_mut().push(original.id);
            }
        }
        announce(note.with_outcome(match original {
            Some(_) => UnlinkOutcome::Renamed,
            None => UnlinkOutcome::Failed,
        }));
        original.is_some()
    }
}
