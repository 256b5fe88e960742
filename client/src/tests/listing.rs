//! Requests that listings cost a store, and look-ups that they answer later.

use std::collections::BTreeSet;

use futures::StreamExt as _;
use millpond_s3_fixture::S3Fixture;

use super::*;

/// Starts an S3 server, and a client of its empty bucket.
async fn s3(config: ClientConfig) -> (S3Fixture, FileSystem) {
    let server = S3Fixture::start().await;
    server.create_bucket("bucket");
    let fs = standalone_with("s3://bucket", server.options(), config).await;
    server.reset_counters();
    (server, fs)
}

/// Returns a configuration in which no metadata expires during a test.
fn long_ttl() -> ClientConfig {
    ClientConfig {
        metadata_ttl: Duration::from_secs(3600),
        ..small()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directories_are_listed_ahead_only_of_a_walk_that_begins_with_the_first() {
    for (begin, ahead) in [("/d12", 0), ("/d00", 16)] {
        let (server, fs) = s3(long_ttl()).await;
        for dir in 0..30 {
            server.put("bucket", &format!("d{dir:02}/f"), "x");
        }
        listed_names(&fs, "/").await;
        listed_names(&fs, begin).await;
        let is_cached = |dir: &u32| {
            fs.services
                .metadata
                .cached_listing(&format!("/d{dir:02}"))
                .is_some()
        };
        wait_for("the listings", || {
            (0..30).filter(is_cached).count() == 1 + ahead
        })
        .await;
        assert_eq!(server.counters().requests, 2 + ahead as u64);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_walk_costs_one_request_per_page_and_a_second_walk_none() {
    let (server, fs) = s3(long_ttl()).await;
    for i in 0..2000 {
        server.put("bucket", &format!("d{:02}/f{i:04}", i % 20), "x");
    }
    let walk = async || {
        let mut files = 0;
        for dir in listed_names(&fs, "/").await {
            for name in listed_names(&fs, &format!("/{dir}")).await {
                let attr = fs.stat(&format!("/{dir}/{name}")).await.unwrap();
                files += attr.size;
            }
        }
        files
    };
    assert_eq!(walk().await, 2000);
    let cold = server.counters();
    assert_eq!((cold.lists, cold.heads, cold.requests), (21, 0, 21));
    assert_eq!(walk().await, 2000);
    assert_eq!(
        fs.stat("/d00/none").await.unwrap_err().kind(),
        millpond_proto::ErrorKind::NotFound
    );
    assert!(fs.is_known_absent("/d07/none") && fs.is_known_absent("/none"));
    assert_eq!(server.counters(), cold, "the second walk cost requests");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_listings_share_their_pages() {
    let (server, fs) = s3(long_ttl()).await;
    for i in 0..3500 {
        server.put("bucket", &format!("d/f{i:04}"), "x");
    }
    server.faults().set_latency(Duration::from_millis(20));
    let lists = (0..16).map(|_| listed_names(&fs, "/d"));
    let listed = futures::future::join_all(lists).await;
    for names in &listed {
        assert_eq!(names.len(), 3500);
        assert_eq!(names.iter().collect::<BTreeSet<_>>().len(), 3500);
    }
    assert_eq!(server.counters().requests, 4);
    let directory = fs.list_cached("/d").expect("the listing is cached");
    assert_eq!(directory.entries().len(), 3500);
    let entry = directory.entries().iter().find(|it| &*it.name == "f0042");
    assert_eq!(entry.unwrap().attr.size, 1);
    let again = fs.list_cached("/d").unwrap();
    assert!(Arc::ptr_eq(&directory, &again), "the listing was copied");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_listing_that_is_dropped_fetches_no_more_pages() {
    let (server, fs) = s3(long_ttl()).await;
    for i in 0..20_000 {
        server.put("bucket", &format!("d/f{i:05}"), "x");
    }
    server.reset_counters();
    let mut pages = fs.pages("/d");
    let first = pages.next().await.unwrap().unwrap();
    // The last name of a page is held back, since a directory of the same name on the next page would hide it.
    assert_eq!(first.entries().len(), 999);
    assert_eq!(server.counters().requests, 1, "pages were fetched ahead");
    // Look-ups use the known part of a directory while it is being listed.
    assert_eq!(fs.stat("/d/f00998").await.unwrap().size, 1);
    assert_eq!(server.counters().requests, 1);
    for _ in 0..2 {
        pages.next().await.unwrap().unwrap();
    }
    drop(pages);
    assert_eq!(server.counters().requests, 3);
    assert!(
        fs.list_cached("/d").is_none(),
        "an incomplete listing was cached"
    );
    assert!(fs.stat_cached("/d/f00998").is_some() && fs.stat_cached("/d/f03500").is_none());
    assert!(!fs.is_known_absent("/d/f19999"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn a_directory_too_large_for_the_cache_is_listed_in_bounded_memory() {
    let config = ClientConfig {
        metadata_memory: 1 << 20,
        ..long_ttl()
    };
    let (server, fs) = s3(config).await;
    let total = 20_000;
    for i in 0..total {
        server.put("bucket", &format!("d/f{i:05}"), "x");
    }
    server.reset_counters();
    let mut pages = fs.pages("/d");
    let mut slow = fs.pages("/d");
    assert_eq!(slow.next().await.unwrap().unwrap().entries().len(), 999);
    let mut seen = Vec::new();
    while let Some(page) = pages.next().await {
        seen.extend(page.unwrap().entries().iter().map(|e| e.name.to_string()));
        let held = fs.memory().metadata;
        assert!(held < 1 << 20, "{held} bytes of pages are held");
    }
    let expected: Vec<String> = (0..total).map(|i| format!("f{i:05}")).collect();
    assert!(seen == expected, "{} of {}", seen.len(), expected.len());
    assert_eq!(server.counters().requests, 20);
    assert!(fs.list_cached("/d").is_none());
    assert!(
        fs.look_up_cached("/d/f00001").is_none(),
        "an evicted page answers"
    );
    assert_eq!(fs.stat_cached("/d/f19999").map(|attr| attr.size), Some(1));

    // The slow reader continues where it was, without gaps and repetitions.
    let mut seen = expected[..999].to_vec();
    while let Some(page) = slow.next().await {
        seen.extend(page.unwrap().entries().iter().map(|e| e.name.to_string()));
    }
    assert!(seen == expected, "{} of {}", seen.len(), expected.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_listing_continues_after_an_interruption_without_gaps() {
    let (server, fs) = s3(long_ttl()).await;
    for i in 0..5000 {
        server.put("bucket", &format!("d/f{i:04}"), "x");
    }
    let mut pages = fs.pages("/d");
    let mut seen: Vec<String> = Vec::new();
    let mut take = |page: crate::ListingPage| {
        seen.extend(page.entries().iter().map(|e| e.name.to_string()));
    };
    take(pages.next().await.unwrap().unwrap());
    // More failures than the S3 driver retries by itself. The entries around the interruption are deleted, too.
    server.faults().fail_next(6, 503);
    for gone in [3, 500].into_iter().chain(900..999) {
        server.delete("bucket", &format!("d/f{gone:04}"));
    }
    while let Some(page) = pages.next().await {
        take(page.unwrap());
    }
    let expected: Vec<String> = (0..5000).map(|i| format!("f{i:04}")).collect();
    assert!(seen == expected, "{} of {}", seen.len(), expected.len());
}

#[tokio::test]
async fn the_listing_of_an_empty_root_is_cached() {
    let (server, fs) = s3(long_ttl()).await;
    assert_eq!(listed_names(&fs, "/").await, Vec::<String>::new());
    assert_eq!(listed_names(&fs, "/").await, Vec::<String>::new());
    assert_eq!(server.counters().requests, 1);
    assert!(fs.is_known_absent("/x"));
}
