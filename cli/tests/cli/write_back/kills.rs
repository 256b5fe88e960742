//! Two writers save checkpoints while writers, nodes and leading coordinators are killed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io, thread};

use millpond_s3_fixture::BucketChange;
use millpond_test_cluster::usual_timeouts;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::fixture::{Fixture, MIB, NODES, assert_same, bytes_of, content, read_tree, save};
use super::setting;
use crate::cli::support::mount_fixture::wait_for;

const WRITERS: [&str; 2] = ["writer", "second-writer"];

/// The files of the checkpoint `run/STEP`, in the order in which they are saved.
const FILES: [&str; 3] = ["weights", "optimizer", "DONE"];

/// The writers' knowledge of their checkpoints, which are numbered by steps.
#[derive(Default)]
struct Ledger {
    /// For each step, the length of `acknowledged` when it began.
    begun: Vec<usize>,
    acknowledged: Vec<usize>,
    /// Steps whose removal has begun, and true if it was acknowledged.
    removed: BTreeMap<usize, bool>,
}

fn file_content(step: usize, name: &str) -> Vec<u8> {
    let len = match name {
        "weights" if step % 40 == 7 => 9 * MIB,
        "weights" if step.is_multiple_of(4) => MIB + step,
        _ => 1000 + step,
    };
    content(&format!("{step}/{name}"), len)
}

/// Saves a checkpoint in place, with temporary files, or in a temporary directory.
fn save_step(run: &Path, step: usize) -> io::Result<()> {
    let (file_suffix, dir_suffix) = [("", ""), (".tmp", ""), ("", ".tmp")][step % 3];
    let dir = run.join(format!("{step}{dir_suffix}"));
    fs::create_dir(&dir)?;
    for name in FILES {
        let written = dir.join(format!("{name}{file_suffix}"));
        save(&written, &file_content(step, name))?;
        fs::rename(written, dir.join(name))?;
    }
    fs::rename(dir, run.join(step.to_string()))
}

/// Saves the next checkpoint, and sometimes removes an older one.
fn train(run: &Path, ledger: &Mutex<Ledger>) -> io::Result<()> {
    // The bare mount point lacks this directory, so nothing is written there.
    if !run.exists() {
        return Ok(());
    }
    let step = {
        let ledger = &mut *ledger.lock();
        ledger.begun.push(ledger.acknowledged.len());
        ledger.begun.len() - 1
    };
    save_step(run, step)?;
    let old = {
        let mut ledger = ledger.lock();
        ledger.acknowledged.push(step);
        let count = ledger.acknowledged.len();
        if !count.is_multiple_of(5) {
            return Ok(());
        }
        let old = ledger.acknowledged[count - 5];
        ledger.removed.insert(old, false);
        old
    };
    let dir = run.join(old.to_string());
    FILES
        .iter()
        .rev()
        .try_for_each(|name| fs::remove_file(dir.join(name)))?;
    fs::remove_dir(dir)?;
    ledger.lock().removed.insert(old, true);
    Ok(())
}

/// Kills one process, and starts it again.
fn kill_one(pond: &mut Fixture, rng: &mut StdRng, round: u64) {
    let downtime = Duration::from_millis(rng.random_range(0..500));
    match round % 3 {
        0 => {
            let node = NODES[..4].choose(rng).unwrap();
            pond.kill_node(node);
            // The node loses its disk, so the next may die only when no file depends on both.
            if round % 24 == 21 {
                fs::remove_dir_all(pond.path(node)).unwrap();
                pond.flush();
            }
            thread::park_timeout(downtime);
            pond.start_node(node);
        }
        1 => {
            let writer = WRITERS.choose(rng).unwrap();
            pond.kill(writer);
            pond.mount(writer);
        }
        _ => {
            let leader = pond.wait_for_leader();
            pond.kill_coordinator(leader);
            thread::park_timeout(downtime);
            pond.start_coordinators();
        }
    }
}

/// Replays the bucket's `history`, and checks each state of it, and the last against the `ledger`.
fn check_history(history: Vec<BucketChange>, ledger: &Ledger) {
    let mut stored = BTreeSet::new();
    let is_missing = |stored: &BTreeSet<_>, step: usize| {
        !ledger.removed.contains_key(&step) && !stored.contains(&(step, "DONE"))
    };
    for (key, object) in history {
        let parts: Vec<_> = key.split('/').collect();
        let ["run", step, name] = parts[..] else {
            continue;
        };
        let (Ok(step), Some(name)) = (
            step.parse::<usize>(),
            FILES.into_iter().find(|it| *it == name),
        ) else {
            continue;
        };
        if let Some(object) = object {
            assert!(
                bytes_of(&object) == file_content(step, name),
                "{key} has wrong bytes"
            );
            let mut earlier = ledger.acknowledged[..ledger.begun[step]].iter();
            assert_eq!(
                earlier.find(|it| is_missing(&stored, **it)),
                None,
                "{key} came before this step"
            );
            stored.insert((step, name));
        } else {
            assert!(ledger.removed.contains_key(&step), "{key} was removed");
            stored.remove(&(step, name));
        }
        let has = |name| stored.contains(&(step, name));
        assert!(
            !has("DONE") || FILES.into_iter().all(has),
            "DONE lacks its checkpoint after the change of {key}"
        );
    }
    assert_eq!(
        ledger
            .acknowledged
            .iter()
            .find(|it| is_missing(&stored, **it)),
        None,
        "this step is lost"
    );
    assert_eq!(
        stored
            .iter()
            .find(|(step, _)| ledger.removed.get(step) == Some(&true)),
        None,
        "this file is back"
    );
}

#[test]
fn a_writer_a_node_and_a_leader_are_killed() {
    train_with_kills(3);
}

#[test]
#[ignore = "long"]
fn kills_lose_nothing_acknowledged_and_every_state_of_the_bucket_keeps_the_order() {
    train_with_kills(setting("KILLS", 50));
}

fn train_with_kills(kills: u64) {
    let _usual = usual_timeouts();
    let Some(pond) = Fixture::without_write_back(3, 4, &[]) else {
        return;
    };
    let mut pond = pond.with_layout("2+1");
    pond.mount(WRITERS[1]);
    fs::create_dir(pond.at("run")).unwrap();
    let (ledger, running) = (Arc::<Mutex<Ledger>>::default(), Arc::new(()));
    let writers = WRITERS.map(|name| {
        let (run, ledger, running) = (
            pond.path(name).join("run"),
            Arc::clone(&ledger),
            Arc::downgrade(&running),
        );
        thread::spawn(move || {
            while running.strong_count() > 0 {
                if let Err(error) = train(&run, &ledger) {
                    eprintln!("{name}: {error}");
                }
                thread::park_timeout(Duration::from_millis(100));
            }
        })
    });
    let mut rng = StdRng::seed_from_u64(setting("SEED", 1));
    for round in 0..kills {
        let before = ledger.lock().acknowledged.len();
        wait_for("another checkpoint", || {
            ledger.lock().acknowledged.len() > before
        });
        thread::park_timeout(Duration::from_millis(rng.random_range(0..300)));
        eprintln!(
            "kill {round}, after {before} checkpoints and {} changes of the store",
            pond.store.counters().writes
        );
        kill_one(&mut pond, &mut rng, round);
    }
    drop(running);
    for writer in writers {
        writer.join().unwrap();
    }
    let seen = read_tree(&pond.mount("reader"));
    pond.flush();
    check_history(pond.take_history(), &ledger.lock());
    assert_same(&pond.bucket(), &seen);
    assert_eq!(pond.log()["conflicts"], 0);
}
