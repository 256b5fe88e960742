//! A process is killed at every step of a change, and then disks fail.

use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use bytes::Bytes;
use millpond_ufs::erasure::CheckMode;
use millpond_ufs::{Attributes, Condition, RemoveMode};
use rand::prelude::*;

use super::disks::{Damage, Disks, assert_has, content, files_below, get, put, root_names};

const KEY: &str = "dir/key";

fn old() -> Bytes {
    content(1, 70_000)
}

fn new() -> Bytes {
    content(2, 300_000)
}

#[tokio::test]
#[ignore = "runs as the child of another test"]
async fn child() {
    let (Some(change), Some(paths)) = (std::env::var_os("EC_CHANGE"), std::env::var_os("EC_DISKS"))
    else {
        return;
    };
    let paths: Vec<PathBuf> = std::env::split_paths(&paths).collect();
    let disks = Disks {
        dir: tempfile::tempdir_in(paths[0].parent().unwrap()).unwrap(),
        paths,
    };
    let ufs = disks.ufs().await;
    match change.to_str().unwrap() {
        "write" | "replace" => put(&*ufs, KEY, &new()).await.unwrap(),
        "upload" => {
            let upload = ufs
                .upload(KEY, &Attributes::default(), false)
                .await
                .unwrap();
            upload.part(1, 1000, new().slice(1000..)).await.unwrap();
            upload.part(0, 0, new().slice(..1000)).await.unwrap();
            upload
                .complete(new().len() as u64, &Condition::Any)
                .await
                .unwrap();
        }
        "delete" => ufs.remove(KEY, RemoveMode::Member).await.unwrap(),
        _ => {
            disks.store().await.replace(&disks.paths).await.unwrap();
            disks.check(CheckMode::Repair).await;
        }
    }
}

/// Runs `change` in a process that is killed at `step`. Returns `true` if it ended before.
fn run_child(library: &Path, disks: &Disks, change: &str, step: u64) -> bool {
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--ignored", "--exact", "ufs::erasure::crashes::child"])
        .env("LD_PRELOAD", library)
        .env("KILL_AT", step.to_string())
        .env("EC_CHANGE", change)
        .env("EC_DISKS", std::env::join_paths(&disks.paths).unwrap())
        .output()
        .unwrap();
    assert!(
        output.status.success() || output.status.signal() == Some(libc::SIGKILL),
        "{output:?}"
    );
    output.status.success()
}

/// Fills the store. Before a repair, the disks `victims` miss a replacement and a removal.
async fn prepare(disks: &Disks, change: &str, victims: &[usize], random: &mut StdRng) {
    let store = disks.store().await;
    for key in ["kept", "gone", KEY]
        .into_iter()
        .filter(|key| *key != KEY || change != "write")
    {
        store.put(key, old()).await.unwrap();
    }
    if matches!(change, "heal" | "rebuild") {
        disks.unmount(victims[0]);
        store.put(KEY, new()).await.unwrap();
    }
    store.delete("gone").await.unwrap();
    disks.bring_back();
    for &place in victims.iter().filter(|_| change == "rebuild") {
        disks.damage(place, Damage::Wiped, random);
    }
}

/// Returns the content of [`KEY`], and asserts that the rest of the store is as acknowledged.
async fn observe(disks: &Disks) -> Option<Bytes> {
    let ufs = disks.ufs().await;
    let (names, found) = (root_names(&*ufs).await, get(&*ufs, KEY).await.unwrap());
    assert_eq!(names, ["dir", "kept"][usize::from(found.is_none())..]);
    assert_has(&*ufs, "kept", &old()).await;
    assert_eq!(get(&*ufs, "gone").await.unwrap(), None);
    found
}

async fn kill_at_every_step(change: &str, (data, parity): (usize, usize), seed: u64) {
    let dir = tempfile::tempdir().unwrap();
    let library = dir.path().join("kill_at.so");
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/ufs/erasure/kill_at.c");
    let built = Command::new("cc")
        .args(["-shared", "-fPIC", source, "-ldl", "-o"])
        .arg(&library)
        .status();
    assert!(built.unwrap().success());
    let (before, after) = match change {
        "write" => (None, Some(new())),
        "replace" | "upload" => (Some(old()), Some(new())),
        "delete" => (Some(old()), None),
        _ => (Some(new()), Some(new())),
    };
    for step in 1.. {
        eprintln!("{change} with {data}+{parity}, seed {seed}, step {step}");
        let mut random = StdRng::seed_from_u64(seed << 32 | step);
        let disks = Disks::formatted(data, parity).await;
        let victims = (0..data + parity).sample(&mut random, parity);
        prepare(&disks, change, &victims, &mut random).await;
        let is_acknowledged = run_child(&library, &disks, change, step);
        // Once the change was acknowledged or seen, the state before it must never return.
        let mut is_final = is_acknowledged;
        let mut judge = |found: Option<Bytes>| {
            assert!(
                found == after || (found == before && !is_final),
                "wrong content"
            );
            is_final |= found == after;
        };
        if random.random_bool(0.3) {
            judge(observe(&disks).await);
        }
        for &place in &victims[random.random_range(0..=parity) / 2..] {
            disks.damage(
                place,
                *Damage::ALL.choose(&mut random).unwrap(),
                &mut random,
            );
        }
        judge(observe(&disks).await);
        disks.check(CheckMode::Repair).await;
        assert_eq!(disks.restore().await.lost, 0);
        judge(observe(&disks).await);
        for file in disks.paths.iter().flat_map(|path| files_below(path)) {
            let is_staged = file.parent().unwrap().ends_with("staging");
            assert!(
                !is_staged || file.metadata().map_or(0, |file| file.len()) == 0,
                "{file:?} stays"
            );
        }
        for place in (0..data + parity)
            .filter(|place| !victims.contains(place))
            .take(parity)
        {
            disks.unmount(place);
        }
        judge(observe(&disks).await);
        if is_acknowledged {
            return assert!(
                step as usize > 3 * (data + parity),
                "only {step} steps were seen"
            );
        }
    }
}

#[tokio::test]
async fn a_killed_writer_leaves_the_old_state_or_the_new_one() {
    for change in ["write", "replace", "upload", "delete"] {
        kill_at_every_step(change, (2, 1), 0).await;
    }
}

#[tokio::test]
async fn a_killed_repair_loses_nothing_and_brings_nothing_back() {
    kill_at_every_step("heal", (2, 1), 0).await;
}

#[tokio::test]
#[ignore = "long"]
async fn all_changes_survive_kills_in_several_geometries() {
    for (seed, geometry) in (1..).zip([(2, 1), (4, 2), (2, 2), (4, 2), (5, 3)]) {
        for change in ["write", "replace", "upload", "delete", "heal", "rebuild"] {
            kill_at_every_step(change, geometry, seed).await;
        }
    }
}
