//! Patches, old versions, compaction and garbage collection.

use std::time::Duration;

use millpond_proto::Refusal;
use millpond_ufs::{Attributes, Condition, RenameMode, read_to_bytes};
use millpond_volume::StoreOptions;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use super::support::{MIB, Rig, assert_fails, open, pattern};

#[tokio::test(flavor = "multi_thread")]
async fn held_versions_keep_their_bytes_beside_patches_compaction_and_collection() {
    // The patches lie around the border of two chunks.
    const ORIGIN: u64 = 64 * MIB - 150_000;
    let (rig, mut random) = (Rig::new().await, StdRng::seed_from_u64(1));
    rig.put("f", "".into()).await;
    let (mut model, mut held) = (Vec::new(), Vec::new());
    for round in 0..8 {
        let patches = async {
            for step in 0..50 {
                let cut = random
                    .random_ratio(1, 60)
                    .then(|| random.random_range(0..300_000));
                let at = random.random_range(0..300_000);
                let data = pattern(round * 50 + step, random.random_range(1..20_000));
                model.truncate(cut.unwrap_or(usize::MAX));
                model.resize(model.len().max(at + data.len()), 0);
                model[at..][..data.len()].copy_from_slice(&data);
                let cut = cut.map(|cut| ORIGIN + cut as u64);
                let file = rig.patch("f", cut, ORIGIN + at as u64, data).await;
                if step % 16 == 1 {
                    held.push((rig.hold(&file), file, model.clone()));
                }
            }
        };
        let ((), compacted) = tokio::join!(patches, rig.volume.compact());
        compacted.unwrap();
        rig.volume.collect_garbage().await.unwrap();
    }
    for (_hold, file, bytes) in held {
        let read = read_to_bytes(
            &*rig.ufs,
            "f",
            file.version.as_ref().unwrap(),
            ORIGIN..file.size,
        );
        assert!(read.await.unwrap() == bytes, "{:?}", file.version);
    }
    rig.volume.compact().await.unwrap();
    rig.volume.collect_garbage().await.unwrap();
    assert!(rig.stored_bytes() <= 2 * model.len() as u64);
    assert_eq!(rig.check(false).await, "");
}

#[tokio::test]
async fn a_growing_file_is_compacted_by_its_writer_and_not_copied_again_and_again() {
    let rig = Rig::new().await;
    let data = pattern(1, MIB + 300 * 100);
    let mut file = rig.put("f", data.slice(..MIB as usize)).await;
    for at in (MIB as usize..data.len()).step_by(100) {
        file = rig
            .patch("f", None, at as u64, data.slice(at..at + 100))
            .await;
    }
    assert!(rig.stored_bytes() < MIB + 100_000);
    rig.volume.collect_garbage().await.unwrap();
    assert!(rig.blocks().len() <= 46, "{}", rig.blocks().len());
    assert!(rig.read(&file).await.unwrap() == data);
}

#[tokio::test]
async fn blocks_stay_for_holders_and_copies_and_then_the_worker_deletes_them() {
    let rig = Rig::with(&StoreOptions::new(), Duration::ZERO).await;
    let data = pattern(1, 5 * MIB);
    let original = rig.put("f", data.clone()).await;
    let copy = rig.ufs.copy("f", "copy", &Condition::Any).await.unwrap();
    let hold = rig.hold(&copy);
    for path in ["f", "copy"] {
        rig.ufs.remove(path).await.unwrap();
    }
    rig.volume.collect_garbage().await.unwrap();
    assert_fails(rig.read(&original).await, "no such file");
    assert!(rig.read(&copy).await.unwrap() == data);
    assert_eq!(rig.blocks().len(), 2);

    drop(hold);
    let emptied = async {
        while !rig.blocks().is_empty() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), emptied)
        .await
        .unwrap();
}

#[tokio::test]
async fn pending_blocks_end_with_their_session_and_a_late_commit_fails() {
    let rig = Rig::new().await;
    let frozen = open(rig.volume.uri(), &StoreOptions::new()).await.unwrap();
    let late = frozen.upload("late", &Attributes::default()).await.unwrap();
    let living = rig.ufs.upload("f", &Attributes::default()).await.unwrap();
    late.part(0, 0, "late".into()).await.unwrap();
    living.part(0, 0, "living".into()).await.unwrap();
    drop(frozen);

    rig.volume.collect_garbage().await.unwrap();
    assert_eq!(rig.stored_bytes(), 6);
    let refused = late.complete(4, &Condition::Any).await.unwrap_err();
    assert_eq!(refused.refusal(), Some(Refusal::InUse));
    assert_fails(rig.ufs.stat("late").await, "no such file");
    let file = living.complete(6, &Condition::Any).await.unwrap();
    assert_eq!(rig.read(&file).await.unwrap(), "living");
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_renames_that_would_make_a_loop_one_fails() {
    let rig = Rig::new().await;
    let other = open(rig.volume.uri(), &StoreOptions::new()).await.unwrap();
    for dir in ["a", "b"] {
        rig.ufs
            .create_dir(dir, &Attributes::default())
            .await
            .unwrap();
    }
    assert_fails(
        other.rename("a", "a/a", RenameMode::Replace).await,
        "below itself",
    );
    let (first, second) = tokio::join!(
        rig.ufs.rename("a", "b/a", RenameMode::Replace),
        other.rename("b", "a/b", RenameMode::Replace),
    );
    assert_ne!(first.is_ok(), second.is_ok());
    assert_eq!(rig.check(false).await, "");
}
