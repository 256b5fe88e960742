//! Backups of the database, and their way back.

use std::time::Duration;

use millpond_s3_fixture::PostgresFixture;
use millpond_ufs::RemoveMode;
use millpond_volume::{FormatOptions, RestoreOptions, StoreOptions, restore};

use super::support::{LONG, Rig, Server, assert_fails, context, new_database, pattern, wait_for};

over_both_databases!(
    a_backup_keeps_its_blocks_and_the_old_database_deletes_none_after_a_restore,
    the_worker_makes_backups_and_keeps_three,
    a_single_backup_keeps_garbage_only_for_a_day,
);

async fn a_backup_keeps_its_blocks_and_the_old_database_deletes_none_after_a_restore(
    server: Server,
) {
    let none = StoreOptions::new();
    let mut rig = Rig::with(server, &none, Duration::ZERO).await;
    // The new database is of the other kind.
    let database = new_database(
        PostgresFixture::shared().filter(|_| server.is_none()),
        &rig.dir,
    );
    let uri = rig.volume.uri().to_owned();
    let restore = |database, force| {
        restore(
            &uri,
            &none,
            RestoreOptions {
                database,
                force,
                from: None,
            },
            context(),
        )
    };
    assert_fails(restore(Some(database.clone()), true).await, "no backup");
    let long = rig.put("long", pattern(1, LONG)).await;
    rig.put("short", "packed".into()).await;
    rig.volume.compact().await.unwrap();
    rig.patch("short", None, 6, ", inline".into()).await;
    rig.put("early", pattern(2, 10 * LONG)).await;
    rig.ufs.remove("early", RemoveMode::Any).await.unwrap();
    rig.volume.back_up().await.unwrap();
    rig.volume.collect_garbage().await.unwrap();
    assert!(rig.stored_bytes() < 2 * LONG);
    let backup = format!("backups/{}", rig.volume.back_up().await.unwrap().name);

    rig.ufs.remove("long", RemoveMode::Any).await.unwrap();
    wait_for("the worker", async || rig.read(&long).await.is_err()).await;
    // Once the worker has deleted this older garbage, it has passed over that of the file.
    let stored = rig.volume.status().await.unwrap().stored_bytes;
    rig.sql(&format!(
        "UPDATE garbage SET since = (SELECT backed_up FROM volume) WHERE size = {LONG};
         INSERT INTO garbage VALUES ({}, {LONG}, 0)",
        if server.is_some() {
            "'0123456789abcdef'"
        } else {
            "zeroblob(16)"
        }
    ));
    wait_for("its next round", async || {
        rig.volume.status().await.unwrap().stored_bytes < stored + LONG / 2
    })
    .await;

    assert_fails(restore(Some(database.clone()), false).await, "still uses");
    assert_fails(restore(None, true).await, "exists already");
    let whole = rig.store.get(&backup).unwrap();
    rig.store.put(&backup, whole.slice(..whole.len() - 1));
    assert_fails(restore(Some(database.clone()), true).await, "is damaged");
    rig.store.put(&backup, whole);
    let (restored, _) = restore(Some(database), true).await.unwrap();

    assert_fails(rig.volume.collect_garbage().await, "no block is deleted");
    (rig.volume, rig.ufs) = (restored, rig.other().await);
    rig.put("new", "x".into()).await;
    rig.volume.collect_garbage().await.unwrap();
    assert!(rig.content("long").await == pattern(1, LONG));
    assert_eq!(rig.content("short").await, "packed, inline");
    assert_eq!(
        rig.volume.check(Default::default()).await.unwrap().problems,
        []
    );
}

async fn the_worker_makes_backups_and_keeps_three(server: Server) {
    let second = Duration::from_secs(1);
    let settings = FormatOptions {
        lease: second,
        backup_interval: second,
        ..Default::default()
    };
    let rig = Rig::format(server, &StoreOptions::new(), settings).await;
    wait_for("a backup", async || {
        rig.volume
            .status()
            .await
            .unwrap()
            .backup_age_seconds
            .is_some()
    })
    .await;
    rig.ufs.inodes().unwrap().close().await;
    for _ in 0..4 {
        rig.volume.back_up().await.unwrap();
    }
    assert_eq!(
        rig.store
            .keys()
            .iter()
            .filter(|key| key.starts_with("backups/"))
            .count(),
        3
    );
}

async fn a_single_backup_keeps_garbage_only_for_a_day(server: Server) {
    let settings = FormatOptions {
        lease: Duration::from_secs(1),
        retention: Duration::ZERO,
        backup_interval: Duration::ZERO,
        ..Default::default()
    };
    let rig = Rig::format(server, &StoreOptions::new(), settings).await;
    let backups = || {
        rig.store
            .keys()
            .into_iter()
            .filter(|key| key.starts_with("backups/"))
    };
    rig.put("early", pattern(1, LONG)).await;
    rig.ufs.remove("early", RemoveMode::Any).await.unwrap();
    wait_for("the deletion", async || rig.blocks().is_empty()).await;
    assert_eq!(backups().count(), 0);

    let late = rig.put("late", pattern(2, LONG)).await;
    rig.volume.back_up().await.unwrap();
    rig.ufs.remove("late", RemoveMode::Any).await.unwrap();
    wait_for("the worker", async || rig.read(&late).await.is_err()).await;
    assert_eq!((backups().count(), rig.blocks().len()), (1, 1));
    rig.sql("UPDATE volume SET backed_up = 1; UPDATE garbage SET since = 2");
    wait_for("the deletion", async || rig.blocks().is_empty()).await;
    assert_eq!(backups().count(), 2);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn the_worker_backs_up_more_than_a_million_inodes() {
    let Some(server) = PostgresFixture::shared() else {
        return;
    };
    let none = StoreOptions::new();
    let rig = Rig::new(Some(server)).await;
    rig.sql(
        "INSERT INTO inodes SELECT n, 'f', 0, 420, 0, 0, 1, 0, 0, 0, 0, 1, n, 0, 0, 1, n, 0
            FROM generate_series(2, 1100001) AS n;
         INSERT INTO entries SELECT 1, number, number FROM inodes WHERE number > 1;
         UPDATE volume SET last_inode = 1100001, created = 0",
    );
    wait_for("a backup", async || {
        rig.store
            .keys()
            .iter()
            .any(|key| key.starts_with("backups/"))
    })
    .await;
    let settings = RestoreOptions {
        database: Some(new_database(None, &rig.dir)),
        force: true,
        from: None,
    };
    let (restored, _) = restore(rig.volume.uri(), &none, settings, context())
        .await
        .unwrap();
    assert_eq!(restored.status().await.unwrap().files, 1_100_000);
}
