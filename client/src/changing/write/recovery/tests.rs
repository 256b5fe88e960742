//! Clients that die while they write, and the recovery of their files by the next one.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millpond_s3_fixture::{S3Fixture, S3Op};
use millpond_ufs::Attributes;
use parking_lot::Mutex;
use prometheus_client::registry::Registry;

use crate::changing::write::tests::killed::die;
use crate::tests::{MIB, fresh_store, pattern, small, standalone, wait_for};
use crate::{ClientConfig, FileSystem, Unsent, Writer};

const PATIENCE: Duration = Duration::from_secs(20);

fn staging_in(dir: &Path) -> ClientConfig {
    ClientConfig {
        staging_dir: Some(dir.join("staging")),
        ..small()
    }
}

/// Starts the next client with the same staging directory, and lets it finish the files of the last one.
async fn next_client(uri: &str, dir: &Path) -> FileSystem {
    let fs = standalone(uri, staging_in(dir)).await;
    fs.changing().finish_writes(PATIENCE).await;
    fs
}

async fn create(fs: &FileSystem, path: &str, data: &[u8]) -> Writer {
    let writer = fs.create(path, Attributes::default(), false).await.unwrap();
    write(&writer, 0, data).await;
    writer
}

async fn write(writer: &Writer, at: u64, data: &[u8]) {
    for (number, piece) in data.chunks(MIB as usize).enumerate() {
        let at = at + number as u64 * MIB;
        let piece = Bytes::copy_from_slice(piece);
        writer.write(at, piece).await.unwrap();
    }
}

/// Returns the files in the staging directory, without the unsent ones.
fn staged(dir: &Path) -> Vec<std::path::PathBuf> {
    let files = std::fs::read_dir(dir.join("staging")).into_iter().flatten();
    let paths = files.map(|file| file.unwrap().path());
    paths.filter(|path| !path.ends_with("unsent")).collect()
}

/// Returns the only unsent file, with its bytes.
fn the_only(unsent: Vec<Unsent>) -> (Unsent, Vec<u8>) {
    assert_eq!(unsent.len(), 1, "{unsent:?}");
    let only = unsent.into_iter().next().unwrap();
    let bytes = std::fs::read(&only.kept).unwrap();
    (only, bytes)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_was_not_closed_is_kept_and_not_sent() {
    let (store, uri) = fresh_store();
    let dir = tempfile::tempdir().unwrap();
    let fs = standalone(&uri, staging_in(dir.path())).await;
    let bytes = pattern(1, 3 * MIB + 5);
    let open = create(&fs, "/open", &bytes).await;
    let removed = create(&fs, "/gone", &bytes).await;
    fs.unlink("/gone").await.unwrap();
    let closed = create(&fs, "/closed", &bytes).await;
    closed.flush().await.unwrap();
    die(fs, [open, removed, closed]).await;
    let fs = next_client(&uri, dir.path()).await;
    let (unsent, kept) = the_only(fs.changing().unsent());
    assert!(kept == bytes);
    assert_eq!((&*unsent.path, unsent.missing.len()), ("/open", 0));
    assert_eq!(store.keys(), ["closed"]);
    assert!(staged(dir.path()).is_empty());
    // The kept file counts as staged until it is removed.
    assert!(fs.services.changing.staging.unsent_bytes() >= 3 * MIB);
    std::fs::remove_file(&unsent.kept).unwrap();
    assert!(fs.changing().unsent().is_empty());
    fs.services.changing.staging.count_unsent();
    assert!(fs.services.changing.staging.unsent_bytes() < MIB);
    fs.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_of_a_long_file_are_kept_with_the_available_bytes_of_its_base_version() {
    for replaced in [false, true] {
        let (store, uri) = fresh_store();
        let old = pattern(1, 12 * MIB);
        store.put("f", old.clone());
        let dir = tempfile::tempdir().unwrap();
        let fs = standalone(&uri, staging_in(dir.path())).await;
        let writer = fs.open_for_writing("/f", false).await.unwrap();
        let new = pattern(2, 2 * MIB);
        write(&writer, 5 * MIB + 7, &new).await;
        die(fs, [writer]).await;
        if replaced {
            store.put("f", "another");
        }
        let fs = next_client(&uri, dir.path()).await;
        let (unsent, kept) = the_only(fs.changing().unsent());
        let (from, to) = (5 * MIB as usize + 7, 7 * MIB as usize + 7);
        assert_eq!(kept.len(), old.len());
        assert!(kept[from..to] == new);
        if replaced {
            let missing = [0..from as u64, to as u64..12 * MIB];
            assert_eq!(unsent.missing, missing);
            assert_eq!(store.get("f").unwrap(), "another");
        } else {
            assert!(unsent.missing.is_empty());
            assert!(kept[..from] == old[..from] && kept[to..] == old[to..]);
            assert!(store.get("f").unwrap() == old);
        }
        fs.shutdown().await;
    }
}

/// Drops a client whose process has ended, with its open files.
fn end_process(fs: FileSystem, writers: Vec<Writer>) {
    drop((fs, writers));
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_sends_closed_files_and_leaves_open_ones_in_the_staging_directory() {
    let (store, uri) = fresh_store();
    store.put("old", "the last good checkpoint");
    let dir = tempfile::tempdir().unwrap();
    let fs = standalone(&uri, staging_in(dir.path())).await;
    let (short, long) = (pattern(1, 1000), pattern(2, 20 * MIB + 5));
    let closed = create(&fs, "/closed", &short).await;
    let old = fs.open_for_writing("/old", true).await.unwrap();
    write(&old, 0, b"half").await;
    let synced = create(&fs, "/synced", b"synced").await;
    synced.flush().await.unwrap();
    write(&synced, 0, b"SYN").await;
    let mut open = vec![old, synced, create(&fs, "/short", &short).await];
    // Parts of this one are in flight.
    open.push(create(&fs, "/long", &long).await);
    open.push(create(&fs, "/empty", b"").await);
    drop(closed);
    fs.shutdown().await;
    end_process(fs, open);
    assert_eq!(store.keys(), ["closed", "old", "synced"]);
    assert_eq!(store.get("old").unwrap(), "the last good checkpoint");
    assert_eq!(store.get("synced").unwrap(), "synced");

    let fs = next_client(&uri, dir.path()).await;
    // A thread that reads a part of "/long" may keep the file in use a moment longer than its client.
    wait_for("the file in use", || fs.changing().unsent().len() >= 4).await;
    let mut kept = fs.changing().unsent();
    kept.sort_unstable_by(|a, b| a.path.cmp(&b.path));
    let kept: Vec<_> = kept
        .into_iter()
        .map(|it| (it.path, std::fs::read(it.kept).unwrap(), it.missing.len()))
        .collect();
    assert!(
        kept == [
            ("/long".to_owned(), long, 0),
            ("/old".to_owned(), b"half".to_vec(), 0),
            ("/short".to_owned(), short, 0),
            ("/synced".to_owned(), b"SYNced".to_vec(), 0),
        ],
        "{:?}",
        fs.changing().unsent()
    );
    assert_eq!(store.keys(), ["closed", "old", "synced"]);
    fs.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn files_of_a_client_that_ends_late_are_recovered_too() {
    let (_store, uri) = fresh_store();
    let dir = tempfile::tempdir().unwrap();
    let fs = standalone(&uri, staging_in(dir.path())).await;
    let open = create(&fs, "/open", b"half").await;
    fs.shutdown().await;
    let next = next_client(&uri, dir.path()).await;
    assert!(next.changing().unsent().is_empty());
    end_process(fs, vec![open]);
    wait_for("the file", || next.changing().unsent().len() == 1).await;
    next.shutdown().await;
}

async fn s3_client(s3: &S3Fixture, dir: &Path) -> FileSystem {
    let registry = Mutex::new(Registry::default());
    let config = staging_in(dir);
    FileSystem::standalone("s3://lake", s3.options(), config, &registry)
        .await
        .unwrap()
}

/// An event between the death of a client that was closing a file, and the start of the next one.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Meanwhile {
    Nothing,
    /// Another program replaces the file.
    Replaced,
    /// The last request of the dead client reaches the store.
    Arrived,
}

/// Kills a client while it closes a file of `len` bytes, and checks the work of the next one.
async fn check_death_during_close(len: u64, meanwhile: Meanwhile) {
    let s3 = S3Fixture::start().await;
    s3.create_bucket("lake");
    let dir = tempfile::tempdir().unwrap();
    let fs = s3_client(&s3, dir.path()).await;
    let bytes = pattern(3, len);
    let writer = create(&fs, "/f", &bytes).await;
    let gate = s3.faults().hold(Some(S3Op::Write));
    let closing = writer.flush();
    tokio::select! {
        closed = closing => panic!("the request was held: {closed:?}"),
        () = wait_for("the request", || gate.waiting() > 0) => {}
    }
    die(fs, [writer]).await;
    // The held request must not arrive after the other program has replaced the file.
    let held = (meanwhile == Meanwhile::Replaced).then_some(gate);
    match meanwhile {
        Meanwhile::Nothing => {}
        Meanwhile::Replaced => drop(s3.put("lake", "f", "another")),
        Meanwhile::Arrived => drop(s3.put("lake", "f", bytes.clone())),
    }
    let fs = s3_client(&s3, dir.path()).await;
    fs.changing().finish_writes(PATIENCE).await;
    let stored = s3.object("lake", "f").unwrap();
    let stored = stored.content.read(0, stored.content.len() as usize);
    if meanwhile == Meanwhile::Replaced {
        let (unsent, kept) = the_only(fs.changing().unsent());
        assert!(kept == bytes && stored == "another");
        assert!(unsent.why.contains("another version"), "{}", unsent.why);
    } else {
        assert!(
            fs.changing().unsent().is_empty(),
            "{:?}",
            fs.changing().unsent()
        );
        assert!(stored == bytes);
        let seen = fs.open("/f").await.unwrap().read(0, 100).await.unwrap();
        assert!(seen == bytes[..100]);
    }
    assert!(staged(dir.path()).is_empty());
    let uploads = s3.backend().uploads("lake", "", None).unwrap();
    assert!(uploads.is_empty(), "{uploads:?}");
    drop(held);
    fs.shutdown().await;
    s3.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_was_being_closed_is_sent_by_the_next_client() {
    check_death_during_close(3 * MIB, Meanwhile::Nothing).await;
    check_death_during_close(20 * MIB, Meanwhile::Nothing).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_was_being_closed_does_not_replace_a_newer_version() {
    check_death_during_close(3 * MIB, Meanwhile::Replaced).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_reached_the_store_is_not_sent_again() {
    check_death_during_close(3 * MIB, Meanwhile::Arrived).await;
    check_death_during_close(20 * MIB, Meanwhile::Arrived).await;
}

// Short files have no note at all.
#[tokio::test(flavor = "multi_thread")]
async fn notes_do_not_grow_while_new_files_are_written() {
    let (_store, uri) = fresh_store();
    let dir = tempfile::tempdir().unwrap();
    let fs = standalone(&uri, staging_in(dir.path())).await;
    let short = create(&fs, "/short", &pattern(1, MIB)).await;
    assert!(staged(dir.path()).is_empty());
    short.close().await.unwrap();
    assert!(staged(dir.path()).is_empty());

    let long = create(&fs, "/long", &pattern(1, 2 * MIB)).await;
    let note = || {
        let files = staged(dir.path());
        assert_eq!(files.len(), 2, "{files:?}");
        let note = files
            .iter()
            .find(|path| path.extension().unwrap() == "note");
        std::fs::metadata(note.unwrap()).unwrap().len()
    };
    let before = note();
    for number in 0..2000 {
        let data = Bytes::from(vec![7; 1000]);
        long.write(2 * MIB + number * 1000, data).await.unwrap();
    }
    assert_eq!(note(), before);
    long.close().await.unwrap();
    assert!(staged(dir.path()).is_empty());
    fs.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovered_file_gives_back_its_staging_space() {
    let (_store, uri) = fresh_store();
    let dir = tempfile::tempdir().unwrap();
    let fs = standalone(&uri, staging_in(dir.path())).await;
    let writer = create(&fs, "/f", &pattern(1, 2 * MIB)).await;
    writer.flush().await.unwrap();
    die(fs, [writer]).await;
    let fs = next_client(&uri, dir.path()).await;
    assert!(staged(dir.path()).is_empty() && fs.changing().unsent().is_empty());
    let all = fs.services.changing.staging.limit();
    let held = crate::changing::write::staging::StagedBytes::on_disk(&Arc::clone(
        &fs.services.changing.staging,
    ));
    assert!(held.set(all));
    drop(held);
    fs.shutdown().await;
}
