//! Clients that append to one file.

use bytes::Bytes;
use futures::future::join_all;
use millpond_proto::ErrorKind;
use millpond_s3_fixture::{FailurePoint, S3Fixture};
use millpond_ufs::Attributes;

use crate::tests::{MIB, fresh_store, pattern, small, standalone, standalone_with, wait_for};
use crate::{ClientConfig, FileSystem, RenameMode, Writer};

async fn open(fs: &FileSystem) -> Writer {
    fs.create("/log", Attributes::default(), false)
        .await
        .unwrap()
}

async fn append(log: &Writer, line: &str) {
    log.append(Bytes::from(line.to_owned())).await.unwrap();
}

async fn stored(fs: &FileSystem, path: &str) -> Bytes {
    fs.refresh(path, false).await.unwrap();
    let file = fs.open(path).await.unwrap();
    file.read(0, file.attr().size as u32).await.unwrap()
}

async fn bucket() -> (S3Fixture, FileSystem) {
    let s3 = S3Fixture::start().await;
    s3.create_bucket("lake");
    let fs = standalone_with("s3://lake", s3.options(), small()).await;
    (s3, fs)
}

#[tokio::test(flavor = "multi_thread")]
async fn eight_clients_that_create_one_log_keep_all_their_equal_lines() {
    let (_store, memory) = fresh_store();
    let dir = tempfile::tempdir().unwrap();
    for uri in [memory, format!("file://{}", dir.path().display())] {
        let clients = join_all((0..8).map(|_| standalone(&uri, small()))).await;
        let logs = join_all(clients.iter().map(open)).await;
        let writing = logs.iter().map(|log| async move {
            for _ in 0..3 {
                append(log, "step\n").await;
                log.flush().await.unwrap();
            }
        });
        join_all(writing).await;
        assert_eq!(stored(&clients[0], "/log").await, "step\n".repeat(24));
    }
}

#[tokio::test]
async fn only_a_truncation_replaces_the_file_of_another_client() {
    for (change, expected) in [("none", "theirs"), ("truncate", ""), ("write", "theirs")] {
        let (store, uri) = fresh_store();
        let fs = standalone(&uri, small()).await;
        let log = open(&fs).await;
        match change {
            "truncate" => log.truncate(0).await.unwrap(),
            "write" => log.write(0, "x".into()).await.unwrap(),
            _ => {}
        }
        store.put("log", "theirs");
        let error = log.close().await.err().map(|it| it.kind());
        assert_eq!(error, (change == "write").then_some(ErrorKind::Stale));
        assert_eq!(store.get("log").unwrap(), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn appends_move_behind_those_of_others_in_a_long_log() {
    for len in [MIB - 6, 9 * MIB] {
        let (s3, fs) = bucket().await;
        let mut expected = pattern(1, len);
        s3.put("lake", "log", expected.clone());
        let log = open(&fs).await;
        for _ in 0..2 {
            append(&log, "ours\n").await;
            expected.extend_from_slice(b"theirs\n");
            s3.put("lake", "log", expected.clone());
            expected.extend_from_slice(b"ours\n");
            log.flush().await.unwrap();
            assert!(log.take_foreign_changes());
        }
        assert!(stored(&fs, "/log").await == expected);
    }
}

#[tokio::test]
async fn a_log_that_another_client_has_rotated_gets_only_the_new_lines() {
    let (_store, uri) = fresh_store();
    let fs = standalone(&uri, small()).await;
    let other = standalone(&uri, small()).await;
    let log = open(&fs).await;
    append(&log, "old\n").await;
    log.flush().await.unwrap();
    append(&log, "new\n").await;
    other
        .rename("/log", "/log.1", RenameMode::Replace)
        .await
        .unwrap();
    log.close().await.unwrap();
    assert_eq!(stored(&fs, "/log.1").await, "old\n");
    assert_eq!(stored(&fs, "/log").await, "new\n");
}

#[tokio::test]
async fn an_upload_whose_answer_was_lost_adds_its_lines_once() {
    for is_cancelled in [false, true] {
        let (s3, fs) = bucket().await;
        let log = open(&fs).await;
        append(&log, "one\n").await;
        s3.faults().fail_at(0, 1, FailurePoint::After, 500);
        let first = s3.faults().hold(None);
        let mut flush = log.flush();
        let meanwhile = async {
            wait_for("the upload", || first.waiting() > 0).await;
            first.release();
            let repetition = s3.faults().hold(None);
            wait_for("its repetition", || repetition.waiting() > 0).await;
            assert!(s3.object("lake", "log").is_some());
            s3.put("lake", "log", "one\ntheirs\n");
        };
        tokio::select! {
            done = &mut flush => panic!("{done:?}"),
            () = meanwhile => {}
        }
        match is_cancelled {
            true => drop(flush),
            false => flush.await.unwrap(),
        }
        append(&log, "two\n").await;
        log.close().await.unwrap();
        assert_eq!(stored(&fs, "/log").await, "one\ntheirs\ntwo\n");
    }
}

#[tokio::test]
async fn appends_of_a_single_writer_take_no_more_requests_than_other_writes() {
    let mut counts = Vec::new();
    for (appends, has_conditions) in [(false, true), (true, true), (true, false)] {
        let (s3, fs) = bucket().await;
        s3.faults().set_ignore_preconditions(!has_conditions);
        let cluster = &fs.services.cluster;
        let target = cluster.writable_target("write", "/log").await.unwrap();
        cluster.test_conditions(&target).await;
        let log = open(&fs).await;
        s3.faults().fail_at(u64::MAX, 0, FailurePoint::Before, 500);
        for _ in 0..3 {
            match appends {
                true => append(&log, "line\n").await,
                false => log.write(log.size(), "line\n".into()).await.unwrap(),
            }
            log.flush().await.unwrap();
        }
        counts.push(s3.faults().request_count());
    }
    // A store without conditions is asked before each upload.
    assert_eq!(counts, [counts[0], counts[0], counts[0] + 3]);
}

#[tokio::test]
async fn a_repeated_append_adds_what_is_missing() {
    for (there, expected) in [
        ("a", "abc"),
        ("ab", "abc"),
        ("abc", "abc"),
        ("axy", "axybc"),
        ("axybc", "axybc"),
    ] {
        let (_store, uri) = fresh_store();
        let fs = standalone(&uri, small()).await;
        let log = open(&fs).await;
        append(&log, there).await;
        log.append_again(1, "bc".into()).await.unwrap();
        assert_eq!(log.read(0, 9).await.unwrap(), expected);
    }
}

/// Lets `fs` find out that its bucket ignores conditions.
async fn lose_conditions(s3: &S3Fixture, fs: &FileSystem) {
    s3.faults().set_ignore_preconditions(true);
    let target = fs
        .services
        .cluster
        .writable_target("write", "/log")
        .await
        .unwrap();
    target.ufs.find_conditions().await.unwrap();
    assert!(!target.ufs.abilities().if_version);
}

#[tokio::test]
async fn without_conditions_the_lines_of_a_writer_that_was_seen_are_kept() {
    let s3 = S3Fixture::start().await;
    s3.create_bucket("lake");
    let config = ClientConfig {
        metadata_ttl: std::time::Duration::from_secs(3600),
        ..small()
    };
    let fs = standalone_with("s3://lake", s3.options(), config).await;
    lose_conditions(&s3, &fs).await;
    s3.put("lake", "log", "");
    let log = open(&fs).await;
    s3.put("lake", "log", "b");
    assert_eq!(stored(&fs, "/log").await, "b");
    append(&log, "a").await;
    log.flush().await.unwrap();
    s3.put("lake", "log", "bab");
    append(&log, "a").await;
    log.close().await.unwrap();
    assert_eq!(stored(&fs, "/log").await, "baba");
}

#[tokio::test]
async fn a_log_comes_back_with_its_mode_after_its_directory_was_renamed() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(dir.path().join("run/logs")).unwrap();
    let fs = standalone(&format!("file://{}", dir.path().display()), small()).await;
    let private = Attributes {
        mode: Some(0o600),
        ..Attributes::default()
    };
    let log = fs.create("/run/logs/log", private, false).await.unwrap();
    append(&log, "old").await;
    log.flush().await.unwrap();
    std::fs::rename(dir.path().join("run"), dir.path().join("done")).unwrap();
    append(&log, "new").await;
    log.close().await.unwrap();
    assert_eq!(stored(&fs, "/done/logs/log").await, "old");
    assert_eq!(stored(&fs, "/run/logs/log").await, "new");
    assert_eq!(fs.stat("/run/logs/log").await.unwrap().mode, Some(0o600));
}

#[tokio::test]
async fn readers_follow_the_appends_of_others_and_keep_a_replaced_file_while_there_is_room() {
    let (store, uri) = fresh_store();
    let fs = standalone(
        &uri,
        ClientConfig {
            staging_size: 16 * MIB,
            ..small()
        },
    )
    .await;
    let log = open(&fs).await;
    log.note_readers();
    for (theirs, shown) in [("b", "ba"), ("bab", "baba"), ("another", "babaa")] {
        store.put("log", theirs);
        append(&log, "a").await;
        log.flush().await.unwrap();
        assert_eq!(log.read(0, 99).await.unwrap(), shown);
    }
    assert_eq!(stored(&fs, "/log").await, "anothera");
    log.renew().await.unwrap();
    assert_eq!(log.read(0, 99).await.unwrap(), "babaa");
    assert_eq!(log.truncate(1).await.unwrap_err().kind(), ErrorKind::Stale);
    assert_eq!(log.append(pattern(1, 3 * MIB).into()).await.unwrap(), 5);
    assert_eq!(log.read(0, 1).await.unwrap_err().kind(), ErrorKind::Stale);
    log.make_log();
    fs.shutdown().await;
    assert_eq!(store.get("log").unwrap().len() as u64, 8 + 3 * MIB);
}

#[tokio::test]
async fn a_rename_or_chmod_here_keeps_the_lines_of_a_new_log_of_equal_size() {
    for path in ["/log", "/moved"] {
        let dir = tempfile::tempdir().unwrap();
        let fs = standalone(&format!("file://{}", dir.path().display()), small()).await;
        let log = open(&fs).await;
        append(&log, "aaa").await;
        log.flush().await.unwrap();
        std::fs::rename(dir.path().join("log"), dir.path().join("log.1")).unwrap();
        std::fs::write(dir.path().join("log"), "bbb").unwrap();
        fs.refresh("/log", false).await.unwrap();
        if path == "/log" {
            let change = millpond_ufs::AttributeChange {
                mode: Some(0o600),
                ..Default::default()
            };
            fs.set_attributes(path, &change).await.unwrap();
        } else {
            fs.rename("/log", path, RenameMode::Replace).await.unwrap();
        }
        append(&log, "a").await;
        log.close().await.unwrap();
        assert_eq!(stored(&fs, path).await, "bbba");
    }
}

#[tokio::test]
async fn a_log_with_a_former_file_keeps_its_order_and_follows_a_rename_and_a_removal_here() {
    let (store, uri) = fresh_store();
    let fs = standalone(&uri, small()).await;
    let log = open(&fs).await;
    log.note_readers();
    append(&log, "old").await;
    log.flush().await.unwrap();
    store.put("log", "b");
    append(&log, "1").await;
    log.flush().await.unwrap();
    assert!(log.shows_former_file());
    append(&log, "x").await;
    let later = open(&fs).await;
    append(&later, "y").await;
    later.close().await.unwrap();
    append(&log, "2").await;
    fs.rename("/log", "/moved", RenameMode::Replace)
        .await
        .unwrap();
    append(&log, "3").await;
    log.flush().await.unwrap();
    assert_eq!(stored(&fs, "/moved").await, "b1xy23");
    append(&log, "4").await;
    fs.unlink("/moved").await.unwrap();
    log.close().await.unwrap();
    assert!(store.get("log").is_none() && store.get("moved").is_none());
}
