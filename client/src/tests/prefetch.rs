//! Files that are fetched before they are opened: hint lists, the next files of a directory, traces.

use std::sync::atomic::Ordering;

use futures::TryStreamExt as _;

use super::*;
use crate::HintList;
use crate::reading::prefetch::NONE;

/// Creates `count` files `d/0000`, … of 10 KiB each, and returns their paths.
fn files(store: &MemoryStore, count: u64) -> Vec<String> {
    let names: Vec<_> = (0..count).map(|n| format!("/d/{n:04}")).collect();
    for (n, name) in names.iter().enumerate() {
        store.put(&name[1..], pattern(n as u64, 10 * KIB));
    }
    names
}

async fn read_whole(fs: &FileSystem, path: &str) -> Vec<u8> {
    let file = fs.open(path).await.unwrap();
    let len = file.attr().size as u32;
    file.read(0, len).await.unwrap().to_vec()
}

async fn is_in_memory(fs: &FileSystem, path: &str) -> bool {
    let (file, _) = fs.services.reading.open_file(path).await.unwrap();
    let piece = fs.services.data.layout.piece_at(file.id, file.size, 0);
    fs.services.data.memory.holds_any(&piece.id)
}

#[tokio::test]
async fn files_of_a_hint_list_are_in_memory_before_they_are_opened() {
    let (store, uri) = fresh_store();
    let names = files(&store, 20);
    let fs = standalone(&uri, small()).await;
    let order: Vec<_> = names.iter().rev().map(String::as_str).collect();
    fs.reading()
        .start_list(HintList::parse_mounted(&order.join("\n"), "/", ""));
    wait_for("the list", || fs.stats().prefetch.files == 20).await;
    for (n, name) in names.iter().enumerate() {
        assert!(is_in_memory(&fs, name).await, "{name}");
        assert!(read_whole(&fs, name).await == pattern(n as u64, 10 * KIB));
    }
    let progress = fs.stats().prefetch;
    assert_eq!((progress.entries, progress.read), (20, 20));
    assert_eq!((progress.errors, progress.bytes_ahead), (0, 0));
    fs.shutdown().await;
}

#[tokio::test]
async fn a_long_list_stays_within_its_window_and_follows_its_reader() {
    let (store, uri) = fresh_store();
    let names = files(&store, 400);
    // The window is a quarter of the memory tier.
    let fs = standalone(&uri, small()).await;
    fs.reading()
        .start_list(HintList::parse_mounted(&names.join("\n"), "/", ""));
    let room = fs.services.data.memory.capacity() / 4;
    let full = room / (10 * KIB);
    wait_for("the window", || fs.stats().prefetch.files == full).await;
    for name in &names {
        read_whole(&fs, name).await;
        let progress = fs.stats().prefetch;
        assert!(progress.bytes_ahead <= room, "{progress:?}");
    }
    wait_for("the end", || !fs.stats().prefetch.running).await;
    assert_eq!(fs.stats().prefetch.read, 400);
    fs.shutdown().await;
}

#[tokio::test]
async fn entries_that_cannot_be_fetched_are_counted_and_skipped() {
    let (store, uri) = fresh_store();
    let names = files(&store, 3);
    let fs = standalone(&uri, small()).await;
    let list = format!("{}\n/d/gone\n/d\n{}\n", names[0], names[2]);
    fs.reading()
        .start_list(HintList::parse_mounted(&list, "/", ""));
    wait_for("the list", || !fs.stats().prefetch.running).await;
    let progress = fs.stats().prefetch;
    assert_eq!((progress.files, progress.errors), (2, 2));
    fs.shutdown().await;
}

#[tokio::test]
async fn a_new_hint_list_replaces_the_last_one_and_an_empty_one_ends_it() {
    let (store, uri) = fresh_store();
    let names = files(&store, 2);
    let fs = standalone(&uri, small()).await;
    fs.reading()
        .start_list(HintList::parse_mounted(&"/d/gone\n".repeat(2000), "/", ""));
    fs.reading()
        .start_list(HintList::parse_mounted(&names[1], "/", ""));
    wait_for("the second list", || fs.stats().prefetch.files == 1).await;
    assert_eq!(fs.stats().prefetch.entries, 1);
    fs.reading().start_list(HintList::default());
    let progress = fs.stats().prefetch;
    assert_eq!(
        (progress.entries, progress.running, progress.lists),
        (0, false, 2)
    );
    let watch = &fs.services.reading.prefetch.watch;
    assert_eq!(watch.load(Ordering::Relaxed), NONE);
    fs.shutdown().await;
}

#[tokio::test]
async fn parts_of_files_are_fetched_ahead_of_their_reader() {
    let (store, uri) = fresh_store();
    store.put("big", pattern(1, 20 * MIB));
    let fs = standalone(&uri, small()).await;
    let parts: Vec<_> = (0..20).map(|n| (n * 7 % 20) * MIB).collect();
    let list: String = parts
        .iter()
        .map(|at| format!("big\t{at}\t{}\n", 64 * KIB))
        .collect();
    fs.reading()
        .start_list(HintList::parse_mounted(&list, "/", ""));
    let file = fs.open("/big").await.unwrap();
    for (n, at) in parts.iter().enumerate() {
        let piece = fs
            .services
            .data
            .layout
            .piece_at(file.file_id(), 20 * MIB, *at);
        let there = || {
            fs.services.data.memory.holds_any(&piece.id)
                || !fs
                    .services
                    .data
                    .fetches
                    .find(&piece.id, &(0..piece.len))
                    .is_empty()
        };
        wait_for("the part", there).await;
        file.read(*at, 1000).await.unwrap();
        assert_eq!(fs.stats().prefetch.read, n as u64 + 1);
    }
    fs.shutdown().await;
}

#[tokio::test]
async fn the_next_files_of_a_directory_are_fetched_ahead() {
    let (store, uri) = fresh_store();
    let names = files(&store, 40);
    let fs = standalone(&uri, small()).await;
    let listed: Vec<_> = fs.list("/d").try_collect().await.unwrap();
    assert_eq!(listed.concat().len(), 40);
    for name in &names[10..13] {
        read_whole(&fs, name).await;
    }
    wait_for("the next three", || fs.stats().prefetch.siblings == 3).await;
    for name in &names[13..16] {
        assert!(is_in_memory(&fs, name).await, "{name}");
    }
    assert!(!is_in_memory(&fs, &names[20]).await);
    fs.shutdown().await;
}

#[tokio::test]
async fn files_of_an_unlisted_directory_are_fetched_ahead_too() {
    let (store, uri) = fresh_store();
    let names = files(&store, 60);
    let fs = standalone(&uri, small()).await;
    let mut fetched = 0;
    for (at, name) in names.iter().enumerate() {
        if at > 12 && fetched == 0 {
            // The listing takes a moment.
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        read_whole(&fs, name).await;
        fetched = fs.stats().prefetch.siblings;
    }
    wait_for("files fetched ahead", || fs.stats().prefetch.siblings > 0).await;
    fs.shutdown().await;
}

#[tokio::test]
async fn a_trace_is_a_hint_list_of_the_opened_files() {
    let (store, uri) = fresh_store();
    let names = files(&store, 5);
    let fs = standalone(&uri, small()).await;
    fs.record("first").unwrap();
    for at in [3, 1, 4] {
        read_whole(&fs, &names[at]).await;
    }
    assert_eq!(fs.stats().prefetch.recording.as_deref(), Some("first"));
    fs.stop_record();
    read_whole(&fs, &names[0]).await;
    let traces = fs.traces();
    assert_eq!(&*traces[0].list, "/d/0003\n/d/0001\n/d/0004\n");
    let again = HintList::parse_mounted(&traces[0].list, "/", "");
    assert_eq!((again.len(), again.bad_lines()), (3, 0));
    fs.shutdown().await;
}

#[tokio::test]
async fn a_listing_that_nobody_asked_for_hides_no_new_file() {
    let (store, uri) = fresh_store();
    let names = files(&store, 10);
    let config = ClientConfig {
        metadata_ttl: Duration::from_secs(3600),
        ..small()
    };
    let fs = standalone(&uri, config).await;
    for name in &names {
        read_whole(&fs, name).await;
    }
    let metadata = &fs.services.metadata;
    wait_for("the listing", || metadata.cached_listing("/d").is_some()).await;
    store.put("d/new", "1");
    assert_eq!(fs.stat("/d/new").await.unwrap().size, 1);
    assert!(metadata.cached("/d/absent").is_none());
    let _: Vec<_> = fs.list("/d").try_collect().await.unwrap();
    assert!(metadata.cached("/d/absent").is_some());
}
