//! A cache in a process that has a memory limit. The limit is global, so this is a program of its own.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should fail")]

use std::collections::VecDeque;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use millpond_process::config::Size;
use millpond_process::memory::{ShrinkableCache, allocator, watch};
use parking_lot::Mutex;
use tokio::task::JoinSet;

const MIB: u64 = 1 << 20;
const PROCESS_LIMIT: u64 = 256 * MIB;
const CACHE_SIZE: u64 = 192 * MIB;

#[derive(Clone, Default)]
struct Cache(Arc<Mutex<Blocks>>);

#[derive(Default)]
struct Blocks {
    /// The oldest comes first.
    all: VecDeque<Vec<u8>>,
    bytes: u64,
    /// `None` until the cache is limited to less than [`CACHE_SIZE`] for the first time.
    limit: Option<u64>,
}

impl Blocks {
    fn evict(&mut self) {
        while self.bytes > self.limit.unwrap_or(CACHE_SIZE) {
            self.bytes -= self.all.pop_front().unwrap().len() as u64;
        }
    }
}

impl ShrinkableCache for Cache {
    fn used(&self) -> u64 {
        self.0.lock().bytes
    }

    fn limit(&self, bytes: u64) {
        let mut blocks = self.0.lock();
        blocks.limit = Some(bytes);
        blocks.evict();
    }
}

impl Cache {
    /// Replaces the whole content by blocks of `len` bytes.
    async fn refill(&self, len: u64) {
        for _ in 0..CACHE_SIZE / len {
            let block = vec![1; len as usize];
            {
                let mut blocks = self.0.lock();
                blocks.all.push_back(block);
                blocks.bytes += len;
                blocks.evict();
            }
            tokio::task::yield_now().await;
        }
    }

    async fn refill_until(&self, what: &str, condition: impl Fn() -> bool) {
        let deadline = Instant::now() + Duration::from_secs(60);
        while !condition() {
            assert!(Instant::now() < deadline, "waited in vain until {what}");
            self.refill(MIB).await;
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
}

#[test]
fn a_cache_shrinks_only_while_memory_that_nothing_counts_needs_the_room() {
    let test = async {
        let cache = Cache::default();
        let mut tasks = JoinSet::new();
        tasks.spawn(watch(cache.clone(), MIB, CACHE_SIZE));
        // Each size comes from another part of the allocator, so each change causes trims.
        for len in [8 << 10, 4 * MIB, 200 << 10, 8 << 10, MIB] {
            cache.refill(len).await;
        }
        assert_eq!(cache.0.lock().limit, None, "the cache has shrunk");

        let uncounted = std::hint::black_box(vec![1_u8; 128 * MIB as usize]);
        let is_within =
            || allocator::resident().is_some_and(|it| it.all - it.files <= PROCESS_LIMIT);
        cache.refill_until("the limit is kept", is_within).await;
        assert!(cache.used() >= 64 * MIB, "the cache has shrunk too far");

        drop(uncounted);
        let is_full = || cache.used() == CACHE_SIZE;
        cache.refill_until("the cache is full", is_full).await;
        anyhow::Ok(())
    };
    let code = millpond_process::run::main(Some(Size(PROCESS_LIMIT)), None, test);
    assert_eq!(code, ExitCode::SUCCESS);
}
