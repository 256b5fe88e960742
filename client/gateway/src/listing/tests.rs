//! Listings of random keys, compared with what S3 returns for them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU32, Ordering};

use millpond_client::{ClientConfig, FileSystem};
use millpond_ufs::memory::MemoryStore;
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};

use super::{KeyListings, ListQuery, ListedItem};
use crate::objects::key_path::is_name;
use crate::server::memory::RequestMemory;

/// Returns what S3 lists for `query`, if its bucket has `keys`.
fn expected(keys: &BTreeSet<String>, query: &ListQuery) -> Vec<String> {
    let ListQuery {
        prefix,
        delimiter,
        after,
        ..
    } = query;
    let item = |key: &str| {
        let rest = key.strip_prefix(prefix.as_str())?;
        let delimiter = delimiter.as_deref();
        Some(
            match delimiter.and_then(|text| Some((rest.find(text)?, text))) {
                Some((at, text)) => key[..prefix.len() + at + text.len()].to_owned(),
                None => key.to_owned(),
            },
        )
    };
    let is_group = delimiter.is_some() && item(after).as_ref() == Some(after) && {
        let rest = after.strip_prefix(prefix.as_str()).unwrap_or_default();
        delimiter
            .as_ref()
            .is_some_and(|text| rest.ends_with(text.as_str()))
    };
    let keys = keys.iter().filter(|key| *key > after);
    let keys = keys.filter(|key| !(is_group && key.starts_with(after.as_str())));
    let mut items: Vec<String> = keys.filter_map(|key| item(key)).collect();
    items.dedup();
    items
}

/// Returns the texts of `items`.
fn texts(items: Vec<ListedItem>) -> Vec<String> {
    items.iter().map(|item| item.text().to_owned()).collect()
}

#[test]
fn random_keys_are_listed_as_in_s3() {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap();
    let key = "[ab.-](/|[ab.-]){0,5}";
    let inputs = (
        proptest::collection::btree_set(key, 0..24),
        "|[ab.-](/|[ab.-]){0,2}",
        prop_oneof![
            Just(None),
            Just(Some("/".to_owned())),
            Just(Some("-".to_owned())),
            Just(Some("b/".to_owned())),
        ],
        "|[ab.-](/|[ab.-]){0,3}",
        1_usize..5,
    );
    let mut runner = TestRunner::new(Config {
        failure_persistence: None,
        ..Config::default()
    });
    let tested = runner.run(&inputs, |(stored, prefix, delimiter, after, most)| {
        let name = format!("gateway-{}", NEXT.fetch_add(1, Ordering::Relaxed));
        let store = MemoryStore::named(&name);
        let mut stored = stored;
        stored.retain(|key| key.split_terminator('/').all(is_name));
        for key in &stored {
            store.put(key, "x");
        }
        let query = ListQuery {
            directory: "/".to_owned(),
            prefix,
            delimiter,
            after,
        };
        let expected = expected(&stored, &query);
        let found = runtime.block_on(async {
            let registry = parking_lot::Mutex::new(Default::default());
            let uri = format!("memory:///{name}");
            let config = ClientConfig::default();
            let fs = FileSystem::standalone(&uri, BTreeMap::new(), config, &registry);
            let fs = fs.await.unwrap();
            let whole = KeyListings::new(fs.clone(), RequestMemory::new(&fs).listings)
                .page(query.clone(), 1000)
                .await
                .unwrap();
            let (mut pages, mut next) = (Vec::new(), query.clone());
            let mut listings = KeyListings::new(fs.clone(), RequestMemory::new(&fs).listings);
            loop {
                let page = listings.page(next.clone(), most).await.unwrap();
                let is_truncated = page.is_truncated;
                pages.extend(texts(page.items));
                if !is_truncated {
                    break;
                }
                next.after.clone_from(pages.last().unwrap());
                // Every other page is continued by a gateway that did not make the one before.
                if pages.len() % 2 == 0 {
                    listings = KeyListings::new(fs.clone(), RequestMemory::new(&fs).listings);
                }
            }
            fs.shutdown().await;
            (texts(whole.items), pages)
        });
        prop_assert_eq!(&found.0, &expected, "{:?}", query);
        prop_assert_eq!(&found.1, &expected, "in pages of {}: {:?}", most, query);
        Ok(())
    });
    if let Err(error) = tested {
        panic!("{error}");
    }
}
