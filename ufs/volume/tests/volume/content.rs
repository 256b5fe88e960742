//! Patches, old versions, compaction and garbage collection.

use std::time::Duration;

use millpond_proto::Refusal;
use millpond_ufs::{Attributes, Condition, RemoveMode, read_to_bytes};
use millpond_volume::StoreOptions;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::support::{LONG, MIB, Rig, Server, assert_fails, identity, open, pattern, wait_for};

over_both_databases!(
    held_versions_keep_their_bytes_beside_patches_compaction_and_collection,
    a_growing_file_is_compacted_by_its_writer_and_not_copied_again_and_again,
    blocks_stay_for_holders_and_copies_and_then_the_worker_deletes_them,
    pending_blocks_end_with_their_session_and_a_late_commit_fails,
    short_files_need_no_object_and_share_packs_that_shrink_with_them,
    a_collected_version_still_names_the_blocks_that_have_not_changed,
);

async fn held_versions_keep_their_bytes_beside_patches_compaction_and_collection(server: Server) {
    // The patches lie around the border of two chunks.
    const ORIGIN: u64 = 64 * MIB - 150_000;
    let (rig, mut random) = (Rig::new(server).await, StdRng::seed_from_u64(1));
    rig.put("f", "".into()).await;
    let (mut model, mut held) = (Vec::new(), Vec::new());
    for round in 0..8 {
        let patches = async {
            for step in 0..50 {
                let cut = random
                    .random_ratio(1, 60)
                    .then(|| random.random_range(0..300_000));
                let at = random.random_range(0..300_000);
                let data = pattern(round * 50 + step, random.random_range(1..LONG));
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
    // Packs shrink only after a collection has released their slices.
    for _ in 0..2 {
        rig.volume.compact().await.unwrap();
        rig.volume.collect_garbage().await.unwrap();
    }
    // Half of a pack may be unused, and half of each slice in it.
    let (stored, size) = (rig.stored_bytes(), model.len() as u64);
    assert!(stored <= 4 * size, "{stored} bytes for {size}");
    assert_eq!(rig.check(false).await, "");
}

async fn a_growing_file_is_compacted_by_its_writer_and_not_copied_again_and_again(server: Server) {
    let rig = Rig::new(server).await;
    let data = pattern(1, MIB + 300 * 100);
    let mut file = rig.put("f", data.slice(..MIB as usize)).await;
    for at in (MIB as usize..data.len()).step_by(100) {
        file = rig
            .patch("f", None, at as u64, data.slice(at..at + 100))
            .await;
    }
    assert!(rig.stored_bytes() < MIB + 100_000);
    rig.volume.collect_garbage().await.unwrap();
    assert!(rig.volume.status().await.unwrap().inline_bytes <= 50 * 100);
    assert!(rig.read(&file).await.unwrap() == data);
}

async fn blocks_stay_for_holders_and_copies_and_then_the_worker_deletes_them(server: Server) {
    let rig = Rig::with(server, &StoreOptions::new(), Duration::ZERO).await;
    let data = pattern(1, 5 * MIB);
    let original = rig.put("f", data.clone()).await;
    let copy = rig
        .ufs
        .copy("f", None, "copy", &Condition::Any)
        .await
        .unwrap();
    let hold = rig.hold(&copy);
    for path in ["f", "copy"] {
        rig.ufs.remove(path, RemoveMode::Any).await.unwrap();
    }
    rig.volume.collect_garbage().await.unwrap();
    assert_fails(rig.read(&original).await, "no such file");
    assert!(rig.read(&copy).await.unwrap() == data);
    assert_eq!(rig.blocks().len(), 2);

    drop(hold);
    wait_for("the deletion", async || rig.blocks().is_empty()).await;
}

async fn pending_blocks_end_with_their_session_and_a_late_commit_fails(server: Server) {
    let rig = Rig::new(server).await;
    let frozen = open(rig.volume.uri(), &StoreOptions::new()).await.unwrap();
    let late = frozen
        .upload("late", &Attributes::default(), false)
        .await
        .unwrap();
    let living = rig
        .ufs
        .upload("f", &Attributes::default(), false)
        .await
        .unwrap();
    late.part(0, 0, pattern(1, LONG + 1)).await.unwrap();
    living.part(0, 0, pattern(2, LONG)).await.unwrap();
    drop(frozen);

    rig.volume.collect_garbage().await.unwrap();
    assert_eq!(rig.stored_bytes(), LONG);
    let refused = late.complete(4, &Condition::Any).await.unwrap_err();
    assert_eq!(refused.refusal(), Some(Refusal::InUse));
    assert_fails(rig.ufs.stat("late").await, "no such file");
    let file = living.complete(LONG, &Condition::Any).await.unwrap();
    assert_eq!(rig.read(&file).await.unwrap(), pattern(2, LONG));
}

async fn short_files_need_no_object_and_share_packs_that_shrink_with_them(server: Server) {
    let rig = Rig::format(server, &StoreOptions::new(), Default::default()).await;
    for n in 0..100 {
        rig.put(&n.to_string(), pattern(n, 4000)).await;
    }
    assert_eq!(rig.stored_bytes(), 0);
    rig.ufs.inodes().unwrap().close().await;
    for (gone, left) in [(0..10, 90), (10..80, 20), (80..100, 0)] {
        for n in gone {
            rig.ufs
                .remove(&n.to_string(), RemoveMode::Any)
                .await
                .unwrap();
        }
        rig.volume.collect_garbage().await.unwrap();
        rig.volume.compact().await.unwrap();
        rig.volume.collect_garbage().await.unwrap();
        assert_eq!(
            (rig.blocks().len() as u64, rig.stored_bytes()),
            (left.min(1), left * 4000)
        );
        assert_eq!(rig.volume.status().await.unwrap().stored_bytes, left * 4000);
        for n in 100 - left..100 {
            assert!(rig.content(&n.to_string()).await == pattern(n, 4000));
        }
        assert_eq!(rig.check(false).await, "");
    }
    let file = rig.put("f", "short".into()).await;
    rig.sql("UPDATE slices SET inline = id");
    assert_fails(rig.read(&file).await, "damaged");
    assert!(
        rig.check(false)
            .await
            .starts_with("/f: bytes 0..5 need a row")
    );
}

async fn a_collected_version_still_names_the_blocks_that_have_not_changed(server: Server) {
    let (rig, data) = (Rig::new(server).await, pattern(1, 9 * MIB));
    let first = rig.put("f", data.clone()).await;
    let second = rig.patch("f", None, 5 * MIB, "x".into()).await;
    let third = rig.patch("f", None, 13 * MIB, "y".into()).await;
    rig.volume.collect_garbage().await.unwrap();
    let map = rig
        .ufs
        .inodes()
        .unwrap()
        .block_map(identity(&first).0)
        .await
        .unwrap();
    let [first, second, third] = [first, second, third].map(|it| it.version.unwrap());
    let origin = |of, start| Some(&map.origin(of, &(start * MIB..(start + 4) * MIB))?.version);
    assert_eq!(
        [0, 4, 8].map(|start| origin(&third, start)),
        [Some(&first), Some(&second), None]
    );
    assert_eq!(origin(&first, 4), None);

    let read = |version, at| read_to_bytes(&*rig.ufs, "f", version, at..at + 1);
    assert_eq!(read(&first, 0).await.unwrap(), data[..1]);
    assert_eq!(read(&second, 5 * MIB).await.unwrap(), "x");
    assert_fails(read(&first, 5 * MIB).await, "not in this version");
    rig.patch("f", Some(0), 9 * MIB, "z".into()).await;
    assert_fails(read(&first, 0).await, "not in this version");
}
