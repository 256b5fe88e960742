//! A job saves checkpoints and removes old ones, while the store refuses them or is full, or their
//! nodes fail.

use std::sync::Arc;
use std::time::Duration;

use millpond_proto::{ErrorKind, NodeId, Refusal};
use millpond_ufs::{Attributes, Condition, RemoveMode, RenameMode, Ufs, UfsError};
use millpond_write_log::{LogOp, WriteLog};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::sleep;

use super::store::{Entry, Tree, Trouble, read_tree};
use super::world::{StoreKind, World};
use super::{for_cases, for_seeds, with_seed};

/// The files of a checkpoint with their lengths, in the order in which they are saved.
const FILES: [(&str, usize); 3] = [("model", 16_384), ("optimizer", 8192), ("DONE", 4096)];

/// Their sum.
const SIZE: usize = 28_672;

/// Time in which the nodes come to their verdict on all files that wait.
const SETTLE: Duration = Duration::from_secs(150);

#[derive(Debug)]
struct Job {
    host: Arc<dyn Ufs>,
    /// The text before the number in the path of a checkpoint.
    prefix: &'static str,
    /// True if a checkpoint is renamed after it is saved, and before it is removed.
    renames: bool,
}

impl Job {
    /// Starts a world in which the job has stored the checkpoints 1 and 2.
    async fn start(seed: u64, prefix: &'static str, renames: bool) -> (Arc<World>, Self) {
        let world = World::start(seed, StoreKind::Objects).await;
        let job = Self {
            host: world.host(),
            prefix,
            renames,
        };
        job.save(1).await.unwrap();
        job.save(2).await.unwrap();
        let stored = world.flush().await;
        *world.store.states.lock().await = vec![stored];
        (world, job)
    }

    async fn save(&self, step: u32) -> Result<(), UfsError> {
        let last = format!("{}{step}", self.prefix);
        let dir = format!("{last}{}", if self.renames { ".tmp" } else { "" });
        self.host.create_dir(&dir, &Attributes::default()).await?;
        for (name, len) in FILES {
            write(&*self.host, &format!("{dir}/{name}"), len).await?;
        }
        self.host.rename(&dir, &last, RenameMode::Replace).await
    }

    async fn remove(&self, step: u32) {
        let first = format!("{}{step}", self.prefix);
        let dir = format!("{first}{}", if self.renames { ".old" } else { "" });
        let host = &self.host;
        host.rename(&first, &dir, RenameMode::Replace)
            .await
            .unwrap();
        for (name, _) in FILES.iter().rev() {
            host.remove(&format!("{dir}/{name}"), RemoveMode::Any)
                .await
                .unwrap();
        }
        host.remove_dir(&dir).await.unwrap();
    }
}

async fn write(host: &dyn Ufs, path: &str, len: usize) -> Result<(), UfsError> {
    let attributes = Attributes {
        is_new: true,
        ..Attributes::default()
    };
    let put = host.put(path, Entry::file("x", len).1, &attributes, &Condition::Any);
    put.await.map(drop)
}

/// Returns the directories with a whole checkpoint. Checks that no other has a `DONE` file.
fn whole(tree: &Tree) -> Vec<&str> {
    let done = tree.keys().filter_map(|path| path.strip_suffix("/DONE"));
    let done: Vec<_> = done.collect();
    for dir in &done {
        let has = |(name, _): &(&str, _)| tree.contains_key(&format!("{dir}/{name}"));
        assert!(FILES.iter().all(has), "{dir} is incomplete in {tree:?}");
    }
    done
}

#[test]
fn a_store_that_takes_no_further_checkpoint_keeps_one() {
    for_seeds(6, async |seed| {
        let mut rng = StdRng::seed_from_u64(seed);
        let prefix = *["run/step-", "step-"].choose(&mut rng).unwrap();
        let (world, job) = Job::start(seed, prefix, rng.random()).await;
        let troubles = [Trouble::Largest(10_000), Trouble::Quota(SIZE / 2)];
        let trouble = *troubles.choose(&mut rng).unwrap();
        let kept = rng.random_range(1..=2);
        let pause = Duration::from_millis(*[0, 900, 4000, 15_000].choose(&mut rng).unwrap());
        println!(
            "{prefix}, renames: {}, {trouble:?}, keeps {kept}, pauses {pause:?}",
            job.renames
        );
        if kept == 1 {
            job.remove(1).await;
            world.flush().await;
        }
        world.store.set_trouble(trouble);
        let mut newest = 2;
        while newest < 8 && job.save(newest + 1).await.is_ok() {
            newest += 1;
            job.remove(newest - kept).await;
            sleep(pause).await;
        }
        sleep(SETTLE).await;
        for state in world.store.states.lock().await.iter() {
            assert!(!whole(state).is_empty(), "{state:?}");
        }
        let stored = world.flush().await;
        assert!(whole(&stored).contains(&&*format!("{prefix}{newest}")));
        assert_eq!(read_tree(&*job.host).await.unwrap(), stored);
        world.assert_cleans_up().await;
    });
}

#[test]
fn saves_beside_a_refused_file_fail_until_it_is_removed_and_others_go_on() {
    for_seeds(2, async |seed| {
        let (world, job) = Job::start(seed, "run/step-", false).await;
        let host = &*job.host;
        world.store.set_trouble(Trouble::Largest(10_000));
        write(host, "run/large", 10_001).await.unwrap();
        sleep(Duration::from_secs(12)).await;
        world.lose_leader(Duration::from_secs(1));
        sleep(Duration::from_secs(5)).await;
        let error = write(&*world.host(), "run/step-2/small", 1)
            .await
            .unwrap_err();
        assert_eq!(error.refusal(), Some(Refusal::TooLarge), "{error}");

        write(host, "other/logged", 1).await.unwrap();
        sleep(Duration::from_secs(10)).await;
        // With one node left, a save goes to the store itself.
        let holder = world
            .log
            .borrow()
            .pending()
            .next()
            .unwrap()
            .shards()
            .unwrap()
            .nodes[0];
        let others = (1..=4).map(NodeId).filter(|node| *node != holder);
        for node in others.clone() {
            world.kill_node(node).await;
        }
        write(host, "other/direct", 1).await.unwrap();
        others.for_each(|node| world.start_node(node));
        let stored = world.stored().await;
        assert!(stored.contains_key("other/logged") && stored.contains_key("other/direct"));

        host.remove("run/large", RemoveMode::Any).await.unwrap();
        write(host, "run/large", 1).await.unwrap();
        sleep(SETTLE).await;
        assert_eq!(world.stored().await["run/large"], Entry::file("x", 1).0);
    });
}

#[test]
fn a_job_with_top_level_checkpoints_learns_of_the_second_refusal_and_others_go_on() {
    for_cases(&[true, false], async |seed, renames| {
        let (world, job) = Job::start(seed, "step-", renames).await;
        world.store.set_trouble(Trouble::Largest(10_000));
        for step in [3, 4] {
            job.save(step).await.unwrap();
            job.remove(step - 2).await;
            sleep(Duration::from_secs(40)).await;
        }
        let error = job.save(5).await.unwrap_err();
        assert_eq!(error.refusal(), Some(Refusal::TooLarge), "{error}");
        let error = write(&*world.host(), "best/model", SIZE).await.unwrap_err();
        assert_eq!(error.refusal(), Some(Refusal::TooLarge), "{error}");
        write(&*job.host, "run-5/small", 1).await.unwrap();

        world.store.set_trouble(Trouble::None);
        world.flush().await;
        job.save(6).await.unwrap();
        assert_eq!(whole(&world.flush().await), ["step-3", "step-4", "step-6"]);
    });
}

#[test]
fn a_refused_checkpoint_does_not_give_way_in_the_middle_of_a_short_save() {
    let test = async |seed: u64| {
        let (world, job) = Job::start(seed, "step-", true).await;
        let host = &*job.host;
        world.store.set_trouble(Trouble::Largest(10_000));
        job.save(3).await.unwrap();
        job.remove(1).await;
        // The nodes try every three seconds, which meets the save in one of two seeds.
        sleep(Duration::from_millis(40_000 + 1500 * seed)).await;
        for (name, len) in FILES {
            write(host, &format!("step-4.tmp/{name}"), len)
                .await
                .unwrap();
            sleep(Duration::from_millis(550)).await;
        }
        let renamed = host.rename("step-4.tmp", "step-4", RenameMode::Replace);
        renamed.await.unwrap();
        sleep(Duration::from_secs(40)).await;
        assert_eq!(whole(&world.flush().await), ["step-2", "step-3", "step-4"]);
        assert_eq!(world.status().conflicts, 0);
    };
    for seed in [0, 1] {
        with_seed(seed, test);
    }
}

#[test]
fn a_refusal_counts_also_if_the_rename_of_its_checkpoint_waits_behind_the_first_one() {
    with_seed(0, async |seed| {
        let (world, job) = Job::start(seed, "step-", true).await;
        let host = &*job.host;
        world.store.set_trouble(Trouble::Largest(10_000));
        job.save(3).await.unwrap();
        sleep(Duration::from_secs(40)).await;
        write(host, "step-4.tmp/model", SIZE).await.unwrap();
        // The refused checkpoint gives way between this save and its rename.
        let is_first = |log: &WriteLog| log.pending().next().unwrap().path == "step-4.tmp/model";
        world.log.wait_for(is_first).await;
        let renamed = host.rename("step-4.tmp", "step-4", RenameMode::Replace);
        renamed.await.unwrap();
        sleep(Duration::from_secs(40)).await;
        let error = job.save(5).await.unwrap_err();
        assert_eq!(error.refusal(), Some(Refusal::TooLarge), "{error}");

        assert!(world.flush().await.contains_key("step-4/model"));
        write(host, "step-4/DONE.txt", 1).await.unwrap();
    });
}

#[test]
#[ignore = "long"]
fn a_neighbour_of_two_refused_jobs_goes_on_also_while_the_store_is_down() {
    for_cases(&[true, false], async |seed, renames| {
        let (world, job) = Job::start(seed, "team3/step-", renames).await;
        world.store.set_trouble(Trouble::Largest(FILES[0].1));
        for path in ["team1/large", "team2/large"] {
            write(&*job.host, path, SIZE).await.unwrap();
            sleep(Duration::from_secs(40)).await;
        }
        // This removal waits for the refused files until the job saves again.
        job.remove(1).await;
        job.save(3).await.unwrap();
        job.save(4).await.unwrap();
        job.remove(2).await;
        write(&*job.host, "latest", 1).await.unwrap();
        sleep(SETTLE).await;
        assert_eq!(
            whole(&world.stored().await),
            ["team3/step-3", "team3/step-4"]
        );

        world
            .store
            .set_trouble(Trouble::Failing(ErrorKind::Unavailable));
        write(&*job.host, "team3/late", 1).await.unwrap();
        assert!(world.flush().await.contains_key("team3/late"));
        assert_eq!(world.status().conflicts, 0);
    });
}

#[test]
fn a_checkpoint_that_replaces_another_is_not_mixed_with_it_after_a_refusal() {
    for_seeds(2, async |seed| {
        let (world, job) = Job::start(seed, "run/step-", false).await;
        world.store.set_trouble(Trouble::Largest(FILES[1].1));
        let (host, attributes) = (&job.host, Attributes::default());
        host.create_dir("run/new", &attributes).await.unwrap();
        write(&**host, "run/new/whole", SIZE).await.unwrap();
        job.remove(2).await;
        let renamed = host.rename("run/new", "run/step-2", RenameMode::Replace);
        renamed.await.unwrap();
        sleep(SETTLE).await;
        assert_eq!(whole(&world.stored().await).len(), 2);
        world.store.set_trouble(Trouble::None);
        let stored = world.flush().await;
        let files = stored.keys().filter(|it| it.starts_with("run/step-2/"));
        assert_eq!(Vec::from_iter(files), ["run/step-2/whole"]);
    });
}

#[test]
fn saving_goes_on_while_the_store_fails_or_refuses_everything() {
    let kinds = [ErrorKind::Denied, ErrorKind::Unavailable];
    for_cases(&kinds, async |seed, kind| {
        let (world, job) = Job::start(seed, "run/step-", true).await;
        world.store.set_trouble(Trouble::Failing(kind));
        for step in 3..6 {
            job.save(step).await.unwrap();
            job.remove(step - 2).await;
            sleep(Duration::from_secs(20)).await;
        }
        assert_eq!(whole(&world.flush().await), ["run/step-4", "run/step-5"]);
        assert_eq!(world.status().conflicts, 0);
    });
}

#[test]
fn a_rotation_goes_on_in_a_store_with_room_for_no_further_checkpoint() {
    for_cases(&[0, 30], async |seed, pause| {
        let (world, job) = Job::start(seed, "run/step-", false).await;
        world.store.set_trouble(Trouble::Quota(2 * SIZE + 100));
        for step in 3..6 {
            job.save(step).await.unwrap();
            job.remove(step - 2).await;
            sleep(Duration::from_secs(pause)).await;
        }
        sleep(SETTLE).await;
        assert_eq!(whole(&world.stored().await), ["run/step-4", "run/step-5"]);
        let states = world.store.states.lock().await;
        assert!(states.iter().all(|state| !whole(state).is_empty()));
    });
}

#[test]
fn a_user_makes_room_in_a_store_that_is_over_its_quota() {
    for_seeds(2, async |seed| {
        let (world, job) = Job::start(seed, "run/step-", false).await;
        write(&*job.host, "run/dump", 2 * SIZE).await.unwrap();
        world.flush().await;
        world.store.set_trouble(Trouble::Quota(3 * SIZE + 100));
        job.save(3).await.unwrap();
        sleep(Duration::from_secs(5)).await;
        let error = write(&*job.host, "run/more", 1).await.unwrap_err();
        assert_eq!(error.refusal(), Some(Refusal::Quota), "{error}");
        job.host.remove("run/dump", RemoveMode::Any).await.unwrap();
        sleep(Duration::from_secs(30)).await;
        assert_eq!(whole(&world.stored().await).len(), 3);
        write(&*job.host, "run/more", 1).await.unwrap();
    });
}

#[test]
fn the_last_checkpoint_returns_when_the_next_one_is_discarded() {
    for_seeds(2, async |seed| {
        let (world, job) = Job::start(seed, "run/step-", false).await;
        job.remove(1).await;
        write(&*job.host, "other/old", 1).await.unwrap();
        world.flush().await;
        world
            .store
            .set_trouble(Trouble::Failing(ErrorKind::Unavailable));
        job.save(3).await.unwrap();
        job.remove(2).await;
        write(&*job.host, "other/new", 1).await.unwrap();
        job.host.remove("other/old", RemoveMode::Any).await.unwrap();
        let log = world.log.borrow().clone();
        let lost = log.pending().filter(|it| it.path.starts_with("run/step-3"));
        world.apply(&LogOp::Discard(lost.map(|it| it.number).collect()));
        let stored = world.flush().await;
        assert_eq!(whole(&stored), ["run/step-2"]);
        assert!(stored.contains_key("other/new") && !stored.contains_key("other/old"));
        assert_eq!(world.status().conflicts, 0);
    });
}

#[test]
fn the_shards_of_a_dead_disk_are_counted_and_rebuilt_on_another_node() {
    for_seeds(2, async |seed| {
        let (world, job) = Job::start(seed, "run/step-", false).await;
        world
            .store
            .set_trouble(Trouble::Failing(ErrorKind::Unavailable));
        let [broken, second, third, spare] = [1, 2, 3, 4].map(NodeId);
        world.kill_node(third).await;
        world.kill_node(spare).await;
        job.save(3).await.unwrap();
        world.break_disk(broken);
        sleep(Duration::from_secs(20)).await;
        assert_eq!(world.status().degraded, 3);
        world.start_node(spare);
        sleep(Duration::from_secs(20)).await;
        assert_eq!(world.status().degraded, 0);
        world.kill_node(second).await;
        assert_eq!(whole(&world.flush().await).len(), 3);
    });
}
