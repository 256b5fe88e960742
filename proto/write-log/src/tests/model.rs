//! Writers and shippers in a random order, compared with a map of files. Requests arrive late or
//! twice, answers are lost, and shippers die between any two steps. Nodes leave, so that writers go
//! to the store itself, and the store fails, so that readers have only the log, or it refuses
//! one file.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::refusal::top;

const PATHS: [&str; 6] = ["d/a", "d/b", "e/a", "e/b", "tmp", "DONE"];

/// The size of a file, which tells its content, and its mode. Records have the mode as details.
type File = (u64, String);

/// A change as its writer means it.
struct Intent {
    append: Append,
    /// The number of states of the model at its beginning.
    began: usize,
    is_acknowledged: bool,
}

struct World {
    rng: StdRng,
    /// False for a log of format 5, which keeps a weaker order.
    is_format_6: bool,
    now_ms: u64,
    log: WriteLog,
    copy: WriteLog,
    answers: Vec<LogDelta>,
    /// A commit's id is its index.
    intents: Vec<Intent>,
    /// Each acknowledged commit, and the files after it.
    model: Vec<(Option<u64>, BTreeMap<String, File>)>,
    /// Each object, and its version.
    bucket: BTreeMap<String, (File, u64)>,
    /// The records that have reached the store, and their commits.
    published: BTreeSet<u64>,
    begun: BTreeSet<u64>,
    is_store_down: bool,
    /// Too few nodes are in service for shards.
    lacks_nodes: bool,
    /// The path that the store refuses, and the number of times that others have passed it.
    refused: Option<&'static str>,
    deferrals: u64,
}

impl World {
    fn new(seed: u64) -> Self {
        let (mut log, is_format_6) = (new_log(), !seed.is_multiple_of(7));
        if is_format_6 {
            log.apply(&LogOp::MarkStore(1), 0).unwrap();
        }
        Self {
            rng: StdRng::seed_from_u64(seed),
            is_format_6,
            now_ms: 0,
            log,
            copy: WriteLog::default(),
            answers: Vec::new(),
            intents: Vec::new(),
            model: vec![(None, BTreeMap::new())],
            bucket: BTreeMap::new(),
            published: BTreeSet::new(),
            begun: BTreeSet::new(),
            is_store_down: false,
            lacks_nodes: false,
            refused: (is_format_6 && seed.is_multiple_of(3)).then_some(PATHS[seed as usize % 5]),
            deferrals: 0,
        }
    }

    fn files(&self) -> &BTreeMap<String, File> {
        &self.model.last().unwrap().1
    }

    fn stored(&self, path: &str) -> Expected {
        self.bucket
            .get(path)
            .map_or(Expected::Absent, |it| version(it.1))
    }

    /// Returns the record that answers for `path`.
    fn answering(&self, path: &str) -> Option<&Record> {
        let latest = self.log.latest(path).map(|it| &**it);
        latest.filter(|it| it.is_pending() || self.is_store_down)
    }

    /// Returns the file that a reader finds. The bucket stands in for the nodes' last listings.
    fn look_up(&self, path: &str) -> Option<File> {
        let record = self.answering(path);
        let (size, mode) = match record {
            Some(record) => (record.content()?.size, record.details.clone()),
            None => self.bucket.get(path)?.0.clone(),
        };
        let amendment = self.log.amendments(path, u64::MAX).next();
        let amendment = amendment.filter(|it| it.is_pending() || record.is_some());
        Some((size, amendment.map_or(mode, |it| it.details.clone())))
    }

    fn new_record(&self, path: &str, change: Change, details: &str) -> NewRecord {
        let is_amended = self
            .log
            .amendments(path, u64::MAX)
            .any(|it| it.is_pending());
        NewRecord {
            path: path.to_owned(),
            change,
            details: details.to_owned(),
            replaces: match is_amended || self.answering(path).is_some() {
                true => Expected::Earlier,
                false => self.stored(path),
            },
        }
    }

    fn copy_record(&self, from: &str, to: &str) -> Option<NewRecord> {
        let (size, mode) = self.look_up(from)?;
        let change = match self.answering(from).and_then(Record::content) {
            Some(content) => moved(content, from, Expected::Earlier),
            None => {
                let stored = Content {
                    id: WriteId(rand::random()),
                    ..content(size)
                };
                moved(&stored, from, self.stored(from))
            }
        };
        Some(self.new_record(to, change, &mode))
    }

    fn begin_change(&mut self) -> Option<()> {
        let id = self.intents.len() as u64;
        let [from, to] = PATHS.sample_array(&mut self.rng).unwrap();
        let kind = self
            .rng
            .random_range(0..10 + 2 * u8::from(self.is_format_6));
        let removal = |path| self.new_record(path, Change::Remove, "");
        let records = match kind {
            0..4 if self.lacks_nodes => return self.write_through(to),
            0..4 => vec![self.new_record(to, Change::Put(content(id + 1)), "new")],
            4 => vec![removal(to)],
            5 => vec![
                self.copy_record("d/a", "e/a")?,
                self.copy_record("d/b", "e/b")?,
                removal("d/b"),
                removal("d/a"),
            ],
            6..9 => vec![self.copy_record(from, to)?, removal(from)],
            9 => vec![self.copy_record(from, to)?],
            _ => {
                self.look_up(to)?;
                vec![self.new_record(to, Change::SetAttributes, &id.to_string())]
            }
        };
        let commit = Commit {
            id,
            is_rename: (5..9).contains(&kind),
            ..begin(&self.log, records)
        };
        // The writer of a long file begins well before it checks its conditions.
        let earlier = self.intents.iter().rev().take(3).choose(&mut self.rng);
        let (head, began) = match earlier.filter(|_| self.is_format_6) {
            Some(earlier) if self.rng.random_bool(0.3) => (earlier.append.began, earlier.began),
            _ => (commit.seen, self.model.len()),
        };
        let steps = vec![2; 2 * usize::from(kind == 5 && self.rng.random())];
        self.intents.push(Intent {
            append: Append {
                commit,
                began: head,
                steps,
                keeps_old_names: false,
            },
            began,
            is_acknowledged: false,
        });
        Some(())
    }

    /// Writes a file to the store itself, if that has all earlier changes, and notes it.
    fn write_through(&mut self, path: &str) -> Option<()> {
        (self.log.backlog() == 0 && !self.is_store_down).then_some(())?;
        let id = self.intents.len() as u64;
        let file = (id + 1, "direct".to_owned());
        self.bucket.insert(path.to_owned(), (file, u64::MAX - id));
        let unsharded = Content {
            shards: None,
            ..content(id + 1)
        };
        let note = NewRecord {
            replaces: self.stored(path),
            ..self.new_record(path, Change::Put(unsharded), "direct")
        };
        let commit = Commit {
            id,
            ..begin(&self.log, vec![note])
        };
        self.log
            .apply(&LogOp::Note(commit.clone()), self.now_ms)
            .unwrap();
        self.acknowledge(&commit);
        self.intents.push(Intent {
            append: Append {
                commit,
                began: self.log.header().head,
                steps: Vec::new(),
                keeps_old_names: false,
            },
            began: self.model.len(),
            is_acknowledged: true,
        });
        Some(())
    }

    fn deliver_commit(&mut self) {
        let Some(intent) = self.intents.iter_mut().rev().take(3).choose(&mut self.rng) else {
            return;
        };
        let commit = intent.append.commit.clone();
        let op = match self.is_format_6 {
            _ if commit.records[0].details == "direct" && intent.is_acknowledged => return,
            true => LogOp::Append(intent.append.clone()),
            false => LogOp::Commit(commit.clone()),
        };
        let result = self.log.apply(&op, self.now_ms);
        if result.is_ok() && !std::mem::replace(&mut intent.is_acknowledged, true) {
            self.acknowledge(&commit);
        }
    }

    fn acknowledge(&mut self, commit: &Commit) {
        let mut files = self.files().clone();
        for new in &commit.records {
            let size = match &new.change {
                Change::Put(content) => Some(content.size),
                Change::SetAttributes => Some(files[&new.path].0),
                _ => None,
            };
            match size {
                Some(size) => files.insert(new.path.clone(), (size, new.details.clone())),
                None => files.remove(&new.path),
            };
        }
        self.model.push((Some(commit.id), files));
    }

    fn run_shipper(&mut self) {
        let Some(record) = self.log.pending().take(4).choose(&mut self.rng).cloned() else {
            return;
        };
        let (number, node) = (record.number, NodeId(self.rng.random_range(1..3)));
        let claimed = self.log.apply(&claim(&self.log, number, node), self.now_ms);
        if claimed.is_err() || !self.log.is_turn_of(&record) || self.rng.random_bool(0.2) {
            return;
        }
        if self.is_store_down {
            let op = LogOp::GiveUp {
                number,
                revision: self.log.record(number).unwrap().revision,
                node,
                cause: Some("the store is down".to_owned()),
            };
            return self.log.apply(&op, self.now_ms).unwrap();
        }
        if self.refused == Some(&record.path) && !self.log.is_dispensable(&record) {
            let cause = "denied".to_owned();
            let op = LogOp::Refused {
                number,
                node,
                cause,
            };
            self.deferrals += u64::from(self.log.apply(&op, self.now_ms).is_ok());
            return;
        }
        if self.published.insert(record.first_number()) {
            self.publish(&record);
            self.begun.insert(record.commit);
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
        let file = match &record.change {
            Change::SetAttributes => (self.bucket[&record.path].0.0, record.details.clone()),
            Change::Put(Content {
                source: Some(source),
                ..
            }) => {
                assert_eq!(source.version, self.stored(&source.path));
                self.bucket[&source.path].0.clone()
            }
            Change::Put(_) => (record.shards().unwrap().parts[0].0, record.details.clone()),
            _ => return drop(self.bucket.remove(&record.path)),
        };
        self.bucket
            .insert(record.path.clone(), (file, record.number));
    }

    /// Checks that every other object is as the model had it when `record` began, or as a later
    /// commit has left it that is on its way into the store.
    fn check_order(&self, record: &Record) {
        let intent = &self.intents[record.commit as usize];
        let has_begun = |commit: u64| {
            !self.is_format_6
                || self.begun.contains(&commit)
                || self.log.pending().all(|it| it.commit != commit)
        };
        // A record passes only what a refusal has moved behind it, and never in its own directory.
        let is_passed = |path: &str| {
            let is_deferred = |it: &Arc<Record>| {
                it.is_pending() && it.deferred_from.is_some() && !record.follows(it.number)
            };
            let is_root_file = !record.path.contains('/') && record.change != Change::SetAttributes;
            !is_root_file
                && top(path) != top(&record.path)
                && self.log.history(path).any(is_deferred)
        };
        for path in PATHS.into_iter().filter(|path| !is_passed(path)) {
            let writes = |commit: u64| {
                let records = &self.intents[commit as usize].append.commit.records;
                records.iter().any(|it| it.path == path)
            };
            let stored = self.bucket.get(path).map(|it| &it.0);
            let is_later = self.model[intent.began..].iter().any(|(commit, files)| {
                files.get(path) == stored && commit.is_some_and(|it| writes(it) && has_begun(it))
            });
            assert!(
                writes(record.commit)
                    || is_later
                    || self.model[intent.began - 1].1.get(path) == stored,
                "{record:?} has overtaken {path}"
            );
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
        if self.is_format_6 && self.rng.random_bool(0.05) {
            self.is_store_down = self.rng.random_bool(0.3);
            self.lacks_nodes = self.rng.random_bool(0.3);
        }
        match self.rng.random_range(0..8 + shippers) {
            0..2 => _ = self.begin_change(),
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
            assert_eq!(
                self.look_up(path).as_ref(),
                self.files().get(path),
                "{path}"
            );
        }
    }
}

#[test]
fn the_bucket_keeps_the_order_and_ends_equal_to_the_model() {
    let seeds = std::env::var_os("MILLPOND_TEST_SEEDS").and_then(|it| it.to_str()?.parse().ok());
    let (mut acknowledged, mut deferrals) = (0, 0);
    for seed in 0..seeds.unwrap_or(300) {
        println!("seed {seed}");
        let mut world = World::new(seed);
        for _ in 0..400 {
            world.step(seed % 10);
        }
        let snapshot = serde_json::to_vec(&world.log).unwrap();
        assert_eq!(world.log, serde_json::from_slice(&snapshot).unwrap());
        (world.is_store_down, world.refused) = (false, None);
        deferrals += world.deferrals;
        for _ in 0..100 * world.log.backlog() {
            world.run_shipper();
        }
        assert_eq!(backlog(&world.log), "");
        let stored = world.bucket.iter().map(|(path, it)| (path, &it.0));
        assert!(stored.eq(world.files()));
        acknowledged += world.model.len() as u64;
    }
    assert!(acknowledged > 10 * seeds.unwrap_or(300));
    assert!(deferrals >= seeds.unwrap_or(300) / 100, "{deferrals}");
}
