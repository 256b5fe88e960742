//! A model of hosts that append, lock, rename, rotate, die and lose answers. The decisions are the
//! real ones of [`OtherWriters`], `TurnQueue` and `UnlinkLog`. A seed fixes the order of all steps.
//!
//! It checks that each acknowledged byte is stored once, and that a descriptor never shows two files.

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

/// The bytes of the file that is downloaded.
const MODEL: [Byte; 6] = [1, 2, 3, 4, 5, 6];

type Program = Pin<Box<dyn Future<Output = ()>>>;

/// A kind of job: the program of each host, and the check of the store at its end.
#[derive(Debug, Clone, Copy)]
enum Workload {
    /// Two hosts append to a log, which a third rotates.
    Log,
    /// All take the same files from a queue by renaming them.
    Queue,
    /// Two fetch one file, each under a lock of its own host.
    Download,
    /// All fetch one file under a cluster lock, and may be killed.
    LockedDownload,
    /// Two update a database under a cluster lock, and a third publishes new editions.
    Database,
    /// All add to a counter under a cluster lock.
    Counter,
}

const WORKLOADS: [Workload; 6] = [
    Workload::Log,
    Workload::Queue,
    Workload::Download,
    Workload::LockedDownload,
    Workload::Database,
    Workload::Counter,
];

impl Workload {
    fn start(self, cluster: &Rc<Cluster>) -> Vec<Program> {
        match self {
            Self::Queue => (0..4).for_each(|job| cluster.create(&format!("/job{job}"), vec![job])),
            Self::Database | Self::Counter => cluster.create("/db", vec![0; 3]),
            Self::Log | Self::Download | Self::LockedDownload => {}
        }
        let program = |id| -> Option<Program> {
            let host = Host::new(cluster, id);
            Some(match (self, id) {
                (Self::Log, 2) => Box::pin(rotate(host)),
                (Self::Log, _) => Box::pin(write_log(host)),
                (Self::Queue, _) => Box::pin(take_jobs(host)),
                (Self::Download, 2) => return None,
                (Self::Download, _) => Box::pin(download(host)),
                (Self::LockedDownload, _) => Box::pin(download_under_lock(host)),
                (Self::Database, 2) => Box::pin(publish(host)),
                (Self::Database, _) => Box::pin(update_database(host)),
                (Self::Counter, _) => Box::pin(count(host)),
            })
        };
        (0..3).filter_map(program).collect()
    }

    /// Reports whether the host may die at any step. One that dies within a rename leaves two names.
    const fn may_die(self, host: usize) -> bool {
        matches!(self, Self::Log | Self::Download | Self::Database) && host == 0
    }

    fn check_store(self, cluster: &Cluster) {
        let files = cluster.files();
        let acknowledged = cluster.acknowledged();
        match self {
            Self::Log | Self::Queue => {
                let all: Vec<_> = files.values().flatten().collect();
                let distinct: HashSet<_> = all.iter().copied().collect();
                cluster.expect(all.len() == distinct.len(), "a byte is stored twice");
                let is_whole = acknowledged.iter().all(|byte| distinct.contains(byte));
                cluster.expect(is_whole, "an acknowledged byte is lost");
            }
            Self::Download | Self::LockedDownload => {
                let is_right = files.get("/blob").is_none_or(|blob| *blob == MODEL);
                cluster.expect(is_right, "the download has wrong bytes");
            }
            Self::Database => {
                let is_whole = files.get("/db").is_none_or(|db| is_one_edition(db));
                cluster.expect(is_whole, "the store has a mix of two files");
            }
            Self::Counter => {
                cluster.expect(files["/db"][0] == 12, "an update under a lock is lost");
            }
        }
    }
}

async fn write_log(host: Host) {
    let mut log = ModelDraft::open(&host, "/log");
    let mut unsynced = Vec::new();
    for line in 0..8 {
        let line = 100 * host.id as Byte + line;
        log.append(line);
        unsynced.push(line);
        host.step().await;
        if host.chance(0.6) && log.flush(true).await.is_ok() {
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

/// Fetches what the unfinished file lacks, while the mount uploads it now and then.
async fn download(host: Host) {
    host.pause().await;
    let mut file = ModelDraft::open(&host, "/incomplete");
    if host.follows(Rule::HostLocks) {
        file.others.on_host_lock();
    }
    for byte in MODEL.into_iter().skip(file.bytes().len()) {
        file.append(byte);
        host.pause().await;
        if host.chance(0.3) {
            let _ = file.flush(true).await;
        }
    }
    if file.flush(true).await.is_ok() {
        host.rename("/incomplete", "/blob").await;
    }
}

async fn download_under_lock(host: Host) {
    let lock = host.lock().await;
    if host.stat("/blob").is_some() {
        return;
    }
    let mut file = ModelDraft::open(&host, "/incomplete");
    for byte in MODEL.into_iter().skip(file.bytes().len()) {
        file.append(byte);
        if host.chance(0.2) {
            // The program is killed, and the kernel closes its lock file first.
            if !host.follows(Rule::AppendsBeforeUnlock) {
                drop(lock);
            }
            let _ = file.flush(false).await;
            return;
        }
    }
    if file.flush(false).await.is_ok() {
        host.rename("/incomplete", "/blob").await;
    }
}

/// Each page has its edition in the hundreds.
fn is_one_edition(pages: &[Byte]) -> bool {
    pages.iter().all(|page| page / 100 == pages[0] / 100)
}

async fn update_database(host: Host) {
    let mut db = ModelDraft::open(&host, "/db");
    let mut seen = db.bytes().to_vec();
    for page in [0, 1, 2, 0] {
        let _lock = host.lock().await;
        db.renew().await;
        seen.extend(db.bytes());
        host.step().await;
        if let Some(value) = db.bytes().get(page).copied() {
            db.write(page, value + 1);
            let _ = db.flush(true).await;
        }
        seen.extend(db.bytes());
        host.expect(is_one_edition(&seen), "a descriptor shows two files");
    }
}

async fn publish(host: Host) {
    for edition in 1..3 {
        host.pause().await;
        if host.chance(0.3) {
            host.rename("/db", "/db.old").await;
        }
        host.create("/db.new", vec![100 * edition; 3]);
        host.rename("/db.new", "/db").await;
    }
}

async fn count(host: Host) {
    let mut counter = ModelDraft::open(&host, "/db");
    for _ in 0..4 {
        let _lock = host.lock().await;
        counter.renew().await;
        counter.write(0, counter.bytes()[0] + 1);
        let sent = counter.flush(false).await;
        host.expect(sent.is_ok(), "an update under a lock fails");
    }
}

/// Runs `workload` in the order of `seed`, and returns the first promise that was broken.
fn run(workload: Workload, seed: u64, without: Option<Rule>) -> Option<&'static str> {
    let cluster = Cluster::new(seed, without);
    let mut running: Vec<_> = workload.start(&cluster).into_iter().enumerate().collect();
    for _ in 0..MAX_STEPS {
        if running.is_empty() {
            workload.check_store(&cluster);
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
        (
            Rule::UnlinkNotes,
            Workload::Database,
            "a descriptor shows two files",
        ),
        (Rule::UnlinkNotes, Workload::Log, "a byte is stored twice"),
        (
            Rule::UnansweredUploads,
            Workload::Log,
            "a byte is stored twice",
        ),
        (
            Rule::HostLocks,
            Workload::Download,
            "the download has wrong bytes",
        ),
        (
            Rule::AppendsBeforeUnlock,
            Workload::LockedDownload,
            "the download has wrong bytes",
        ),
    ] {
        let is_broken = |seed| run(workload, seed, Some(rule)) == Some(promise);
        assert!(
            (0..SEEDS).any(is_broken),
            "{workload:?} does without {rule:?}"
        );
    }
}
