//! Pages of names: no content panics, even with a right checksum, and a page has what was put in.
#![no_main]

use std::collections::HashMap;
use std::time::Instant;

use bytes::Bytes;
use millpond_names::calls::trees::TreeCall;
use millpond_names::{LookUpAnswer, NameCache, NameLimits, NamesPage, TreeAnswer};
use millpond_proto::FileVersion;
use millpond_proto::checksum::crc32c;
use millpond_proto::wire::query;
use millpond_ufs::{Metadata, UfsEntry};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let _ = query::decode::<LookUpAnswer>(bytes);
    let _ = query::decode::<TreeCall>(bytes);
    let _ = query::decode::<TreeAnswer>(bytes);
    let sealed = [&crc32c(bytes).to_le_bytes(), bytes].concat();
    if let Ok(page) = NamesPage::try_from(Bytes::from(sealed)) {
        use_page(&page);
    }
    check_round_trip(&String::from_utf8_lossy(bytes));
});

fn use_page(page: &NamesPage) {
    let names: Vec<_> = page.entries().map(|entry| entry.name).collect();
    let mut cache = NameCache::<()>::new(NameLimits::new(1 << 20, 1 << 10));
    let now = Instant::now();
    cache.begin_listing(1, "/dir", now, now);
    cache.append_page(1, page, now, false);
    cache.end_listing(1);
    for name in names.iter().map(String::as_str).chain(["a", ""]) {
        page.get(name);
        cache.search(&format!("/dir/{name}"), &[], now);
    }
}

/// Encodes one file for each line of `text`, whose ETag is what follows a tab.
fn check_round_trip(text: &str) {
    let etags: HashMap<_, _> = text
        .lines()
        .map(|line| line.split_once('\t').unwrap_or((line, "")))
        .collect();
    let mut entries: Vec<_> = etags
        .into_iter()
        .map(|(name, etag)| UfsEntry {
            name: name.to_owned(),
            metadata: Metadata::file(1, Some(FileVersion::ETag(etag.into())), None),
        })
        .collect();
    entries.sort_by(|a, b| a.name.cmp(&b.name));
    let pages = NamesPage::encode(&entries);
    assert!(
        pages
            .iter()
            .flat_map(NamesPage::entries)
            .eq(entries.clone())
    );
    for entry in entries {
        let found = pages.iter().find_map(|page| page.get(&entry.name));
        assert_eq!(found, Some(entry.metadata));
    }
}
