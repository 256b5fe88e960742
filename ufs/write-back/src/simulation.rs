//! Real writers, shippers and repairs in one thread, on tokio's paused clock, under seeded faults.
//!
//! Shards lie in temporary directories. The leader is the real log without Raft, which the
//! coordinator's own simulation covers. A seed fixes the whole run. For that, the package takes
//! chance and the time of day from `ambient`, waits with `watched`, and has no `select!` without
//! `biased`.
//!
//! | module | holds |
//! |---|---|
//! | `world` | hosts, and the calls between them |
//! | `store` | a store that is slow, down, refusing or full, and records its states |
//! | `changes` | random changes, compared with a model |
//! | `checkpoints` | a job that rotates checkpoints while the store fails them |
//! | `other_programs` | files that others write to the store |

mod changes;
mod checkpoints;
mod other_programs;
mod store;
mod world;

use std::cell::RefCell;
use std::time::{Duration, SystemTime};

use rand::SeedableRng as _;
use rand::rngs::StdRng;
use tokio::time::Instant;

/// The time of day at the start. A local directory has real times, which must always be earlier.
const START_MS: u64 = 4_000_000_000_000;

thread_local! {
    /// The chance and the start of the simulation that runs on this thread.
    static RUN: RefCell<Option<(StdRng, Instant)>> = const { RefCell::new(None) };
}

/// Returns the source of the next random choice, if a simulation runs on this thread.
pub(crate) fn next_rng() -> Option<StdRng> {
    RUN.with_borrow_mut(|run| run.as_mut().map(|(rng, _)| StdRng::from_rng(rng)))
}

/// Returns the time of day, if a simulation runs on this thread.
pub(crate) fn now() -> Option<SystemTime> {
    let start = SystemTime::UNIX_EPOCH + Duration::from_millis(START_MS);
    RUN.with_borrow(|run| run.as_ref().map(|(_, began)| start + began.elapsed()))
}

/// Runs `test` with each of the first `count` seeds, or as many as `MILLPOND_TEST_SEEDS` says, or
/// only with `MILLPOND_TEST_SEED`.
fn for_seeds(count: u64, test: impl AsyncFn(u64)) {
    let number = |name| std::env::var_os(name)?.to_str()?.parse().ok();
    let seeds = match number("MILLPOND_TEST_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("MILLPOND_TEST_SEEDS").unwrap_or(count),
    };
    for seed in seeds {
        with_seed(seed, &test);
    }
}

/// Runs `test` with each of `cases`, and with the first seed or those that [`for_seeds`] takes from the environment.
fn for_cases<T: Copy + std::fmt::Debug>(cases: &[T], test: impl AsyncFn(u64, T)) {
    for &case in cases {
        println!("case {case:?}");
        for_seeds(1, async |seed| test(seed, case).await);
    }
}

/// Runs `test` with `seed`, on a paused clock.
fn with_seed<T>(seed: u64, test: impl AsyncFn(u64) -> T) -> T {
    println!("seed {seed}");
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().start_paused(true).build().unwrap();
    let result = runtime.block_on(Box::pin(async {
        // Not the numbers from which the test and its world choose.
        RUN.set(Some((StdRng::seed_from_u64(!seed), Instant::now())));
        test(seed).await
    }));
    RUN.set(None);
    result
}
