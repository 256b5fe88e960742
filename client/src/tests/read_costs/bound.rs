//! The bound on wasted bytes that `docs/use/read-ahead.md` states, for random readers of a tree.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{Instant, sleep};

use super::Host;
use super::files;
use super::readers::PAGE;
use crate::FileHandle;
use crate::data::readahead::MAX_UNREAD;
use crate::data::readahead::pool::REFILL_INTERVAL;
use crate::data::readahead::record::SMALL_FILES_POOL;
use crate::tests::{KIB, MIB};

/// Small enough that its pool is little beside what is read.
const MEMORY: u64 = 48 * MIB;

/// Programs that run at the same time.
const PROGRAMS: u64 = 3;

/// The place from which a host gets its bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Source {
    Store,
    Node,
    DiskCache,
}

/// A program with random habits, which it changes now and then.
struct RandomProgram<'a> {
    host: &'a Host,
    rng: StdRng,
    paths: &'a [String],
    /// The length of a page, and the bytes of the pages that all programs have read.
    page: u64,
    read: &'a Cell<u64>,
}

impl RandomProgram<'_> {
    /// Returns a length up to `most`. Each power of two is as likely as any other.
    fn any_len(&mut self, most: u64) -> u64 {
        let power = self.rng.random_range(12..=most.ilog2().max(12));
        self.rng.random_range(1 << (power - 1)..=1 << power)
    }

    async fn read(&self, file: &FileHandle, start: u64, len: u64, step: u64) {
        let size = file.attr().size;
        let end = (start + len).min(size);
        for at in (start..end).step_by(step as usize) {
            let len = step.min(end - at);
            file.read(at, len as u32).await.unwrap();
            let pages =
                (at + len).next_multiple_of(self.page).min(size) - at / self.page * self.page;
            self.read.set(self.read.get() + pages);
        }
    }

    /// Opens some files, in their order or not, and treats them all in one way.
    async fn follow_habit(&mut self) -> Vec<Arc<FileHandle>> {
        let habit = self.rng.random_range(0..7);
        let step = *[16 * KIB, 128 * KIB, MIB].choose(&mut self.rng).unwrap();
        let usual_len = self.any_len(8 * MIB);
        let [in_order, varies, closes] = [0.5, 0.5, 0.8].map(|odds| self.rng.random_bool(odds));
        let mut index = self.rng.random_range(0..self.paths.len());
        let mut open = Vec::new();
        for _ in 0..self.rng.random_range(1..12) {
            index += match in_order {
                true => 1,
                false => self.rng.random_range(0..self.paths.len()),
            };
            let path = &self.paths[index % self.paths.len()];
            let mut file = self.host.fs.open(path).await.unwrap();
            let size = file.attr().size;
            let len = if varies {
                self.any_len(8 * MIB)
            } else {
                usual_len
            };
            let first = self.rng.random_range(0..size);
            match habit {
                0 => self.read(&file, 0, len, step).await,
                1 => self.read(&file, first, len, step).await,
                2 => {
                    for record in 0..self.rng.random_range(1..12) {
                        self.read(&file, first + record * len, len / 8, step).await;
                    }
                }
                3 => {
                    for _ in 0..self.rng.random_range(1..30) {
                        let start = self.rng.random_range(0..size);
                        self.read(&file, start, len / 64, step).await;
                    }
                }
                4 => {
                    for sample in 0..self.rng.random_range(1..12) {
                        drop(file);
                        file = self.host.fs.open(path).await.unwrap();
                        self.read(&file, first + sample * (len / 8), len / 8, step)
                            .await;
                    }
                }
                // In a model, this is a tensor.
                5 => {
                    self.read(&file, size.saturating_sub(4 * MIB), len, step)
                        .await
                }
                _ => {
                    self.read(&file, 0, if size < 8 * MIB { size } else { 0 }, step)
                        .await
                }
            }
            open.extend((!closes).then_some(file));
        }
        open
    }
}

/// Stores files of all sizes, models, and a directory for each of many samples. Returns their paths.
fn put_tree(host: &Host) -> Vec<String> {
    let mut sizes = Vec::new();
    for dir in 0..12 {
        let size = [200 * KIB, 900 * KIB, 6 * MIB, 20 * MIB][dir % 4];
        sizes.extend((0..8).map(|file| (format!("/tree/{}/{dir}/{file}", dir / 4), size)));
    }
    for sample in 0..40 {
        sizes.push((format!("/samples/{sample}/label"), 12));
        sizes.push((format!("/samples/{sample}/image"), 1000 * KIB));
    }
    let put = |(path, size): (String, u64)| {
        files::put(&host.objects, &path, size, &[], &[]);
        path
    };
    let models = (0..8).map(|step| {
        let path = format!("/run/{step}/{}.safetensors", ["model", "latents"][step % 2]);
        files::safetensors(&host.objects, path, &[4; 9]).path
    });
    sizes.into_iter().map(put).chain(models).collect()
}

/// Returns the bytes that the programs have read.
async fn check(source: Source, seed: u64) -> u64 {
    let dir = tempfile::tempdir().unwrap();
    let host = &match source {
        Source::Store => Host::with_memory(&[], MEMORY).await,
        Source::Node => Host::with_node_and_memory(256 * MIB, "default", MEMORY).await,
        Source::DiskCache => Host::with_disk(dir.path(), MEMORY).await,
    };
    let began = Instant::now();
    let (paths, read) = (&put_tree(host), &Cell::new(0));
    let program = |number| RandomProgram {
        host,
        rng: StdRng::seed_from_u64(PROGRAMS * seed + number),
        paths,
        page: if source == Source::DiskCache {
            64 * KIB
        } else {
            PAGE
        },
        read,
    };
    let mut programs: Vec<_> = (0..PROGRAMS).map(program).collect();
    let services = &host.fs.services;
    let pools = [
        ("/image", KIB, SMALL_FILES_POOL),
        ("/archive", 2 * MIB, services.data.memory.capacity()),
        ("/model.gguf", 2 * MIB, MAX_UNREAD),
    ];
    // The pool for weights is larger than this tree, so only what the pools have lent is allowed.
    let lent = |(path, size, first_balance): (_, _, u64)| {
        first_balance.saturating_sub(services.reading.records.of_file(path, size).pool.balance())
    };
    for round in 0..if source == Source::Store { 30 } else { 8 } {
        let open = join_all(programs.iter_mut().map(RandomProgram::follow_habit)).await;
        sleep(Duration::from_millis(200)).await;
        drop(open);
        if began.elapsed() >= REFILL_INTERVAL {
            break;
        }
        let sent = host.fs.ufs_bytes() + services.cluster.metrics.peer_read_bytes.get();
        let allowed = 2 * read.get() + pools.map(lent).iter().sum::<u64>();
        // The disk cache completes a file of which it has half.
        let allowed = if source == Source::DiskCache {
            2 * allowed
        } else {
            allowed
        };
        assert!(
            sent <= allowed,
            "{source:?}, seed {seed}, round {round}: {sent} for {read:?}"
        );
    }
    host.fs.shutdown().await;
    read.get()
}

async fn check_seeds(seeds: std::ops::Range<u64>) {
    for source in [Source::Store, Source::Node, Source::DiskCache] {
        let mut read = 0;
        for seed in seeds.clone() {
            read += check(source, seed).await;
        }
        let mean = read / (seeds.end - seeds.start);
        assert!(mean > MEMORY / 2, "{source:?}: the seeds read too little");
    }
}

#[tokio::test(start_paused = true)]
async fn programs_are_sent_twice_what_they_read_and_what_the_pools_lend_at_most() {
    // One at a time, so that each has to read enough.
    check_seeds(0..1).await;
    check_seeds(1..2).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "long: 50 seeds"]
async fn the_bound_holds_with_many_seeds() {
    check_seeds(2..52).await;
}
