//! Files that are written, over the memory store.

use std::sync::Arc;

use bytes::Bytes;
use millpond_proto::{ErrorKind, Refusal};
use millpond_ufs::Attributes;
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};

mod early;
pub(crate) mod killed;
mod limits;

use super::Writer;
use crate::tests::{MIB, fresh_store, pattern, small, standalone};
use crate::{ClientConfig, FileSystem};

/// Creates or opens the file `path`.
async fn create(fs: &FileSystem, path: &str) -> Writer {
    fs.create(path, Attributes::default(), false).await.unwrap()
}

/// Reads the whole file.
async fn content(writer: &Writer) -> Vec<u8> {
    let size = writer.size();
    let mut whole = Vec::new();
    while (whole.len() as u64) < size {
        let part = writer.read(whole.len() as u64, 1 << 20).await.unwrap();
        assert!(!part.is_empty(), "a short read");
        whole.extend_from_slice(&part);
    }
    whole
}

/// A call on a file that is open twice.
#[derive(Debug, Clone)]
enum Step {
    Write(u64, u64, bool),
    Append(u64),
    Truncate(u64),
    Punch(u64, u64),
    Extend(u64),
    Read(u64, u64),
    Flush,
    Reopen,
    /// Another client replaces the file by one of this length. The change is visible after the next open.
    Replace(u64),
}

fn steps(longest: u64) -> impl Strategy<Value = Vec<Step>> {
    // Short and long ranges, at any place.
    let len = (0..24_u32, 0..longest).prop_map(move |(shift, len)| len >> shift);
    let at = 0..longest;
    let step = prop_oneof![
        8 => (at.clone(), len.clone(), any::<bool>()).prop_map(|(at, len, by)| Step::Write(at, len, by)),
        3 => len.clone().prop_map(Step::Append),
        2 => at.clone().prop_map(Step::Truncate),
        2 => (at.clone(), len.clone()).prop_map(|(at, len)| Step::Punch(at, len)),
        1 => at.clone().prop_map(Step::Extend),
        5 => (at, len).prop_map(|(at, len)| Step::Read(at, len)),
        2 => Just(Step::Flush),
        1 => Just(Step::Reopen),
        1 => (0..longest).prop_map(Step::Replace),
    ];
    proptest::collection::vec(step, 1..40)
}

/// A file that is open twice, and the bytes that it has to have.
struct Model {
    fs: FileSystem,
    store: Arc<millpond_ufs::memory::MemoryStore>,
    writers: [Writer; 2],
    bytes: Vec<u8>,
    seed: u64,
    longest: u64,
}

impl Model {
    async fn step(&mut self, step: Step) {
        self.seed += 1;
        let data = |len: u64| Bytes::from(pattern(self.seed, len));
        match step {
            Step::Write(at, len, by) => {
                let len = len.min(self.longest - at);
                let data = data(len);
                let writer = &self.writers[usize::from(by)];
                if writer.try_write(at, &data).is_none() {
                    writer.write(at, data.clone()).await.unwrap();
                }
                self.put(at, &data);
            }
            Step::Append(len) => {
                let at = self.bytes.len() as u64;
                let data = data(len.min(self.longest.saturating_sub(at)));
                assert_eq!(self.writers[0].append(data.clone()).await.unwrap(), at);
                self.put(at, &data);
            }
            Step::Truncate(size) => {
                self.writers[1].truncate(size).await.unwrap();
                self.bytes.resize(size as usize, 0);
            }
            Step::Extend(end) => {
                self.writers[0].extend(end).await.unwrap();
                let len = self.bytes.len().max(end as usize);
                self.bytes.resize(len, 0);
            }
            Step::Punch(at, len) => {
                self.writers[0].punch(at..at + len).await.unwrap();
                let end = ((at + len) as usize).min(self.bytes.len());
                self.bytes[(at as usize).min(end)..end].fill(0);
            }
            Step::Read(at, len) => {
                let mut got = Vec::new();
                while (got.len() as u64) < len {
                    let from = at + got.len() as u64;
                    let left = (len - got.len() as u64) as u32;
                    let part = match self.writers[1].try_read(from, left) {
                        Some(part) => part,
                        None => self.writers[1].read(from, left).await.unwrap(),
                    };
                    if part.is_empty() {
                        break;
                    }
                    got.extend_from_slice(&part);
                }
                let end = ((at + len) as usize).min(self.bytes.len());
                let start = (at as usize).min(end);
                assert!(got == self.bytes[start..end], "wrong bytes at {at}");
            }
            Step::Flush => {
                self.writers[0].flush().await.unwrap();
                assert!(self.store.get("f").unwrap() == self.bytes, "the store");
            }
            Step::Reopen | Step::Replace(_) => {
                for writer in &self.writers {
                    writer.flush().await.unwrap();
                }
                assert!(self.store.get("f").unwrap() == self.bytes, "the store");
                if let Step::Replace(len) = step {
                    self.bytes = pattern(self.seed, len);
                    self.store.put("f", self.bytes.clone());
                    self.fs.refresh("/f", false).await.unwrap();
                }
                let writers = [open(&self.fs).await, open(&self.fs).await];
                self.writers = writers;
                assert!(
                    content(&self.writers[0]).await == self.bytes,
                    "opened again"
                );
            }
        }
        assert_eq!(self.writers[1].size(), self.bytes.len() as u64);
        assert_eq!(
            self.fs.stat("/f").await.unwrap().size,
            self.bytes.len() as u64
        );
    }

    fn put(&mut self, at: u64, data: &[u8]) {
        if data.is_empty() {
            return;
        }
        let (at, end) = (at as usize, at as usize + data.len());
        self.bytes.resize(self.bytes.len().max(end), 0);
        self.bytes[at..end].copy_from_slice(data);
    }
}

async fn open(fs: &FileSystem) -> Writer {
    fs.open_for_writing("/f", false).await.unwrap()
}

/// The end of the client in a test against the model.
#[derive(Debug, Clone, Copy, PartialEq)]
enum End {
    Closed,
    /// The client is ended as by `kill -9`.
    Died,
}

/// Kills the client of `model`, and checks that the next one finds all written bytes.
async fn check_recovery(model: Model, uri: &str, config: ClientConfig) {
    let Model {
        fs,
        store,
        writers,
        bytes,
        ..
    } = model;
    let is_staged = killed::is_on_disk(&writers[0]);
    let is_changed = writers[0].is_changed();
    let stored = store.get("f");
    killed::die(fs, writers).await;
    let fs = standalone(uri, config).await;
    fs.changing()
        .finish_writes(std::time::Duration::from_secs(20))
        .await;
    assert!(
        store.get("f") == stored,
        "a file that was not closed was sent"
    );
    match &*fs.changing().unsent() {
        // The changes may have restored the stored content.
        [] => {
            let is_new = stored.is_none_or(|stored| stored != bytes);
            assert!(!is_changed || !is_staged || !is_new, "nothing was kept");
        }
        [only] => {
            assert!(is_changed && is_staged, "{only:?}");
            assert!(only.missing.is_empty(), "{only:?}");
            assert!(std::fs::read(&only.kept).unwrap() == bytes, "{only:?}");
        }
        more => panic!("{more:?}"),
    }
    fs.shutdown().await;
}

/// Applies random calls to files of up to `longest` bytes, and compares them with a model.
fn compare_with_model(longest: u64, cases: u32, end: End) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut runner = TestRunner::new(Config {
        cases,
        max_shrink_iters: 200,
        failure_persistence: None,
        ..Config::default()
    });
    let first = prop_oneof![Just(None), (0..longest).prop_map(Some)];
    let result = runner.run(&(first, steps(longest)), |(first, steps)| {
        runtime.block_on(async {
            let (store, uri) = fresh_store();
            let staging = tempfile::tempdir().unwrap();
            let config = ClientConfig {
                staging_dir: Some(staging.path().join("staging")),
                ..small()
            };
            let fs = standalone(&uri, config.clone()).await;
            let bytes = pattern(99, first.unwrap_or(0));
            if first.is_some() {
                store.put("f", bytes.clone());
            }
            let writers = match first {
                Some(_) => [open(&fs).await, open(&fs).await],
                None => [create(&fs, "/f").await, create(&fs, "/f").await],
            };
            let (seed, longest) = (0, longest);
            let mut model = Model {
                fs,
                store,
                writers,
                bytes,
                seed,
                longest,
            };
            for step in steps {
                model.step(step).await;
            }
            if end == End::Died {
                return check_recovery(model, &uri, config).await;
            }
            let [one, other] = model.writers;
            one.close().await.unwrap();
            other.close().await.unwrap();
            assert!(
                model.store.get("f").unwrap() == model.bytes,
                "the store, closed"
            );
            model.fs.shutdown().await;
        });
        Ok(())
    });
    result.unwrap();
}

#[test]
fn short_files_match_a_model() {
    compare_with_model(3000, 64, End::Closed);
}

#[test]
fn staged_files_match_a_model() {
    compare_with_model(3 * MIB, 6, End::Closed);
}

#[test]
fn files_of_many_parts_match_a_model() {
    compare_with_model(24 * MIB, 2, End::Closed);
}

#[test]
fn staged_files_of_a_dead_client_are_recovered_whole() {
    compare_with_model(3 * MIB, 12, End::Died);
}

#[test]
fn longer_staged_files_of_a_dead_client_are_recovered_whole() {
    compare_with_model(12 * MIB, 6, End::Died);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_file_is_uploaded_while_it_is_written_and_needs_little_staging_space() {
    let (store, uri) = fresh_store();
    let config = ClientConfig {
        staging_size: 24 * MIB,
        ..small()
    };
    let fs = standalone(&uri, config).await;
    let bytes = pattern(1, 60 * MIB + 5);
    let writer = create(&fs, "/f").await;
    for (number, piece) in bytes.chunks(1 << 20).enumerate() {
        let at = number as u64 * MIB;
        writer
            .write(at, Bytes::copy_from_slice(piece))
            .await
            .unwrap();
    }
    // The beginning was released.
    assert_eq!(writer.read(0, 1).await.unwrap_err().kind(), ErrorKind::Busy);
    let late = writer.truncate(1).await;
    assert_eq!(late.unwrap_err().refusal(), Some(Refusal::NoSpace));
    let tail = 60 * MIB;
    writer
        .write(tail, Bytes::copy_from_slice(&bytes[tail as usize..]))
        .await
        .unwrap();
    assert!(writer.read(tail, 100).await.unwrap() == bytes[tail as usize..]);
    assert_eq!(store.get("f"), None);
    writer.flush().await.unwrap();
    assert!(store.get("f").unwrap() == bytes);
    assert!(content(&writer).await == bytes);
    writer.write(0, Bytes::from_static(b"x")).await.unwrap();
    writer.close().await.unwrap();
    let stored = store.get("f").unwrap();
    assert!(stored[0] == b'x' && stored[1..] == bytes[1..]);
}

#[tokio::test]
async fn writes_beyond_the_staging_space_are_refused_and_the_file_replaces_no_other() {
    let (store, uri) = fresh_store();
    let config = ClientConfig {
        staging_size: 4 * MIB,
        ..small()
    };
    let fs = standalone(&uri, config).await;
    store.put("f", "old");
    let writer = fs.open_for_writing("/f", true).await.unwrap();
    let bytes = pattern(1, 4 * MIB);
    writer.write(0, Bytes::from(bytes.clone())).await.unwrap();
    let more = writer.write(4 * MIB, Bytes::from_static(b"more")).await;
    assert_eq!(more.unwrap_err().refusal(), Some(Refusal::NoSpace));
    let closed = writer.close().await;
    assert!(
        matches!(closed, Err(crate::ClientError::Unfinished { .. })),
        "{closed:?}"
    );
    assert_eq!(store.get("f").unwrap(), "old");
    // A closed file takes no staging space.
    let other = create(&fs, "/g").await;
    other.write(0, Bytes::from(bytes.clone())).await.unwrap();
    other.close().await.unwrap();
    assert!(store.get("g").unwrap() == bytes);
}

#[tokio::test]
async fn the_last_of_two_saves_wins_unless_if_match_is_set() {
    for if_match in [false, true] {
        let (store, uri) = fresh_store();
        store.put("f", "first");
        let config = || ClientConfig {
            if_match,
            ..small()
        };
        let clients = [
            standalone(&uri, config()).await,
            standalone(&uri, config()).await,
        ];
        let [a, b] = [open(&clients[0]).await, open(&clients[1]).await];
        a.write(0, Bytes::from_static(b"A")).await.unwrap();
        b.truncate(0).await.unwrap();
        b.write(0, Bytes::from_static(b"B")).await.unwrap();
        a.close().await.unwrap();
        assert_eq!(store.get("f").unwrap(), "Airst");
        let second = b.close().await;
        if if_match {
            assert_eq!(second.unwrap_err().kind(), ErrorKind::Stale);
            assert_eq!(store.get("f").unwrap(), "Airst");
        } else {
            second.unwrap();
            assert_eq!(store.get("f").unwrap(), "B", "the versions were mixed");
        }
    }
}

#[tokio::test]
async fn only_one_client_creates_an_exclusive_file() {
    let (store, uri) = fresh_store();
    let clients = [
        standalone(&uri, small()).await,
        standalone(&uri, small()).await,
    ];
    let make = |fs: &FileSystem| {
        let fs = fs.clone();
        async move { fs.create("/f", Attributes::default(), true).await }
    };
    let [a, b] = [
        make(&clients[0]).await.unwrap(),
        make(&clients[1]).await.unwrap(),
    ];
    a.write(0, Bytes::from_static(b"a")).await.unwrap();
    b.write(0, Bytes::from_static(b"b")).await.unwrap();
    let again = make(&clients[0]).await;
    assert_eq!(again.unwrap_err().refusal(), Some(Refusal::Exists));
    b.close().await.unwrap();
    assert_eq!(
        a.close().await.unwrap_err().refusal(),
        Some(Refusal::Exists)
    );
    assert_eq!(store.get("f").unwrap(), "b");
    let late = make(&clients[0]).await;
    assert_eq!(late.unwrap_err().refusal(), Some(Refusal::Exists));
}

#[tokio::test]
async fn unsent_changes_are_visible_only_in_their_own_client() {
    let (_store, uri) = fresh_store();
    let (fs, other) = (
        standalone(&uri, small()).await,
        standalone(&uri, small()).await,
    );
    let writer = create(&fs, "/new").await;
    writer.write(0, Bytes::from_static(b"12345")).await.unwrap();
    assert_eq!(fs.stat("/new").await.unwrap().size, 5);
    assert_eq!(fs.stat_cached("/new").unwrap().size, 5);
    assert_eq!(
        other.stat("/new").await.unwrap_err().kind(),
        ErrorKind::NotFound
    );
    writer.close().await.unwrap();
    other.refresh("/new", false).await.unwrap();
    assert_eq!(other.stat("/new").await.unwrap().size, 5);
}

#[tokio::test]
async fn a_read_that_a_truncation_overtakes_returns_no_zeros() {
    let (_store, uri) = fresh_store();
    let fs = standalone(&uri, small()).await;
    let writer = create(&fs, "/f").await;
    // So many bytes are in a staging file, which another thread reads.
    let data = Bytes::from(vec![b'x'; 2 * MIB as usize]);
    for size in [0, 5] {
        writer.write(0, data.clone()).await.unwrap();
        let mut reading = std::pin::pin!(writer.read(0, MIB as u32));
        if futures::poll!(&mut reading).is_pending() {
            writer.truncate(size).await.unwrap();
            assert!(reading.await.unwrap() == data[..size as usize]);
        }
    }
}
