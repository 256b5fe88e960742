//! The bypass policy in simulations of a reader, a node and a store.

use proptest::prelude::*;

use super::*;

const MIB: u64 = 1 << 20;
const NODE: NodeId = NodeId(1);
const MOUNT: MountId = MountId(1);

/// The speed of a source: milliseconds up to the first byte, and for each MiB.
#[derive(Debug, Clone, Copy)]
struct Speed {
    first: f64,
    mib: f64,
}

impl Speed {
    const fn new(first: f64, mib: f64) -> Self {
        Self { first, mib }
    }

    fn duration(self, bytes: u64) -> Duration {
        let ms = self.first + self.mib * bytes as f64 / MIB as f64;
        Duration::from_secs_f64(ms / 1e3)
    }
}

/// A simulation of one reader, one node and one UFS.
struct Simulation {
    bypasses: BypassPolicy,
    ufs: ResponseTimes,
    now: Instant,
    changes: Vec<BypassChange>,
}

impl Simulation {
    fn new() -> Self {
        Self {
            bypasses: BypassPolicy::default(),
            ufs: ResponseTimes::default(),
            now: Instant::now(),
            changes: Vec::new(),
        }
    }

    /// Simulates one request as the race of the sources makes it. Returns its duration, and whether the node was asked
    /// first.
    fn request(&mut self, bytes: u64, node: Speed, ufs: Speed) -> (Duration, bool) {
        let size = RequestSize::of(bytes);
        let (choice, change) = self
            .bypasses
            .first_source(NODE, MOUNT, size, &self.ufs, self.now);
        self.changes.extend(change);
        let (by_node, by_ufs) = (node.duration(bytes), ufs.duration(bytes));
        let took = match choice {
            FirstSource::Node => by_node,
            FirstSource::Trial { patience } => by_node.min(patience + by_ufs),
            FirstSource::Bypass { patience } | FirstSource::Sample { patience } => {
                by_ufs.min(patience + by_node)
            }
        };
        self.now += took;
        let now = self.now;
        match choice {
            FirstSource::Node => self.bypasses.record_answer(NODE, size, took, 1, now),
            FirstSource::Trial { .. } => {
                let took = (took == by_node).then_some(took);
                let change = self
                    .bypasses
                    .record_trial(NODE, MOUNT, size, took, &self.ufs, now);
                self.changes.extend(change);
            }
            FirstSource::Bypass { .. } | FirstSource::Sample { .. } if took == by_ufs => {
                self.ufs.add(size, took, now);
            }
            FirstSource::Bypass { .. } | FirstSource::Sample { .. } => {
                self.ufs.record_overtaken(size, now)
            }
        }
        (
            took,
            matches!(choice, FirstSource::Node | FirstSource::Trial { .. }),
        )
    }

    fn is_bypassed(&self) -> bool {
        !self.bypasses.bypassed_nodes().is_empty()
    }
}

/// Number of requests after which a slow node is bypassed.
const UNTIL_BYPASS: usize = ENOUGH_OF_NODE + SAMPLE_EVERY as usize * (ENOUGH_OF_UFS + 1);

/// Number of requests after which the bypass of a fast node has ended.
const UNTIL_END: usize = (TRIAL_EVERY * (LEAST_TRIALS + 1)) as usize;

const SLOW: Speed = Speed::new(20.0, 200.0);
const FAST: Speed = Speed::new(1.0, 1.0);
const STORE: Speed = Speed::new(30.0, 12.0);

#[test]
fn a_slow_node_is_bypassed_until_it_is_fast_again() {
    let mut simulation = Simulation::new();
    for _ in 0..UNTIL_BYPASS {
        simulation.request(MIB, SLOW, STORE);
    }
    assert!(simulation.is_bypassed());
    let asked = (0..10 * TRIAL_EVERY).filter(|_| simulation.request(MIB, SLOW, STORE).1);
    assert_eq!(
        asked.count(),
        10,
        "one trial in each {TRIAL_EVERY} requests"
    );
    for _ in 0..UNTIL_END {
        simulation.request(MIB, FAST, STORE);
    }
    assert!(!simulation.is_bypassed());
    let ended: Vec<_> = simulation
        .changes
        .iter()
        .map(|change| change.ended)
        .collect();
    assert_eq!(ended, [None, Some(BypassEnd::Faster)]);
}

#[test]
fn a_node_that_answers_quickly_is_asked_even_if_the_store_is_faster() {
    let mut simulation = Simulation::new();
    let (node, store) = (Speed::new(10.0, 15.0), Speed::new(0.1, 0.1));
    for _ in 0..1000 {
        assert!(simulation.request(MIB, node, store).1);
    }
}

#[test]
fn requests_queued_by_this_client_do_not_count_against_a_node() {
    let mut simulation = Simulation::new();
    let (size, took) = (RequestSize::of(MIB), Duration::from_millis(300));
    for _ in 0..ENOUGH_OF_UFS {
        simulation
            .ufs
            .add(size, Duration::from_millis(20), simulation.now);
    }
    let choices = [20, 2].map(|load| {
        for _ in 0..20 {
            simulation
                .bypasses
                .record_answer(NODE, size, took, load, simulation.now);
        }
        let (choice, _) =
            simulation
                .bypasses
                .first_source(NODE, MOUNT, size, &simulation.ufs, simulation.now);
        choice
    });
    assert_eq!(choices[0], FirstSource::Node);
    assert_eq!(choices[1], FirstSource::Bypass { patience: took });
}

#[test]
fn a_failing_store_ends_the_bypass() {
    let mut simulation = Simulation::new();
    for _ in 0..UNTIL_BYPASS {
        simulation.request(MIB, SLOW, STORE);
    }
    simulation.ufs.forget();
    let (choice, change) = simulation.bypasses.first_source(
        NODE,
        MOUNT,
        RequestSize::of(MIB),
        &simulation.ufs,
        simulation.now,
    );
    assert_eq!(choice, FirstSource::Node);
    assert_eq!(change.unwrap().ended, Some(BypassEnd::Unknown));
}

#[test]
fn no_bypass_follows_soon_after_one_without_gain() {
    let mut simulation = Simulation::new();
    for _ in 0..UNTIL_BYPASS {
        simulation.request(MIB, SLOW, STORE);
    }
    let overloaded = Speed::new(200.0, 200.0);
    for _ in 0..60 {
        simulation.request(MIB, SLOW, overloaded);
    }
    assert!(!simulation.is_bypassed());
    assert_eq!(
        simulation.changes.last().unwrap().ended,
        Some(BypassEnd::NoGain)
    );
    let end = simulation.now + LEAST_REST / 2;
    while simulation.now < end {
        simulation.request(MIB, SLOW, STORE);
        assert!(!simulation.is_bypassed());
    }
}

#[test]
fn a_node_that_is_soon_slow_again_needs_more_trials() {
    let mut simulation = Simulation::new();
    let mut needed = Vec::new();
    for _ in 0..3 {
        for _ in 0..UNTIL_BYPASS {
            simulation.request(MIB, SLOW, STORE);
        }
        assert!(simulation.is_bypassed());
        let trials = (0..).find(|_| {
            simulation.request(MIB, FAST, STORE);
            !simulation.is_bypassed()
        });
        needed.push(trials.unwrap());
    }
    assert!(needed[1] > needed[0] && needed[2] > needed[1], "{needed:?}");
}

#[test]
fn mounts_and_nodes_are_judged_separately_and_forgotten() {
    let mut simulation = Simulation::new();
    for _ in 0..UNTIL_BYPASS {
        simulation.request(MIB, SLOW, STORE);
    }
    let mut choose = |node, mount, ufs: &ResponseTimes| {
        let (size, now) = (RequestSize::of(MIB), simulation.now);
        simulation
            .bypasses
            .first_source(node, mount, size, ufs, now)
            .0
    };
    let unknown = ResponseTimes::default();
    assert_eq!(choose(NODE, MountId(2), &unknown), FirstSource::Node);
    assert_eq!(choose(NodeId(2), MOUNT, &simulation.ufs), FirstSource::Node);
    assert_eq!(simulation.bypasses.bypassed_nodes(), [NODE]);
    simulation.bypasses.retain(|_| true, |mount| mount != MOUNT);
    assert_eq!(simulation.bypasses.bypassed_nodes(), []);
}

prop_compose! {
    fn speed()(first in 0.0f64..500.0, mib in 0.0f64..500.0) -> Speed {
        Speed::new(first, mib)
    }
}

proptest! {
    // Only the few requests that measure the UFS ask it first.
    #[test]
    fn a_node_that_is_faster_than_the_store_is_never_bypassed(
        node in proptest::collection::vec(speed(), 1..50),
        more in proptest::collection::vec(speed(), 1..50),
        sizes in proptest::collection::vec(1..=MIB, 1..20),
    ) {
        let mut simulation = Simulation::new();
        let slowest = node.iter().fold(Speed::new(0.0, 0.0), |a, b| {
            Speed::new(a.first.max(b.first), a.mib.max(b.mib))
        });
        for i in 0..400 {
            let more = more[i % more.len()];
            let ufs = Speed::new(slowest.first + more.first, slowest.mib + more.mib);
            simulation.request(sizes[i % sizes.len()], node[i % node.len()], ufs);
            prop_assert!(!simulation.is_bypassed());
        }
        prop_assert_eq!(simulation.changes, []);
    }

    #[test]
    fn the_faster_source_is_asked_first_before_long(
        node in speed(),
        ufs in speed(),
        bytes in 1..=MIB,
    ) {
        let mut simulation = Simulation::new();
        for _ in 0..UNTIL_BYPASS {
            simulation.request(bytes, node, ufs);
        }
        let (by_node, by_ufs) = (node.duration(bytes), ufs.duration(bytes));
        let margin = Duration::from_micros(10);
        if by_node >= BEARABLE + margin && by_node > by_ufs * CLEARLY + margin {
            // Old measurements do not count, so those of a very slow UFS may never be enough.
            let quick = UNTIL_BYPASS as u32 * by_node.max(by_ufs) < Duration::from_secs(50);
            prop_assert!(simulation.is_bypassed() || !quick);
        }
        for _ in 0..UNTIL_END {
            simulation.request(bytes, FAST, Speed::new(50.0, 50.0));
        }
        prop_assert!(!simulation.is_bypassed());
    }

    // Without recent answers of the UFS, the node is asked. The other source is always asked within a bounded time.
    #[test]
    fn neither_source_is_excluded_for_good(
        events in proptest::collection::vec((0u8..6, 0u64..3000, 1..=MIB), 0..300),
    ) {
        let mut simulation = Simulation::new();
        for (event, ms, bytes) in events {
            let (size, took) = (RequestSize::of(bytes), Duration::from_millis(ms));
            let now = simulation.now;
            match event {
                0 => simulation.bypasses.record_answer(NODE, size, took, 1 + ms as u32 % 7, now),
                1 => simulation.ufs.record_overtaken(size, now),
                2 => simulation.ufs.add(size, took, now),
                3 => simulation.ufs.forget(),
                4 => {
                    let took = (ms % 2 == 0).then_some(took);
                    simulation.bypasses.record_trial(NODE, MOUNT, size, took, &simulation.ufs, now);
                }
                _ => simulation.now += took,
            }
            let now = simulation.now;
            let known = simulation.ufs.median(size, ENOUGH_OF_UFS, now).is_some();
            let (choice, _) = simulation.bypasses.first_source(NODE, MOUNT, size, &simulation.ufs, now);
            match choice {
                FirstSource::Node => {}
                FirstSource::Sample { patience } => prop_assert!(!known && patience <= MOST_PATIENCE),
                FirstSource::Bypass { patience } => {
                    prop_assert!(known && patience <= MOST_PATIENCE);
                }
                FirstSource::Trial { patience } => {
                    prop_assert!(known && patience <= MOST_PATIENCE);
                }
            }
        }
    }
}
