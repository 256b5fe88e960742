//! Two hosts take turns with random changes of files, links, modes and directories, while nodes,
//! leader and store fail. No reader gets an older state, the store keeps the order, and without
//! another writer there is no conflict.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt as _;
use futures::future::join_all;
use millpond_proto::path::join;
use millpond_proto::{ErrorKind, NodeId};
use millpond_ufs::{AttributeChange, Attributes, Condition, RemoveMode, RenameMode, Ufs, UfsError};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::sleep;

use super::store::{Entry, Tree, Trouble, read_entry, read_tree};
use super::world::{NODES, StoreKind, World};
use super::{for_seeds, with_seed};
use crate::overlay::below;

const STEPS: usize = 60;

#[derive(Debug)]
enum Step {
    Write(String),
    Link(String),
    MakeDir(String),
    Remove(String),
    Rename(String, String),
    ChangeMode(String),
}

impl Step {
    /// Returns a step that is possible in `tree`, if the dice give one.
    fn choose(rng: &mut StdRng, tree: &Tree, has_attributes: bool) -> Option<Self> {
        let is_dir = |path: &str| tree.get(path) == Some(&Entry::Directory);
        let dirs = tree.keys().filter(|it| is_dir(it) && it.len() < 4);
        let dir = dirs.map(String::as_str).chain([""]).choose(rng)?;
        let new = join(dir, ["a", "b", "c"].choose(rng)?);
        let is_free = !tree.contains_key(&new);
        let old = tree.keys().choose(rng).cloned();
        let is_link = |path: &str| matches!(tree.get(path), Some(Entry::Link(_)));
        match rng.random_range(0..12) {
            0..3 if !is_dir(&new) && !is_link(&new) => Some(Self::Write(new)),
            3..5 if is_free && has_attributes => Some(Self::Link(new)),
            5 | 6 if is_free => Some(Self::MakeDir(new)),
            7 => old
                .filter(|old| tree.keys().all(|it| below(old, it).is_none()))
                .map(Self::Remove),
            8..11 => old
                .filter(|old| *old != new && below(old, &new).is_none())
                .filter(|old| is_free || !is_dir(old) && !is_dir(&new))
                .map(|old| Self::Rename(old, new)),
            11 if has_attributes => old.filter(|old| !is_link(old)).map(Self::ChangeMode),
            _ => None,
        }
    }

    /// Returns `tree` after this step, which is the one with `number`.
    fn applied_to(&self, tree: &Tree, number: usize) -> Tree {
        let mut after = tree.clone();
        let text = number.to_string();
        match self {
            Self::Write(path) => after.insert(path.clone(), Entry::file(&text, 0).0),
            Self::Link(path) => after.insert(path.clone(), Entry::Link(text)),
            Self::MakeDir(path) => after.insert(path.clone(), Entry::Directory),
            Self::Remove(path) => after.remove(path),
            Self::ChangeMode(_) => None,
            Self::Rename(from, to) => {
                for (path, entry) in tree {
                    if let Some(rest) = below(from, path).or_else(|| (path == from).then_some("")) {
                        after.remove(path);
                        after.insert(join(to, rest), entry.clone());
                    }
                }
                None
            }
        };
        after
    }

    async fn make(&self, host: &dyn Ufs, tree: &Tree, number: usize) -> Result<(), UfsError> {
        let (text, none) = (number.to_string(), Attributes::default());
        match self {
            Self::Write(path) => {
                let attributes = Attributes {
                    is_new: !tree.contains_key(path),
                    ..none
                };
                let put = host.put(path, text.into(), &attributes, &Condition::Any);
                put.await.map(drop)
            }
            Self::Link(path) => host.symlink(path, &text, &none).await,
            Self::MakeDir(path) => host.create_dir(path, &none).await,
            Self::Remove(path) if tree[path] == Entry::Directory => host.remove_dir(path).await,
            Self::Remove(path) => host.remove(path, RemoveMode::Any).await,
            Self::Rename(from, to) => host.rename(from, to, RenameMode::Replace).await,
            Self::ChangeMode(path) => {
                let change = AttributeChange {
                    mode: Some(0o700 + number as u32 % 0o100),
                    ..AttributeChange::default()
                };
                host.set_attributes(path, None, &change).await.map(drop)
            }
        }
    }
}

/// Starts or ends a fault. `dead` is the node that does not run.
async fn change_faults(world: &Arc<World>, rng: &mut StdRng, dead: &mut Option<NodeId>) {
    let troubles = [
        Trouble::Slow,
        Trouble::Silent,
        Trouble::Failing(ErrorKind::Unavailable),
        Trouble::Failing(ErrorKind::Denied),
        Trouble::LosingAnswers,
    ];
    match rng.random_range(0..20) {
        0 | 1 => {
            let trouble = *troubles.choose(rng).unwrap();
            println!("the store: {trouble:?}");
            world.store.set_trouble(trouble);
        }
        2..5 => world.store.set_trouble(Trouble::None),
        5 => world.lose_leader(Duration::from_millis(rng.random_range(0..4000))),
        6 | 7 => match dead.take() {
            Some(node) => world.start_node(node),
            None => {
                world
                    .kill_node(*dead.insert(NodeId(rng.random_range(1..=NODES))))
                    .await
            }
        },
        8..11 => world.release_shipped(),
        11..16 => sleep(Duration::from_millis(rng.random_range(0..6000))).await,
        _ => {}
    }
}

/// Checks that `reader` gets the entry at `path` that `tree` has, or an error of the store.
async fn check_read(world: &World, reader: &dyn Ufs, tree: &Tree, path: &str) {
    let read = async || {
        let metadata = reader.stat(path).await?;
        println!("   reads {path} in {:?}", metadata.version);
        read_entry(reader, path, &metadata).await
    };
    // The shipping of a mode gives an object a new ETag. Nothing proves that this has the same
    // bytes, so the reader has to look the object up again. A local file's inode does prove it.
    let awaits_new_etag = || {
        let log = world.log.borrow();
        !reader.abilities().local_files && log.amendments(path, u64::MAX).any(|it| it.is_pending())
    };
    let outcome = loop {
        let may_be_stale = awaits_new_etag();
        match read().await {
            Err(error) if error.kind() == ErrorKind::Stale && may_be_stale => {}
            outcome => break outcome,
        }
    };
    match outcome {
        Ok(entry) => assert_eq!(Some(&entry), tree.get(path), "{path}"),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            assert_eq!(tree.get(path), None, "{error}")
        }
        Err(error) => assert!(is_of_store(&error), "{error}"),
    }
}

fn is_of_store(error: &UfsError) -> bool {
    error.kind().is_transient() || error.kind() == ErrorKind::Denied
}

/// Checks that each of the `stored` states is the model's after some step, or lacks only changes of
/// that step; and that these steps follow each other.
fn check_order(stored: &[Tree], model: &[Tree], renames_at_once: bool) {
    let file = |tree: &Tree, path: &str| {
        tree.get(path)
            .filter(|it| **it != Entry::Directory)
            .cloned()
    };
    let is_within = |state: &Tree, step: usize| {
        let (before, after) = (&model[step.saturating_sub(1)], &model[step]);
        let paths: BTreeSet<_> = state.keys().chain(after.keys()).collect();
        let lacking = paths
            .into_iter()
            .filter(|it| file(state, it) != file(after, it));
        let lacking: Vec<_> = lacking.collect();
        // A link is removed before another takes its place.
        let is_older = |path: &&String| {
            file(before, path) != file(after, path)
                && (!state.contains_key(*path)
                    || model[..step]
                        .iter()
                        .any(|it| file(it, path) == file(state, path)))
        };
        let is_new_dir =
            |path: &&String| after[*path] == Entry::Directory && !before.contains_key(*path);
        let mut shown_dirs = after
            .keys()
            .filter(is_new_dir)
            .filter(|it| state.contains_key(*it));
        let is_partial = shown_dirs.any(|dir| lacking.iter().any(|it| below(dir, it).is_some()));
        lacking.iter().all(is_older) && !(renames_at_once && is_partial)
    };
    let mut step = 0;
    for state in stored {
        let next = (step..model.len()).find(|step| is_within(state, *step));
        step = next.unwrap_or_else(|| panic!("after step {step}, the store has {state:?}"));
    }
}

async fn play(seed: u64, kind: StoreKind) {
    play_steps(seed, kind, STEPS).await;
}

/// Makes random changes under random faults, checks them, and returns the history of the world.
async fn play_steps(seed: u64, kind: StoreKind, steps: usize) -> Vec<String> {
    let world = World::start(seed, kind).await;
    let hosts = [world.host(), world.host()];
    let mut rng = StdRng::seed_from_u64(seed);
    let mut model = vec![Tree::new()];
    let mut dead = None;
    while model.len() < steps {
        let (before, number) = (model.last().unwrap(), model.len());
        let Some(step) = Step::choose(&mut rng, before, kind != StoreKind::Objects) else {
            continue;
        };
        change_faults(&world, &mut rng, &mut dead).await;
        println!("{number}: {step:?}");
        let after = step.applied_to(before, number);
        let [writer, reader] = hosts.sample_array(&mut rng).unwrap();
        if let Err(error) = step.make(&*writer, before, number).await {
            println!("failed: {error}");
            assert!(is_of_store(&error), "{error}");
            let found = world.flush().await;
            if found == *before {
                continue;
            }
            assert_eq!(found, after);
        }
        let paths = model.iter().chain([&after]).flat_map(Tree::keys);
        // Below a file, a local directory gives another error.
        let is_below_file = |path: &&String| {
            let mut files = after.iter().filter(|(_, it)| **it != Entry::Directory);
            files.any(|(file, _)| below(file, path).is_some())
        };
        for path in paths.filter(|it| !is_below_file(it)).sample(&mut rng, 2) {
            check_read(&world, &*reader, &after, path).await;
        }
        model.push(after);
    }
    if let Some(node) = dead {
        world.start_node(node);
    }
    let last = model.last().unwrap();
    assert_eq!(world.flush().await, *last);
    assert_eq!(read_tree(&*world.host()).await.unwrap(), *last);
    assert_eq!(world.status().conflicts, 0);
    let stored = world.store.states.lock().await.clone();
    check_order(&stored, &model, kind == StoreKind::SharedDirectory);
    world.assert_cleans_up().await;
    world.history.lock().clone()
}

/// Returns a shared directory with the links `a` and `z`, which point to their own names and have no
/// records any more. A file waits in the log, so that the host's next renames go there too.
async fn with_stored_links(seed: u64) -> (Arc<World>, Arc<dyn Ufs>) {
    let world = World::start(seed, StoreKind::SharedDirectory).await;
    let host = world.host();
    for name in ["a", "z"] {
        let link = host.symlink(name, name, &Attributes::default()).await;
        link.unwrap();
    }
    world.flush().await;
    sleep(Duration::from_secs(2)).await;
    world.release_shipped();
    let backlog = Step::Write("file".to_owned());
    backlog.make(&*host, &Tree::new(), 1).await.unwrap();
    (world, host)
}

#[test]
fn a_stored_link_keeps_its_target_while_its_renames_are_shipped() {
    for_seeds(6, async |seed| {
        let (world, host) = with_stored_links(seed).await;
        for (from, to) in [("a", "b"), ("z", "a"), ("b", "c")] {
            host.rename(from, to, RenameMode::Replace).await.unwrap();
        }
        while world.log.borrow().backlog() > 0 {
            let reads = (0..8).map(|_| host.read_link("c"));
            for target in join_all(reads).await {
                assert_eq!(target.unwrap(), "a");
            }
        }
    });
}

#[test]
fn a_link_that_replaces_another_is_no_conflict_when_the_answer_is_lost() {
    for_seeds(6, async |seed| {
        let (world, host) = with_stored_links(seed).await;
        host.rename("a", "z", RenameMode::Replace).await.unwrap();
        world.store.set_trouble(Trouble::LosingAnswers);
        sleep(Duration::from_secs(60)).await;
        assert_eq!(world.flush().await["z"], Entry::Link("a".to_owned()));
        assert_eq!(world.status().conflicts, 0);
    });
}

#[test]
fn a_read_outlasts_the_shipping_of_a_mode_or_name_but_not_a_rewrite() {
    const SIZE: usize = 4 << 20;
    for_seeds(1, async |seed| {
        for (step, path) in [
            (Step::ChangeMode("old".to_owned()), "old"),
            (Step::Rename("old".to_owned(), "new".to_owned()), "new"),
        ] {
            let (world, host) = with_stored_links(seed).await;
            let none = Attributes::default();
            let put = |path, byte| {
                world
                    .store
                    .inner
                    .put(path, vec![byte; SIZE].into(), &none, &Condition::Any)
            };
            put("old", 1).await.unwrap();
            step.make(&*host, &Tree::new(), 1).await.unwrap();
            let version = host.stat(path).await.unwrap().version.unwrap();
            let read = || host.read(path, &version, 0..SIZE as u64);
            let begun = read().await.unwrap();
            world.flush().await;
            for pieces in [begun, read().await.unwrap()] {
                let pieces: Vec<_> = pieces.try_collect().await.unwrap();
                assert!(pieces.concat() == vec![1; SIZE], "{step:?}");
            }
            put(path, 2).await.unwrap();
            assert_eq!(read().await.err().unwrap().kind(), ErrorKind::Stale);
        }
    });
}

#[test]
fn an_object_store_follows_the_model() {
    for_seeds(4, async |seed| play(seed, StoreKind::Objects).await);
}

#[test]
fn an_object_store_with_links_and_modes_follows_the_model() {
    for_seeds(4, async |seed| {
        play(seed, StoreKind::ObjectsWithAttributes).await
    });
}

#[test]
fn a_shared_directory_follows_the_model_and_gets_renamed_directories_whole() {
    for_seeds(3, async |seed| play(seed, StoreKind::SharedDirectory).await);
}

#[test]
fn a_released_file_stays_readable_after_its_rename_and_during_a_change_of_mode() {
    for seed in [64, 105] {
        with_seed(seed, async |seed| {
            play(seed, StoreKind::SharedDirectory).await
        });
    }
}

#[test]
fn two_runs_of_a_seed_are_equal() {
    for (seed, kind) in [
        (1, StoreKind::Objects),
        (2, StoreKind::ObjectsWithAttributes),
        (3, StoreKind::SharedDirectory),
    ] {
        let run = || with_seed(seed, async |seed| play_steps(seed, kind, STEPS / 4).await);
        let [first, second] = [run(), run()];
        let difference = first.iter().zip(&second).find(|(one, other)| one != other);
        assert_eq!(difference, None, "{kind:?}");
        assert_eq!(first.len(), second.len(), "{kind:?}");
        assert!(first.len() > STEPS / 4, "{first:?}");
    }
}
