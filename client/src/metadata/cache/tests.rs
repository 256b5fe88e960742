use std::collections::BTreeMap;

use millpond_names::NamesPage;
use millpond_net::control::Routing;
use millpond_proto::timeouts::Timeouts;
use millpond_proto::{BlockSize, Mount, MountId, MountPath};
use millpond_ufs::{Metadata, UfsContext, UfsEntry};

use super::*;
use crate::coherence::reader::Scope;

const TTL: MetadataTrust = MetadataTrust {
    mode: MetadataMode::Ttl,
    ttl: Duration::from_secs(10),
};

/// A cache of a store at `/`, and the time at which that store is asked.
struct Fixture {
    cache: MetadataCache,
    snapshot: Snapshot,
    start: Instant,
}

impl Fixture {
    async fn new(trust: MetadataTrust) -> Self {
        let (uri, options) = ("memory:///cache-tests", BTreeMap::new());
        let ufs = millpond_ufs::open(uri, &options, UfsContext::detached()).await;
        let snapshot = Snapshot::standalone(uri, options, BlockSize::new(1 << 20).unwrap());
        snapshot.store(MountId(0)).unwrap().preset(ufs.unwrap());
        let (cache, start) = (
            MetadataCache::new(
                8 << 20,
                trust,
                &snapshot,
                Arc::new(Coherence::new(false, Timeouts::USUAL)),
            ),
            Instant::now(),
        );
        Self {
            cache,
            snapshot,
            start,
        }
    }

    /// Returns the context of a question that is asked `seconds` after the start.
    fn asked(&self, seconds: u64) -> LookupContext {
        LookupContext {
            generation: self.snapshot.generation,
            ticket: self.cache.coherence.ticket(Scope::MountTable),
            at: self.start + Duration::from_secs(seconds),
            trust: self.cache.default,
        }
    }

    /// Caches `dir` with files of the version "listed".
    fn list(&self, dir: &str, names: &[&str], asked: LookupContext) {
        if let Some(id) = self.cache.begin_listing(dir, asked) {
            let entries: Vec<_> = names.iter().map(|name| entry(name, "listed")).collect();
            self.cache
                .append_pages(id, &NamesPage::encode(&entries), asked.at);
            self.cache.set_requested(id);
            self.cache.end_listing(id);
        }
    }

    /// Returns the version of `path` that is cached `seconds` after the start; "-" if it is absent.
    fn version(&self, path: &str, seconds: u64) -> Option<String> {
        let answer = self
            .cache
            .get(path, &self.snapshot, self.asked(seconds).at)?;
        Some(
            match answer.known.attr_of(path).map(|attr| attr.version.clone()) {
                Ok(Some(FileVersion::ETag(tag))) => tag.to_string(),
                _ => "-".to_owned(),
            },
        )
    }

    /// Asserts the versions of paths; an empty one stands for a path that is not cached.
    #[track_caller]
    fn expect(&self, seconds: u64, versions: &[(&str, &str)]) {
        for (path, version) in versions {
            assert_eq!(
                self.version(path, seconds).unwrap_or_default(),
                *version,
                "{path}"
            );
        }
    }
}

fn entry(name: &str, version: &str) -> UfsEntry {
    let metadata = Metadata::file(0, Some(FileVersion::ETag(version.into())), None);
    let name = name.to_owned();
    UfsEntry { name, metadata }
}

fn present(version: &str) -> PathState {
    PathState::Present(Arc::new(Attr::unmounted(Metadata {
        mode: Some(0o600),
        ..Metadata::file(0, Some(FileVersion::ETag(version.into())), None)
    })))
}

fn change(path: &str, recursive: bool) -> PathChange {
    let path = path.to_owned();
    PathChange { path, recursive }
}

#[tokio::test]
async fn each_mode_believes_answers_and_listings_for_its_time() {
    let paths = ["/a", "/gone", "/d/x", "/d/gone"];
    let cases = [
        (MetadataMode::Ttl, 4, ["1", "-", "listed", "-"]),
        (MetadataMode::Ttl, 5, ["1", "", "listed", ""]),
        (MetadataMode::Ttl, 10, [""; 4]),
        (MetadataMode::Strict, 0, [""; 4]),
        (MetadataMode::Immutable, 1_000_000, ["1", "", "listed", "-"]),
    ];
    for (mode, seconds, versions) in cases {
        let it = Fixture::new(MetadataTrust { mode, ..TTL }).await;
        it.cache.put("/a", present("1"), it.asked(0));
        it.cache.put("/gone", PathState::Absent, it.asked(0));
        it.list("/d", &["x"], it.asked(0));
        it.expect(
            seconds,
            &paths.into_iter().zip(versions).collect::<Vec<_>>(),
        );
    }
}

#[tokio::test]
async fn the_latest_answer_replaces_earlier_ones() {
    let it = Fixture::new(TTL).await;
    it.cache.put("/d/x", present("stat"), it.asked(0));
    it.cache.put("/d/gone", present("stat"), it.asked(0));
    it.list("/d", &["x"], it.asked(1));
    it.cache.put("/d/x", present("slow"), it.asked(0));
    it.expect(1, &[("/d/x", "listed"), ("/d/gone", "-")]);
    assert!(it.cache.whole_listing("/d", &it.snapshot).is_some());
    it.cache.put("/d/x", present("stat again"), it.asked(2));
    it.expect(2, &[("/d/x", "stat again")]);
    assert!(it.cache.whole_listing("/d", &it.snapshot).is_none());
}

#[tokio::test]
async fn a_new_mount_hides_only_its_own_paths() {
    let mut it = Fixture::new(TTL).await;
    let before = it.asked(0);
    it.list("/d", &["x", "y"], before);
    it.cache.put("/d/new/mount/f", present("1"), before);
    let mut view = (**it.snapshot.view()).clone();
    let mount = Mount {
        id: MountId(1),
        path: MountPath::parse("/d/new/mount").unwrap(),
        ufs: "memory:///other".to_owned(),
        options: BTreeMap::new(),
    };
    view.mounts.add(mount).unwrap();
    it.snapshot = it.snapshot.next(Arc::new(Routing::first(view)));
    let expected = [
        ("/d/x", "listed"),
        ("/d/none", "-"),
        ("/d/new", ""),
        ("/d/new/mount/f", ""),
    ];
    it.expect(0, &expected);
    // An answer that was on its way, and a later listing of the store around the mount.
    it.cache.put("/d/new/mount/f", present("1"), before);
    it.list("/d", &["x", "y"], it.asked(1));
    it.expect(1, &expected);
}

#[tokio::test]
async fn a_listed_file_keeps_the_cached_attributes_of_the_same_version() {
    let it = Fixture::new(TTL).await;
    it.cache.put("/a", present("1"), it.asked(0));
    let mut entries = [entry("a", "1"), entry("a", "2")];
    it.cache.add_cached_attributes("/", &mut entries);
    assert_eq!(
        entries.map(|entry| entry.metadata.mode),
        [Some(0o600), None]
    );
}

#[tokio::test]
async fn an_answer_from_before_a_change_counts_only_for_other_names() {
    let it = Fixture::new(TTL).await;
    let before = it.asked(0);
    it.cache.forget(&change("/d/x", false));
    it.cache.forget(&change("/e", true));
    it.cache.put("/d/x", present("old"), before);
    it.cache.put("/f", present("1"), before);
    it.list("/d", &["x", "y"], before);
    it.list("/e", &["x"], before);
    it.expect(
        0,
        &[("/d/x", ""), ("/d/y", "listed"), ("/e/x", ""), ("/f", "1")],
    );
    assert!(it.cache.whole_listing("/d", &it.snapshot).is_none());
    it.cache.put("/d/x", present("new"), it.asked(0));
    it.expect(0, &[("/d/x", "new")]);
}

#[tokio::test]
async fn only_a_small_directory_is_kept_decoded() {
    let it = Fixture::new(TTL).await;
    let names: Vec<String> = (0..6000).map(|n| format!("file-{n}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    it.list("/large", &names, it.asked(0));
    it.list("/small", &names[..100], it.asked(0));
    let decoded = |dir| {
        it.cache
            .directory(&it.cache.whole_listing(dir, &it.snapshot).unwrap())
    };
    assert!(decoded("/large").is_none());
    assert!(Arc::ptr_eq(
        &decoded("/small").unwrap(),
        &decoded("/small").unwrap()
    ));
    it.expect(0, &[("/large/file-5999", "listed")]);
}
