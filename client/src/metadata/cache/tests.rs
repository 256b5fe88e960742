use millpond_proto::FileVersion;

use super::*;
use crate::attr::FileKind;

const TTL: MetadataTrust = MetadataTrust {
    mode: MetadataMode::Ttl,
    ttl: Duration::from_secs(10),
};

fn cache() -> MetadataCache {
    MetadataCache::new(8 << 20, TTL)
}

/// Returns the context of a look-up at `at`.
fn asked(at: Instant) -> LookupContext {
    LookupContext {
        generation: 1,
        seq: 0,
        at,
        trust: TTL,
    }
}

fn file(version: &str, mode: Option<u32>) -> Attr {
    Attr {
        kind: FileKind::File,
        version: Some(FileVersion::ETag(version.into())),
        mode,
        ..Attr::virtual_directory()
    }
}

fn present(version: &str) -> PathState {
    PathState::Present(Arc::new(file(version, None)))
}

fn listing(names: &[&str]) -> Vec<DirEntry> {
    let entry = |name: &&str| DirEntry {
        name: (*name).into(),
        attr: Arc::new(file("listed", None)),
    };
    names.iter().map(entry).collect()
}

/// Returns the cached version of `path`: `None` if nothing is cached, `"-"` if the path is absent.
fn version(cache: &MetadataCache, path: &str, at: Instant) -> Option<String> {
    Some(match cache.get(path, 1, at)?.known {
        PathState::Present(attr) => match &attr.version {
            Some(FileVersion::ETag(tag)) => tag.to_string(),
            other => panic!("{other:?}"),
        },
        PathState::Absent => "-".to_owned(),
    })
}

fn change(path: &str, recursive: bool) -> PathChange {
    PathChange {
        path: path.to_owned(),
        recursive,
    }
}

#[test]
fn entries_are_valid_for_the_ttl_and_absence_for_half_of_it() {
    let cache = cache();
    let start = Instant::now();
    cache.put("/a", present("1"), asked(start));
    cache.put("/b", PathState::Absent, asked(start));
    let at = |seconds| start + Duration::from_secs(seconds);
    assert_eq!(version(&cache, "/a", at(9)).as_deref(), Some("1"));
    assert_eq!(cache.get("/a", 1, at(9)).unwrap().valid.as_secs(), 1);
    assert_eq!(version(&cache, "/a", at(10)), None);
    assert_eq!(version(&cache, "/b", at(4)).as_deref(), Some("-"));
    assert_eq!(version(&cache, "/b", at(5)), None);
}

#[test]
fn strict_mounts_cache_nothing_and_immutable_ones_cache_present_entries_for_good() {
    let cache = cache();
    let start = Instant::now();
    let trusting = |mode| LookupContext {
        trust: MetadataTrust { mode, ..TTL },
        ..asked(start)
    };
    cache.put("/strict", present("1"), trusting(MetadataMode::Strict));
    cache.put_directory("/s", listing(&["x"]), trusting(MetadataMode::Strict));
    assert_eq!(version(&cache, "/strict", start), None);
    assert_eq!(version(&cache, "/s/x", start), None);
    assert!(cache.directory("/s", 1, start).is_none());

    let fixed = trusting(MetadataMode::Immutable);
    cache.put("/fixed", present("1"), fixed);
    cache.put("/gone", PathState::Absent, fixed);
    cache.put_directory("/d", listing(&["x"]), fixed);
    let much_later = start + Duration::from_secs(1_000_000);
    assert_eq!(version(&cache, "/fixed", much_later).as_deref(), Some("1"));
    assert_eq!(version(&cache, "/gone", much_later), None);
    assert_eq!(
        version(&cache, "/d/x", much_later).as_deref(),
        Some("listed")
    );
    assert_eq!(version(&cache, "/d/y", much_later).as_deref(), Some("-"));
}

#[test]
fn a_cached_listing_answers_for_present_and_missing_names() {
    let cache = cache();
    let start = Instant::now();
    cache.put_directory("/d", listing(&["x", "sub"]), asked(start));
    cache.put_directory("/", listing(&["d"]), asked(start));
    assert_eq!(version(&cache, "/d/x", start).as_deref(), Some("listed"));
    assert_eq!(version(&cache, "/d/y", start).as_deref(), Some("-"));
    assert_eq!(version(&cache, "/d/sub/x", start), None);
    assert_eq!(version(&cache, "/d", start).as_deref(), Some("listed"));
    assert_eq!(version(&cache, "/", start), None);
    let at = |seconds| start + Duration::from_secs(seconds);
    assert_eq!(
        version(&cache, "/d/y", at(5)),
        None,
        "absence is valid for half of the TTL"
    );
    assert_eq!(cache.directory("/d", 1, at(9)).unwrap().entries().len(), 2);
    assert!(cache.directory("/d", 1, at(10)).is_none());
    assert!(cache.directory("/d", 2, start).is_none());
    assert!(cache.directory("/", 1, start).is_some());
}

#[test]
fn the_latest_answer_replaces_earlier_ones() {
    let cache = cache();
    let start = Instant::now();
    let later = start + Duration::from_secs(1);
    cache.put("/d/x", present("stat"), asked(start));
    cache.put("/d/gone", present("stat"), asked(start));
    cache.put_directory("/d", listing(&["x"]), asked(later));
    assert_eq!(version(&cache, "/d/x", later).as_deref(), Some("listed"));
    assert_eq!(version(&cache, "/d/gone", later).as_deref(), Some("-"));
    let last = start + Duration::from_secs(2);
    cache.put("/d/x", present("stat again"), asked(last));
    assert_eq!(version(&cache, "/d/x", last).as_deref(), Some("stat again"));
}

#[test]
fn entries_of_another_mount_table_are_not_used() {
    let cache = cache();
    let now = Instant::now();
    cache.put("/a", present("1"), asked(now));
    cache.put_directory("/d", listing(&["x"]), asked(now));
    assert!(cache.get("/a", 2, now).is_none());
    assert!(cache.get("/d/x", 2, now).is_none());
}

#[test]
fn a_listed_file_keeps_the_cached_attributes_of_the_same_version() {
    let cache = cache();
    let now = Instant::now();
    let known = PathState::Present(Arc::new(file("1", Some(0o600))));
    cache.put("/a", known, asked(now));
    assert_eq!(
        cache.with_cached_attributes("/a", 1, file("1", None)).mode,
        Some(0o600)
    );
    assert_eq!(
        cache.with_cached_attributes("/a", 1, file("2", None)).mode,
        None
    );
}

#[test]
fn a_change_invalidates_the_entries_that_it_concerns_and_no_others() {
    let cache = cache();
    let now = Instant::now();
    let fill = || {
        let asked = LookupContext {
            seq: cache.seq(),
            ..asked(now)
        };
        for path in ["/", "/d", "/d/x", "/d/sub/y", "/dd"] {
            cache.put(path, present("1"), asked);
        }
        for dir in ["/", "/d", "/d/sub"] {
            cache.put_directory(dir, listing(&["x"]), asked);
        }
    };
    let known = |path| cache.get(path, 1, now).is_some();
    let dir = |path| cache.directory(path, 1, now).is_some();

    fill();
    cache.forget(change("/d/x", false));
    assert!(!known("/d/x") && !dir("/d"));
    assert!(known("/d") && known("/d/sub/y") && dir("/") && dir("/d/sub"));

    fill();
    cache.forget(change("/d", true));
    assert!(!known("/d/x") && !known("/d/sub/y") && !dir("/d") && !dir("/d/sub"));
    assert!(
        !known("/d") && !dir("/"),
        "the directory itself may be gone"
    );
    assert!(known("/dd") && known("/"));

    fill();
    cache.forget(PathChange::everything());
    assert!(!known("/") && !known("/dd") && !dir("/"));
    fill();
    assert!(known("/") && known("/dd"));
}

#[test]
fn new_times_of_a_directory_leave_its_names_cached() {
    let (cache, now) = (cache(), Instant::now());
    cache.put_directory("/", listing(&["d", "other"]), asked(now));
    cache.put_directory("/d", listing(&["x"]), asked(now));
    cache.put("/d", present("old"), asked(now));
    cache.forget_own_times(&change("/d", false), now);
    assert_eq!(version(&cache, "/d", now), None);
    for (path, known) in [("/d/x", "listed"), ("/d/y", "-"), ("/other", "listed")] {
        assert_eq!(version(&cache, path, now).as_deref(), Some(known));
    }
    // An answer that was on its way.
    cache.put("/d", present("old"), asked(now));
    assert_eq!(version(&cache, "/d", now), None);
}

#[test]
fn a_listing_answers_for_all_other_names_after_an_own_change() {
    let cache = cache();
    let now = Instant::now();
    let before = asked(now);
    cache.put_directory("/d", listing(&["x"]), before);
    cache.forget_own_change(change("/d/new", false), now);
    assert_eq!(
        version(&cache, "/d/new", now),
        None,
        "the own change is not known"
    );
    assert_eq!(version(&cache, "/d/other", now).as_deref(), Some("-"));
    assert_eq!(version(&cache, "/d/x", now).as_deref(), Some("listed"));
    assert!(
        cache.directory("/d", 1, now).is_none(),
        "the listing lacks the own change"
    );

    // A listing that began before the change.
    cache.put_directory("/d", listing(&["x"]), before);
    assert_eq!(version(&cache, "/d/new", now), None);
    assert_eq!(version(&cache, "/d/other", now).as_deref(), Some("-"));

    // Changes of other clients, and changes of the directory itself, invalidate the listing.
    cache.forget(change("/d/new", false));
    assert_eq!(version(&cache, "/d/other", now), None);
    let asked_now = LookupContext {
        seq: cache.seq(),
        ..before
    };
    cache.put_directory("/d", listing(&[]), asked_now);
    cache.forget_own_change(change("/d", true), now);
    cache.put_directory("/d", listing(&[]), asked_now);
    assert_eq!(version(&cache, "/d/other", now), None);

    let over = now + TTL.ttl;
    let asked_now = LookupContext {
        seq: cache.seq(),
        ..before
    };
    cache.put_directory("/d", listing(&[]), asked_now);
    assert!(cache.directory_at("/d/", 1).is_some());
    cache.forget_own_change(change("/d/late", false), over);
    assert!(
        cache.directory_at("/d/", 1).is_none(),
        "an outdated listing was kept"
    );
}

#[test]
fn an_answer_from_before_a_change_is_not_cached() {
    let cache = cache();
    let now = Instant::now();
    let before = asked(now);
    cache.forget(change("/d/x", false));
    cache.put("/d/x", present("old"), before);
    cache.put_directory("/d", listing(&["x"]), before);
    assert!(cache.get("/d/x", 1, now).is_none());
    cache.put("/d/y", present("1"), before);
    assert!(cache.get("/d/y", 1, now).is_some(), "another path changed");
    let after = LookupContext {
        seq: cache.seq(),
        ..before
    };
    cache.put("/d/x", present("new"), after);
    assert_eq!(version(&cache, "/d/x", now).as_deref(), Some("new"));
}

#[test]
fn the_memory_of_the_cache_is_bounded_and_large_directories_are_not_cached() {
    let cache = MetadataCache::new(1 << 20, TTL);
    let now = Instant::now();
    for dir in 0..200 {
        let names: Vec<String> = (0..100).map(|i| format!("file-{i}")).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        cache.put_directory(&format!("/{dir}"), listing(&names), asked(now));
    }
    cache.entries.run_pending_tasks();
    assert!(cache.entries.weighted_size() <= 1 << 20);
    let kept = (0..200).filter(|dir| cache.directory(&format!("/{dir}"), 1, now).is_some());
    assert!((10..100).contains(&kept.count()));

    let names: Vec<String> = (0..2000).map(|i| format!("file-{i}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    cache.put_directory("/large", listing(&names), asked(now));
    assert!(cache.directory("/large", 1, now).is_none());
}
