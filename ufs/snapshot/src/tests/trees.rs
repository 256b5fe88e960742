//! A snapshot shows what the live store showed, at the promised cost.

use std::collections::BTreeSet;

use millpond_proto::{ErrorKind, Refusal};
use millpond_ufs::object_call::{KeyBatch, KeyQuery, ObjectCall};
use millpond_ufs::{Attributes, Condition};
use proptest::prelude::*;

use super::*;
use crate::row::Row;
use crate::sort::RowSorter;

/// Keys whose names sort around the slash, need quotes, hide each other or are hidden.
fn keys() -> impl Strategy<Value = BTreeSet<String>> {
    let name = r#"a|a\.b|a-|a0|b,"c"| é|\.millpond-x|\.\."#;
    let key = format!("({name})(/({name})){{0,3}}/?");
    prop::collection::btree_set(prop::string::string_regex(&key).unwrap(), 0..40)
}

async fn check_against_live_store(keys: BTreeSet<String>, is_flat: bool) {
    let mut lake = Lake::start().await;
    lake.options
        .insert("flat_listing".into(), is_flat.to_string());
    lake.options.insert("page_size".into(), "7".into());
    for key in keys.iter().map(String::as_str).chain(["z"]) {
        lake.put(key, key);
    }
    let live = millpond_ufs::open(URI, &lake.options, UfsContext::detached());
    let live = live.await.unwrap();
    let mut expected = walk(&*live).await.unwrap();
    expected.retain(|path, _| !path.contains(".millpond-"));

    let info = lake.create("v1", RowSource::Listing).await.unwrap().info;
    let snapshot = lake.open(&format!("v1.{}", info.id)).await;
    assert_eq!(walk(&*snapshot).await.unwrap(), expected);
    assert_eq!(info.files + info.directories, expected.len() as u64);
    for (path, size) in &expected {
        let found = snapshot.stat(path).await.unwrap();
        assert_eq!(found.is_directory(), size.is_none());
        assert_eq!(found.version, live.stat(path).await.unwrap().version);
        assert_eq!(snapshot.object_uri(path), live.object_uri(path));
        let absent = snapshot.stat(&format!("{path}/none")).await.unwrap_err();
        assert_eq!(absent.kind(), ErrorKind::NotFound);
    }
}

proptest! {
    #[test]
    fn a_snapshot_has_the_tree_of_its_bucket(keys in keys(), is_flat in any::<bool>()) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(Box::pin(check_against_live_store(keys, is_flat)));
    }

    #[test]
    fn the_length_of_the_runs_does_not_change_the_order(keys in keys(), run_len in 1..200_usize) {
        let sort = |run_len| {
            let mut sorter = RowSorter::new(run_len).unwrap();
            for key in keys.iter().rev() {
                let row = Row { etag: "e".into(), ..Row::directory(key.clone()) };
                sorter.push(&(row, 0)).unwrap();
            }
            let mut sorted = sorter.finish().unwrap();
            let rows = std::iter::from_fn(|| sorted.next_row().unwrap());
            rows.map(|it| (it.row, it.is_shadowed)).collect::<Vec<_>>()
        };
        let rows = sort(run_len);
        prop_assert!(rows.is_sorted_by(|a, b| a.0.key() < b.0.key()));
        prop_assert_eq!(rows, sort(usize::MAX));
    }
}

#[tokio::test]
async fn a_flat_listing_costs_little_more_than_its_pages() {
    let mut lake = Lake::start().await;
    lake.options
        .insert("list_from_any_key".into(), "true".into());
    lake.options.insert("page_size".into(), "10".into());
    for n in 0..3000 {
        lake.put(&format!("{}/{n}", n % 1000), "");
    }
    let created = lake.create("v1", RowSource::Listing).await.unwrap();
    assert_eq!((created.info.files, created.info.directories), (3000, 1000));
    assert!(
        lake.s3.counters().lists <= 360 + 80,
        "{:?}",
        lake.s3.counters()
    );
}

#[tokio::test]
async fn keys_come_in_pages_from_any_text_on() {
    let lake = Lake::start().await;
    for path in ["a", "b.txt", "b/1", "b/2", "bc", "c/1"] {
        lake.put(path, "");
    }
    lake.create("v1", RowSource::Listing).await.unwrap();
    let snapshot = lake.open("v1").await;
    for (prefix, after, expected) in [
        ("", "", "a b.txt b/ bc c/"),
        ("b", "", "b.txt b/ bc"),
        ("", "b.txt", "b/ bc c/"),
        ("b", "b/1", "b/ bc"),
        ("x", "", ""),
    ] {
        for limit in [1, 2, 1000] {
            let mut query = KeyQuery {
                prefix: prefix.into(),
                after: after.into(),
                limit,
                ..KeyQuery::default()
            };
            let mut keys = Vec::new();
            loop {
                let call = ObjectCall::ListKeys(query.clone());
                let batch = KeyBatch::try_from(snapshot.object_call("", &call).await.unwrap());
                let batch = batch.unwrap();
                keys.extend(batch.keys.into_iter().map(|(key, _)| key));
                let Some(token) = batch.next else { break };
                query.token = Some(token);
            }
            assert_eq!(keys.join(" "), expected, "{query:?}");
        }
    }
}

#[tokio::test]
async fn snapshots_are_named_listed_and_removed_also_in_another_bucket() {
    for place in [None, Some("s3://mine/lists")] {
        let mut lake = Lake::start().await;
        lake.s3.create_bucket("mine");
        lake.options
            .extend(place.map(|it| ("snapshots".into(), it.into())));
        let refusal = async |name| {
            let created = lake.create(name, RowSource::Listing).await;
            created.unwrap_err().to_string()
        };
        assert!(refusal("v1").await.contains("found no file"));
        lake.put("file", "one");
        let first = lake.create("v1", RowSource::Listing).await.unwrap().info;
        let second = lake.create("v.2", RowSource::Listing).await.unwrap().info;
        assert_eq!((&first.id, first.files), (&second.id, 1));
        assert!(refusal("v1").await.contains("already exists"));
        assert!(refusal("a/b").await.contains("not the name"));
        let beside = lake
            .s3
            .object(BUCKET, "train/.millpond-snapshots-v1.csv.zst");
        assert_eq!(beside.is_some(), place.is_none());

        let snapshot = lake.open("v1").await;
        assert_eq!(read(&*snapshot, "file").await.unwrap(), "one");
        let attributes = Attributes::default();
        let put = snapshot.put("new", "".into(), &attributes, &Condition::Any);
        assert_eq!(put.await.unwrap_err().refusal(), Some(Refusal::ReadOnly));

        let data_set = lake.data_set().await;
        data_set.remove("v1").await.unwrap();
        assert!(data_set.remove("v1").await.is_err());
        let listed = data_set.list().await.unwrap();
        assert!(matches!(&listed[..], [(name, Ok(info))] if name == "v.2" && info.id == first.id));
    }
}

#[test]
fn only_plain_buckets_have_snapshots() {
    let expand = |uri, more: &[(&str, &str)]| {
        let pairs = [("snapshot", "v1")].into_iter().chain(more.iter().copied());
        let mut options = pairs.map(|(k, v)| (k.to_owned(), v.to_owned())).collect();
        crate::expand_option(uri, &mut options).map(|uri| (uri, options))
    };
    let (uri, options) = expand("s3a://b/p/", &[("write_back", "off")]).unwrap();
    assert_eq!(uri, "snapshot+s3://b/p@v1");
    assert_eq!(options["metadata"], "immutable");
    assert!(!options.contains_key("snapshot"));
    for uri in ["/dir", "hf://", "https://h/x", "ec://a", "volume+s3://b"] {
        assert!(
            expand(uri, &[])
                .unwrap_err()
                .to_string()
                .contains("of buckets")
        );
    }
    for option in [
        "encryption",
        "compression",
        "posix_attributes",
        "shared",
        "write_back",
    ] {
        let error = expand("s3://b", &[(option, "x")]).unwrap_err();
        assert!(error.to_string().contains(option));
    }
}
