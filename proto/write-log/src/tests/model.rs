//! Writers and shippers in a random order, compared with a map of files. Requests arrive late or
//! twice, answers are lost, and shippers die between any two steps.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use rand::{Rng as _, SeedableRng as _};

use super::*;

const PATHS: [&str; 6] = ["d/a", "d/b", "e/a", "e/b", "tmp", "DONE"];

/// A change as its writer means it.
struct Intent {
    commit: Commit,
    /// The number of states of the model at its beginning.
    began: usize,
    is_acknowledged: bool,
}

struct World {
    rng: StdRng,
    now_ms: u64,
    log: WriteLog,
    copy: WriteLog,
    answers: Vec<LogDelta>,
    /// A commit's id is its index.
    intents: Vec<Intent>,
    /// The size of each file, after each acknowledged change.
    model: Vec<BTreeMap<String, u64>>,
    /// The size of each object, and the record that has put it.
    bucket: BTreeMap<String, (u64, u64)>,
    /// The last record that has reached each path.
    published: BTreeMap<String, u64>,
}

impl World {
    fn new(seed: u64) -> Self {
        Self {
            rng: StdRng::seed_from_u64(seed),
            now_ms: 0,
            log: new_log(),
            copy: WriteLog::default(),
            answers: Vec::new(),
            intents: Vec::new(),
            model: vec![BTreeMap::new()],
            bucket: BTreeMap::new(),
            published: BTreeMap::new(),
        }
    }

    fn stored(&self, path: &str) -> Expected {
        self.bucket
            .get(path)
            .map_or(Expected::Absent, |it| version(it.1))
    }

    /// Returns the file that a reader finds at `path`, and the state that a writer replaces.
    fn look_up(&self, path: &str) -> (Option<Content>, Expected) {
        match self.log.latest(path) {
            Some(record) => (record.content().cloned(), Expected::Earlier),
            None => {
                let id = WriteId(rand::random());
                (
                    self.bucket.get(path).map(|it| Content {
                        id,
                        ..content(it.0)
                    }),
                    self.stored(path),
                )
            }
        }
    }

    fn begin_change(&mut self) {
        let id = self.intents.len() as u64;
        let [from, to] = PATHS.choose_multiple_array(&mut self.rng).unwrap();
        let kind = self.rng.random_range(0..10);
        let (mut changes, copies) = match kind {
            0..4 => (vec![(to, Change::Put(content(id + 1)))], vec![]),
            4 => (vec![(to, Change::Remove)], vec![]),
            5 => (vec![], vec![("d/a", "e/a"), ("d/b", "e/b")]),
            _ => (vec![], vec![(from, to)]),
        };
        let is_rename = (5..9).contains(&kind);
        for (from, to) in &copies {
            let (Some(content), version) = self.look_up(from) else {
                return;
            };
            changes.push((to, moved(&content, from, version)));
        }
        if is_rename {
            changes.extend(copies.iter().map(|it| (it.0, Change::Remove)));
        }
        let records = changes.into_iter().map(|(path, change)| NewRecord {
            replaces: self.look_up(path).1,
            ..record(&self.log, path, change)
        });
        let commit = Commit {
            id,
            is_rename,
            ..begin(&self.log, records.collect())
        };
        self.intents.push(Intent {
            commit,
            began: self.model.len(),
            is_acknowledged: false,
        });
    }

    fn deliver_commit(&mut self) {
        let Some(intent) = self.intents.iter_mut().rev().take(3).choose(&mut self.rng) else {
            return;
        };
        let result = self
            .log
            .apply(&LogOp::Commit(intent.commit.clone()), self.now_ms);
        if result.is_err() || std::mem::replace(&mut intent.is_acknowledged, true) {
            return;
        }
        let mut files = self.model.last().unwrap().clone();
        for new in &intent.commit.records {
            match new.change.content() {
                Some(content) => files.insert(new.path.clone(), content.size),
                None => files.remove(&new.path),
            };
        }
        self.model.push(files);
    }

    fn run_shipper(&mut self) {
        let Some(record) = self.log.pending().take(3).choose(&mut self.rng).cloned() else {
            return;
        };
        let (number, node) = (record.number, NodeId(self.rng.random_range(1..3)));
        let claimed = self.log.apply(&claim(&self.log, number, node), self.now_ms);
        if claimed.is_err() || !self.log.is_turn_of(&record) || self.rng.random_bool(0.2) {
            return;
        }
        if self.published.insert(record.path.clone(), number) != Some(number) {
            self.publish(&record);
            self.check_order(&record);
        }
        if self.rng.random_bool(0.8) {
            let left = Some(self.stored(&record.path));
            self.log
                .apply(&LogOp::Shipped { number, node, left }, self.now_ms)
                .unwrap();
        }
    }

    fn publish(&mut self, record: &Record) {
        // Nobody else writes to the bucket, so no condition may fail.
        assert_eq!(self.log.expected(record), self.stored(&record.path));
        let Some(content) = record.content() else {
            self.bucket.remove(&record.path);
            return;
        };
        let size = match &content.source {
            Some(source) => {
                assert_eq!(source.version, self.stored(&source.path));
                self.bucket[&source.path].0
            }
            None => record.shards().unwrap().parts[0].0,
        };
        self.bucket
            .insert(record.path.clone(), (size, record.number));
    }

    /// Checks that no other object is older than it was in the model when `record` began.
    fn check_order(&self, record: &Record) {
        let intent = &self.intents[record.commit as usize];
        for path in PATHS {
            let is_own = intent.commit.records.iter().any(|it| it.path == path);
            let stored = self.bucket.get(path).map(|it| &it.0);
            let is_recent = self.model[intent.began - 1..]
                .iter()
                .any(|files| files.get(path) == stored);
            assert!(is_own || is_recent, "{record:?} has overtaken {path}");
        }
    }

    fn update_copy(&mut self) {
        let known = self.copy.header().position;
        self.answers.push(self.log.delta(known));
        let answer = self.answers.iter().rev().take(3).choose(&mut self.rng);
        self.copy.follow(answer.unwrap().clone());
        assert!(self.copy.header().position.revision >= known.revision);
        if self.copy.header().position == self.log.header().position {
            assert_eq!(self.copy, self.log);
        }
    }

    fn step(&mut self, shippers: u64) {
        self.now_ms += self.rng.random_range(0..1_000);
        match self.rng.random_range(0..8 + shippers) {
            0..2 => self.begin_change(),
            2..6 => self.deliver_commit(),
            6 => self.update_copy(),
            7 => self
                .log
                .apply(&LogOp::Tidy { is_short: true }, self.now_ms)
                .unwrap(),
            _ => self.run_shipper(),
        }
        let header = self.log.header();
        assert!([header.low_water, self.log.high_water(), header.head].is_sorted());
        for path in PATHS {
            let found = self.look_up(path).0.map(|it| it.size);
            assert_eq!(found.as_ref(), self.model.last().unwrap().get(path));
        }
    }
}

#[test]
fn the_bucket_keeps_the_order_and_ends_equal_to_the_model() {
    let seeds = std::env::var_os("MILLPOND_TEST_SEEDS").and_then(|it| it.to_str()?.parse().ok());
    for seed in 0..seeds.unwrap_or(300) {
        println!("seed {seed}");
        let mut world = World::new(seed);
        for _ in 0..400 {
            world.step(seed % 10);
        }
        let snapshot = serde_json::to_vec(&world.log).unwrap();
        assert_eq!(world.log, serde_json::from_slice(&snapshot).unwrap());
        for _ in 0..100 * world.log.backlog() {
            world.run_shipper();
        }
        assert_eq!(backlog(&world.log), "");
        let sizes = world.bucket.into_iter().map(|(path, it)| (path, it.0));
        assert_eq!(world.model.pop(), Some(sizes.collect()));
        assert!(world.model.len() > 10);
    }
}
