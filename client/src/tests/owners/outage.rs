//! Reads while the store is down, alone and in a cluster.

use futures::FutureExt as _;
use millpond_proto::{ErrorKind, MetadataMode};
use millpond_s3_fixture::S3Fixture;

use super::*;
use crate::tests::simulation::store::Trouble;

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

const DOWN: Trouble = Trouble::Refusing(ErrorKind::Unavailable);

const STALE: (&str, &str) = ("stale_if_error", "1h");

/// Returns a store with the file `/d/f`, and a lone client that has listed and read it.
async fn warm_client(
    options: &[(&str, &str)],
    config: ClientConfig,
) -> (SimulatedStore, FileSystem) {
    let store = SimulatedStore::alone();
    store.put("d/f", "old");
    let options = options
        .iter()
        .map(|&(key, value)| (key.into(), value.into()));
    let fs = standalone_with(&store.uri, options.collect(), config).await;
    listed_names(&fs, "/d").await;
    read(&fs, "/d/f").await;
    (store, fs)
}

#[tokio::test(start_paused = true)]
async fn by_default_an_outage_is_reported_and_gives_no_expired_answer() {
    for trouble in [DOWN, Trouble::Silent] {
        let (store, fs) = warm_client(&[], impatient()).await;
        store.put("d/f", "new");
        store.set_trouble(Some(trouble));
        for _ in 0..3 {
            assert!(fs.open("/d/f").await.unwrap_err().kind().is_transient());
        }
        assert_eq!(fs.stats().store_outages[0].stale_if_error_seconds, 0);
        assert_eq!(fs.services.cluster.metrics.stale_answers.get(), 0);
        store.set_trouble(None);
        assert_eq!(read(&fs, "/d/f").await, "new");
    }
}

#[tokio::test(start_paused = true)]
async fn a_data_set_needs_no_option_for_an_outage() {
    for option in [("cache_profile", "dataset"), ("metadata", "immutable")] {
        let (store, fs) = warm_client(&[option], impatient()).await;
        store.set_trouble(Some(DOWN));
        tokio::time::sleep(Duration::from_secs(600)).await;
        assert_eq!(read(&fs, "/d/f").await, "old");
        assert_eq!(listed_names(&fs, "/d").await, ["f"]);
    }
}

#[tokio::test(start_paused = true)]
async fn cached_files_are_served_until_the_store_is_back() {
    for trouble in [DOWN, Trouble::Silent] {
        let (store, fs) = warm_client(&[STALE], impatient()).await;
        store.set_trouble(Some(trouble));
        store.put("d/f", "new");
        assert_eq!(read(&fs, "/d/f").await, "old");
        // Only the first call waits: this one is answered without any timer.
        assert!(matches!(fs.stat("/d/f").now_or_never(), Some(Ok(_))));
        assert_eq!(listed_names(&fs, "/d").await, ["f"]);
        assert_eq!(fs.stats().store_outages[0].path, "/");
        let metrics = &fs.services.cluster.metrics;
        assert!(metrics.stale_answers.get() >= 2);

        store.set_trouble(None);
        wait_for("the end of the outage", || {
            fs.stats().store_outages.is_empty()
        })
        .await;
        assert_eq!(metrics.unreachable_stores.get(), 0);
        store.put("d/g", "added");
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
        let server = S3Fixture::start().await;
        server.create_bucket("bucket");
        server.put("bucket", "d/f", "old");
        let mut options = server.options();
        options.insert("max_retries".to_owned(), "0".to_owned());
        options.insert(STALE.0.to_owned(), STALE.1.to_owned());
        options.insert(option.0.to_owned(), option.1.to_owned());
        let fs = standalone_with("s3://bucket", options, impatient()).await;
        read(&fs, "/d/f").await;
        server.faults().fail_all(failure);
        let kind = fs.stat("/d/f").await.unwrap_err().kind();
        assert_eq!(kind == ErrorKind::Denied, failure == 403, "{option:?}");
    });
    futures::future::join_all(checks).await;
}

#[tokio::test(start_paused = true)]
async fn one_call_that_hangs_is_no_outage() {
    let (store, fs) = warm_client(&[STALE], impatient()).await;
    store.set_trouble(Some(Trouble::IgnoresOne));
    let _ = fs.stat("/d/f").await;
    assert_eq!(fs.services.cluster.metrics.stale_answers.get(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_new_client_gets_the_last_known_state_from_the_nodes() {
    let cluster = TestCluster::start(2, &[STALE]).await;
    for key in ["loaded", "d/listed", "e/listed", "changed"] {
        cluster.store.put(key, "old");
    }
    cluster.store.put("empty/", "");
    let first = cluster.client().await;
    listed_names(&first, "/data/empty").await;
    first.load("/data/loaded", |_| {}).await.unwrap();
    first.stat("/data/changed").await.unwrap();
    first.refresh("/data/changed", false).await.unwrap();
    listed_names(&first, "/data/d").await;
    listed_names(&first, "/data/e").await;

    cluster.store.set_trouble(Some(DOWN));
    let late = cluster.client_with(impatient()).await;
    assert_eq!(listed_names(&late, "/data/d").await, ["listed"]);
    assert_eq!(listed_names(&late, "/data/empty").await.len(), 0);
    assert_eq!(late.stat("/data/e/listed").await.unwrap().size, 3);
    assert_eq!(read(&late, "/data/loaded").await, "old");
    late.stat("/data/changed").await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn trouble_that_ends_before_the_deadline_gives_the_present_version() {
    let patient = ClientConfig {
        deadline: Duration::from_secs(60),
        ..impatient()
    };
    let (store, fs) = warm_client(&[STALE], patient).await;
    store.put("d/f", "newer");
    store.set_trouble(Some(Trouble::Silent));
    let recovery = async {
        tokio::time::sleep(Duration::from_secs(40)).await;
        store.set_trouble(None);
    };
    let (attr, ()) = tokio::join!(fs.stat("/d/f"), recovery);
    assert_eq!(attr.unwrap().size, 5);
}

#[tokio::test(start_paused = true)]
async fn no_host_gets_what_another_has_found_replaced_deleted_or_forbidden() {
    let cluster = TestCluster::start(3, &[("metadata_ttl", "1ms"), STALE]).await;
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
        cluster.store.put(key, "old");
        second.stat(&format!("/data/{key}")).await.unwrap();
    }
    cluster.store.put("d/replaced", "newer");
    cluster.store.delete("d/deleted");
    cluster.store.delete("gone/sub/f");
    // The first host learns of all that from listings alone.
    assert_eq!(listed_names(&first, "/data/d").await.len(), 3);
    assert_eq!(listed_names(&first, "/data").await, ["d"]);
    cluster
        .store
        .set_trouble(Some(Trouble::Refusing(ErrorKind::Denied)));
    first.stat("/data/d/forbidden").await.unwrap_err();

    cluster.store.set_trouble(Some(DOWN));
    let second = &second;
    let size = |key| async move { Some(second.stat(&format!("/data/{key}")).await.ok()?.size) };
    let sizes = futures::future::join_all(keys.map(size)).await;
    assert_eq!(sizes, [Some(3), Some(5), None, None, None]);
}

#[tokio::test(start_paused = true)]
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
        cluster.store.put(key, "old");
        other.stat(&format!("/data/{key}")).await.unwrap();
    }
    cluster.store.put("replaced", "newer");
    strict.stat("/data/same").await.unwrap();
    strict.stat("/data/replaced").await.unwrap();
    wait_for("the refresh", || {
        other.stat_cached("/data/replaced").is_none()
    })
    .await;
    assert_eq!(other.stat("/data/replaced").await.unwrap().size, 5);
    assert!(other.stat_cached("/data/same").is_some());
}
