//! A store that is slow, down, refusing or full, and records each state that it has had.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use millpond_proto::path::join;
use millpond_proto::{ErrorKind, FileVersion, Refusal};
use millpond_ufs::object_call::{ObjectAnswer, ObjectCall};
use millpond_ufs::ufs::{ByteStream, EntryStream, entries_if_any};
use millpond_ufs::{
    Abilities, AttributeChange, Attributes, Condition, EntryKind, Metadata, RemoveMode, RenameMode,
    Ufs, UfsError, UfsOp, Upload, read_to_bytes,
};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::runtime::{Builder, Runtime};
use tokio::time::sleep;

use crate::ambient;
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
    /// The simulated time of each request, by the real time of its end.
    times: Arc<Mutex<BTreeMap<SystemTime, SystemTime>>>,
}

impl FaultyStore {
    pub(super) fn new(inner: Arc<dyn Ufs>, seed: u64) -> Self {
        Self {
            inner,
            trouble: Arc::new(Mutex::new((Trouble::None, StdRng::seed_from_u64(seed)))),
            states: Arc::new(tokio::sync::Mutex::new(vec![Tree::new()])),
            times: Arc::default(),
        }
    }

    pub(super) fn set_trouble(&self, trouble: Trouble) {
        self.trouble.lock().0 = trouble;
    }

    fn trouble(&self) -> Trouble {
        self.trouble.lock().0
    }

    /// Returns all that the store has, without faults.
    pub(super) async fn tree(&self) -> Result<Tree, UfsError> {
        self.at_once(read_tree(&*self.inner)).await
    }

    /// Runs `request` while the simulation stands still. A local directory answers from other
    /// threads, at moments that no seed fixes.
    async fn at_once<T: Send>(&self, request: impl Future<Output = T> + Send) -> T {
        static REAL_TIME: LazyLock<Runtime> =
            LazyLock::new(|| Builder::new_current_thread().enable_time().build().unwrap());
        let answer = match self.inner.abilities().local_files {
            true => std::thread::scope(|scope| {
                scope.spawn(|| REAL_TIME.block_on(request)).join().unwrap()
            }),
            false => request.await,
        };
        self.times.lock().insert(SystemTime::now(), ambient::now());
        answer
    }

    /// Gives an object the simulated time in place of the real one. Stores that keep attributes
    /// have it from the writer.
    fn set_time(&self, metadata: &mut Metadata) {
        if let Some(time) = metadata
            .mtime
            .as_mut()
            .filter(|_| !self.abilities().attributes)
        {
            *time = *self.times.lock().range(*time..).next().unwrap().1;
        }
    }

    /// Does the same for the result of a request.
    fn with_time(&self, mut answer: Result<Metadata, UfsError>) -> Result<Metadata, UfsError> {
        answer.iter_mut().for_each(|it| self.set_time(it));
        answer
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

    async fn ask<T: Send>(
        &self,
        question: impl Future<Output = Result<T, UfsError>> + Send,
    ) -> Result<T, UfsError> {
        self.arrive().await?;
        // A question to a local directory takes several steps, which no change may come between.
        let _states = self.states.lock().await;
        self.at_once(question).await
    }

    /// Makes a `change` that stores `len` bytes.
    async fn change<T: Send>(
        &self,
        len: usize,
        change: impl Future<Output = Result<T, UfsError>> + Send,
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
        let settled = async {
            let changed = change.await;
            if self.inner.abilities().local_files {
                sleep(SETTLING_TIME).await;
            }
            changed
        };
        let changed = self.at_once(settled).await;
        states.push(self.tree().await?);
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
        let list = async move {
            let mut page = store.ask(store.inner.list(&dir).try_concat()).await?;
            (page.iter_mut()).for_each(|it| store.set_time(&mut it.metadata));
            Ok(page)
        };
        stream::once(list).boxed()
    }

    async fn stat(&self, path: &str) -> Result<Metadata, UfsError> {
        self.with_time(self.ask(self.inner.stat(path)).await)
    }

    async fn read(
        &self,
        path: &str,
        version: &FileVersion,
        range: Range<u64>,
    ) -> Result<ByteStream, UfsError> {
        let read = async {
            let pieces = self.inner.read(path, version, range).await?;
            Ok(pieces.collect::<Vec<_>>().await)
        };
        Ok(stream::iter(self.ask(read).await?).boxed())
    }

    async fn read_link(&self, path: &str) -> Result<String, UfsError> {
        self.ask(self.inner.read_link(path)).await
    }

    async fn attributes(&self, path: &str, _: Option<&Metadata>) -> Result<Attributes, UfsError> {
        self.ask(self.inner.attributes(path, None)).await
    }

    async fn object_call(&self, path: &str, call: &ObjectCall) -> Result<ObjectAnswer, UfsError> {
        self.ask(self.inner.object_call(path, call)).await
    }

    async fn check_attributes(&self, path: &str, attributes: &Attributes) -> Result<(), UfsError> {
        self.at_once(self.inner.check_attributes(path, attributes))
            .await
    }

    async fn put(
        &self,
        path: &str,
        data: Bytes,
        attributes: &Attributes,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        let len = data.len();
        let put = self.inner.put(path, data, attributes, condition);
        self.with_time(self.change(len, put).await)
    }

    // Only trial uploads have parts.
    async fn upload(
        &self,
        path: &str,
        attributes: &Attributes,
        _: bool,
    ) -> Result<Box<dyn Upload>, UfsError> {
        self.change(1, self.inner.upload(path, attributes, false))
            .await
    }

    async fn copy(
        &self,
        from: &str,
        _: Option<&Metadata>,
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
        self.with_time(
            self.change(len, self.inner.copy(from, None, to, condition))
                .await,
        )
    }

    async fn rename(&self, from: &str, to: &str, mode: RenameMode) -> Result<(), UfsError> {
        self.change(0, self.inner.rename(from, to, mode)).await
    }

    async fn remove(&self, path: &str, mode: RemoveMode<'_>) -> Result<(), UfsError> {
        let unconditional = match mode {
            RemoveMode::Any | RemoveMode::Copied(_) => RemoveMode::Any,
            RemoveMode::Member | RemoveMode::BesideCopy(_) => RemoveMode::Member,
        };
        let plain = Box::pin(self.change(0, self.inner.remove(path, unconditional)));
        millpond_ufs::ufs::remove_if_unchanged(self, path, mode, plain).await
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
        _: Option<&Metadata>,
        change: &AttributeChange,
    ) -> Result<Metadata, UfsError> {
        self.change(0, self.inner.set_attributes(path, None, change))
            .await
    }
}
