//! A store that is slow, down, refusing or full, and records each state that it has had.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use millpond_proto::path::join;
use millpond_proto::{ErrorKind, FileVersion, Refusal};
use millpond_ufs::object_call::{ObjectAnswer, ObjectCall};
use millpond_ufs::ufs::{ByteStream, EntryStream, entries_if_any};
use millpond_ufs::{
    Abilities, AttributeChange, Attributes, Condition, EntryKind, Metadata, RenameMode, Ufs,
    UfsError, UfsOp, Upload, read_to_bytes,
};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tokio::time::sleep;

use crate::shared_dir::MARK_FILE;

/// The default of the option `timeout`.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Real time after which a changed local file has a version. The paused clock does not wait for that.
const SETTLING_TIME: Duration = Duration::from_millis(21);

/// Everything in a store or mount, by path.
pub(super) type Tree = BTreeMap<String, Entry>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Entry {
    /// The first line of its content, and its length.
    File(String, usize),
    Link(String),
    Directory,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Trouble {
    #[default]
    None,
    /// Each request takes four seconds.
    Slow,
    Silent,
    /// Each request fails with this kind.
    Failing(ErrorKind),
    /// It makes changes, but half of their answers are lost.
    LosingAnswers,
    /// It refuses longer files.
    Largest(usize),
    /// All files together may have so many bytes.
    Quota(usize),
}

/// Clones are the same store.
#[derive(Debug, Clone)]
pub(super) struct FaultyStore {
    /// The store without faults.
    pub(super) inner: Arc<dyn Ufs>,
    trouble: Arc<Mutex<(Trouble, StdRng)>>,
    /// The state after each change. Locked during one.
    pub(super) states: Arc<tokio::sync::Mutex<Vec<Tree>>>,
}

impl FaultyStore {
    pub(super) fn new(inner: Arc<dyn Ufs>, seed: u64) -> Self {
        Self {
            inner,
            trouble: Arc::new(Mutex::new((Trouble::None, StdRng::seed_from_u64(seed)))),
            states: Arc::new(tokio::sync::Mutex::new(vec![Tree::new()])),
        }
    }

    pub(super) fn set_trouble(&self, trouble: Trouble) {
        self.trouble.lock().0 = trouble;
    }

    fn trouble(&self) -> Trouble {
        self.trouble.lock().0
    }

    /// Lets a request arrive, or fails it.
    async fn arrive(&self) -> Result<(), UfsError> {
        let latency = self.trouble.lock().1.random_range(1..60);
        sleep(Duration::from_millis(latency)).await;
        match self.trouble() {
            Trouble::Slow => sleep(Duration::from_secs(4)).await,
            Trouble::Silent => {
                sleep(TIMEOUT).await;
                return Err(failure(ErrorKind::Timeout));
            }
            Trouble::Failing(kind) => return Err(failure(kind)),
            _ => {}
        }
        Ok(())
    }

    async fn ask<T>(
        &self,
        question: impl Future<Output = Result<T, UfsError>>,
    ) -> Result<T, UfsError> {
        self.arrive().await?;
        // A question to a local directory takes several steps, which no change may come between.
        let _states = self.states.lock().await;
        question.await
    }

    /// Makes a `change` that stores `len` bytes.
    async fn change<T>(
        &self,
        len: usize,
        change: impl Future<Output = Result<T, UfsError>>,
    ) -> Result<T, UfsError> {
        self.arrive().await?;
        let mut states = self.states.lock().await;
        let used: usize = states.last().unwrap().values().map(Entry::len).sum();
        let refused = |refusal| UfsError::refused(refusal, UfsOp::Put, "", "a simulated refusal");
        match self.trouble() {
            Trouble::Largest(limit) if len > limit => return Err(refused(Refusal::TooLarge)),
            Trouble::Quota(limit) if len > 0 && used + len > limit => {
                return Err(refused(Refusal::Quota));
            }
            _ => {}
        }
        let changed = change.await;
        if self.inner.abilities().local_files {
            std::thread::park_timeout(SETTLING_TIME);
        }
        states.push(read_tree(&*self.inner).await?);
        let (trouble, rng) = &mut *self.trouble.lock();
        match *trouble == Trouble::LosingAnswers && rng.random() {
            true => Err(failure(ErrorKind::Timeout)),
            false => changed,
        }
    }
}

fn failure(kind: ErrorKind) -> UfsError {
    UfsError::new(kind, UfsOp::Stat, "", "a simulated failure")
}

impl Entry {
    /// Returns the file that begins with `line`, and has at least `len` bytes; and these bytes.
    pub(super) fn file(line: &str, len: usize) -> (Self, Bytes) {
        let content = format!("{line:\n<len$}");
        (Self::File(line.to_owned(), content.len()), content.into())
    }

    const fn len(&self) -> usize {
        match self {
            Self::File(_, len) => *len,
            _ => 0,
        }
    }
}

/// Returns the entry at `path`, which has `metadata`.
pub(super) async fn read_entry(
    ufs: &dyn Ufs,
    path: &str,
    metadata: &Metadata,
) -> Result<Entry, UfsError> {
    Ok(match (metadata.kind, &metadata.version) {
        (EntryKind::File, Some(version)) => {
            let bytes = read_to_bytes(ufs, path, version, 0..metadata.size).await?;
            let text = String::from_utf8_lossy(&bytes);
            Entry::File(text.trim_end().to_owned(), bytes.len())
        }
        (EntryKind::Symlink, _) => Entry::Link(ufs.read_link(path).await?),
        (EntryKind::Directory, _) => Entry::Directory,
        _ => panic!("{path} is {metadata:?}"),
    })
}

/// Lists and reads everything in `ufs`.
pub(super) async fn read_tree(ufs: &dyn Ufs) -> Result<Tree, UfsError> {
    let (mut tree, mut dirs) = (Tree::new(), vec![String::new()]);
    while let Some(dir) = dirs.pop() {
        for listed in entries_if_any(ufs, &dir).await? {
            let path = join(&dir, &listed.name);
            if !path.starts_with(MARK_FILE) {
                dirs.extend(listed.metadata.is_directory().then(|| path.clone()));
                let entry = read_entry(ufs, &path, &listed.metadata).await?;
                tree.insert(path, entry);
            }
        }
    }
    Ok(tree)
}

#[async_trait]
impl Ufs for FaultyStore {
    fn uri(&self) -> &str {
        self.inner.uri()
    }

    fn object_uri(&self, path: &str) -> String {
        self.inner.object_uri(path)
    }

    fn abilities(&self) -> Abilities {
        self.inner.abilities()
    }

    fn list(&self, dir: &str) -> EntryStream {
        let (store, dir) = (self.clone(), dir.to_owned());
        stream::once(async move { store.ask(store.inner.list(&dir).try_concat()).await }).boxed()
    }

    async fn stat(&self, path: &str) -> Result<Metadata, UfsError> {
        self.ask(self.inner.stat(path)).await
    }

    async fn read(
        &self,
        path: &str,
        version: &FileVersion,
        range: Range<u64>,
    ) -> Result<ByteStream, UfsError> {
        self.ask(self.inner.read(path, version, range)).await
    }

    async fn read_link(&self, path: &str) -> Result<String, UfsError> {
        self.ask(self.inner.read_link(path)).await
    }

    async fn attributes(&self, path: &str) -> Result<Attributes, UfsError> {
        self.ask(self.inner.attributes(path)).await
    }

    async fn object_call(&self, path: &str, call: &ObjectCall) -> Result<ObjectAnswer, UfsError> {
        self.ask(self.inner.object_call(path, call)).await
    }

    async fn check_attributes(&self, path: &str, attributes: &Attributes) -> Result<(), UfsError> {
        self.inner.check_attributes(path, attributes).await
    }

    async fn put(
        &self,
        path: &str,
        data: Bytes,
        attributes: &Attributes,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        self.change(
            data.len(),
            self.inner.put(path, data, attributes, condition),
        )
        .await
    }

    // Only trial uploads have parts.
    async fn upload(
        &self,
        path: &str,
        attributes: &Attributes,
    ) -> Result<Box<dyn Upload>, UfsError> {
        self.change(1, self.inner.upload(path, attributes)).await
    }

    async fn copy(
        &self,
        from: &str,
        to: &str,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        let len = self
            .states
            .lock()
            .await
            .last()
            .unwrap()
            .get(from)
            .map_or(0, Entry::len);
        self.change(len, self.inner.copy(from, to, condition)).await
    }

    async fn rename(&self, from: &str, to: &str, mode: RenameMode) -> Result<(), UfsError> {
        self.change(0, self.inner.rename(from, to, mode)).await
    }

    async fn remove(&self, path: &str) -> Result<(), UfsError> {
        self.change(0, self.inner.remove(path)).await
    }

    async fn remove_member(&self, path: &str) -> Result<(), UfsError> {
        self.change(0, self.inner.remove_member(path)).await
    }

    async fn create_dir(&self, path: &str, attributes: &Attributes) -> Result<(), UfsError> {
        self.change(0, self.inner.create_dir(path, attributes))
            .await
    }

    async fn remove_dir(&self, path: &str) -> Result<(), UfsError> {
        self.change(0, self.inner.remove_dir(path)).await
    }

    async fn symlink(
        &self,
        path: &str,
        target: &str,
        attributes: &Attributes,
    ) -> Result<(), UfsError> {
        self.change(0, self.inner.symlink(path, target, attributes))
            .await
    }

    async fn hard_link(&self, from: &str, to: &str) -> Result<(), UfsError> {
        self.change(0, self.inner.hard_link(from, to)).await
    }

    async fn set_attributes(
        &self,
        path: &str,
        change: &AttributeChange,
    ) -> Result<Metadata, UfsError> {
        self.change(0, self.inner.set_attributes(path, change))
            .await
    }
}
