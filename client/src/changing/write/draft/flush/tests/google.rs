//! Large files at Google, where only a write with a condition takes a hidden object.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::future::join_all;
use millpond_s3_fixture::{FixtureConfig, S3Fixture};
use millpond_ufs::{Attributes, Condition};

use crate::tests::{MIB, pattern, small, standalone_with, wait_for};
use crate::{ClientConfig, FileSystem, Writer};

const SIZE: u64 = 9 * MIB;

async fn start_google() -> S3Fixture {
    let config = FixtureConfig {
        anonymous: true,
        google: true,
        ..FixtureConfig::default()
    };
    let server = S3Fixture::start_with(config).await;
    server.create_bucket("lake");
    server.backend().take_history("lake").unwrap();
    server
}

async fn client(server: &S3Fixture, if_match: bool) -> FileSystem {
    let options = [
        ("endpoint".to_owned(), server.endpoint()),
        ("credentials".to_owned(), "anonymous".to_owned()),
    ];
    let config = ClientConfig {
        memory: 128 * MIB,
        if_match,
        ..small()
    };
    standalone_with("gs://lake", options.into(), config).await
}

async fn open(fs: &FileSystem, exclusive: bool) -> Writer {
    let opened = fs.create("/f", Attributes::default(), exclusive);
    opened.await.unwrap()
}

/// Fills a new file, and waits until its early upload runs.
async fn fill(writer: &Writer) {
    let data = Bytes::from(pattern(1, MIB));
    for at in (0..SIZE).step_by(MIB as usize) {
        writer.write(at, data.clone()).await.unwrap();
    }
    let runs = || writer.draft().state().upload.running().is_some();
    wait_for("the early upload", runs).await;
}

/// Returns the number of hidden objects that were made since the last call.
fn hidden_objects(server: &S3Fixture) -> usize {
    let history = server.backend().take_history("lake").unwrap().into_iter();
    let keys: BTreeSet<_> = history.map(|(key, _)| key).collect();
    keys.iter().filter(|key| *key != "f").count()
}

fn stored_size(server: &S3Fixture) -> u64 {
    server.object("lake", "f").unwrap().content.len()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plain_file_goes_straight_to_its_name() {
    let server = start_google().await;
    let fs = client(&server, false).await;
    let writer = open(&fs, false).await;
    writer.truncate(0).await.unwrap();
    fill(&writer).await;
    writer.flush().await.unwrap();
    assert_eq!(hidden_objects(&server), 0);
    // A change in place has the condition of its base.
    writer.write(0, "x".into()).await.unwrap();
    writer.close().await.unwrap();
    assert_eq!(stored_size(&server), SIZE);
    assert_eq!(hidden_objects(&server), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_clients_that_must_not_replace_a_file_only_one_succeeds() {
    for (exclusive, if_match) in [(true, false), (false, true)] {
        let server = start_google().await;
        let clients = join_all([0, 1].map(|_| client(&server, if_match))).await;
        let writers = join_all(clients.iter().map(|fs| open(fs, exclusive))).await;
        join_all(writers.iter().map(fill)).await;
        for writer in &writers {
            let state = writer.draft().state();
            let early = state.upload.running().unwrap();
            assert!(early.fits_condition(&Condition::Absent));
        }
        let ends = join_all(writers.iter().map(|writer| writer.flush())).await;
        assert_eq!(ends.iter().filter(|end| end.is_ok()).count(), 1, "{ends:?}");
        assert!(hidden_objects(&server) > 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn two_clients_that_append_keep_both_lines() {
    let server = start_google().await;
    server.put("lake", "f", pattern(1, SIZE));
    let clients = join_all([0, 1].map(|_| client(&server, false))).await;
    let logs = join_all(clients.iter().map(|fs| open(fs, false))).await;
    for (log, line) in logs.iter().zip(["one\n", "two\n"]) {
        log.append(line.into()).await.unwrap();
    }
    for end in join_all(logs.into_iter().map(Writer::close)).await {
        end.unwrap();
    }
    assert_eq!(stored_size(&server), SIZE + 8);
    assert!(hidden_objects(&server) >= 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_is_locked_late_is_sent_again() {
    let server = start_google().await;
    let fs = client(&server, false).await;
    let writer = open(&fs, false).await;
    fill(&writer).await;
    writer.draft().state().others.on_lock();
    writer.close().await.unwrap();
    assert_eq!(stored_size(&server), SIZE);
    assert_eq!(hidden_objects(&server), 1);
    let is_aborted = || server.backend().open_uploads("lake") == Ok(0);
    wait_for("the end of the early upload", is_aborted).await;
}
