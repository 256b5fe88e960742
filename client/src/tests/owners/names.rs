//! Names of datasets in a cluster: the requests that they cost the store and the nodes.

use super::*;

/// Starts two nodes and a store with `count` files in `/data/d`.
async fn data_set(count: usize, options: &[(&str, &str)]) -> TestCluster {
    let cluster = TestCluster::start(2, options).await;
    for n in 0..count {
        cluster.store.put(&format!("d/{n:05}"), "x");
    }
    cluster
}

/// Looks up `count` of `files` files in shuffled order. Returns how many were not cached in `fs`.
async fn stat_shuffled(fs: &FileSystem, count: usize, files: usize) -> usize {
    let mut misses = 0;
    for n in 0..count {
        let path = format!("/data/d/{:05}", n * 1009 % files);
        misses += usize::from(fs.look_up_cached(&path).is_none());
        assert_eq!(fs.stat(&path).await.unwrap().size, 1, "{path}");
    }
    misses
}

#[tokio::test(start_paused = true)]
async fn one_listing_answers_the_look_ups_of_all_hosts_page_by_page() {
    let cluster = data_set(3500, &[("metadata", "immutable")]).await;
    let clients = cluster.clients(2).await;
    listed_names(&clients[0], "/data/d").await;
    cluster.store.forget_requests();
    wait_for("a lease", || clients[1].hears_changes()).await;
    assert_eq!(stat_shuffled(&clients[1], 3500, 3500).await, 4);
    clients[1].stat("/data/d/none").await.unwrap_err();
    assert_eq!(cluster.store.requests().len(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_write_costs_readers_only_the_look_up_of_its_name() {
    let cluster = data_set(1500, &[("metadata", "immutable")]).await;
    let clients = cluster.clients(3).await;
    listed_names(&clients[0], "/data/d").await;
    stat_shuffled(&clients[1], 10, 1500).await;
    clients[0].unlink("/data/d/01499").await.unwrap();
    let none = crate::Attributes::default();
    clients[0].mkdir("/data/d/new", &none).await.unwrap();
    cluster.store.forget_requests();
    for fs in &clients {
        stat_shuffled(fs, 1499, 1499).await;
    }
    assert_eq!(cluster.store.requests().len(), 0);
    for fs in &clients {
        assert!(fs.stat("/data/d/new").await.unwrap().is_dir());
        fs.stat("/data/d/01499").await.unwrap_err();
        let names = listed_names(fs, "/data/d").await;
        assert_eq!(names[1498..], ["01498", "new"]);
    }
}

#[tokio::test(start_paused = true)]
async fn look_ups_earn_a_listing_that_hides_no_later_file() {
    let cluster = data_set(3500, &[("metadata", "immutable")]).await;
    let fs = &cluster.clients(1).await[0];
    cluster.store.forget_requests();
    stat_shuffled(fs, 1, 3500).await;
    assert_eq!(cluster.store.requests().len(), 1);
    stat_shuffled(fs, 500, 3500).await;
    let asked = cluster.store.requests().len();
    assert!(asked <= 20, "{asked}");
    // Nobody has asked for the listing, so it does not say that this file is absent.
    cluster.store.put("d/later", "x");
    assert_eq!(fs.stat("/data/d/later").await.unwrap().size, 1);
}

#[tokio::test(start_paused = true)]
async fn an_expired_file_costs_a_head_and_its_changes_are_seen() {
    let cluster = data_set(100, &[("metadata_ttl", "0")]).await;
    let options = [("metadata_ttl".to_owned(), "0".to_owned())].into();
    let hosts = [
        (cluster.clients(1).await.remove(0), "/data/d"),
        (
            standalone_with(&cluster.store.uri, options, small()).await,
            "/d",
        ),
    ];
    for (at, (fs, dir)) in hosts.iter().enumerate() {
        listed_names(fs, &format!("{dir}/")).await;
        let (path, key) = (format!("{dir}/{at:05}"), format!("d/{at:05}"));
        cluster.store.forget_requests();
        assert_eq!(fs.stat(&path).await.unwrap().size, 1);
        let asked: Vec<_> = cluster.store.requests().iter().map(|it| it.op).collect();
        assert_eq!(asked, [UfsOp::Stat]);
        cluster.store.put(&key, "longer");
        assert_eq!(fs.stat(&path).await.unwrap().size, 6);
        cluster.store.delete(&key);
        cluster.store.put(&format!("{key}/f"), "x");
        assert!(fs.stat(&path).await.unwrap().is_dir());
    }
}

#[tokio::test]
async fn an_expired_file_is_found_in_a_store_without_head() {
    const BUCKET: &str = "bucket";
    let server = millpond_s3_fixture::S3Fixture::start().await;
    server.create_bucket(BUCKET);
    server.put(BUCKET, "f", "x");
    let mut options = server.options();
    options.insert("metadata_ttl".to_owned(), "0".to_owned());
    let fs = standalone_with("s3://bucket", options, small()).await;
    listed_names(&fs, "/").await;
    let faults = server.faults();
    faults.fail_next_of(millpond_s3_fixture::S3Op::Head, u64::MAX, 501);
    assert_eq!(fs.stat("/f").await.unwrap().size, 1);
}
