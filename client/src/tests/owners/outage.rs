//! Reads while the store is down, alone and in a cluster.

use futures::FutureExt as _;
use millpond_proto::{ErrorKind, MetadataMode};

use super::*;

/// Returns settings with which every answer has expired at once, and an outage is found in two seconds.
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
    all.insert("max_retries".to_owned(), "0".to_owned());
    all.extend(options.iter().map(|(k, v)| ((*k).into(), (*v).into())));
    let fs = standalone_with("s3://bucket", all, impatient()).await;
    listed_names(&fs, "/d").await;
    read(&fs, "/d/f").await;
    (server, fs)
}

#[tokio::test]
async fn cached_files_are_served_until_the_store_is_back() {
    for failure in [500, millpond_s3_fixture::SILENCE] {
        let (server, fs) = warm_client(&[]).await;
        server.faults().fail_all(failure);
        server.put("bucket", "d/f", "new");
        assert_eq!(read(&fs, "/d/f").await, "old");
        // Only the first call waits: this one is answered without any timer.
        assert!(matches!(fs.stat("/d/f").now_or_never(), Some(Ok(_))));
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
async fn strict_mounts_throttling_refusals_and_answers_beyond_the_limit_are_excluded() {
    let cases = [
        (("metadata", "strict"), 500),
        (("stale_if_error", "0"), 500),
        (("stale_if_error", "100ms"), 500),
        // The test store sends 503 with the code SlowDown.
        (("stale_if_error", "1h"), 503),
        (("stale_if_error", "1h"), 429),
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
    cluster.server.put("bucket", "empty/", "");
    let first = cluster.client().await;
    listed_names(&first, "/data/empty").await;
    first.load("/data/loaded").await.unwrap();
    first.stat("/data/changed").await.unwrap();
    first.refresh("/data/changed", false).await.unwrap();
    listed_names(&first, "/data/d").await;
    listed_names(&first, "/data/e").await;

    cluster.server.faults().fail_all(500);
    let late = cluster.client_with(impatient()).await;
    assert_eq!(listed_names(&late, "/data/d").await, ["listed"]);
    assert_eq!(listed_names(&late, "/data/empty").await.len(), 0);
    assert_eq!(late.stat("/data/e/listed").await.unwrap().size, 3);
    assert_eq!(read(&late, "/data/loaded").await, "old");
    late.stat("/data/changed").await.unwrap_err();
}

#[tokio::test]
async fn trouble_that_ends_before_the_deadline_gives_the_present_version() {
    let (server, _) = warm_client(&[]).await;
    let patient = ClientConfig {
        deadline: Duration::from_secs(60),
        ..impatient()
    };
    let fs = standalone_with("s3://bucket", server.options(), patient).await;
    read(&fs, "/d/f").await;
    server.put("bucket", "d/f", "newer");
    let hold = server.faults().hold(None);
    let recovery = async {
        // The call, and a probe for each further second.
        wait_for("five seconds of silence", || hold.waiting() >= 5).await;
        hold.release();
    };
    let (attr, ()) = tokio::join!(fs.stat("/d/f"), recovery);
    assert_eq!(attr.unwrap().size, 5);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_host_gets_what_another_has_found_replaced_deleted_or_forbidden() {
    let cluster = TestCluster::start(3, &[("metadata_ttl", "1ms")]).await;
    let keys = [
        "d/same",
        "d/replaced",
        "d/deleted",
        "d/forbidden",
        "gone/sub/f",
    ];
    let (first, second) = (
        cluster.client().await,
        cluster.client_with(impatient()).await,
    );
    for key in keys {
        cluster.server.put("bucket", key, "old");
        second.stat(&format!("/data/{key}")).await.unwrap();
    }
    cluster.server.put("bucket", "d/replaced", "newer");
    cluster.server.delete("bucket", "d/deleted");
    cluster.server.delete("bucket", "gone/sub/f");
    // The first host learns of all that from listings alone.
    assert_eq!(listed_names(&first, "/data/d").await.len(), 3);
    assert_eq!(listed_names(&first, "/data").await, ["d"]);
    cluster.server.faults().fail_all(403);
    first.stat("/data/d/forbidden").await.unwrap_err();

    cluster.server.faults().clear();
    cluster.server.faults().fail_all(500);
    let second = &second;
    let size = |key| async move { Some(second.stat(&format!("/data/{key}")).await.ok()?.size) };
    let sizes = futures::future::join_all(keys.map(size)).await;
    assert_eq!(sizes, [Some(3), Some(5), None, None, None]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_strict_client_finds_replaced_is_forgotten_by_all() {
    let cluster = TestCluster::start(2, &[]).await;
    let client = |metadata_mode| {
        cluster.client_with(ClientConfig {
            metadata_mode,
            ..small()
        })
    };
    let (strict, other) = (
        client(MetadataMode::Strict).await,
        client(MetadataMode::Immutable).await,
    );
    for key in ["same", "replaced"] {
        cluster.server.put("bucket", key, "old");
        other.stat(&format!("/data/{key}")).await.unwrap();
    }
    cluster.server.put("bucket", "replaced", "newer");
    strict.stat("/data/same").await.unwrap();
    strict.stat("/data/replaced").await.unwrap();
    wait_for("the refresh", || {
        other.stat_cached("/data/replaced").is_none()
    })
    .await;
    assert_eq!(other.stat("/data/replaced").await.unwrap().size, 5);
    assert!(other.stat_cached("/data/same").is_some());
}
