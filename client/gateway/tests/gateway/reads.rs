//! Reads of objects and buckets.

use millpond_s3_fixture::pattern;

use super::cluster::Cluster;

#[tokio::test]
async fn ranges_and_conditions_follow_rfc_9110() {
    let cluster = Cluster::start().await;
    let etag = cluster.store.put("lake", "d/k.txt", "0123456789");
    cluster.store.put("lake", "d/empty", "");
    let object = cluster.get("/lake/d/k.txt", "", &[]).await;
    assert_eq!(object.header("etag"), Some(etag.as_str()));
    assert_eq!(object.header("content-type"), Some("text/plain"));
    let modified = object.header("last-modified").unwrap();
    let long_ago = "Sat, 01 Jan 2000 00:00:00 GMT";
    let among_others = format!("\"other\", {etag}, \"third\"");

    type Case<'a> = (&'a str, &'a [(&'a str, &'a str)], u16, &'a str);
    let cases: [Case<'_>; 21] = [
        ("d/k.txt", &[], 200, "0123456789"),
        ("d/k.txt", &[("range", "bytes=2-4")], 206, "234"),
        ("d/k.txt", &[("range", "bytes=8-100")], 206, "89"),
        ("d/k.txt", &[("range", "bytes=-3")], 206, "789"),
        ("d/k.txt", &[("range", "bytes=10-11")], 416, ""),
        ("d/empty", &[], 200, ""),
        ("d/empty", &[("range", "bytes=0-0")], 416, ""),
        ("d/k.txt", &[("range", "bytes=5-2")], 200, "0123456789"),
        ("d/k.txt", &[("range", "bytes=0-1,3-4")], 200, "0123456789"),
        ("d/k.txt", &[("if-match", &etag)], 200, "0123456789"),
        ("d/k.txt", &[("if-match", &among_others)], 200, "0123456789"),
        ("d/k.txt", &[("if-none-match", &among_others)], 304, ""),
        ("d/k.txt", &[("if-match", "\"other\"")], 412, ""),
        ("d/k.txt", &[("if-none-match", &etag)], 304, ""),
        (
            "d/k.txt",
            &[("if-none-match", "\"other\"")],
            200,
            "0123456789",
        ),
        ("d/k.txt", &[("if-modified-since", modified)], 304, ""),
        (
            "d/k.txt",
            &[("if-modified-since", long_ago)],
            200,
            "0123456789",
        ),
        (
            "d/k.txt",
            &[("if-unmodified-since", modified)],
            200,
            "0123456789",
        ),
        ("d/k.txt", &[("if-unmodified-since", long_ago)], 412, ""),
        ("d/missing", &[], 404, ""),
        ("d", &[], 404, ""),
    ];
    for (key, headers, status, body) in cases {
        let reply = cluster.get(&format!("/lake/{key}"), "", headers).await;
        assert_eq!(reply.status, status, "{key} {headers:?}");
        if status < 300 {
            assert_eq!(reply.text(), body);
            let length = body.len().to_string();
            assert_eq!(reply.header("content-length"), Some(length.as_str()));
        }
    }
    let part = cluster
        .get("/lake/d/k.txt", "", &[("range", "bytes=2-4")])
        .await;
    assert_eq!(part.header("content-range"), Some("bytes 2-4/10"));

    let empty = cluster
        .get("/lake/d/empty", "", &[("range", "bytes=0-9")])
        .await;
    assert_eq!(empty.elements("ActualObjectSize"), ["0"]);

    let head = cluster.head("/lake/d/k.txt").await;
    assert_eq!((head.status, head.body.len()), (200, 0));
    assert_eq!(head.header("content-length"), Some("10"));
    assert_eq!(head.header("etag"), Some(etag.as_str()));
    assert_eq!(head.header("last-modified"), Some(modified));
    cluster.end().await;
}

#[tokio::test]
async fn a_second_read_sends_no_request_to_the_store() {
    const SIZE: u64 = (5 << 20) + 7;
    let cluster = Cluster::start().await;
    cluster.store.put_generated("lake", "train/0.bin", SIZE, 1);
    let read = async || {
        let whole = cluster.get("/lake/train/0.bin", "", &[]).await;
        assert!(whole.body == pattern(1, 0, SIZE as usize), "other bytes");
        let range = [("range", "bytes=2000000-4000000")];
        let part = cluster.get("/lake/train/0.bin", "", &range).await;
        assert!(part.body == pattern(1, 2_000_000, 2_000_001), "other bytes");
        let listed = cluster
            .get("/lake", "list-type=2&prefix=train%2F", &[])
            .await;
        assert_eq!(listed.elements("Key"), ["train/0.bin"]);
        assert_eq!(cluster.head("/lake/train/0.bin").await.status, 200);
    };
    read().await;
    assert!(cluster.store.counters().get_bytes >= SIZE);
    cluster.store.reset_counters();
    read().await;
    assert_eq!(cluster.store.counters().requests, 0);
    cluster.end().await;
}

#[tokio::test]
async fn keys_are_not_taken_for_those_of_other_objects() {
    let cluster = Cluster::start().await;
    let odd = "a b+c%2F#?&=ü~\"'";
    cluster.store.put("lake", odd, "odd");
    cluster.store.put("lake", "d/x", "x");
    cluster.store.put("lake", "d//x", "hidden");
    cluster.store.put("lake", "marked/", "");
    let encoded = "/lake/a%20b%2Bc%252F%23%3F%26%3D%C3%BC~%22%27";
    assert_eq!(cluster.get(encoded, "", &[]).await.text(), "odd");
    assert_eq!(cluster.get("/lake/marked/", "", &[]).await.status, 200);
    for path in [
        "/lake/d/x/",
        "/lake/d//x",
        "/lake//d/x",
        "/lake/d/",
        "/lake/d/./x",
        "/lake/marked",
    ] {
        let reply = cluster.get(path, "", &[]).await;
        assert_eq!(reply.status, 404, "{path}");
        assert_eq!(reply.elements("Code"), ["NoSuchKey"], "{path}");
    }
    cluster.end().await;
}

#[tokio::test]
async fn each_mount_is_a_bucket() {
    let cluster = Cluster::start().await;
    let buckets = cluster.get("/", "", &[]).await;
    assert_eq!(buckets.elements("Name"), ["lake"]);
    assert_eq!(
        (
            cluster.head("/lake").await.status,
            cluster.head("/other").await.status
        ),
        (200, 404)
    );
    let location = cluster.get("/lake", "location=", &[]).await;
    assert_eq!(location.status, 200, "{}", location.text());
    let other = cluster.get("/other/k", "", &[]).await;
    assert_eq!(other.elements("Code"), ["NoSuchBucket"]);
    let unsupported = cluster.get("/lake", "website=", &[]).await;
    assert_eq!(unsupported.elements("Code"), ["NotImplemented"]);
    cluster.end().await;
}

#[tokio::test]
async fn a_replaced_object_is_read_in_one_version() {
    let cluster = Cluster::start().await;
    cluster.store.put("lake", "k", "old");
    assert_eq!(cluster.get("/lake/k", "", &[]).await.text(), "old");
    // Not in the cache, so that its bytes are requested in a version that is gone.
    cluster.store.put("lake", "new", "first");
    assert_eq!(cluster.head("/lake/new").await.status, 200);
    let etag = cluster.store.put("lake", "new", "second");
    let reply = cluster.get("/lake/new", "", &[]).await;
    assert_eq!(
        (reply.text(), reply.header("etag")),
        ("second", Some(etag.as_str()))
    );
    cluster.end().await;
}

#[tokio::test]
async fn heads_in_order_fetch_no_data() {
    let cluster = Cluster::start().await;
    for number in 10..40 {
        cluster.store.put("lake", &format!("d/{number}"), "x");
    }
    for number in 10..40 {
        assert_eq!(cluster.head(&format!("/lake/d/{number}")).await.status, 200);
    }
    assert_eq!(cluster.store.counters().gets, 0);
    cluster.end().await;
}

#[tokio::test]
async fn the_first_bytes_do_not_wait_for_the_others() {
    let cluster = Cluster::start().await;
    cluster.store.put_generated("lake", "k", 1 << 20, 1);
    cluster.store.faults().set_bandwidth(Some(1 << 20));
    let file = cluster.fs.open("/lake/k").await.unwrap();
    let first = file.read_some(0, 1 << 20).await.unwrap();
    assert!(first == pattern(1, 0, 64 << 10), "{}", first.len());
    // The second time, the object comes from memory.
    for _ in 0..2 {
        assert!(cluster.get("/lake/k", "", &[]).await.body == pattern(1, 0, 1 << 20));
    }
    assert_eq!(cluster.store.counters().get_bytes, 1 << 20);
    cluster.end().await;
}

#[tokio::test]
async fn nothing_is_fetched_beyond_a_range() {
    let cluster = Cluster::start().await;
    cluster.store.put_generated("lake", "long", 64 << 20, 1);
    for start in [0, 32 << 20] {
        let range = format!("bytes={start}-{}", start + (4 << 20) - 1);
        assert!(
            cluster
                .get("/lake/long", "", &[("range", &range)])
                .await
                .body
                == pattern(1, start, 4 << 20)
        );
    }
    let fetches = cluster.store.fetches();
    assert!(
        fetches
            .iter()
            .all(|fetch| fetch.range.end % (32 << 20) <= 4 << 20),
        "{fetches:?}"
    );
    cluster.end().await;
}

#[tokio::test]
async fn an_object_that_was_replaced_since_its_listing_has_its_metadata() {
    let cluster = Cluster::start().await;
    cluster.store.put("lake", "k", "old");
    cluster.get("/lake", "list-type=2", &[]).await;
    cluster
        .store
        .client()
        .request("PUT", "/lake/k", "", &[("x-amz-meta-a", "b")], b"newer")
        .await;
    let head = cluster.head("/lake/k").await;
    assert_eq!(
        (head.header("content-length"), head.header("x-amz-meta-a")),
        (Some("5"), Some("b"))
    );
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_mount_that_is_to_outlast_outages_sends_an_object_without_its_headers() {
    for (options, lacks_headers) in [(&[][..], false), (&[("stale_if_error", "1h")], true)] {
        let cluster = Cluster::start_with_options(None, options).await;
        cluster.store.put("lake", "k", "content");
        let file = cluster.fs.open("/lake/k").await.unwrap();
        file.read(0, 7).await.unwrap();
        let latency = std::time::Duration::from_secs(5);
        cluster.store.faults().set_latency(latency);
        let reply = cluster.get("/lake/k", "", &[]).await;
        assert_eq!(reply.text(), "content");
        assert_eq!(reply.header("x-amz-missing-meta").is_some(), lacks_headers);
        cluster.store.faults().clear();
        cluster.end().await;
    }
}
