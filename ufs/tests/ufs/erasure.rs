//! The erasure-coded store, with disks that fail.

mod crashes;
pub(crate) mod disks;

use std::fs;
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use millpond_proto::ErrorKind;
use millpond_test_cluster::Wait;
use millpond_ufs::erasure::{CheckMode, DiskState};
use millpond_ufs::object_call::{KeyBatch, KeyQuery, ObjectCall, ObjectInfo, ObjectTags};
use millpond_ufs::{Attributes, Condition, RemoveMode, read_to_bytes};
use rand::prelude::*;
use rustix::fs::{CWD, Mode, mkfifoat};

use self::disks::{Damage, Disks, assert_has, choices, content, files_below, get, put, root_names};
use super::support::text_map;

async fn wait_until(condition: impl AsyncFnMut() -> bool) {
    let wait = Wait::at_most(Duration::from_secs(60)).every(Duration::from_millis(50));
    wait.until_async("the state of the disks", condition).await;
}

fn flip(shard: &std::path::Path, at: usize) {
    let mut bytes = fs::read(shard).unwrap();
    bytes[at] ^= 1;
    fs::write(shard, bytes).unwrap();
}

#[tokio::test]
async fn any_range_of_any_parts_is_read_in_any_geometry_with_damaged_disks() {
    let (mut random, all) = (StdRng::seed_from_u64(1), content(1, 5_000_000));
    for (data, parity) in [(1, 1), (3, 3), (4, 2), (30, 2)] {
        let disks = Disks::formatted(data, parity).await;
        let ufs = disks.ufs().await;
        let upload = ufs
            .upload("parts", &Attributes::default(), false)
            .await
            .unwrap();
        let ends = [0, 1, 70_001, 140_001, 210_001, 4_900_000, all.len()];
        for number in [5, 1, 2, 3, 0, 5, 4] {
            let part = all.slice(ends[number]..ends[number + 1]);
            upload
                .part(number as u32, ends[number] as u64, part)
                .await
                .unwrap();
        }
        let file = upload
            .complete(all.len() as u64, &Condition::Any)
            .await
            .unwrap();
        assert!(upload.part(6, 0, all.clone()).await.is_err());
        ufs.copy("parts", None, "copy", &Condition::Absent)
            .await
            .unwrap();
        for _ in 0..2 {
            for place in (0..data + parity).sample(&mut random, parity) {
                disks.damage(
                    place,
                    *Damage::ALL.choose(&mut random).unwrap(),
                    &mut random,
                );
            }
            let ufs = disks.ufs().await;
            assert_has(&*ufs, "copy", &all).await;
            for bits in 1..23 {
                let start = random.random_range(0..1 << (23 - bits));
                let end = start + random.random_range(1..1 << bits);
                let read = read_to_bytes(
                    &*ufs,
                    "parts",
                    file.version.as_ref().unwrap(),
                    start as u64..end as u64,
                );
                assert!(
                    read.await.unwrap() == all[start..end],
                    "{data}+{parity}: {start}..{end}"
                );
            }
            disks.restore().await;
        }
    }
}

#[tokio::test]
async fn beyond_the_parity_reads_fail_and_never_give_the_older_version() {
    let mut random = StdRng::seed_from_u64(2);
    for damage in Damage::ALL {
        let disks = Disks::formatted(4, 2).await;
        let ufs = disks.ufs().await;
        put(&*ufs, "f", &content(1, 1000)).await.unwrap();
        disks.unmount(0);
        disks.unmount(1);
        put(&*ufs, "f", &content(2, 1000)).await.unwrap();
        disks.bring_back();
        assert_eq!(disks.store().await.status().await.tolerated_failures, 0);
        disks.damage(2, damage, &mut random);
        assert_eq!(
            get(&*ufs, "f").await.unwrap_err().kind(),
            ErrorKind::Corrupt,
            "{damage:?}"
        );
        assert_eq!(disks.check(CheckMode::Repair).await.lost, 1);
        assert_eq!(root_names(&*ufs).await, ["f"], "a repair removes nothing");
        disks.restore().await;
        let removed = disks.check(CheckMode::RemoveLost).await.removed;
        let expected = (damage == Damage::Unmounted).then(|| content(2, 1000));
        assert_eq!(removed, u64::from(expected.is_none()));
        assert_eq!(get(&*disks.ufs().await, "f").await.unwrap(), expected);
    }
}

#[tokio::test]
async fn a_lost_object_stays_lost_when_its_disks_are_replaced() {
    let disks = Disks::formatted(2, 1).await;
    disks.unmount(2);
    put(&*disks.ufs().await, "d/f", &content(1, 1000))
        .await
        .unwrap();
    disks.bring_back();
    for place in 0..2 {
        disks.damage(place, Damage::Wiped, &mut StdRng::seed_from_u64(1));
        disks
            .store()
            .await
            .replace(&disks.paths[place..=place])
            .await
            .unwrap();
        assert_eq!(disks.check(CheckMode::Repair).await.lost, 1);
        let ufs = disks.ufs().await;
        assert_eq!(root_names(&*ufs).await, ["d"]);
        assert_eq!(
            get(&*ufs, "d/f").await.unwrap_err().kind(),
            ErrorKind::Corrupt
        );
    }
    assert_eq!(disks.check(CheckMode::RemoveLost).await.removed, 1);
    assert_eq!(get(&*disks.ufs().await, "d/f").await.unwrap(), None);
}

#[tokio::test]
async fn a_held_version_outlives_its_key_and_a_removal_can_name_a_version() {
    let (disks, old) = (Disks::formatted(2, 1).await, content(1, 1000));
    // The longest key of S3, in a bucket.
    let (ufs, key) = (
        disks.ufs().await,
        format!("bucket/{}k", "folder/".repeat(146)),
    );
    put(&*ufs, &key, &old).await.unwrap();
    let version = async || ufs.stat(&key).await.unwrap().version.unwrap();
    let first = version().await;
    let held = ufs.hold(&key, &first).await.unwrap();
    put(&*ufs, &key, &content(2, 10)).await.unwrap();
    let stale = ufs
        .object_call(&key, &ObjectCall::RemoveIf(first.clone()))
        .await;
    assert_eq!(stale.unwrap_err().kind(), ErrorKind::Stale);
    ufs.object_call(&key, &ObjectCall::RemoveIf(version().await))
        .await
        .unwrap();
    let read = async || read_to_bytes(&*ufs, &key, &first, 0..1000).await;
    assert_eq!(read().await.unwrap(), old);
    drop(held);
    assert_eq!(read().await.unwrap_err().kind(), ErrorKind::NotFound);
}

#[tokio::test]
async fn writes_need_a_majority_and_errors_name_the_disks() {
    let (disks, data) = (Disks::formatted(2, 2).await, content(1, 10));
    let ufs = disks.ufs().await;
    put(&*ufs, "f", &data).await.unwrap();
    disks.unmount(0);
    disks.unmount(1);
    let error = put(&*ufs, "f", &content(2, 10)).await.unwrap_err();
    assert!(
        error.to_string().contains("needs 3 disks, and only 2"),
        "{error}"
    );
    assert_has(&*ufs, "f", &data).await;
    disks.unmount(2);
    assert_eq!(
        get(&*ufs, "f").await.unwrap_err().kind(),
        ErrorKind::Unavailable
    );
    let error = disks.open(&[]).await.unwrap_err();
    assert!(error.to_string().contains("d02: empty"), "{error}");
}

#[tokio::test]
async fn bad_pages_on_all_disks_are_survived_in_different_stripes() {
    let (disks, data) = (Disks::formatted(2, 1).await, content(1, 400_000));
    let ufs = disks.ufs().await;
    put(&*ufs, "f", &data).await.unwrap();
    for place in 0..3 {
        flip(&disks.shards(place)[0], place * 70_000);
    }
    assert_has(&*ufs, "f", &data).await;
    assert_eq!(disks.check(CheckMode::Verify).await.bad_shards, 3);
    assert_eq!(disks.check(CheckMode::Repair).await.repaired_shards, 3);
}

#[tokio::test]
async fn a_reader_uses_the_staged_shard_of_an_interrupted_commit() {
    let (disks, data) = (Disks::formatted(2, 1).await, content(1, 1000));
    let ufs = disks.ufs().await;
    let upload = ufs
        .upload("f", &Attributes::default(), false)
        .await
        .unwrap();
    upload.part(0, 0, data.clone()).await.unwrap();
    upload.complete(1000, &Condition::Any).await.unwrap();
    let shard = disks.shards(2).remove(0);
    fs::rename(&shard, shard.with_file_name("../staging").join(upload.id())).unwrap();
    flip(&disks.shards(0)[0], 0);
    assert_has(&*ufs, "f", &data).await;
}

#[tokio::test]
async fn keys_are_listed_in_order_from_any_start() {
    let disks = Disks::formatted(2, 1).await;
    let (ufs, store) = (disks.ufs().await, disks.store().await);
    let keys = ["a", "a-b", "a/", "a//x", "a/b/c", "a/b0", "a0", "b/c"];
    for key in keys {
        store.put(key, Bytes::new()).await.unwrap();
    }
    for after in keys.into_iter().chain(["", "a/b", "a/z", "z"]) {
        let (mut token, mut listed) = (None, Vec::new());
        loop {
            let query = KeyQuery {
                prefix: String::new(),
                after: after.to_owned(),
                is_shallow: false,
                limit: 2,
                token,
            };
            let answer = ufs.object_call("", &ObjectCall::ListKeys(query)).await;
            let page = KeyBatch::try_from(answer.unwrap()).unwrap();
            listed.extend(page.keys.into_iter().map(|(key, _)| key));
            token = page.next;
            if token.is_none() {
                break;
            }
        }
        assert_eq!(listed, keys[keys.partition_point(|key| *key <= after)..]);
    }
}

#[tokio::test]
async fn a_cached_directory_shows_the_next_key_of_another_writer() {
    let disks = Disks::formatted(1, 1).await;
    let (ufs, other) = (disks.ufs().await, disks.store().await);
    for number in 0..1000 {
        other.put(&number.to_string(), Bytes::new()).await.unwrap();
    }
    for place in 0..2 {
        let dir = fs::File::open(disks.shards(place)[0].parent().unwrap()).unwrap();
        dir.set_modified(std::time::UNIX_EPOCH).unwrap();
    }
    assert_eq!(root_names(&*ufs).await.len(), 1000);
    other.put("new", Bytes::new()).await.unwrap();
    assert_eq!(root_names(&*ufs).await.len(), 1001);
}

#[tokio::test]
async fn hanging_disks_are_left_out_until_they_answer() {
    let (disks, data) = (Disks::formatted(4, 2).await, content(1, 400_000));
    let ufs = disks.open(&[("timeout", "5s")]).await.unwrap();
    put(&*ufs, "f", &data).await.unwrap();
    // Opening a pipe blocks until it has a writer.
    let pipes = [0, 3].map(|place| disks.shards(place).remove(0));
    for pipe in &pipes {
        fs::remove_file(pipe).unwrap();
        mkfifoat(CWD, pipe, Mode::RWXU).unwrap();
    }
    assert_has(&*ufs, "f", &data).await;
    put(&*ufs, "g", &data).await.unwrap();
    assert_eq!(root_names(&*ufs).await, ["f", "g"]);
    assert_eq!(disks.shards(0).len(), 1);
    let _writers = pipes.map(|pipe| {
        fs::File::options()
            .read(true)
            .write(true)
            .open(pipe)
            .unwrap()
    });
    wait_until(async || put(&*ufs, "g", &data).await.is_ok() && disks.shards(0).len() == 2).await;
}

#[tokio::test]
async fn a_tombstone_stays_until_all_disks_have_it() {
    let disks = Disks::formatted(2, 1).await;
    let ufs = disks.ufs().await;
    put(&*ufs, "a/b/f", &content(1, 10)).await.unwrap();
    disks.unmount(0);
    ufs.remove("a/b/f", RemoveMode::Member).await.unwrap();
    disks.check(CheckMode::Repair).await;
    assert_eq!(disks.shards(1).len(), 1);
    disks.bring_back();
    disks.unmount(1);
    assert!(root_names(&*disks.ufs().await).await.is_empty());
    disks.restore().await;
    assert!((0..3).all(|place| disks.shards(place).is_empty()));
}

#[tokio::test]
async fn tombstones_are_kept_apart_from_what_listings_read() {
    let (disks, data) = (Disks::formatted(2, 1).await, content(1, 10));
    disks.unmount(0);
    let ufs = disks.ufs().await;
    for key in ["a/gone", "a/back"] {
        put(&*ufs, key, &data).await.unwrap();
        ufs.remove(key, RemoveMode::Member).await.unwrap();
    }
    let in_tree = |tree| {
        let shards = disks.shards(1).into_iter();
        shards
            .filter(|it| it.to_str().unwrap().contains(tree))
            .count()
    };
    assert_eq!((in_tree("/objects/"), in_tree("/tombstones/")), (0, 2));
    put(&*ufs, "a/back", &data).await.unwrap();
    assert_eq!((in_tree("/objects/"), in_tree("/tombstones/")), (1, 1));
    disks.restore().await;
    assert_eq!((in_tree("/objects/"), in_tree("/tombstones/")), (1, 0));
    assert_has(&*ufs, "a/back", &data).await;
}

#[tokio::test]
async fn an_open_store_uses_a_returning_disk_as_soon_as_it_needs_it() {
    let (disks, data) = (Disks::formatted(2, 1).await, content(1, 10));
    put(&*disks.ufs().await, "f", &data).await.unwrap();
    for call in ["read", "list", "write"] {
        disks.unmount(0);
        let ufs = disks.ufs().await;
        disks.bring_back();
        disks.unmount(1);
        match call {
            "read" => assert_has(&*ufs, "f", &data).await,
            "list" => assert_eq!(root_names(&*ufs).await, ["f"]),
            _ => put(&*ufs, "f", &data).await.unwrap(),
        }
        disks.bring_back();
    }
}

#[tokio::test]
async fn disks_are_known_by_their_labels_and_strangers_are_left_alone() {
    let (disks, other) = (Disks::formatted(4, 2).await, Disks::formatted(4, 2).await);
    let (data, paths) = (content(1, 300_000), &disks.paths);
    put(&*disks.ufs().await, "f", &data).await.unwrap();
    disks.unmount(0);
    disks.unmount(1);
    fs::rename(&paths[5], &paths[0]).unwrap();
    fs::rename(&other.paths[1], &paths[5]).unwrap();
    let foreign = files_below(&paths[5]);
    let (ufs, store) = (disks.ufs().await, disks.store().await);
    assert_has(&*ufs, "f", &data).await;
    put(&*ufs, "g", &data).await.unwrap();
    disks.check(CheckMode::Repair).await;
    assert!(store.replace(paths).await.is_err() && disks.format(2).await.is_err());
    assert_eq!(
        (files_below(&paths[1]), files_below(&paths[5])),
        (vec![], foreign)
    );
    let found = store.status().await.disks;
    assert_eq!(
        (found[0].place, found[1].state, found[5].state),
        (Some(5), DiskState::Empty, DiskState::Foreign)
    );

    // A disk that was replaced has missed removals.
    store.replace(&paths[1..2]).await.unwrap();
    fs::remove_dir_all(&paths[1]).unwrap();
    fs::rename(paths[1].with_extension("away"), &paths[1]).unwrap();
    assert_eq!(
        disks.store().await.status().await.disks[1].state,
        DiskState::Foreign
    );
}

#[tokio::test]
async fn formats_beyond_the_limits_write_nothing() {
    for (count, parity) in [(1, 1), (3, 0), (3, 2), (33, 1)] {
        let disks = Disks::empty(count);
        assert_eq!(
            disks.format(parity).await.unwrap_err().kind(),
            ErrorKind::Invalid
        );
        assert!(files_below(disks.dir.path()).is_empty());
    }
}

#[tokio::test]
async fn a_store_in_use_scrubs_itself_and_rebuilds_a_new_disk() {
    let (disks, data) = (Disks::formatted(2, 1).await, content(1, 10_000));
    let store = disks.store().await;
    store.put("cold", data.clone()).await.unwrap();
    flip(&disks.shards(2)[0], 0);
    let ufs = disks.open(&[("heal", "true")]).await.unwrap();
    wait_until(async || {
        store
            .status()
            .await
            .scrub
            .is_some_and(|pass| pass.repaired_shards == 1)
    })
    .await;
    disks.damage(0, Damage::Wiped, &mut StdRng::seed_from_u64(1));
    store.replace(&disks.paths[..1]).await.unwrap();
    let mut keys = vec!["cold".to_owned()];
    wait_until(async || {
        keys.push(format!("new-{}", keys.len()));
        put(&*ufs, keys.last().unwrap(), &data).await.unwrap();
        store.status().await.tolerated_failures == 1
    })
    .await;
    disks.unmount(1);
    for key in keys {
        assert_has(&*ufs, &key, &data).await;
    }
}

#[tokio::test]
async fn stores_that_share_only_the_disks_lose_no_conditional_write() {
    let disks = Disks::formatted(4, 2).await;
    put(&*disks.ufs().await, "count", &Bytes::new())
        .await
        .unwrap();
    let grow = async |_| {
        let (ufs, mut added) = (disks.ufs().await, 0);
        while added < 25 {
            let file = ufs.stat("count").await.unwrap();
            let (longer, unchanged) = (
                content(1, file.size as usize + 1),
                Condition::Version(file.version.unwrap()),
            );
            match ufs
                .put("count", longer, &Attributes::default(), &unchanged)
                .await
            {
                Ok(_) => added += 1,
                Err(error) => assert_eq!(error.kind(), ErrorKind::Stale, "{error}"),
            }
        }
    };
    let repair = async {
        for _ in 0..10 {
            let found = disks.check(CheckMode::RemoveLost).await;
            assert_eq!(
                (found.objects, found.lost, found.repaired_shards),
                (1, 0, 0)
            );
        }
    };
    tokio::join!(join_all((0..4).map(grow)), repair);
    assert_has(&*disks.ufs().await, "count", &content(1, 100)).await;
}

#[tokio::test]
async fn tags_change_neither_version_nor_content() {
    let (disks, data) = (Disks::formatted(2, 1).await, content(1, 1000));
    let (ufs, tags) = (disks.ufs().await, text_map(&[("team", "a & b")]));
    put(&*ufs, "f", &data).await.unwrap();
    let before = ufs.stat("f").await.unwrap();
    ufs.object_call("f", &ObjectCall::SetTags(None, tags.clone()))
        .await
        .unwrap();
    let found = ufs.object_call("f", &ObjectCall::Tags(None)).await.unwrap();
    assert_eq!(ObjectTags::try_from(found).unwrap(), tags);
    assert_eq!(ufs.stat("f").await.unwrap(), before);
    assert_has(&*ufs, "f", &data).await;
}

/// The archive has 4+2 disks of format 1, and must never be made again. Its first disk has missed
/// the removal of `gone`.
#[tokio::test]
async fn the_stored_example_of_format_1_is_read_without_any_two_disks() {
    let disks = Disks::empty(6);
    let archive = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/ufs/erasure/format-1.tar.gz"
    );
    let unpacked = Command::new("tar")
        .args(["-xzf", archive, "-C"])
        .arg(disks.dir.path())
        .status();
    assert!(unpacked.unwrap().success());
    let (long, counting): (_, Bytes) = ("n".repeat(255), (0..251).cycle().take(600_000).collect());
    for absent in choices(6, 2) {
        absent.into_iter().for_each(|place| disks.unmount(place));
        let ufs = disks.ufs().await;
        assert_eq!(root_names(&*ufs).await, ["dir", "hello.txt", &long]);
        assert_has(&*ufs, "dir/counting", &counting).await;
        assert_has(&*ufs, "hello.txt", &"hello\n".into()).await;
        assert_has(&*ufs, &long, &Bytes::new()).await;
        let info = ufs
            .object_call("hello.txt", &ObjectCall::Describe(None))
            .await
            .unwrap();
        assert_eq!(
            ObjectInfo::try_from(info).unwrap().headers.standard["content-type"],
            "text/plain"
        );
        disks.bring_back();
    }
    // Parity that is computed today fits the stored shards.
    let stored = fs::read(&disks.shards(5)[0]).unwrap();
    flip(&disks.shards(5)[0], 0);
    disks.restore().await;
    assert!(fs::read(&disks.shards(5)[0]).unwrap() == stored);

    let later = r#"{"format":2}"#;
    let label = format!(
        "{later}\n{:08x}\n",
        millpond_proto::checksum::crc32c(later.as_bytes())
    );
    for path in &disks.paths {
        fs::write(path.join("millpond-ec.label"), &label).unwrap();
    }
    let error = disks.open(&[]).await.unwrap_err();
    assert!(error.to_string().contains("later release"), "{error}");
}
