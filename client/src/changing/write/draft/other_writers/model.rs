//! A model of hosts that append, rename, rotate, die and lose answers. The decisions are the real
//! ones of [`OtherWriters`], `TurnQueue` and `UnlinkLog`. A seed fixes the order of all steps.
//!
//! It checks that each acknowledged byte is stored once, in orders that are too fine for a test of
//! real mounts, and in a store that ignores all conditions.

mod cluster;
mod draft;

use std::collections::HashSet;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Waker};

use cluster::{Byte, Cluster, Host, Rule};
use draft::ModelDraft;

/// Orders in which each workload runs.
const SEEDS: u64 = 400;

/// Steps after which a run counts as stuck.
const MAX_STEPS: usize = 100_000;

type Program = Pin<Box<dyn Future<Output = ()>>>;

/// A kind of job: the program of each host, and the check of the store at its end.
#[derive(Debug, Clone, Copy)]
enum Workload {
    /// Two hosts append to a log, which a third rotates.
    Log,
    /// All take the same files from a queue by renaming them.
    Queue,
}

const WORKLOADS: [Workload; 2] = [Workload::Log, Workload::Queue];

impl Workload {
    fn start(self, cluster: &Rc<Cluster>) -> Vec<Program> {
        match self {
            Self::Queue => (0..4).for_each(|job| cluster.create(&format!("/job{job}"), vec![job])),
            Self::Log => {}
        }
        let program = |id| -> Program {
            let host = Host::new(cluster, id);
            match (self, id) {
                (Self::Log, 2) => Box::pin(rotate(host)),
                (Self::Log, _) => Box::pin(write_log(host)),
                (Self::Queue, _) => Box::pin(take_jobs(host)),
            }
        };
        (0..3).map(program).collect()
    }

    /// Reports whether the host may die at any step. One that dies within a rename leaves two names.
    const fn may_die(self, host: usize) -> bool {
        matches!(self, Self::Log) && host == 0
    }
}

fn check_store(cluster: &Cluster) {
    let files = cluster.files();
    let all: Vec<_> = files.values().flatten().collect();
    let distinct: HashSet<_> = all.iter().copied().collect();
    cluster.expect(all.len() == distinct.len(), "a byte is stored twice");
    let is_whole = (cluster.acknowledged().iter()).all(|byte| distinct.contains(byte));
    cluster.expect(is_whole, "an acknowledged byte is lost");
}

async fn write_log(host: Host) {
    let mut log = ModelDraft::open(&host, "/log");
    let mut unsynced = Vec::new();
    for line in 0..8 {
        let line = 100 * host.id as Byte + line;
        log.append(line);
        unsynced.push(line);
        host.step().await;
        if host.chance(0.6) && log.flush().await.is_ok() {
            host.acknowledge(unsynced.drain(..));
        }
    }
}

async fn rotate(host: Host) {
    for number in 0..4 {
        host.pause().await;
        host.rename("/log", &format!("/log.{number}")).await;
    }
}

async fn take_jobs(host: Host) {
    for job in 0..4 {
        let taken = format!("/taken{job}-{}", host.id);
        if host.rename(&format!("/job{job}"), &taken).await {
            host.acknowledge([job]);
        }
    }
}

/// Runs `workload` in the order of `seed`, and returns the first promise that was broken.
fn run(workload: Workload, seed: u64, without: Option<Rule>) -> Option<&'static str> {
    let cluster = Cluster::new(seed, without);
    let mut running: Vec<_> = workload.start(&cluster).into_iter().enumerate().collect();
    for _ in 0..MAX_STEPS {
        if running.is_empty() {
            check_store(&cluster);
            return cluster.broken_promise();
        }
        let at = cluster.choose(running.len());
        let (host, program) = &mut running[at];
        let dies = workload.may_die(*host) && cluster.chance(0.005);
        let context = &mut Context::from_waker(Waker::noop());
        if dies || program.as_mut().poll(context).is_ready() {
            drop(running.remove(at));
        }
    }
    Some("the hosts wait for each other")
}

#[test]
fn no_order_loses_doubles_or_mixes_bytes() {
    for workload in WORKLOADS {
        for seed in 0..SEEDS {
            assert_eq!(run(workload, seed, None), None, "{workload:?}, seed {seed}");
        }
    }
}

#[test]
fn each_rule_is_needed() {
    for (rule, workload, promise) in [
        (Rule::Turns, Workload::Queue, "a byte is stored twice"),
        (Rule::Turns, Workload::Log, "an acknowledged byte is lost"),
        (Rule::Turns, Workload::Log, "a byte is stored twice"),
        (Rule::UnlinkNotes, Workload::Log, "a byte is stored twice"),
        (
            Rule::UnansweredUploads,
            Workload::Log,
            "a byte is stored twice",
        ),
    ] {
        let is_broken = |seed| run(workload, seed, Some(rule)) == Some(promise);
        assert!(
            (0..SEEDS).any(is_broken),
            "{workload:?} does without {rule:?}"
        );
    }
}
