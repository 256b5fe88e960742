//! A database belongs to one store: copies, moves, and processes that outlive a restore.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use millpond_s3_fixture::{PostgresFixture, S3Fixture};
use millpond_ufs::{Attributes, Condition, Ufs, UfsError, read_to_bytes};
use millpond_volume::{
    AdoptOptions, DatabaseAddress, FormatOptions, RestoreOptions, StoreOptions, Volume,
};
use tempfile::TempDir;

use super::support::{
    LONG, Rig, Server, assert_fails, context, identity, new_database, open, pattern, wait_for,
};

over_both_databases!(
    a_copy_is_refused_until_it_is_restored_and_the_original_goes_on,
    a_mounted_original_that_looks_like_a_copy_is_not_restored,
    a_copy_is_no_alias,
    an_older_copy_of_the_database_is_refused_until_it_is_adopted,
    a_directory_keeps_its_volume_under_other_names,
    a_moved_store_is_adopted_once_it_is_whole_and_unused,
    a_process_that_outlives_a_restore_in_place_writes_nothing,
    a_process_whose_database_a_restore_did_not_reach_stops,
    a_database_of_release_0_4_learns_its_store,
);

const NONE: &StoreOptions = &StoreOptions::new();

/// Formats the directory `s` in a new one, with its database outside.
async fn format_directory(server: Server) -> (TempDir, Arc<Volume>) {
    let dir = TempDir::new().unwrap();
    let settings = FormatOptions {
        database: Some(new_database(server, &dir)),
        ..FormatOptions::default()
    };
    let uri = uri_of(&dir, "s");
    let volume = millpond_volume::format(&uri, NONE, settings, context()).await;
    (dir, volume.unwrap())
}

fn uri_of(dir: &TempDir, name: &str) -> String {
    format!("volume+file://{}/{name}", dir.path().display())
}

fn copy(dir: &TempDir, flag: &str, to: &str) {
    let mut copy = Command::new("cp");
    let status = copy.args([flag, "s", to]).current_dir(dir).status();
    assert!(status.unwrap().success());
}

async fn put(ufs: &dyn Ufs, path: &str) -> Result<u64, UfsError> {
    let (data, none) = (pattern(1, LONG), Attributes::default());
    let file = ufs.put(path, data, &none, &Condition::Any).await?;
    Ok(identity(&file).0)
}

/// Opens the volume at `uri` for the time of a write.
async fn put_at(uri: &str, path: &str) {
    let ufs = open(uri, NONE).await.unwrap();
    put(&*ufs, path).await.unwrap();
    ufs.inodes().unwrap().close().await;
}

async fn assert_whole(uri: &str, path: &str) {
    let ufs = open(uri, NONE).await.unwrap();
    let version = ufs.stat(path).await.unwrap().version.unwrap();
    assert!(read_to_bytes(&*ufs, path, &version, 0..LONG).await.unwrap() == pattern(1, LONG));
    ufs.inodes().unwrap().close().await;
}

async fn restore(
    uri: &str,
    options: &StoreOptions,
    database: Option<DatabaseAddress>,
    force: bool,
) -> Result<(), UfsError> {
    let settings = RestoreOptions {
        database,
        force,
        from: None,
    };
    let restored = millpond_volume::restore(uri, options, settings, context());
    restored.await.map(drop)
}

async fn adopt(uri: &str, alias: bool, force: bool) -> Result<(), UfsError> {
    let mut settings = AdoptOptions::default();
    (settings.alias, settings.force) = (alias, force);
    let adopted = millpond_volume::adopt(uri, NONE, settings, context());
    adopted.await.map(drop)
}

async fn a_copy_is_refused_until_it_is_restored_and_the_original_goes_on(server: Server) {
    let (dir, volume) = format_directory(server).await;
    let original = open(volume.uri(), NONE).await.unwrap();
    put(&*original, "before").await.unwrap();
    volume.back_up().await.unwrap();
    for (flag, name) in [("-a", "copy"), ("-al", "linked")] {
        copy(&dir, flag, name);
        let uri = uri_of(&dir, name);
        assert_fails(open(&uri, NONE).await, "volume restore");
        assert_fails(Volume::open(&uri, NONE, context()).await, "is a copy");
    }

    let uri = uri_of(&dir, "copy");
    assert_fails(restore(&uri, NONE, None, false).await, "exists already");
    let database = Some(new_database(server, &dir));
    restore(&uri, NONE, database, false).await.unwrap();
    put(&*original, "after").await.unwrap();
    assert_whole(&uri, "before").await;
    assert_whole(volume.uri(), "after").await;
    assert_fails(
        open(&uri, NONE).await.unwrap().stat("after").await,
        "no such",
    );
}

async fn a_mounted_original_that_looks_like_a_copy_is_not_restored(server: Server) {
    let (dir, volume) = format_directory(server).await;
    let original = open(volume.uri(), NONE).await.unwrap();
    volume.back_up().await.unwrap();
    let last = volume.back_up().await.unwrap().name;
    let (store, database) = (dir.path().join("s"), Some(new_database(server, &dir)));
    let restore_at = async |name| restore(&uri_of(&dir, name), NONE, database.clone(), false).await;

    fs::remove_file(store.join("backups").join(last)).unwrap();
    std::os::unix::fs::symlink("s", dir.path().join("link")).unwrap();
    assert_fails(restore_at("link").await, "still uses");
    fs::copy(store.join("store-mark"), store.join("new")).unwrap();
    fs::rename(store.join("new"), store.join("store-mark")).unwrap();
    for name in ["s", "link"] {
        assert_fails(restore_at(name).await, "still uses");
    }
    put(&*original, "f").await.unwrap();
    original.inodes().unwrap().close().await;
    adopt(volume.uri(), false, true).await.unwrap();
    assert_whole(volume.uri(), "f").await;
}

async fn a_copy_is_no_alias(server: Server) {
    let (dir, volume) = format_directory(server).await;
    put_at(volume.uri(), "f").await;
    copy(&dir, "-a", "copy");
    let entries = || fs::read_dir(dir.path().join("copy")).unwrap().count();
    let (uri, before) = (uri_of(&dir, "copy"), entries());
    for force in [false, true] {
        assert_fails(adopt(&uri, true, force).await, "no alias");
    }
    assert_eq!(entries(), before);
    // As on a host that lacks the first mount point.
    fs::rename(dir.path().join("s"), dir.path().join("elsewhere")).unwrap();
    assert_fails(adopt(&uri, true, false).await, "cannot be compared");
    adopt(&uri, true, true).await.unwrap();
    assert_whole(&uri, "f").await;
}

async fn an_older_copy_of_the_database_is_refused_until_it_is_adopted(server: Server) {
    let (dir, volume) = format_directory(server).await;
    let (uri, database) = (uri_of(&dir, "s"), volume.status().await.unwrap().database);
    put_at(&uri, "f").await;
    drop(volume);
    let older = match server {
        Some(server) => {
            let name = database.rsplit('/').next().unwrap();
            let clone = format!("CREATE DATABASE {name}_older TEMPLATE {name} OWNER pond");
            wait_for("its clone", async || server.sql("postgres", &clone).is_ok()).await;
            format!("{database}_older")
        }
        None => {
            let (older, file) = (
                format!("{database}-older"),
                rusqlite::Connection::open(&database),
            );
            file.unwrap().execute("VACUUM INTO ?1", [&older]).unwrap();
            let file = rusqlite::Connection::open(&older).unwrap();
            file.execute_batch("PRAGMA journal_mode = WAL").unwrap();
            older
        }
    };
    let older: StoreOptions = [("database".to_owned(), older)].into();
    let early = Volume::open(&uri, &older, context()).await.unwrap();

    put_at(&uri, "g").await;
    assert_fails(open(&uri, &older).await, "older copy");
    assert_fails(early.back_up().await, "older copy");
    let new = Some(new_database(server, &dir));
    assert_fails(restore(&uri, &older, new, false).await, "older copy");
    assert_whole(&uri, "g").await;

    let mut settings = AdoptOptions::default();
    let adopt = |settings| millpond_volume::adopt(&uri, &older, settings, context());
    assert_fails(adopt(settings).await, "older copy");
    settings.force = true;
    adopt(settings).await.unwrap();
    open(&uri, &older).await.unwrap().stat("f").await.unwrap();
    assert_fails(open(&uri, NONE).await, "older copy");
}

async fn a_directory_keeps_its_volume_under_other_names(server: Server) {
    let (dir, volume) = format_directory(server).await;
    put_at(volume.uri(), "f").await;
    volume.back_up().await.unwrap();
    std::os::unix::fs::symlink("s", dir.path().join("link")).unwrap();
    assert_whole(&uri_of(&dir, "link/"), "f").await;
    fs::rename(dir.path().join("s"), dir.path().join("renamed")).unwrap();
    assert_whole(&uri_of(&dir, "renamed"), "f").await;
    // A snapshot has the same inodes, and lacks the later backups.
    fs::remove_dir_all(dir.path().join("renamed/backups")).unwrap();
    assert_fails(open(&uri_of(&dir, "renamed"), NONE).await, "is a copy");
    adopt(&uri_of(&dir, "renamed"), true, false).await.unwrap();
    assert_whole(&uri_of(&dir, "renamed"), "f").await;
}

async fn a_moved_store_is_adopted_once_it_is_whole_and_unused(server: Server) {
    let (dir, volume) = format_directory(server).await;
    copy(&dir, "-a", "early");
    put_at(volume.uri(), "f").await;
    assert_fails(adopt(&uri_of(&dir, "early"), false, false).await, "missing");

    let (left, uri) = (open(volume.uri(), NONE).await.unwrap(), uri_of(&dir, "new"));
    copy(&dir, "-a", "new");
    assert_fails(open(&uri, NONE).await, "volume adopt");
    assert_fails(adopt(&uri, false, false).await, "still uses");
    adopt(&uri, false, true).await.unwrap();
    assert_fails(put(&*left, "late").await, "restored or moved");
    assert_fails(open(volume.uri(), NONE).await, "is a copy");
    assert_whole(&uri, "f").await;
}

async fn a_process_that_outlives_a_restore_in_place_writes_nothing(server: Server) {
    let rig = Rig::format(server, NONE, FormatOptions::default()).await;
    let uri = rig.volume.uri();
    rig.volume.back_up().await.unwrap();
    let lost = put(&*rig.ufs, "lost").await.unwrap();
    match server {
        Some(server) => {
            let name = rig.database.rsplit('/').next().unwrap();
            let drop = format!("DROP DATABASE {name} WITH (FORCE)");
            server.sql("postgres", &drop).unwrap();
            let create = format!("CREATE DATABASE {name} OWNER pond");
            server.sql("postgres", &create).unwrap();
        }
        None => {
            fs::remove_file(&rig.database).unwrap();
            assert_fails(restore(uri, NONE, None, false).await, "a process uses it");
        }
    }
    restore(uri, NONE, None, server.is_none()).await.unwrap();
    let new = rig.other().await;
    assert!(put(&*new, "new").await.unwrap() > lost);
    let refused = put(&*rig.ufs, "new").await;
    assert_fails(refused, "restored or moved");
    assert_whole(uri, "new").await;
}

async fn a_process_whose_database_a_restore_did_not_reach_stops(server: Server) {
    let rig = Rig::new(server).await;
    rig.volume.back_up().await.unwrap();
    let (uri, database) = (rig.volume.uri(), Some(new_database(server, &rig.dir)));
    let wrong = match server {
        Some(_) => ("database_password", "forgotten".to_owned()),
        None => ("database", format!("{}/gone/db", rig.dir.path().display())),
    };
    let wrong = [(wrong.0.to_owned(), wrong.1)].into();
    let refused = restore(uri, &wrong, database.clone(), false).await;
    assert_fails(refused, "nothing was restored");
    // An empty database in its place does not hide it either.
    let empty = new_database(server, &rig.dir).to_string();
    let empty = [("database".to_owned(), empty)].into();
    assert_fails(restore(uri, &empty, None, false).await, "still uses");
    put(&*rig.ufs, "f").await.unwrap();

    let file = Some(new_database(None, &rig.dir));
    restore(uri, &wrong, file, true).await.unwrap();
    wait_for("its check", async || rig.ufs.stat("f").await.is_err()).await;
    assert_fails(put(&*rig.ufs, "g").await, "restored or moved");
}

async fn a_database_of_release_0_4_learns_its_store(server: Server) {
    let (dir, volume) = format_directory(server).await;
    put_at(volume.uri(), "f").await;
    let (uri, database) = (uri_of(&dir, "s"), volume.status().await.unwrap().database);
    drop(volume);
    for object in ["s/store-mark", "s/database-step"] {
        fs::remove_file(dir.path().join(object)).unwrap();
    }
    let undo =
        "DROP TABLE stores; DROP TABLE history; DROP TABLE silent_sessions; DROP TABLE locks;";
    let role = format!("r{}", rand::random::<u64>());
    match server {
        Some(server) => {
            let grant = format!("CREATE ROLE {role}; GRANT UPDATE ON volume TO {role}");
            let sql = format!("{undo} DROP FUNCTION check_binding; {grant}");
            server.sql(&database, &sql).unwrap();
        }
        None => {
            let connection = rusqlite::Connection::open(&database).unwrap();
            connection.execute_batch(undo).unwrap();
        }
    }
    tokio::join!(assert_whole(&uri, "f"), assert_whole(&uri, "f"));
    copy(&dir, "-a", "copy");
    assert_fails(open(&uri_of(&dir, "copy"), NONE).await, "is a copy");
    if let Some(server) = server {
        let sql = format!("SELECT has_table_privilege('{role}', 'stores', 'UPDATE')");
        assert_eq!(server.sql(&database, &sql).unwrap(), "t");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_that_has_its_database_is_copied_with_it() {
    let dir = TempDir::new().unwrap();
    let [original, copied] = ["s", "copy"].map(|name| uri_of(&dir, name));
    let volume = millpond_volume::format(&original, NONE, Default::default(), context()).await;
    drop(volume.unwrap());
    put_at(&original, "f").await;
    copy(&dir, "-a", "copy");
    put_at(&copied, "g").await;
    assert_whole(&copied, "f").await;
    assert_fails(
        open(&original, NONE).await.unwrap().stat("g").await,
        "no such",
    );

    let database = format!("{}/s/volume.db", dir.path().display());
    let options = [("database".to_owned(), database)].into();
    assert_fails(open(&copied, &options).await, "is a copy");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bucket_is_known_through_another_endpoint_and_its_mirror_is_not() {
    let (dir, s3, mirror) = (
        TempDir::new().unwrap(),
        S3Fixture::start().await,
        S3Fixture::start().await,
    );
    s3.create_bucket("data");
    mirror.create_bucket("data");
    let settings = FormatOptions {
        database: Some(new_database(None, &dir)),
        ..FormatOptions::default()
    };
    let mut options = s3.options();
    let volume = millpond_volume::format("s3://data/vol", &options, settings, context()).await;
    drop(volume.unwrap());

    let store = async |options| millpond_ufs::open("s3://data/vol", &options, context()).await;
    let (from, to) = (
        store(s3.options()).await.unwrap(),
        store(mirror.options()).await.unwrap(),
    );
    for key in ["volume.json", "store-mark"] {
        let found = from.stat(key).await.unwrap();
        let bytes = read_to_bytes(&*from, key, &found.version.unwrap(), 0..found.size).await;
        let none = Attributes::default();
        to.put(key, bytes.unwrap(), &none, &Condition::Any)
            .await
            .unwrap();
    }
    assert_fails(
        open("volume+s3://data/vol", &mirror.options()).await,
        "is a copy",
    );

    let relay = millpond_s3_fixture::Relay::start(s3.addr()).await.unwrap();
    options.insert("endpoint".into(), format!("http://{}", relay.addr));
    open("volume+s3a://data/vol/", &options).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sqlite_file_serves_one_host_at_a_time() {
    let (_dir, volume) = format_directory(None).await;
    let (uri, database) = (
        volume.uri().to_owned(),
        volume.status().await.unwrap().database,
    );
    drop(volume);
    let path = format!("{database}-host");
    let claim = |until: i64| fs::write(&path, format!("{until:020} kernel/1 gpu2")).unwrap();

    // The other host has a lock, or its file server passes none on.
    claim(0);
    let lock = File::open(&path).unwrap();
    lock.lock_shared().unwrap();
    assert_fails(open(&uri, NONE).await, "in use on gpu2");
    lock.unlock().unwrap();
    claim(i64::MAX);
    assert_fails(open(&uri, NONE).await, "in use on gpu2");
    assert!(!Path::new(&format!("{database}-shm")).exists());

    claim(1);
    let both = [
        open(&uri, NONE).await.unwrap(),
        open(&uri, NONE).await.unwrap(),
    ];
    put(&*both[0], "f").await.unwrap();
    both[1].stat("f").await.unwrap();
    // As if this host had been frozen for longer than its lease.
    wait_for("a heartbeat", async || {
        claim(i64::MAX);
        both[0].stat("f").await.is_err()
    })
    .await;
    assert_fails(put(&*both[0], "g").await, "taken over");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_has_lost_confirmed_changes_is_refused() {
    let Some(server) = PostgresFixture::shared() else {
        return;
    };
    let settings = FormatOptions {
        lease: Duration::from_secs(3600),
        ..FormatOptions::default()
    };
    let rig = Rig::format(Some(server), NONE, settings).await;
    let disconnect = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
                      WHERE datname = current_database() AND usename = 'pond'";
    let is_connected = || !server.sql(&rig.database, disconnect).unwrap().is_empty();
    put(&*rig.ufs, "f").await.unwrap();
    wait_for("its end", async || !is_connected()).await;
    put(&*rig.ufs, "g").await.unwrap();
    rig.sql("UPDATE connections SET last_commit = last_commit - 1");
    wait_for("its end", async || !is_connected()).await;
    assert_fails(put(&*rig.ufs, "h").await, "was set back");
    rig.other().await.stat("f").await.unwrap();
}
