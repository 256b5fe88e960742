//! The requests that a small file costs once its listing has expired, and how many follow each other.

use std::fmt::Write as _;
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt as _;
use millpond_s3_fixture::S3Fixture;
use millpond_ufs::UfsOp;
use millpond_ufs::object_call::KeyQuery;
use tokio::time::{Instant, sleep};

use super::cluster::{CLIENTS, SimulatedCluster};
use super::store::SimulatedStore;
use crate::data::readahead::record::SMALL_FILES_POOL;
use crate::tests::{small, standalone, standalone_with};
use crate::{ClientConfig, FileSystem, ObjectUse};

const COSTS: &str = "
Mount, Alone:       0 HEAD, 1 GET, 1 in a row
Mount, ColdNodes:   0 HEAD, 1 GET, 1 in a row
Mount, WarmNodes:   1 HEAD, 0 GET, 1 in a row
Python, Alone:      0 HEAD, 1 GET, 1 in a row
Python, ColdNodes:  0 HEAD, 1 GET, 1 in a row
Python, WarmNodes:  1 HEAD, 0 GET, 1 in a row
Gateway, Alone:     0 HEAD, 1 GET, 1 in a row
Gateway, ColdNodes: 0 HEAD, 1 GET, 1 in a row
Gateway, WarmNodes: 1 HEAD, 0 GET, 1 in a row
";

const ROUND_TRIP_MS: u64 = 200;

/// Time after which a listing has expired.
const EXPIRY: Duration = Duration::from_secs(3);

/// The files that are read: each in a directory of its own, so that none is fetched as a sibling.
const FIRST: &str = "a/f";
const SECOND: &str = "b/f";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    Mount,
    Python,
    Gateway,
}

const WAYS: [Way; 3] = [Way::Mount, Way::Python, Way::Gateway];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    Alone,
    ColdNodes,
    WarmNodes,
}

const PLACES: [Place; 3] = [Place::Alone, Place::ColdNodes, Place::WarmNodes];

/// Lists the directories of both files below `root`.
async fn list(fs: &FileSystem, root: &str) {
    for dir in ["a", "b"] {
        fs.list(&format!("{root}/{dir}"))
            .try_concat()
            .await
            .unwrap();
    }
}

async fn read(fs: &FileSystem, way: Way, path: &str) -> Bytes {
    if way == Way::Mount {
        fs.look_up_on_path(path).await.unwrap();
    }
    let file = match way {
        Way::Gateway => fs.open_object(path, ObjectUse::Whole { is_certain: true }),
        _ => fs.open(path),
    };
    let file = file.await.unwrap();
    if way == Way::Gateway {
        fs.metadata().object_info(path, file.attr()).await.unwrap();
    }
    file.read(0, 100).await.unwrap()
}

/// The read of the second file.
struct Outcome {
    bytes: Bytes,
    requests: Vec<UfsOp>,
    took: Duration,
}

fn fill(store: &SimulatedStore) {
    store.put(FIRST, "one");
    store.put(SECOND, "two");
    store.set_round_trip_ms(ROUND_TRIP_MS);
}

fn requests_of(store: &SimulatedStore) -> Vec<UfsOp> {
    store.requests().iter().map(|it| it.op).collect()
}

/// Lists the files, lets that expire, and reads both. `meanwhile` changes the store before the second.
fn read_listed(way: Way, place: Place, meanwhile: impl Fn(&SimulatedStore)) -> Outcome {
    if place == Place::Alone {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().start_paused(true).build().unwrap();
        return runtime.block_on(read_listed_alone(way, meanwhile));
    }
    let mut cluster = SimulatedCluster::start_with(5, &[("metadata", "ttl")], &small());
    fill(&cluster.store);
    let paths = [FIRST, SECOND].map(|key| format!("/data/{key}"));
    let [reader, loader] = [0, 1].map(|at| cluster.programs[at].fs.clone());
    for path in paths
        .clone()
        .into_iter()
        .filter(|_| place == Place::WarmNodes)
    {
        let fs = loader.clone();
        cluster.call(
            CLIENTS[1],
            async move { fs.load(&path, |_| {}).await.unwrap() },
        );
    }
    let fs = reader.clone();
    cluster.call(CLIENTS[0], async move { list(&fs, "/data").await });
    cluster.run_ms(EXPIRY.as_millis() as u64);
    let [first, second] = paths;
    let fs = reader.clone();
    cluster.call(CLIENTS[0], async move { read(&fs, way, &first).await });
    meanwhile(&cluster.store);
    cluster.store.forget_requests();
    let (bytes, took) = cluster.call(CLIENTS[0], async move {
        let began = Instant::now();
        (read(&reader, way, &second).await, began.elapsed())
    });
    let requests = requests_of(&cluster.store);
    Outcome {
        bytes,
        requests,
        took,
    }
}

async fn read_listed_alone(way: Way, meanwhile: impl Fn(&SimulatedStore)) -> Outcome {
    let store = SimulatedStore::alone();
    fill(&store);
    let fs = standalone(&store.uri, small()).await;
    list(&fs, "").await;
    sleep(EXPIRY).await;
    read(&fs, way, &format!("/{FIRST}")).await;
    meanwhile(&store);
    store.forget_requests();
    let began = Instant::now();
    Outcome {
        bytes: read(&fs, way, &format!("/{SECOND}")).await,
        requests: requests_of(&store),
        took: began.elapsed(),
    }
}

#[test]
fn a_listed_file_costs_one_request_on_each_way_in() {
    let mut table = "\n".to_owned();
    for (way, place) in WAYS.into_iter().flat_map(|way| PLACES.map(|it| (way, it))) {
        let outcome = read_listed(way, place, |_| {});
        assert_eq!(outcome.bytes, "two");
        let count = |op| outcome.requests.iter().filter(|it| **it == op).count();
        let heads = count(UfsOp::Stat);
        let gets = count(UfsOp::Read);
        assert_eq!(heads + gets, outcome.requests.len(), "{way:?}, {place:?}");
        let in_a_row = outcome.took.as_millis() as u64 / ROUND_TRIP_MS;
        let case = format!("{way:?}, {place:?}:");
        writeln!(
            table,
            "{case:19} {heads} HEAD, {gets} GET, {in_a_row} in a row"
        )
        .unwrap();
    }
    assert_eq!(table, COSTS, "{table}");
}

#[test]
fn a_file_that_was_replaced_since_its_listing_is_read_anew() {
    for (way, place) in WAYS.into_iter().flat_map(|way| PLACES.map(|it| (way, it))) {
        let outcome = read_listed(way, place, |store| drop(store.put(SECOND, "new")));
        assert_eq!(outcome.bytes, "new", "{way:?}, {place:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn look_ups_of_files_that_nobody_reads_fetch_at_most_what_was_read() {
    const LEN: u64 = 200 << 10;
    let store = SimulatedStore::alone();
    let paths = Vec::from_iter((0..2 * SMALL_FILES_POOL / LEN).map(|it| format!("/{it}/f")));
    let content = Bytes::from(vec![7; LEN as usize]);
    for path in &paths {
        store.put(&path[1..], content.clone());
    }
    let fs = standalone(&store.uri, small()).await;
    for path in &paths {
        fs.stat(path).await.unwrap();
    }
    for files_read in [0, 5] {
        for path in &paths[..files_read] {
            let file = fs.open(path).await.unwrap();
            file.read(0, LEN as u32).await.unwrap();
        }
        sleep(EXPIRY).await;
        store.forget_requests();
        for path in &paths {
            fs.look_up_on_path(path).await.unwrap();
        }
        assert_eq!(store.bytes_read(), files_read as u64 * LEN);
    }
}

#[tokio::test(start_paused = true)]
async fn a_range_of_a_named_version_is_as_fresh_as_any_read() {
    let store = SimulatedStore::alone();
    store.put("f", "old");
    let fs = standalone(&store.uri, small()).await;
    let version = fs.stat("/f").await.unwrap().metadata.version;
    let Some(millpond_proto::FileVersion::ETag(etag)) = version else {
        panic!("the store has no ETags");
    };
    let usage = ObjectUse::Part {
        certain: Some((0, 2)),
        etag: Some(etag.trim_matches('"')),
    };
    store.put("f", "newer");
    sleep(EXPIRY).await;
    assert_eq!(fs.open_object("/f", usage).await.unwrap().attr().size, 5);
    store.delete("f");
    sleep(EXPIRY).await;
    assert!(fs.open_object("/f", usage).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_range_is_fetched_beside_its_look_up_and_only_given_out_if_that_confirms_it() {
    const MIB: u64 = 1 << 20;
    for (len, is_replaced) in [(100, false), (100, true), (3 * MIB, false), (3 * MIB, true)] {
        let store = SimulatedStore::alone();
        store.put("f", vec![1; 12 * MIB as usize]);
        store.set_round_trip_ms(ROUND_TRIP_MS);
        let fs = standalone(&store.uri, ClientConfig::default()).await;
        fs.stat("/f").await.unwrap();
        sleep(EXPIRY).await;
        if is_replaced {
            store.put("f", vec![2; 12 * MIB as usize]);
        }
        let (began, bytes) = (Instant::now(), 4 * MIB..4 * MIB + len);
        let usage = ObjectUse::Part {
            certain: Some((bytes.start, bytes.end)),
            etag: None,
        };
        let file = fs.open_object("/f", usage).await.unwrap();
        file.will_read(bytes.clone());
        let read = file.read(bytes.start, len as u32).await.unwrap();
        assert_eq!(read, vec![1 + u8::from(is_replaced); len as usize]);
        let in_a_row = began.elapsed().as_millis() as u64 / ROUND_TRIP_MS;
        assert!(is_replaced || in_a_row == 1, "{in_a_row} for {len} bytes");
        assert!(
            is_replaced || store.bytes_read() <= len.next_multiple_of(MIB),
            "{len} bytes"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_file_costs_no_second_look_up_unless_a_change_is_known() {
    for is_taken in [false, true] {
        let store = SimulatedStore::alone();
        store.put("saved/first", "");
        // Each answer that a name is free has expired when it arrives.
        store.set_round_trip_ms(700);
        let fs = standalone(&store.uri, small()).await;
        let path = "/saved/model.pt";
        for path in ["/saved", path] {
            fs.look_up_on_path(path).await.unwrap();
        }
        if is_taken {
            let other = fs.create(path, Default::default(), false).await.unwrap();
            other.truncate(3).await.unwrap();
            other.close().await.unwrap();
        }
        store.forget_requests();
        let file = fs.create_looked_up(path, Default::default()).await;
        assert_eq!(file.unwrap().size(), if is_taken { 3 } else { 0 });
        assert!(
            is_taken || store.requests().is_empty(),
            "{:?}",
            requests_of(&store)
        );
    }
}

#[tokio::test]
async fn a_gateway_gets_the_headers_of_a_listed_key_from_its_get() {
    let s3 = S3Fixture::start().await;
    s3.create_bucket("lake");
    let (writer, headers) = (s3.client(), [("x-amz-meta-a", "b")]);
    writer.request("PUT", "/lake/k", "", &headers, b"one").await;
    let metadata_ttl = Duration::from_millis(200);
    let config = ClientConfig {
        metadata_ttl,
        ..small()
    };
    let fs = standalone_with("s3://lake", s3.options(), config).await;
    let query = KeyQuery {
        limit: 1000,
        ..KeyQuery::default()
    };
    fs.list_keys("/", query).await.unwrap();
    sleep(metadata_ttl).await;
    s3.reset_counters();
    let file = fs.open_object("/k", ObjectUse::Whole { is_certain: true });
    let file = file.await.unwrap();
    let info = fs.metadata().object_info("/k", file.attr()).await.unwrap();
    assert_eq!(info.headers.user["a"], "b");
    assert_eq!(file.read(0, 3).await.unwrap(), "one");
    assert_eq!((s3.counters().requests, s3.counters().gets), (1, 1));
}
