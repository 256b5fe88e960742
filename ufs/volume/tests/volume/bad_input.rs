//! Wrong places, formats and keys, and damage to blocks and rows.

use std::time::Duration;

use millpond_ufs::Attributes;
use millpond_ufs::RemoveMode;
use millpond_ufs::keyset::Keyset;
use millpond_ufs::memory::MemoryStore;
use millpond_volume::{DatabaseAddress, FormatOptions, StoreOptions};

use super::support::{LONG, Rig, Server, assert_fails, context, open, pattern};

over_both_databases!(
    a_prefix_or_database_in_use_is_not_formatted,
    newer_formats_and_other_databases_are_refused_and_delete_nothing,
    encoded_blocks_need_the_keyset_and_no_other_option,
    a_bad_block_fails_reads_until_a_copy_is_put_back,
    a_repair_brings_back_lost_trees_and_corrects_link_counts,
);

async fn a_prefix_or_database_in_use_is_not_formatted(server: Server) {
    let (rig, none) = (Rig::new(server).await, StoreOptions::new());
    let file = rig.put("'); DROP TABLE entries; --", "kept".into()).await;
    let other = MemoryStore::named("in-use");
    other.put("full/object", "x");
    for (uri, database, cause) in [
        (rig.volume.uri(), "new", "holds a volume already"),
        ("memory:///in-use/full", "new", "not empty"),
        ("memory:///in-use/empty", &rig.database, "exists already"),
    ] {
        let settings = FormatOptions {
            database: Some(
                database
                    .parse::<DatabaseAddress>()
                    .unwrap()
                    .relative_to(rig.dir.path()),
            ),
            ..FormatOptions::default()
        };
        assert_fails(
            millpond_volume::format(uri, &none, settings, context()).await,
            cause,
        );
    }
    assert_fails(
        open("volume+memory:///in-use/empty", &none).await,
        "millpond format",
    );
    assert_eq!(other.keys(), ["full/object"]);
    assert!(!rig.dir.path().join("new").exists());
    assert_eq!(rig.read(&file).await.unwrap(), "kept");
}

async fn newer_formats_and_other_databases_are_refused_and_delete_nothing(server: Server) {
    let (rig, none) = (Rig::new(server).await, StoreOptions::new());
    rig.put("f", pattern(1, LONG)).await;
    rig.ufs.remove("f", RemoveMode::Any).await.unwrap();
    let text = String::from_utf8(rig.store.get("volume.json").unwrap().into()).unwrap();
    for (changed, cause) in [
        (r#"{"format": 2}"#.to_owned(), "upgrade Millpond"),
        ("[".to_owned(), "volume.json is damaged"),
        (text.replace(&rig.database, "/gone"), "must be on this host"),
        (text.replace(r#""id": ""#, r#""id": "0"#), "another volume"),
    ] {
        rig.store.put("volume.json", changed);
        assert_fails(open(rig.volume.uri(), &none).await, cause);
    }
    assert_fails(rig.volume.collect_garbage().await, "no block is deleted");
    assert_eq!(rig.blocks().len(), 1);
    rig.store.put("volume.json", text);
    rig.sql("UPDATE volume SET format = 2");
    assert_fails(open(rig.volume.uri(), &none).await, "upgrade Millpond");
}

async fn encoded_blocks_need_the_keyset_and_no_other_option(server: Server) {
    let dir = tempfile::tempdir().unwrap();
    let [right, wrong] = ["right", "wrong"].map(|name| {
        let path = dir.path().join(name);
        Keyset::generate().create(&path).unwrap();
        StoreOptions::from([("encryption".to_owned(), path.display().to_string())])
    });
    let mut options = right.clone();
    options.insert("compression".into(), "zstd".into());
    let mut rig = Rig::with(server, &options, Duration::ZERO).await;
    let text = "secret".repeat(100_000);
    let file = rig.put("f", text.clone().into()).await;
    let block = rig.store.get(&rig.blocks()[0]).unwrap();
    assert!(block.len() < 10_000 && !block.windows(6).any(|it| it == b"secret"));

    let uri = rig.volume.uri();
    assert_fails(open(uri, &StoreOptions::new()).await, "it is encrypted");
    assert_fails(open(uri, &wrong).await, "not the keyset");
    options.insert("compression".into(), "none".into());
    assert_fails(open(uri, &options).await, "formatted with compression=zstd");
    rig.ufs = open(uri, &right).await.unwrap();
    assert!(rig.read(&file).await.unwrap() == text);
    assert_eq!(rig.check(false).await, "");
    rig.store
        .put(&rig.blocks()[0], pattern(1, block.len() as u64));
    assert!(rig.check(false).await.ends_with("damaged"));
    rig.put("short", "secret".into()).await;
    assert_eq!(rig.volume.status().await.unwrap().inline_bytes, 0);
}

async fn a_bad_block_fails_reads_until_a_copy_is_put_back(server: Server) {
    let rig = Rig::new(server).await;
    let data = pattern(1, 200_000);
    let file = rig.put("f", data.clone()).await;
    let key = rig.blocks().remove(0);
    let mut flipped = data.to_vec();
    flipped[199_999] ^= 1;
    for (object, state) in [
        (Some(flipped), "damaged"),
        (Some(vec![1]), "damaged"),
        (None, "missing"),
    ] {
        rig.store.delete(&key);
        if let Some(object) = object {
            rig.store.put(&key, object);
        }
        assert_fails(rig.read(&file).await, &format!("{key} is {state}"));
        let finding = format!("/f: bytes 0..200000 need the block {key}, which is {state}");
        assert_eq!(rig.check(true).await, finding);
    }
    rig.store.put(&key, data.clone());
    assert!(rig.read(&file).await.unwrap() == data);

    let unknown = format!("blocks/00/{:032}.0", 7);
    rig.store.put(&unknown, "x");
    rig.volume.collect_garbage().await.unwrap();
    assert_eq!(rig.check(true).await, unknown);
}

async fn a_repair_brings_back_lost_trees_and_corrects_link_counts(server: Server) {
    let rig = Rig::new(server).await;
    for dir in ["lost", "loop", "loop/inner"] {
        rig.ufs
            .create_dir(dir, &Attributes::default())
            .await
            .unwrap();
    }
    rig.put("lost/f", "found".into()).await;
    let uncounted = rig.put("uncounted", "kept".into()).await;
    rig.sql(
        "DELETE FROM entries WHERE name = 'lost';
         UPDATE entries SET parent = 4 WHERE name = 'loop';
         UPDATE inodes SET links = 0 WHERE number = 6;
         INSERT INTO entries VALUES (1, 'dangling', 99)",
    );
    rig.volume.collect_garbage().await.unwrap();
    let found = rig.check(false).await;
    for fault in [
        "dangling",
        "inode 2: it was not",
        "inode 3: it was not",
        "was 0, not 1",
    ] {
        assert!(found.contains(fault), "{found}");
    }
    rig.check(true).await;
    assert_eq!(rig.check(false).await, "");
    let file = rig.ufs.stat("lost+found/2/f").await.unwrap();
    assert_eq!(rig.read(&file).await.unwrap(), "found");
    assert_eq!(rig.read(&uncounted).await.unwrap(), "kept");

    rig.sql("UPDATE extents SET skip = 1 WHERE inode = 6");
    assert!(
        rig.check(false)
            .await
            .starts_with("/uncounted: the extent 0..4")
    );
    assert_fails(rig.read(&uncounted).await, "shorter than its extents");
}
