//! Reads while the store is down, alone and in a cluster.

use millpond_proto::ErrorKind;

use super::*;

/// Returns settings with which every answer has expired at once, and an outage is found in a second.
fn impatient() -> ClientConfig {
    ClientConfig {
        metadata_ttl: Duration::ZERO,
        deadline: Duration::from_secs(2),
        ..small()
    }
}

async fn read(fs: &FileSystem, path: &str) -> bytes::Bytes {
    fs.open(path).await.unwrap().read(0, 100).await.unwrap()
}

/// Returns a store with the file `/d/f`, and a lone client that has listed and read it.
async fn warm_client(options: &[(&str, &str)]) -> (S3Fixture, FileSystem) {
    let server = S3Fixture::start().await;
    server.create_bucket("bucket");
    server.put("bucket", "d/f", "old");
    let mut all = server.options();
    all.extend(options.iter().map(|(k, v)| ((*k).into(), (*v).into())));
    let fs = standalone_with("s3://bucket", all, impatient()).await;
    listed_names(&fs, "/d").await;
    read(&fs, "/d/f").await;
    (server, fs)
}

#[tokio::test]
async fn cached_files_are_served_until_the_store_is_back() {
    for failure in [503, millpond_s3_fixture::SILENCE] {
        let (server, fs) = warm_client(&[]).await;
        server.faults().fail_all(failure);
        server.put("bucket", "d/f", "new");
        assert_eq!(read(&fs, "/d/f").await, "old");
        assert_eq!(listed_names(&fs, "/d").await, ["f"]);
        assert_eq!(fs.stats().store_outages[0].path, "/");
        let metrics = &fs.services.cluster.metrics;
        assert!(metrics.stale_answers.get() >= 2);

        server.faults().clear();
        wait_for("the end of the outage", || {
            fs.stats().store_outages.is_empty()
        })
        .await;
        assert_eq!(metrics.unreachable_stores.get(), 0);
        server.put("bucket", "d/g", "added");
        assert_eq!(read(&fs, "/d/g").await, "added");
    }
}

#[tokio::test]
async fn strict_mounts_refusals_and_answers_beyond_the_limit_are_excluded() {
    let cases = [
        (("metadata", "strict"), 503),
        (("stale_if_error", "0"), 503),
        (("stale_if_error", "100ms"), 503),
        (("stale_if_error", "1h"), 403),
    ];
    let checks = cases.map(|(option, failure)| async move {
        let (server, fs) = warm_client(&[option]).await;
        server.faults().fail_all(failure);
        let kind = fs.stat("/d/f").await.unwrap_err().kind();
        assert_eq!(kind == ErrorKind::Denied, failure == 403, "{option:?}");
    });
    futures::future::join_all(checks).await;
}

#[tokio::test]
async fn one_call_that_hangs_is_no_outage() {
    let (server, fs) = warm_client(&[("read_only", "true")]).await;
    server.faults().fail_next(1, millpond_s3_fixture::SILENCE);
    let _ = fs.stat("/d/f").await;
    assert_eq!(fs.services.cluster.metrics.stale_answers.get(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_client_gets_the_last_known_state_from_the_nodes() {
    let cluster = TestCluster::start(2, &[]).await;
    for key in ["loaded", "d/listed", "e/listed", "changed"] {
        cluster.server.put("bucket", key, "old");
    }
    let first = cluster.client().await;
    first.load("/data/loaded").await.unwrap();
    first.stat("/data/changed").await.unwrap();
    first.refresh("/data/changed", false).await.unwrap();
    listed_names(&first, "/data/d").await;
    listed_names(&first, "/data/e").await;

    cluster.server.faults().fail_all(503);
    let late = cluster.client_with(impatient()).await;
    assert_eq!(listed_names(&late, "/data/d").await, ["listed"]);
    assert_eq!(late.stat("/data/e/listed").await.unwrap().size, 3);
    assert_eq!(read(&late, "/data/loaded").await, "old");
    late.stat("/data/changed").await.unwrap_err();
}
