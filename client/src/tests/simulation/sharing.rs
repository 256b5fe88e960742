//! Clients that append to, rename and lock the same files.

use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use millpond_proto::ErrorKind;
use tokio::time::sleep;

use super::cluster::{CLIENTS, SimulatedCluster};
use super::faults::Fault;
use super::host::HostState;
use super::store::Trouble;
use crate::metadata::change_of;
use crate::metadata::turns::Turn;
use crate::{Attributes, FileSystem, RenameMode, Writer};

/// Runs `program` on all clients at once, each with its index, and returns their results.
fn run_all<T, F>(cluster: &mut SimulatedCluster, program: impl Fn(usize, FileSystem) -> F) -> Vec<T>
where
    T: Send + 'static,
    F: Future<Output = T> + Send + 'static,
{
    let start = |(index, id)| {
        let fs = FileSystem::clone(&cluster.programs.get::<usize>(index).unwrap().fs);
        cluster.hosts[id].spawn(program(index, fs))
    };
    let tasks: Vec<_> = CLIENTS.iter().enumerate().map(start).collect();
    let results = cluster.call(CLIENTS[0], join_all(tasks));
    results.into_iter().map(Result::unwrap).collect()
}

/// Runs `program` on the client with this `index`.
fn run_on<T, F>(
    cluster: &mut SimulatedCluster,
    index: usize,
    program: impl FnOnce(FileSystem) -> F,
) -> T
where
    T: Send + 'static,
    F: Future<Output = T> + Send + 'static,
{
    let fs = cluster.programs[index].fs.clone();
    cluster.call(CLIENTS[index], program(fs))
}

async fn open(fs: &FileSystem, path: &str) -> Writer {
    let opened = fs.create(path, Attributes::default(), false).await;
    opened.unwrap()
}

async fn save(fs: &FileSystem, path: &str, text: &'static str) {
    let file = open(fs, path).await;
    file.truncate(0).await.unwrap();
    file.write(0, text.into()).await.unwrap();
    file.close().await.unwrap();
}

#[test]
fn of_several_renames_of_one_name_one_succeeds_also_while_a_node_fails() {
    for fault in [
        None,
        Some(Fault::Death),
        Some(Fault::Restart),
        Some(Fault::LostPackets),
    ] {
        let mut cluster = SimulatedCluster::start(1);
        cluster.store.set_round_trip_ms(40);
        for job in 0..8 {
            let suffix = ["", "/member"][job % 2];
            cluster.store.put(&format!("a/job{job}{suffix}"), "job");
        }
        let _fault = fault.map(|fault| fault.begin_at(&mut cluster, 1));
        for job in 0..8 {
            let outcomes = run_all(&mut cluster, |index, fs| async move {
                let to = format!("/data/b/job{job}-{index}");
                let from = format!("/data/a/job{job}");
                let renamed = fs.rename(&from, &to, RenameMode::Replace).await;
                renamed.err().map(|error| error.kind())
            });
            let losers: Vec<_> = outcomes.into_iter().flatten().collect();
            assert_eq!(losers, [ErrorKind::NotFound; 2], "{fault:?}, job {job}");
        }
    }
}

#[test]
fn a_busy_log_that_is_rotated_has_each_line_once() {
    for seed in 0..3 {
        let mut cluster = SimulatedCluster::start(seed);
        cluster.store.add_latency();
        run_all(&mut cluster, |index, fs| async move {
            let mut log = open(&fs, "/data/a/log").await;
            for line in 0..20 {
                log.append(format!("{index}:{line}\n").into())
                    .await
                    .unwrap();
                log.flush().await.unwrap();
                if index == 0 && line % 3 == 1 {
                    let to = format!("/data/a/log.{line}");
                    let renamed = fs.rename("/data/a/log", &to, RenameMode::Replace);
                    renamed.await.unwrap();
                    log = open(&fs, "/data/a/log").await;
                }
            }
            log.close().await.unwrap();
        });
        let keys = cluster.store.keys().into_iter();
        let bytes = keys.flat_map(|key| cluster.store.get(&key).unwrap());
        let text = String::from_utf8(bytes.collect()).unwrap();
        let mut lines: Vec<_> = text.lines().collect();
        assert_eq!(lines.len(), 60, "seed {seed}: {text}");
        lines.sort_unstable();
        lines.dedup();
        assert_eq!(lines.len(), 60, "seed {seed}: {text}");
    }
}

#[test]
fn ranks_that_make_one_directory_or_save_one_file_do_not_wait_for_each_other() {
    let mut cluster = SimulatedCluster::start(1);
    cluster.store.set_round_trip_ms(1000);
    let times = run_all(&mut cluster, |_, fs| async move {
        let began = tokio::time::Instant::now();
        let _ = fs.mkdir("/data/a/step", &Attributes::default()).await;
        save(&fs, "/data/a/config", "{}").await;
        began.elapsed()
    });
    let spread = *times.iter().max().unwrap() - *times.iter().min().unwrap();
    // The one that has made the directory needs one more request.
    assert!(spread < Duration::from_millis(1500), "{times:?}");
}

#[test]
fn a_live_client_keeps_its_turn_and_a_dead_one_only_for_its_lease() {
    let mut cluster = SimulatedCluster::start(1);
    cluster.store.put("a/x", "x");
    let lease = cluster.timeouts().pending();
    let [first, second] = [0, 1].map(|index| cluster.programs[index].fs.clone());
    cluster.hosts[&CLIENTS[0]].spawn(async move {
        let changes = [change_of("/data/a/x")];
        let endless = std::future::pending::<()>();
        let metadata = &first.services.metadata;
        metadata.change(&changes, Turn::Shared, endless).await;
    });
    cluster.run_ms(1000);
    let waiting = cluster.hosts[&CLIENTS[1]].spawn(async move { second.unlink("/data/a/x").await });
    cluster.run_ms(2 * lease.as_millis() as u64);
    assert!(!waiting.is_finished());
    cluster.host(CLIENTS[0]).state = HostState::Frozen;
    let took = cluster.time_call(CLIENTS[1], async { waiting.await.unwrap().unwrap() });
    assert!(took <= lease + Duration::from_secs(1), "{took:?}");
}

/// The fault of the client that has a file open, while another one changes it.
#[derive(Debug, Clone, Copy)]
enum Meanwhile {
    Nothing,
    ItIsFrozen,
    ItsNodeDies,
}

#[test]
fn a_lock_renews_a_file_across_writes_and_not_across_a_rename_or_a_removal() {
    for meanwhile in [
        Meanwhile::Nothing,
        Meanwhile::ItIsFrozen,
        Meanwhile::ItsNodeDies,
    ] {
        for change in ["write", "rename", "removal", "rename of the directory"] {
            let mut cluster = SimulatedCluster::start(1);
            // A file is often opened as soon as it is published.
            run_on(&mut cluster, 1, |fs| async move {
                save(&fs, "/data/a/db", "old").await;
                save(&fs, "/data/a/tmp", "one").await;
                let published = fs.rename("/data/a/tmp", "/data/a/db", RenameMode::Replace);
                published.await.unwrap();
            });
            let db = run_on(&mut cluster, 0, |fs| async move {
                let db = open(&fs, "/data/a/db").await;
                assert_eq!(db.read(0, 9).await.unwrap(), "one");
                db
            });
            match meanwhile {
                Meanwhile::Nothing => {}
                Meanwhile::ItIsFrozen => cluster.host(CLIENTS[0]).state = HostState::Frozen,
                Meanwhile::ItsNodeDies => {
                    let node = cluster.lease_node(0);
                    Fault::Death.begin_at(&mut cluster, node);
                }
            }
            run_on(&mut cluster, 1, |fs| async move {
                let rename = |from, to| fs.rename(from, to, RenameMode::Replace);
                match change {
                    "write" => {}
                    "rename" => {
                        save(&fs, "/data/a/tmp", "two").await;
                        rename("/data/a/tmp", "/data/a/db").await.unwrap();
                    }
                    "removal" => fs.unlink("/data/a/db").await.unwrap(),
                    _ => {
                        rename("/data/a", "/data/old").await.unwrap();
                        fs.mkdir("/data/a", &Attributes::default()).await.unwrap();
                    }
                }
                save(&fs, "/data/a/db", "new").await;
            });
            cluster.host(CLIENTS[0]).state = HostState::Running;
            let (shown, sent) = cluster.call(CLIENTS[0], async move {
                sleep(Duration::from_secs(3)).await;
                db.share().await.unwrap();
                db.renew().await.unwrap();
                let shown = db.read(0, 9).await.unwrap();
                db.write(0, "O".into()).await.unwrap();
                (shown, db.share().await.err().map(|error| error.kind()))
            });
            let stored = cluster.store.get("a/db").unwrap();
            let expected = match change {
                "write" => ("new", None, "Oew"),
                "rename of the directory" => ("one", Some(ErrorKind::Stale), "new"),
                _ => ("one", None, "new"),
            };
            let expected = (Bytes::from(expected.0), expected.1, Bytes::from(expected.2));
            assert_eq!((shown, sent, stored), expected, "{change}, {meanwhile:?}");
        }
    }
}

#[test]
fn a_rename_that_has_stood_still_goes_on_only_if_its_directory_is_unchanged() {
    for has_new_run in [false, true] {
        let mut cluster = SimulatedCluster::start(1);
        cluster.store.set_round_trip_ms(40);
        cluster.store.put("a/run/step", "old");
        let fs = cluster.programs[0].fs.clone();
        let renaming = cluster.hosts[&CLIENTS[0]].spawn(async move {
            let renamed = fs.rename("/data/a/run", "/data/a/old", RenameMode::Replace);
            renamed.await.is_ok()
        });
        while cluster.store.get("a/old/step").is_none() {
            cluster.run_ms(1);
        }
        cluster.host(CLIENTS[0]).state = HostState::Frozen;
        cluster.run_ms(12_000);
        if has_new_run {
            run_on(&mut cluster, 1, |fs| async move {
                save(&fs, "/data/a/run/step", "new").await
            });
        }
        cluster.host(CLIENTS[0]).state = HostState::Running;
        assert!(cluster.call(CLIENTS[0], renaming).unwrap() || has_new_run);
        assert_eq!(cluster.store.get("a/old/step").unwrap(), "old");
        assert_eq!(cluster.store.get("a/run/step").is_some(), has_new_run);
    }
}

#[test]
fn an_emptied_implicit_directory_stays_for_a_slow_rename_into_it() {
    let options = [("directories", "implicit")];
    let mut cluster = SimulatedCluster::start_with(1, &options, &crate::tests::small());
    cluster.store.put("run/old", "old");
    let writer = run_on(&mut cluster, 0, async |fs| {
        fs.unlink("/data/run/old").await.unwrap();
        open(&fs, "/data/new").await
    });
    cluster.store.set_trouble(Some(Trouble::SlowChanges));
    let fs = cluster.programs[0].fs.clone();
    let renaming = cluster.host(CLIENTS[0]).spawn(async move {
        let _open = writer;
        fs.rename("/data/new", "/data/run/new", RenameMode::Replace)
            .await
    });
    cluster.run_ms(3000);
    cluster.store.set_trouble(None);
    cluster.call(CLIENTS[0], renaming).unwrap().unwrap();
}

#[test]
fn a_lock_file_that_is_removed_before_its_maker_has_opened_it_stays_removed() {
    const PATH: &str = "/data/lock";
    for (seed, writes) in [(1, false), (2, true)] {
        let mut cluster = SimulatedCluster::start_with(seed, &[], &crate::tests::small());
        let (made, began) = run_on(&mut cluster, 0, async |fs| {
            let began = millpond_net::clock::now();
            (
                fs.changing()
                    .make_file(PATH, &Attributes::default())
                    .await
                    .unwrap(),
                began,
            )
        });
        run_on(&mut cluster, 1, async |fs| fs.unlink(PATH).await.unwrap());
        let found = run_on(&mut cluster, 0, async move |fs| {
            let writer = fs.changing().open_made(PATH, made, began).await.unwrap();
            writer.draft().check_creation().await;
            if writes {
                writer.write(0, Bytes::from("owner")).await.unwrap();
            }
            writer.close().await.unwrap();
            fs.look_up(PATH).await.unwrap().attr
        });
        assert_eq!(found, None);
    }
}
