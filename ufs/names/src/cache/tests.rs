use std::collections::HashMap;
use std::time::Duration;

use millpond_ufs::{Metadata, UfsEntry};
use proptest::prelude::*;

use super::*;

const ROOMY: NameLimits = NameLimits {
    answers: 1 << 20,
    listings: 1 << 20,
};

/// A cache in which the state of a path is its size, or `None` if it is absent.
type SizeCache = NameCache<Option<u64>>;

fn page_of(files: &[(String, u64)]) -> NamesPage {
    let entry = |(name, size): &(String, u64)| UfsEntry {
        name: name.clone(),
        metadata: Metadata::file(*size, None, None),
    };
    NamesPage::encode(&files.iter().map(entry).collect::<Vec<_>>()).remove(0)
}

/// Lists `count` files of size 1 in `dir` as the listing `id`, in pages of a hundred.
fn list(cache: &mut SizeCache, id: ListingId, dir: &str, count: u32, at: Instant) {
    let files: Vec<_> = (0..count).map(|n| (format!("{n:06}"), 1)).collect();
    cache.begin_listing(id, dir, at, at);
    for files in files.chunks(100) {
        cache.append_page(id, &page_of(files), at, false);
    }
    cache.end_listing(id);
}

/// Returns the state that `cache` knows of `path`, and when the store was asked for it.
fn known(cache: &mut SizeCache, path: &str) -> Option<(Option<u64>, Instant)> {
    if let Some(answer) = cache.answer(path) {
        return Some((answer.value, answer.asked_at));
    }
    match cache.search(path, &[], Instant::now()) {
        Search::Listed(it) => Some((it.found.map(|(file, _)| file.size), it.asked_at)),
        _ => None,
    }
}

fn size(cache: &mut SizeCache, path: &str) -> Option<Option<u64>> {
    known(cache, path).map(|(size, _)| size)
}

fn change(path: &str, recursive: bool) -> PathChange {
    let path = path.to_owned();
    PathChange { path, recursive }
}

#[test]
fn a_change_leaves_other_names_and_directories_known() {
    let (mut cache, now) = (SizeCache::new(ROOMY), Instant::now());
    for (id, dir) in (1..).zip(["/", "/d", "/d/sub", "/d-e"]) {
        list(&mut cache, id, dir, 250, now);
    }
    cache.forget(&change("/d/000001", false));
    assert_eq!(size(&mut cache, "/d/000001"), None);
    assert_eq!(size(&mut cache, "/d/000200"), Some(Some(1)));
    assert_eq!(size(&mut cache, "/d/other"), Some(None));
    assert!(!cache.listings("/d").next().unwrap().is_intact);

    cache.forget(&change("/d/new/deep/f", false));
    assert_eq!(size(&mut cache, "/d/new"), None);

    cache.forget_attributes("/d");
    assert_eq!(size(&mut cache, "/d/000200"), Some(Some(1)));
    cache.forget(&change("/d", true));
    assert_eq!(size(&mut cache, "/d/000200"), None);
    assert_eq!(size(&mut cache, "/d/sub/000200"), None);
    assert_eq!(size(&mut cache, "/d-e/000200"), Some(Some(1)));
    assert_eq!(size(&mut cache, "/000200"), Some(Some(1)));

    cache.forget(&PathChange::everything());
    assert_eq!((cache.bytes(), cache.dirs.len()), (0, 0));
}

#[test]
fn a_listing_that_does_not_fit_keeps_its_last_pages_and_shows_no_false_absence() {
    let limits = NameLimits {
        listings: 64 << 10,
        ..ROOMY
    };
    let (mut cache, now) = (SizeCache::new(limits), Instant::now());
    list(&mut cache, 1, "/small", 10, now);
    list(&mut cache, 2, "/large", 10_000, now);
    assert!(cache.bytes() <= limits.listings && !cache.has_room_for_page(now));
    assert_eq!(size(&mut cache, "/small/000001"), None);
    assert_eq!(size(&mut cache, "/large/000001"), None);
    assert_eq!(size(&mut cache, "/large/009999"), Some(Some(1)));
    assert!(cache.has_room_for_page(now + Duration::from_secs(600)));
}

#[test]
fn a_spilled_page_is_asked_for_and_a_lost_one_makes_no_file_absent() {
    let (mut cache, now) = (SizeCache::new(ROOMY), Instant::now());
    let page = page_of(&[("f".to_owned(), 7)]);
    cache.begin_listing(1, "/d", now, now);
    let id = cache.append_page(1, &page, now, true).unwrap();
    cache.end_listing(1);
    assert!(matches!(cache.search("/d/f", &[], now), Search::NeedsPage(page) if page == id));
    let search = cache.search("/d/f", &[(id, page)], now);
    assert!(matches!(
        search,
        Search::Listed(Listed { found: Some(_), .. })
    ));
    cache.lose_page(id);
    assert!(matches!(cache.search("/d/f", &[], now), Search::Unknown));
    assert!(!cache.listings("/d").next().unwrap().is_intact);
    assert_eq!(cache.sweep(now), [id]);
}

#[test]
fn an_outdated_listing_can_be_read_while_it_is_held() {
    let (mut cache, now) = (SizeCache::new(ROOMY), Instant::now());
    let end = now + Duration::from_secs(1);
    list(&mut cache, 1, "/d", 250, now);
    cache.hold(1, end);
    cache.forget(&change("/d", false));
    cache.sweep(now);
    assert_eq!(size(&mut cache, "/d/000001"), None);
    assert!(cache.page((1, 2)).is_some());
    cache.sweep(end);
    assert!(cache.page((1, 2)).is_none() && cache.bytes() == 0);
}

#[test]
fn a_shared_page_answers_for_its_names_except_changed_ones() {
    let (mut node, mut client) = (SizeCache::new(ROOMY), SizeCache::new(ROOMY));
    let now = Instant::now();
    list(&mut node, 1, "/d", 200, now);
    node.forget(&change("/d/000150", false));
    node.forget(&change("/d/new", false));
    let mut share = |number| {
        let Some((crate::PageContent::Resident(page), ..)) = node.page((1, number)) else {
            unreachable!("the page fits");
        };
        let shared = node.share_page((1, number), page, now).unwrap();
        client.add_shared_page("/d", shared, now);
        ["000001", "000101", "000150", "new", "none"]
            .map(|it| size(&mut client, &format!("/d/{it}")))
    };
    let one = Some(Some(1));
    assert_eq!(share(1), [None, one, None, None, None]);
    assert_eq!(share(0), [one, one, None, None, Some(None)]);
}

/// One step of the model.
#[derive(Debug, Clone)]
enum Step {
    /// Gives a file a new size or removes it. True if the cache is told.
    Write(String, Option<u64>, bool),
    LookUp(String),
    /// Begins a listing, in the order of the names or not.
    BeginListing(bool),
    /// Reads the next page of one of the running listings.
    NextPage(usize),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let name = || "[a-c]{1,2}";
    let size = proptest::option::of(1..1000_u64);
    let step = prop_oneof![
        3 => (name(), size, any::<bool>()).prop_map(|(name, size, told)| Step::Write(name, size, told)),
        2 => name().prop_map(Step::LookUp),
        1 => any::<bool>().prop_map(Step::BeginListing),
        5 => (0..4_usize).prop_map(Step::NextPage),
    ];
    proptest::collection::vec(step, 0..150)
}

proptest! {
    #[test]
    fn every_answer_was_true_at_its_time_and_no_announced_change_is_missed(
        steps in steps(),
        answers in 300..3000_usize,
        listings in 1000..8000_usize,
    ) {
        let mut cache = SizeCache::new(NameLimits { answers, listings });
        let mut now = Instant::now();
        let mut store: BTreeMap<String, u64> = BTreeMap::new();
        let mut history = BTreeMap::new();
        let mut announced: HashMap<String, Instant> = HashMap::new();
        let mut running = Vec::new();
        for (id, step) in (0..).zip(steps) {
            now += Duration::from_millis(1);
            match step {
                Step::Write(name, size, is_told) => {
                    store.remove(&name);
                    store.extend(size.map(|size| (name.clone(), size)));
                    if is_told {
                        cache.forget(&change(&format!("/d/{name}"), false));
                        announced.insert(name, now);
                    }
                }
                Step::LookUp(name) => {
                    let (path, value) = (format!("/d/{name}"), store.get(&name).copied());
                    let is_news = size(&mut cache, &path).is_some_and(|known| known != value);
                    cache.put(&path, Answer { value, asked_at: now }, 0, is_news);
                    prop_assert_eq!(size(&mut cache, &path), Some(value));
                }
                Step::BeginListing(is_sorted) => {
                    let mut files: Vec<_> = store.clone().into_iter().collect();
                    files.sort_by_key(|(_, size)| if is_sorted { 0 } else { *size });
                    cache.begin_listing(id, "/d", now, now);
                    running.push((id, now, files));
                }
                Step::NextPage(at) if at < running.len() => {
                    let (id, asked_at, files) = &mut running[at];
                    if files.is_empty() {
                        cache.end_listing(running.remove(at).0);
                    } else {
                        let page: Vec<_> = files.drain(..files.len().min(2)).collect();
                        cache.append_page(*id, &page_of(&page), *asked_at, false);
                    }
                }
                Step::NextPage(_) => {}
            }
            history.insert(now, store.clone());
            prop_assert!(cache.answer_bytes <= answers && cache.listing_bytes <= listings);
            for name in ["a", "b", "c", "aa", "ab", "bc", "ca", "cc"] {
                if let Some((size, asked_at)) = known(&mut cache, &format!("/d/{name}")) {
                    prop_assert_eq!(size, history[&asked_at].get(name).copied(), "{}", name);
                    prop_assert!(announced.get(name).is_none_or(|at| *at < asked_at), "{}", name);
                }
            }
        }
        cache.forget(&PathChange::everything());
        prop_assert_eq!((cache.bytes(), cache.page_bytes, cache.dirs.len()), (0, 0, 0));
    }
}
