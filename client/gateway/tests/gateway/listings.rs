//! Listings, compared with those of the store itself.

use millpond_s3_fixture::{HttpReply, S3Client};

use super::cluster::Cluster;

/// The keys, common prefixes and number of pages of a complete listing.
type Listed = (Vec<String>, Vec<String>, usize);

/// Lists the bucket `lake` with version 2, page by page. `query` must sort between `continuation-token` and
/// `list-type`.
async fn list(client: &S3Client, query: &str) -> Listed {
    let (mut keys, mut prefixes, mut pages) = (Vec::new(), Vec::new(), 0);
    let mut token = String::new();
    loop {
        let page = client
            .request("GET", "/lake", &format!("{token}{query}"), &[], b"")
            .await;
        assert_eq!(page.status, 200, "{query}: {}", page.text());
        pages += 1;
        add(&page, &mut keys, &mut prefixes);
        let Some(next) = page.elements("NextContinuationToken").first().copied() else {
            assert_eq!(page.elements("IsTruncated"), ["false"]);
            return (keys, prefixes, pages);
        };
        token = format!("continuation-token={}&", encode(next));
    }
}

/// Encodes a continuation token, which is made of hexadecimal digits or Base64, for a query.
fn encode(token: &str) -> String {
    token
        .replace('+', "%2B")
        .replace('/', "%2F")
        .replace('=', "%3D")
}

/// Adds the keys and common prefixes of `page`.
fn add(page: &HttpReply, keys: &mut Vec<String>, prefixes: &mut Vec<String>) {
    keys.extend(page.elements("Key").into_iter().map(str::to_owned));
    let groups = page.text().split("<CommonPrefixes>").skip(1);
    let prefix = groups.filter_map(|group| group.split("<Prefix>").nth(1)?.split('<').next());
    prefixes.extend(prefix.map(str::to_owned));
}

#[tokio::test]
async fn five_thousand_names_are_listed_as_the_store_lists_them() {
    let cluster = Cluster::start().await;
    for n in 0..4000 {
        cluster.store.put("lake", &format!("train/{n:04}.jpg"), "x");
    }
    for n in 0..1000 {
        cluster
            .store
            .put("lake", &format!("runs/{}/{}-loss/{n}", n % 20, n % 3), "x");
    }
    for key in [
        "a",
        "a-b",
        "a.c",
        "a/b",
        "b c+d",
        "b/ü&<x>",
        "z-1",
        "z-2/x",
        "z.3",
        "train.txt",
    ] {
        cluster.store.put("lake", key, "x");
    }
    let (gateway, store) = (cluster.client(), cluster.store.client());
    for query in [
        "encoding-type=url&list-type=2",
        "encoding-type=url&list-type=2&max-keys=333",
        "delimiter=%2F&encoding-type=url&list-type=2",
        "delimiter=%2F&encoding-type=url&list-type=2&max-keys=1",
        "delimiter=%2F&encoding-type=url&list-type=2&max-keys=7&prefix=runs%2F",
        "delimiter=%2F&encoding-type=url&list-type=2&prefix=runs%2F1",
        "delimiter=-&encoding-type=url&list-type=2&max-keys=2",
        "delimiter=-loss&encoding-type=url&list-type=2&max-keys=5&prefix=runs%2F",
        "encoding-type=url&list-type=2&prefix=train%2F39",
        "encoding-type=url&list-type=2&prefix=train%2F3999.jpg",
        "encoding-type=url&list-type=2&prefix=train",
        "encoding-type=url&list-type=2&start-after=train%2F3990.jpg",
        "encoding-type=url&list-type=2&prefix=missing%2F",
        "encoding-type=url&list-type=2&prefix=%2F",
    ] {
        let (found, expected) = (list(&gateway, query).await, list(&store, query).await);
        assert!(found == expected, "{query}:\n{found:?}\n{expected:?}");
    }
    let (keys, _, pages) = list(&gateway, "list-type=2").await;
    assert_eq!((keys.len(), pages), (5010, 6));

    // A listing that is repeated within the TTL asks the store nothing.
    list(&gateway, "list-type=2&prefix=train%2F").await;
    cluster.store.reset_counters();
    list(&gateway, "list-type=2&prefix=train%2F").await;
    assert_eq!(cluster.store.counters().requests, 0);
    cluster.end().await;
}

#[tokio::test]
async fn version_1_continues_after_a_marker() {
    let cluster = Cluster::start().await;
    for key in ["a/1", "a/2", "b", "c/1", "d"] {
        cluster.store.put("lake", key, "x");
    }
    let page = cluster.get("/lake", "delimiter=%2F&max-keys=2", &[]).await;
    let next = page.elements("NextMarker");
    assert_eq!((page.elements("Key"), next), (vec!["b"], vec!["b"]));
    let page = cluster
        .get("/lake", "delimiter=%2F&marker=b&max-keys=1", &[])
        .await;
    assert_eq!(page.elements("NextMarker"), ["c/"]);
    let page = cluster.get("/lake", "delimiter=%2F&marker=c%2F", &[]).await;
    assert_eq!(
        (page.elements("Key"), page.elements("IsTruncated")),
        (vec!["d"], vec!["false"])
    );
    let page = cluster.get("/lake", "marker=a%2F1&max-keys=2", &[]).await;
    assert_eq!(page.elements("Key"), ["a/2", "b"]);
    assert!(page.elements("NextMarker").is_empty());
    let client = cluster.client();
    client.request("PUT", "/lake/bb", "", &[], b"x").await;
    let page = cluster.get("/lake", "marker=b&max-keys=2", &[]).await;
    assert_eq!(page.elements("Key"), ["bb", "c/1"]);
    cluster.end().await;
}

#[tokio::test]
async fn markers_are_listed() {
    let cluster = Cluster::start().await;
    cluster.store.put("lake", "d/empty/", "");
    cluster.store.put("lake", "d/full/", "");
    cluster.store.put("lake", "d/full/x", "x");
    let keys = async |query| {
        let page = cluster.get("/lake", query, &[]).await;
        page.elements("Key").join(" ")
    };
    assert_eq!(keys("list-type=2").await, "d/empty/ d/full/ d/full/x");
    assert_eq!(keys("list-type=2&prefix=d%2Fempty%2F").await, "d/empty/");
    assert_eq!(
        keys("list-type=2&start-after=d%2Fempty%2F").await,
        "d/full/ d/full/x"
    );
    cluster.end().await;
}

#[tokio::test]
async fn wrong_parameters_are_refused() {
    let cluster = Cluster::start().await;
    for query in [
        "continuation-token=zz&list-type=2",
        "encoding-type=base64&list-type=2",
        "list-type=2&max-keys=-1",
    ] {
        let reply = cluster.get("/lake", query, &[]).await;
        assert_eq!(
            (reply.status, reply.elements("Code")),
            (400, vec!["InvalidArgument"]),
            "{query}"
        );
    }
    let none = cluster.get("/lake", "list-type=2&max-keys=0", &[]).await;
    assert_eq!(none.elements("IsTruncated"), ["false"]);
    cluster.end().await;
}

// Apart from long listings, during which a busy machine lets the lease of the cache lapse.
#[tokio::test]
async fn the_first_read_of_a_key_lists_nothing_and_hides_no_other_key() {
    let cluster = Cluster::start().await;
    for key in ["tree/a", "tree/a/b"] {
        cluster.store.put("lake", key, key);
    }
    list(&cluster.client(), "list-type=2&prefix=other%2F").await;
    cluster.store.reset_counters();
    assert_eq!(cluster.get("/lake/tree/a", "", &[]).await.text(), "tree/a");
    let asked = cluster.store.counters();
    assert_eq!((asked.lists, asked.heads), (0, 1));
    let listed = list(&cluster.client(), "list-type=2&prefix=tree%2Fa%2F").await;
    assert_eq!(listed.0, ["tree/a/b"]);
    assert_eq!(
        cluster.get("/lake/tree/a/b", "", &[]).await.text(),
        "tree/a/b"
    );
    cluster.end().await;
}

#[tokio::test]
async fn a_listed_key_needs_no_look_up() {
    let cluster = Cluster::start().await;
    cluster.store.put("lake", "tree/0007/a", "x");
    list(&cluster.client(), "list-type=2&prefix=tree%2F").await;
    cluster.store.reset_counters();
    assert_eq!(cluster.head("/lake/tree/0007/a").await.status, 200);
    assert_eq!(cluster.store.counters().lists, 0);
    cluster.end().await;
}

#[tokio::test]
async fn a_listing_costs_what_it_costs_the_store() {
    let cluster = Cluster::start_with_options(None, &[("list_from_any_key", "true")]).await;
    check_costs(cluster, [1, 1, 3, 3, 2]).await;
}

#[tokio::test]
async fn an_unknown_server_is_paged_from_the_start_and_checked_where_pages_end() {
    check_costs(Cluster::start().await, [1, 4, 7, 5, 4]).await;
}

#[tokio::test]
async fn a_token_continues_without_the_walk_that_made_it() {
    let cluster = Cluster::start().await;
    for n in 0..100 {
        cluster.store.put("lake", &format!("{n:02}"), "x");
    }
    let mut query = "list-type=2&max-keys=10".to_owned();
    for _ in 0..8 {
        let page = cluster.get("/lake", &query, &[]).await;
        let token = page.elements("NextContinuationToken")[0];
        query = format!("continuation-token={token}&list-type=2&max-keys=10");
    }
    cluster.get("/lake", &query, &[]).await;
    // With another size, no page of the store is cached.
    let query = query.replace("max-keys=10", "max-keys=50");
    cluster.store.reset_counters();
    let page = cluster.get("/lake", &query, &[]).await;
    let expected: Vec<_> = (80..100).map(|n| n.to_string()).collect();
    assert_eq!(page.elements("Key"), expected);
    // The second request checks the end.
    assert_eq!(cluster.store.counters().lists, 2);
    cluster.end().await;
}

/// Checks the numbers of `requests` to the store for five kinds of listing.
async fn check_costs(cluster: Cluster, requests: [u64; 5]) {
    for n in 0..2500 {
        cluster
            .store
            .put("lake", &format!("flat/{}-{n:04}", n / 2400), "x");
        cluster.store.put("lake", &format!("tree/{n:04}/a"), "x");
    }
    let cases = [
        ("list-type=2&max-keys=1&prefix=flat%2F0-0007", 1),
        ("list-type=2&prefix=flat%2F&start-after=flat%2F1-2497", 2),
        ("list-type=2&prefix=tree%2F", 2500),
        ("delimiter=%2F&list-type=2&prefix=tree%2F", 2500),
        ("delimiter=-&list-type=2&prefix=flat%2F", 2),
    ];
    for ((query, items), requests) in cases.into_iter().zip(requests) {
        cluster.store.reset_counters();
        let (keys, prefixes, _) = list(&cluster.client(), query).await;
        assert_eq!(
            (
                keys.len() + prefixes.len(),
                cluster.store.counters().requests
            ),
            (items, requests),
            "{query}"
        );
    }
    cluster.end().await;
}
