//! The bound on wasted bytes that `docs/use/read-ahead.md` states, for random readers of a tree.

use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};
use tokio::time::sleep;

use super::Host;
use super::files;
use super::readers::PAGE;
use crate::FileHandle;
use crate::data::readahead::record::FIRST_CREDIT;
use crate::tests::{KIB, MIB};

/// Small enough that one wrong start is little beside what is read.
const MEMORY: u64 = 48 * MIB;

/// A program with random habits, which it changes now and then.
struct RandomProgram<'a> {
    host: &'a Host,
    rng: StdRng,
    paths: Vec<String>,
    /// The bytes of the pages that it has read.
    read: u64,
}

impl RandomProgram<'_> {
    /// Returns a length up to `most`. Each power of two is as likely as any other.
    fn any_len(&mut self, most: u64) -> u64 {
        let power = self.rng.random_range(12..=most.ilog2().max(12));
        self.rng.random_range(1 << (power - 1)..=1 << power)
    }

    async fn read(&mut self, file: &FileHandle, start: u64, len: u64, step: u64) {
        let end = (start + len).min(file.attr().size);
        for at in (start..end).step_by(step as usize) {
            let len = step.min(end - at);
            file.read(at, len as u32).await.unwrap();
            self.read += (at + len).next_multiple_of(PAGE) - at / PAGE * PAGE;
        }
    }

    /// Opens some files, in their order or not, and treats them all in one way.
    async fn follow_habit(&mut self) -> Vec<Arc<FileHandle>> {
        let habit = self.rng.random_range(0..5);
        let step = *[16 * KIB, 128 * KIB, MIB].choose(&mut self.rng).unwrap();
        let usual_len = self.any_len(8 * MIB);
        let [in_order, varies, closes] = [0.5, 0.5, 0.8].map(|odds| self.rng.random_bool(odds));
        let mut index = self.rng.random_range(0..self.paths.len());
        let mut open = Vec::new();
        for _ in 0..self.rng.random_range(1..12) {
            index += if in_order {
                1
            } else {
                self.rng.random_range(0..self.paths.len())
            };
            let path = &self.paths[index % self.paths.len()];
            let file = self.host.fs.open(path).await.unwrap();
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
                        let start = self.rng.random_range(first..size.min(first + 2 * MIB));
                        self.read(&file, start, len / 64, step).await;
                    }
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

async fn check_seeds(seeds: std::ops::Range<u64>) {
    for seed in seeds {
        let host = Host::with_memory(&[], MEMORY).await;
        let mut program = RandomProgram {
            host: &host,
            rng: StdRng::seed_from_u64(seed),
            paths: Vec::new(),
            read: 0,
        };
        for dir in 0..12 {
            let size = [200 * KIB, 900 * KIB, 6 * MIB, 40 * MIB][dir % 4];
            for file in 0..8 {
                let path = format!("/tree/{}/{dir}/{file}", dir / 4);
                files::put(&host.objects, &path, size, &[], &[]);
                program.paths.push(path);
            }
        }
        // The loan for one wrong start, the credit of a new record, and as much again for what is overdrawn.
        let wrong_start = host.fs.services.data.memory.capacity() + 2 * FIRST_CREDIT;
        for round in 0..60 {
            let open = program.follow_habit().await;
            sleep(Duration::from_millis(200)).await;
            drop(open);
            let sent = host.fs.ufs_bytes();
            let read = program.read;
            assert!(
                sent <= 2 * read + wrong_start,
                "seed {seed}, round {round}: {sent} for {read}"
            );
        }
        assert!(program.read > wrong_start, "seed {seed} reads too little");
    }
}

#[tokio::test(start_paused = true)]
async fn a_program_is_sent_twice_what_it_reads_and_one_wrong_start_at_most() {
    check_seeds(0..4).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "long: 100 seeds"]
async fn the_bound_holds_with_many_seeds() {
    check_seeds(4..104).await;
}
