//! Random changes beside a local directory, while nodes are cordoned, drained and restarted, and
//! the store fails. After each step, no reader gets an older version than the last, and every state
//! that the bucket has had is one of the local directory.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;

use millpond_proto::lease::NODE_PATIENCE;
use millpond_test_cluster::usual_timeouts;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::files::Operation;
use super::fixture::{Fixture, NODES, Tree, assert_same, bytes_of, errno, read_tree};
use super::setting;
use crate::cli::support::mount_fixture::wait_for;

struct World {
    pond: Fixture,
    rng: StdRng,
    /// The local directory, and another host's mount.
    model: PathBuf,
    reader: PathBuf,
    /// The files of the local directory after each step.
    states: Vec<Tree>,
    /// The files in the bucket, and the step that these show.
    bucket: Tree,
    shipped: usize,
    /// The nodes in service, which are as many as a file needs, and those that were never started.
    nodes: Vec<&'static str>,
    unused: Vec<&'static str>,
}

impl World {
    fn change(&mut self) {
        let step = self.states.len() as u64;
        let operation = Operation::choose(&mut self.rng, &read_tree(&self.model));
        eprintln!("{step}: {operation:?}");
        assert_eq!(
            errno(operation.apply(&self.pond.at(""), step)),
            errno(operation.apply(&self.model, step))
        );
        let mut files = read_tree(&self.model);
        files.retain(|path, _| !path.ends_with('/'));
        self.states.push(files);
        self.check();
    }

    fn check(&mut self) {
        assert_same(&read_tree(&self.reader), &read_tree(&self.model));
        for (key, object) in self.pond.take_history() {
            match object {
                _ if key.ends_with('/') => continue,
                Some(object) => self.bucket.insert(key.clone(), bytes_of(&object)),
                None => self.bucket.remove(&key),
            };
            let step = (self.shipped..self.states.len()).find(|step| self.is_within(*step));
            self.shipped = step.unwrap_or_else(|| panic!("the change of {key} is out of order"));
        }
    }

    /// Reports whether the bucket is the state after `step`, or lacks only changes of that step.
    fn is_within(&self, step: usize) -> bool {
        let (before, after) = (&self.states[step.saturating_sub(1)], &self.states[step]);
        let paths: BTreeSet<_> = self.bucket.keys().chain(after.keys()).collect();
        paths.into_iter().all(|path| {
            let stored = self.bucket.get(path);
            stored == after.get(path)
                || before.get(path) != after.get(path)
                    && self.states[..step].iter().any(|it| it.get(path) == stored)
        })
    }

    /// Lets the store refuse everything, so that the log and the nodes' listings have to answer.
    fn check_without_store(&mut self) {
        self.pond.store.faults().fail_all(403);
        self.pond.run(&["fs", "refresh", "/data"]);
        let paths: BTreeSet<_> = self.states.iter().flat_map(Tree::keys).collect();
        for path in paths {
            let found = match fs::read(self.reader.join(path)) {
                Err(error) if error.kind() != ErrorKind::NotFound => continue,
                read => read.ok(),
            };
            let is_last = found.as_ref() == self.states.last().unwrap().get(path);
            assert!(is_last, "{path} has an older version");
        }
        self.pond.store.faults().clear();
        wait_for("the store", || {
            let mut files = self.states.last().unwrap().keys();
            files.all(|path| fs::read(self.reader.join(path)).is_ok())
        });
    }

    /// Makes some changes during one event.
    fn play(&mut self, event: u64) {
        let node = *self.nodes.choose(&mut self.rng).unwrap();
        let changes = self.rng.random_range(3..7);
        eprintln!("event {event} with {node}");
        match event % 5 {
            // These changes go to the store itself.
            1 => {
                self.pond.run(&["node", "cordon", node]);
                (0..changes).for_each(|_| self.change());
                self.check_without_store();
                self.pond.run(&["node", "uncordon", node]);
            }
            2 => {
                self.pond.kill_node(node);
                self.pond.start_node(node);
                // The reader may cache names for as long as its lease from the dead process lasts.
                std::thread::park_timeout(NODE_PATIENCE);
            }
            3 if !self.unused.is_empty() => {
                let new = self.unused.remove(0);
                self.pond.start_node(new);
                self.pond.run(&["node", "drain", node, "--no-wait"]);
                (0..changes).for_each(|_| self.change());
                let process = self.pond.process_mut(node);
                wait_for("the node to leave", || !process.is_running());
                self.nodes.retain(|it| *it != node);
                self.nodes.push(new);
            }
            4 => {
                self.pond.block_shipping();
                (0..2 * changes).for_each(|_| self.change());
                self.check_without_store();
            }
            _ => {}
        }
        self.pond.wait_for_service(self.nodes.len());
        self.check();
        (0..changes).for_each(|_| self.change());
    }
}

fn play(events: u64) {
    let _usual = usual_timeouts();
    let Some(mut pond) = Fixture::start(3, "3") else {
        return;
    };
    let mut world = World {
        model: pond.path("model"),
        reader: pond.mount("reader"),
        pond,
        rng: StdRng::seed_from_u64(setting("SEED", 1)),
        states: vec![Tree::new()],
        bucket: Tree::new(),
        shipped: 0,
        nodes: NODES[..3].into(),
        unused: NODES[3..].into(),
    };
    fs::create_dir(&world.model).unwrap();
    for event in 0..events {
        world.play(event);
    }
    world.pond.assert_ships(&read_tree(&world.model));
    world.check();
}

#[test]
#[ignore = "long"]
fn readers_and_the_bucket_follow_a_local_directory_through_ordinary_events() {
    play(setting("EVENTS", 20));
}
