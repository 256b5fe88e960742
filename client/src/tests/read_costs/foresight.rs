//! A reader whose next position follows from its last ones seldom waits for the store.
//!
//! This is the counterpart of the [bound](super::bound), which a planner that does nothing would meet.

use std::cell::Cell;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{Instant, sleep};

use super::{Host, files};
use crate::tests::{KIB, MIB, listed_names};

/// Reads from which on the waits count, and the reads that count.
const WARM_UP: u64 = 100;
const COUNTED: u64 = 1900;

/// Counts the reads of all workers, and those that took time.
#[derive(Default)]
struct Waits {
    reads: Cell<u64>,
    waits: Cell<u64>,
}

impl Waits {
    /// Runs one `read`, and then uses its sample for about `pause` milliseconds.
    async fn count(&self, read: impl Future<Output = ()>, pause: u64, rng: &mut StdRng) {
        let began = Instant::now();
        read.await;
        let has_waited = !began.elapsed().is_zero() && self.reads.get() >= WARM_UP;
        self.waits.set(self.waits.get() + u64::from(has_waited));
        self.reads.set(self.reads.get() + 1);
        sleep(Duration::from_millis(
            rng.random_range(pause * 3 / 4..=pause * 5 / 4),
        ))
        .await;
    }

    fn check(&self, case: &str) {
        let (waits, counted) = (self.waits.get(), self.reads.get() - WARM_UP);
        println!("{case}: {waits} of {counted}");
        assert!(
            waits * 10 <= counted,
            "{case}: {waits} of {counted} reads have waited"
        );
    }
}

/// The way from one sample of a file to the next.
#[derive(Debug, Clone, Copy)]
enum Walk {
    Forward,
    Backward,
    EveryFourth,
}

/// Has several workers each read the samples of a file of its own.
async fn read_samples(walk: Walk, reopens: bool, rng: &mut StdRng) {
    let workers = *[1, 2, 5].choose(rng).unwrap();
    let len = rng.random_range(KIB..40 * KIB);
    let pause = rng.random_range(4..40);
    let samples = (WARM_UP + COUNTED) / workers;
    let host = Host::start(&[]).await;
    let paths = files::data_set(&host.objects, "bin", workers as u32, 4 * samples * len);
    let (fs, waits) = (&host.fs, &Waits::default());
    let work = |path| {
        let mut rng = StdRng::from_rng(rng);
        async move {
            let mut file = fs.open(path).await.unwrap();
            for n in 0..samples {
                if reopens {
                    drop(file);
                    file = fs.open(path).await.unwrap();
                }
                let place = match walk {
                    Walk::Forward => n,
                    Walk::Backward => samples - n,
                    Walk::EveryFourth => 4 * n + 1,
                };
                let read = async { drop(file.read(place * len, len as u32).await.unwrap()) };
                waits.count(read, pause, &mut rng).await;
            }
        }
    };
    join_all(paths.iter().map(String::as_str).map(work)).await;
    waits.check(&format!(
        "{walk:?}, {workers} workers, {len} bytes, {pause} ms, reopens: {reopens}"
    ));
}

/// Has the `workers` of one of so many `ranks` read the files of `dirs` directories in order, and in
/// batches, as PyTorch's `DataLoader` does. Attributes expire after a second.
async fn read_files(workers: usize, ranks: usize, dirs: usize, rng: &mut StdRng) {
    let batch = *[32, 64].choose(rng).unwrap();
    let size = rng.random_range(5 * KIB..60 * KIB);
    let pause = rng.random_range(4..40);
    let rank = rng.random_range(0..ranks);
    let host = Host::with_memory(&[], 512 * MIB).await;
    let count = (WARM_UP + COUNTED) as usize * ranks;
    let path = |n| format!("/set/{}/{n:05}.jpg", n * dirs / count);
    let paths: Vec<_> = (0..count).map(path).collect();
    (paths.iter()).for_each(|path| files::put(&host.objects, path, size, &[], &[]));
    for dir in 0..dirs {
        listed_names(&host.fs, &format!("/set/{dir}")).await;
    }
    let own: Vec<_> = paths.iter().skip(rank).step_by(ranks).collect();
    let (fs, waits) = (&host.fs, &Waits::default());
    let work = |worker| {
        let mut rng = StdRng::from_rng(rng);
        let paths = own.chunks(batch).skip(worker).step_by(workers).flatten();
        async move {
            for path in paths {
                let read = async {
                    drop(
                        fs.open(path)
                            .await
                            .unwrap()
                            .read(0, size as u32)
                            .await
                            .unwrap(),
                    )
                };
                waits.count(read, pause, &mut rng).await;
            }
        }
    };
    join_all((0..workers).map(work)).await;
    waits.check(&format!("{workers} workers, rank {rank} of {ranks}, {dirs} directories, batches of {batch}, {size} bytes, {pause} ms"));
}

/// Has one worker take `pause` milliseconds for each file. Attributes expire after a second.
async fn read_files_slowly(host: Host, pause: u64, rng: &mut StdRng) {
    let paths = files::data_set(&host.objects, "jpg", 3 * WARM_UP as u32, 20 * KIB);
    let waits = Waits::default();
    for path in &paths {
        let read = async {
            let file = host.fs.open(path).await.unwrap();
            file.read(0, MIB as u32).await.unwrap();
        };
        waits.count(read, pause, rng).await;
    }
    let requests = host.store.requests.load(Ordering::Relaxed);
    let case = format!("{pause} ms for each file, {requests} requests");
    waits.check(&case);
    assert!(requests <= 6 * 3 * WARM_UP, "{case}");
}

async fn check_samples(seed: u64) {
    let rng = &mut StdRng::seed_from_u64(seed);
    for walk in [Walk::Forward, Walk::Backward, Walk::EveryFourth] {
        for reopens in [false, true] {
            read_samples(walk, reopens, rng).await;
        }
    }
}

async fn check_files(seed: u64) {
    let rng = &mut StdRng::seed_from_u64(seed);
    for workers in [1, 8, 16] {
        for (ranks, dirs) in [(1, 1), (4, 1), (1, 7), (4, 7)] {
            read_files(workers, ranks, dirs, rng).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_reader_of_samples_at_equal_distances_seldom_waits() {
    check_samples(0).await;
}

#[tokio::test(start_paused = true)]
async fn a_loader_of_files_in_order_seldom_waits() {
    check_files(0).await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_loader_of_files_in_order_seldom_waits() {
    let rng = &mut StdRng::seed_from_u64(0);
    for pause in [60, 100, 200, 400, 700] {
        read_files_slowly(Host::start(&[]).await, pause, rng).await;
        read_files_slowly(Host::with_node(64 * MIB, "default").await, pause, rng).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "long: 10 seeds"]
async fn readers_seldom_wait_with_many_seeds() {
    for seed in 1..=10 {
        check_samples(seed).await;
        check_files(seed).await;
    }
}
