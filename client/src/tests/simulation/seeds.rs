//! Random calls under random faults. A seed fixes both, but not every interleaving. So a failure
//! prints its history.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use millpond_proto::timeouts::Timeouts;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::cluster::{CLIENTS, SimulatedCluster};
use super::faults::{Fault, READER};
use super::host::HostState;
use super::invariants::Invariants;
use super::slow_parties;
use super::store::Trouble;
use crate::ClientConfig;
use crate::tests::{MIB, small};

/// Runs the workload through each kind of fault. Returns a report if a promise was broken.
fn run_seed(seed: u64) -> Option<String> {
    let has_overlaps = seed % 2 == 1;
    let has_many_directories = seed % 5 == 1;
    let has_long_listing = seed % 5 == 2;
    let has_flat_listing = seed % 5 >= 3;
    let config = ClientConfig {
        metadata_memory: if seed % 3 == 2 { MIB } else { 32 * MIB },
        ..small()
    };
    let timeouts = Timeouts::with_patience(if seed % 7 == 6 { 2 } else { 1 });
    let mut cluster = SimulatedCluster::with_timeouts(seed, &[], &config, timeouts);
    cluster.invariants = Some(Invariants::default());
    if seed % 4 == 3 {
        cluster.network.lock().latency = Duration::from_millis(20);
    }
    cluster.store.add_latency();
    // These sort between the two files that are checked.
    for filler in (0..1000).filter(|_| has_long_listing) {
        cluster.store.put(&format!("a/x{filler}"), "");
    }
    let end_of_writes = Arc::new(Mutex::new(Duration::MAX));
    let (mut readers, mut writers) = (Vec::new(), Vec::new());
    for (id, program) in CLIENTS.iter().zip(&cluster.programs) {
        let host = &cluster.hosts[id];
        let mut rng = || StdRng::from_rng(&mut cluster.rng);
        readers.push(host.spawn(program.clone().keep_looking(rng())));
        readers.push(host.spawn(program.clone().keep_checking_cache()));
        if *id != READER {
            let end = Arc::clone(&end_of_writes);
            writers.push((*id, host.spawn(program.clone().keep_changing(rng(), end))));
        } else if has_many_directories {
            readers.push(host.spawn(program.clone().keep_wandering()));
        } else if has_flat_listing {
            readers.push(host.spawn(program.clone().keep_listing_flat()));
            readers.extend((seed % 5 == 4).then(|| host.spawn(program.clone().keep_walking())));
        }
    }
    if seed % 4 == 1 {
        hold_changes(&mut cluster);
    }
    run_faults(&mut cluster, has_overlaps);
    // Overlaps leave time for it.
    if has_overlaps {
        run_long_fault(&mut cluster, seed);
    }
    *end_of_writes.lock() = cluster.now();
    for (host, writer) in writers {
        cluster.call(host, writer).unwrap();
    }
    // Only now, because the manual excuses a writer that stands still within a change.
    freeze_all(&mut cluster);
    for reader in readers {
        assert!(!reader.is_finished(), "a program has panicked");
        reader.abort();
    }
    check_calm(&mut cluster);
    slow_parties::check(&mut cluster, seed);
    report(&cluster, seed)
}

/// Lets the store take longer for changes than they stay pending without a renewal.
fn hold_changes(cluster: &mut SimulatedCluster) {
    cluster.run_ms(1000);
    cluster.store.set_trouble(Some(Trouble::SlowChanges));
    cluster.run_ms(12_000);
    cluster.store.set_trouble(None);
}

fn run_long_fault(cluster: &mut SimulatedCluster, seed: u64) {
    // Not in step with the kinds of workload, of which there are as many.
    let fault = Fault::LONG[(seed + seed / 10) as usize % Fault::LONG.len()].begin(cluster, None);
    cluster.run_ms(if seed % 6 == 5 { 35_000 } else { 12_000 });
    fault.end(cluster);
    cluster.run_ms(3000);
}

/// Stops all hosts at once, as when their machine is paused.
fn freeze_all(cluster: &mut SimulatedCluster) {
    for (state, millis) in [(HostState::Frozen, 12_000), (HostState::Running, 2000)] {
        cluster
            .hosts
            .values_mut()
            .for_each(|host| host.state = state);
        cluster.run_ms(millis);
    }
}

/// Lets each kind of fault strike once. If they overlap, they come in pairs.
fn run_faults(cluster: &mut SimulatedCluster, has_overlaps: bool) {
    let mut faults = Fault::ALL.to_vec();
    faults.shuffle(&mut cluster.rng);
    while let Some(fault) = faults.pop() {
        let calm_ms = cluster.rng.random_range(2000..4000);
        cluster.run_ms(calm_ms);
        let first = fault.begin(cluster, None);
        // The manual excuses a writer that stands still within a change while a node returns.
        let is_pair =
            |next: &mut Fault| has_overlaps && ![fault, *next].contains(&Fault::FrozenClient);
        let Some(next) = faults.pop_if(is_pair) else {
            cluster.run_ms(first.millis);
            first.end(cluster);
            continue;
        };
        let alone_ms = cluster.rng.random_range(0..first.millis);
        cluster.run_ms(alone_ms);
        let second = next.begin(cluster, Some(&first));
        cluster.run_ms(first.millis - alone_ms);
        first.end(cluster);
        cluster.run_ms(second.millis / 2);
        second.end(cluster);
    }
    // By chance, all faults can be shorter than a lease.
    if cluster.history.lock().lapses == 0 {
        let sleep = Fault::SleepingReader.begin(cluster, None);
        cluster.run_ms(2 * cluster.timeouts().lease().as_millis() as u64);
        sleep.end(cluster);
    }
    cluster.run_ms(2000);
}

/// Checks that nothing stays pending after the faults, and that the caches work again.
fn check_calm(cluster: &mut SimulatedCluster) {
    let mut failures = Vec::new();
    let timeouts = cluster.timeouts();
    cluster.run_ms((timeouts.pending() + timeouts.lease()).as_millis() as u64);
    if !cluster.all_clients(|fs| {
        !fs.hears_changes() || !fs.services.metadata.coherence.is_pending(|_| true)
    }) {
        failures.push("a change stays pending".to_owned());
    }
    let reader = cluster.programs[2].clone();
    // After repeated stalls, it caches nothing for a while.
    let fs = reader.fs.clone();
    cluster.call(READER, async move {
        while !fs.hears_changes() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    });
    cluster.call(READER, reader.clone().read_all());
    cluster.store.forget_requests();
    cluster.call(READER, reader.read_all());
    let requests = cluster.store.requests();
    if !requests.is_empty() {
        failures.push(format!("a second pass asks the store: {requests:?}"));
    }
    cluster.history.lock().failures.extend(failures);
}

fn report(cluster: &SimulatedCluster, seed: u64) -> Option<String> {
    let history = cluster.history.lock();
    let mut lines = history.violations();
    let is_thorough = history.hits > 1000
        && history.writes > 20
        && history.lapses > 0
        && history.excused < history.answers.len() / 5;
    if !is_thorough {
        let counts = [
            history.hits,
            history.writes as usize,
            history.lapses,
            history.excused,
        ];
        lines.push(format!(
            "it checks too little: hits, writes, lapses and excuses are {counts:?}"
        ));
    }
    if lines.is_empty() {
        return None;
    }
    lines.extend(
        history
            .events
            .iter()
            .map(|(at, event)| format!("{at:?}: {event}")),
    );
    Some(format!("seed {seed}:\n{}", lines.join("\n")))
}

fn run_seeds(seeds: Range<u64>) {
    let failed = seeds
        .filter_map(run_seed)
        .inspect(|report| eprintln!("{report}"));
    assert_eq!(failed.count(), 0);
}

// The seeds from 2 to 6 have each workload and each short fault, but only two of the long faults.
#[test]
fn each_answer_was_true_during_its_call() {
    run_seeds(2..5);
}

#[test]
fn each_answer_was_true_during_its_call_with_further_seeds() {
    run_seeds(5..7);
}

/// `MILLPOND_TEST_CLUSTER_SEEDS=FIRST..END` chooses other seeds.
#[test]
#[ignore = "long: 300 seeds"]
fn each_answer_was_true_during_its_call_with_many_seeds() {
    let seeds = std::env::var_os("MILLPOND_TEST_CLUSTER_SEEDS").map_or(0..300, |text| {
        let (first, end) = text.to_str().unwrap().split_once("..").unwrap();
        first.parse().unwrap()..end.parse().unwrap()
    });
    run_seeds(seeds);
}
