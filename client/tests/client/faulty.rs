//! Changes of files while one of their requests fails, for each request and each kind of failure. Afterwards the store
//! has the old or the new state.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use millpond_client::{Attributes, ClientConfig, ClientError, FileSystem, RenameMode, Writer};
use millpond_proto::BlockSize;
use millpond_s3_fixture::{CUT, FailurePoint, ListRequest, Object, S3Fixture, SILENCE};
use parking_lot::Mutex;
use prometheus_client::registry::Registry;

/// The kinds of failures: HTTP statuses, and the fixture's numbers for a cut connection and for silence.
const FAILURES: [u16; 5] = [500, 503, 429, CUT, SILENCE];

/// Environment variable by which each request fails in all of these ways, before and after it takes effect. Otherwise each
/// request fails in one way, and at one of these moments.
const ALL: &str = "MILLPOND_TEST_ALL_FAULTS";

const MIB: u64 = 1 << 20;
const LONG: u64 = 9 * MIB + 5;
const BIG: u64 = 12 * MIB;
/// The changed bytes: nearly a whole part. The rest of the part comes from the base version.
const CHANGED: std::ops::Range<usize> = 100..5 << 20;

/// Keys with the length and some of the bytes of their objects.
type Tree = BTreeMap<String, (u64, Vec<u8>)>;

type Make = for<'a> fn(&'a FileSystem) -> BoxFuture<'a, Result<(), Failure>>;

/// The failure of a change.
#[derive(Debug)]
struct Failure {
    #[allow(dead_code, reason = "shown when a test fails")]
    error: ClientError,
    /// True if all bytes had been written, and the close failed.
    at_close: bool,
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        Self {
            error,
            at_close: false,
        }
    }
}

/// A path, and the bytes that are written to it.
type Written = (&'static str, fn() -> Vec<u8>);

/// A change that is tested.
struct Change {
    name: &'static str,
    make: Make,
    /// Changes the old state into the one that is also allowed after a failure: that of a rename which has copied and
    /// not removed the file.
    between: fn(&mut Tree),
    /// The two directories of a rename, as prefixes of keys. After a failure, one has all files.
    moved: Option<[&'static str; 2]>,
    /// The file that was written, and its bytes.
    written: Option<Written>,
}

/// The bytes of the generated object with this seed.
fn pattern(seed: u64, len: u64) -> Vec<u8> {
    millpond_s3_fixture::pattern(seed, 0, len as usize).to_vec()
}

async fn close(writer: Writer) -> Result<(), Failure> {
    writer.close().await.map_err(|error| Failure {
        error,
        at_close: true,
    })
}

async fn write(fs: &FileSystem, path: &str, data: Vec<u8>) -> Result<(), Failure> {
    let writer = fs.create(path, Attributes::default(), false).await?;
    writer.truncate(0).await?;
    for (number, piece) in data.chunks(MIB as usize).enumerate() {
        let piece = piece.to_vec().into();
        writer.write(number as u64 * MIB, piece).await?;
    }
    close(writer).await
}

fn changed() -> Vec<u8> {
    let mut bytes = pattern(1, BIG);
    bytes[CHANGED].copy_from_slice(&pattern(9, CHANGED.len() as u64));
    bytes
}

fn changes() -> Vec<Change> {
    fn change(name: &'static str, make: Make) -> Change {
        Change {
            name,
            make,
            between: |_| {},
            moved: None,
            written: None,
        }
    }
    vec![
        Change {
            written: Some(("/f", || b"new".to_vec())),
            ..change("a small file", |fs| {
                Box::pin(write(fs, "/f", b"new".to_vec()))
            })
        },
        Change {
            written: Some(("/long", || pattern(2, LONG))),
            ..change("a file of several parts", |fs| {
                Box::pin(write(fs, "/long", pattern(2, LONG)))
            })
        },
        Change {
            written: Some(("/big", changed)),
            ..change("a change of a long file", |fs| {
                Box::pin(async move {
                    let writer = fs.open_for_writing("/big", false).await?;
                    let bytes = pattern(9, CHANGED.len() as u64).into();
                    writer.write(CHANGED.start as u64, bytes).await?;
                    close(writer).await
                })
            })
        },
        Change {
            between: |tree| drop(tree.insert("d/a".into(), tree["f"].clone())),
            ..change("the rename of a file", |fs| {
                Box::pin(async { Ok(fs.rename("/f", "/d/a", RenameMode::Replace).await?) })
            })
        },
        Change {
            moved: Some(["d/", "e/"]),
            ..change("the rename of a directory", |fs| {
                Box::pin(async { Ok(fs.rename("/d", "/e", RenameMode::Replace).await?) })
            })
        },
        Change {
            between: |tree| drop(tree.insert("d/s/".into(), (0, Vec::new()))),
            ..change("a removal", |fs| {
                Box::pin(async { Ok(fs.unlink("/d/s/b").await?) })
            })
        },
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_with_any_failed_request_leaves_the_old_or_the_new_state() {
    let mut all = tokio::task::JoinSet::new();
    for (index, change) in (0..).zip(changes()) {
        // Changes of few requests meet different failures.
        all.spawn(fail_at_every_request(change, 3 * index));
    }
    while let Some(done) = all.join_next().await {
        done.unwrap();
    }
}

/// Makes `change` as often as it has requests, and lets another one fail each time. `shift` selects the failure that the
/// first request meets.
async fn fail_at_every_request(change: Change, shift: u64) {
    let s3 = S3Fixture::start().await;
    let dir = tempfile::tempdir().unwrap();
    fill(&s3);
    let old = tree_of(&s3);
    let fs = client(&s3, dir.path(), true).await;
    s3.faults().fail_at(u64::MAX, 0, FailurePoint::Before, 500);
    (change.make)(&fs).await.unwrap();
    let requests = s3.faults().request_count();
    assert!(requests > 0, "{}", change.name);
    fs.shutdown().await;
    let new = tree_of(&s3);
    assert_ne!(old, new, "{}", change.name);
    let mut between = old.clone();
    (change.between)(&mut between);
    let all = std::env::var_os(ALL).is_some();
    let kinds = 2 * FAILURES.len() as u64;
    for (number, way) in (0..).step_by(2).zip(FAILURES) {
        for (half, when) in [(0, FailurePoint::Before), (1, FailurePoint::After)] {
            for first in
                (0..requests).filter(|first| all || (first + shift) % kinds == number + half)
            {
                let at = format!("{}: {way} {when:?} {first}", change.name);
                fill(&s3);
                let fs = client(&s3, dir.path(), false).await;
                s3.faults().fail_at(first, u64::MAX, when, way);
                let made = (change.make)(&fs).await;
                fs.shutdown().await;
                s3.faults().clear();
                let mut found = tree_of(&s3);
                // A rename succeeds even if its claim stays. The next client has to remove that.
                found.retain(|key, _| !key.starts_with(".millpond-rename-"));
                if made.is_ok() {
                    assert_eq!(found, new, "{at}");
                }
                let next = client(&s3, dir.path(), true).await;
                assert_eq!(
                    next.changing().finish_renames().await,
                    0,
                    "{at}: the call has returned"
                );
                next.changing().finish_writes(Duration::from_secs(20)).await;
                let found = tree_of(&s3);
                let has_all = |tree: &Tree, dir| {
                    let mut files = tree.iter().filter(|(key, _)| key.starts_with(dir));
                    files.all(|(key, object)| key.ends_with('/') || found.get(key) == Some(object))
                };
                let allowed = match change.moved {
                    Some([from, to]) => has_all(&old, from) || has_all(&new, to),
                    None => [&old, &new, &between].contains(&&found),
                };
                assert!(
                    !found.keys().any(|key| key.starts_with(".millpond")),
                    "{at}"
                );
                assert!(allowed, "{at}, {made:?}: {found:?}");
                assert!(made.is_err() || found == new, "{at}");
                // The written bytes are in the store, or were kept.
                if let Some((path, bytes)) = &change.written
                    && found == old
                {
                    let unsent = next.changing().unsent();
                    let kept = unsent.iter().find(|kept| kept.path == *path);
                    let all_was_written = made.as_ref().is_err_and(|failure| failure.at_close);
                    assert!(
                        kept.is_some() || !all_was_written,
                        "{at}, {made:?}: the written bytes are lost"
                    );
                    if let Some(kept) = kept {
                        let is_whole = kept.missing.is_empty();
                        let read = std::fs::read(&kept.kept).unwrap();
                        assert!(!is_whole || read == bytes(), "{at}: {kept:?}");
                    }
                    for kept in unsent {
                        std::fs::remove_file(kept.kept).unwrap();
                    }
                }
                next.shutdown().await;
            }
        }
    }
    s3.shutdown().await;
}

/// Starts a client with long or short time limits.
async fn client(s3: &S3Fixture, dir: &Path, has_long_limits: bool) -> FileSystem {
    let mut options = s3.options();
    let (timeout, deadline) = if has_long_limits {
        ("20s", 20_000)
    } else {
        ("250ms", 600)
    };
    options.insert("max_retries".into(), "0".into());
    options.insert("timeout".into(), timeout.into());
    let config = ClientConfig {
        deadline: Duration::from_millis(deadline),
        staging_dir: Some(dir.join("staging")),
        rename_journal: Some(dir.join("renames")),
        memory: 8 * MIB,
        block_size: BlockSize::new(MIB / 4).unwrap(),
        ..ClientConfig::default()
    };
    // A machine that also runs other tests may be too slow for the short limits, for minutes.
    let mut tries = 0;
    loop {
        let (options, config) = (options.clone(), config.clone());
        let registry = Mutex::new(Registry::default());
        let opened = FileSystem::standalone("s3://lake", options, config, &registry).await;
        match opened {
            Ok(fs) => return fs,
            Err(error) => assert!(!has_long_limits && tries < 1000, "{error}"),
        }
        tries += 1;
    }
}

/// Resets the bucket to its initial files.
fn fill(s3: &S3Fixture) {
    for (key, _) in objects(s3) {
        s3.delete("lake", &key);
    }
    s3.put("lake", "f", "first");
    s3.put("lake", "d/a", "second");
    s3.put("lake", "d/s/b", "third");
    s3.put_generated("lake", "big", BIG, 1);
}

fn objects(s3: &S3Fixture) -> Vec<(String, Arc<Object>)> {
    let request = ListRequest {
        max_keys: 1000,
        ..ListRequest::default()
    };
    match s3.backend().list("lake", &request) {
        Ok(page) => page.objects,
        // The bucket does not exist yet.
        Err(_) => Vec::new(),
    }
}

/// Returns the contents of the bucket. Long objects are represented by a few bytes of each MiB.
fn tree_of(s3: &S3Fixture) -> Tree {
    let sample = |object: &Object| {
        let len = object.content.len();
        let at = (0..len).step_by(MIB as usize);
        let bytes = at.flat_map(|at| object.content.read(at, 128).to_vec());
        (len, bytes.collect())
    };
    let objects = objects(s3).into_iter();
    objects
        .map(|(key, object)| (key, sample(&object)))
        .collect()
}
