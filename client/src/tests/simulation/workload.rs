//! The programs that run on a client: one changes a few files, and one looks at them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt as _;
use millpond_net::clock;
use millpond_net::simulated_host::SimulatedHost as _;
use millpond_proto::ErrorKind;
use millpond_ufs::RenameMode;
use parking_lot::Mutex;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use tokio::time::sleep;

use super::history::{Answer, FileState, History};
use super::network::Socket;
use crate::metadata::flat_trees::WalkOrder;
use crate::tests::pattern;
use crate::{Attributes, ClientError, FileSystem};

/// Enough directories that each node is likely to own one.
pub(super) const DIRECTORIES: [&str; 4] = ["a", "b", "c", "d"];

pub(super) const KEYS: [&str; 8] = ["a/x", "a/y", "b/x", "b/y", "c/x", "c/y", "d/x", "d/y"];

#[derive(Clone)]
pub(super) struct Program {
    pub(super) fs: FileSystem,
    host: Socket,
    history: Arc<Mutex<History>>,
    /// The last times at which this host had drafts of the files; the largest while it writes them.
    drafted: Arc<Mutex<HashMap<&'static str, Duration>>>,
}

fn path_of(key: &str) -> String {
    format!("/data/{key}")
}

impl Program {
    pub(super) fn new(fs: FileSystem, host: &Socket, history: &Arc<Mutex<History>>) -> Self {
        Self {
            fs,
            host: host.clone(),
            history: Arc::clone(history),
            drafted: Arc::default(),
        }
    }

    /// Changes files until the time `end`.
    pub(super) async fn keep_changing(self, mut rng: StdRng, end: Arc<Mutex<Duration>>) {
        while self.host.uptime() < *end.lock() {
            sleep(Duration::from_millis(rng.random_range(0..800))).await;
            let [key, other] = [(); 2].map(|()| *KEYS.choose(&mut rng).unwrap());
            let path = path_of(key);
            let began = self.host.uptime();
            let (call, keys, changed) = match rng.random_range(0..6) {
                0 => ("unlink", vec![key], self.fs.unlink(&path).await),
                1 => {
                    let to = path_of(other);
                    let renaming = self.fs.rename(&path, &to, RenameMode::Replace);
                    ("rename", vec![key, other], renaming.await)
                }
                _ => ("write", vec![key], self.write(key).await),
            };
            let what = format!("host {}: {call} {keys:?}: {changed:?}", self.host.id);
            let describe = |key| (key, began..self.host.uptime(), what.clone());
            let changes: Vec<_> = keys.into_iter().map(describe).collect();
            self.history.lock().changes.extend(changes);
            self.check(changed, began);
        }
    }

    /// Writes a file whose size no other has, and whose bytes follow from its size.
    pub(super) async fn write(&self, key: &'static str) -> Result<(), ClientError> {
        self.history.lock().writes += 1;
        let size = self.history.lock().writes;
        self.drafted.lock().insert(key, Duration::MAX);
        let writing = async {
            let path = path_of(key);
            let writer = self.fs.create(&path, Attributes::default(), false).await?;
            // Another host may have been faster with a longer file.
            writer.truncate(0).await?;
            writer.write(0, pattern(size, size).into()).await?;
            writer.close().await.map(drop)
        };
        let written = writing.await;
        // The draft of a failed write stays for a while.
        while written.is_err() && self.fs.draft(&path_of(key)).is_some() {
            sleep(Duration::from_millis(5)).await;
        }
        self.drafted.lock().insert(key, self.host.uptime());
        written
    }

    pub(super) async fn keep_looking(self, mut rng: StdRng) {
        loop {
            sleep(Duration::from_millis(rng.random_range(0..150))).await;
            let key = *KEYS.choose(&mut rng).unwrap();
            let began = self.host.uptime();
            let looked = match rng.random_range(0..6) {
                0 => self.list(&key[..1]).await,
                1 => self.read(key).await,
                _ => self.look_up(key).await,
            };
            self.check(looked, began);
        }
    }

    /// Looks into more directories than a client watches one by one, so that they are merged.
    pub(super) async fn keep_wandering(self) {
        for dir in (0..80).cycle() {
            sleep(Duration::from_millis(30)).await;
            let began = self.host.uptime();
            let path = path_of(&format!("{}/sub{dir}/f", DIRECTORIES[dir % 2]));
            self.check(self.fs.look_up(&path).await.map(drop), began);
        }
    }

    /// Lists the checked directories as if after a long walk, so that their entries come from the
    /// keys that are listed ahead.
    pub(super) async fn keep_walking(self) {
        let metadata = &self.fs.services.metadata;
        let mount = self.fs.view().mounts.iter().next().unwrap().id;
        for round in 0..u64::MAX {
            sleep(Duration::from_millis(300)).await;
            for dir in 0..40 {
                metadata
                    .walks
                    .count(metadata, mount, &path_of(&format!("0/{round}-{dir}")), 1);
            }
            let _ = self.fs.list("/data").try_concat().await;
            for dir in DIRECTORIES.into_iter().cycle().take(24) {
                metadata.cache.forget_listings(&path_of(dir));
                let began = self.host.uptime();
                self.check(self.list(dir).await, began);
                sleep(Duration::from_millis(20)).await;
            }
        }
    }

    /// Has the whole store listed flat again and again, so that owners answer from that listing.
    pub(super) async fn keep_listing_flat(self) {
        let metadata = &self.fs.services.metadata;
        loop {
            metadata
                .begin_flat_listing("/data", clock::now(), WalkOrder::AsListed)
                .await;
            sleep(Duration::from_millis(700)).await;
            let renewal = metadata.renew_flat_listing("/data").await;
            metadata
                .refresh(Some(renewal), "/data", true)
                .await
                .unwrap();
            sleep(Duration::from_millis(1500)).await;
        }
    }

    /// Looks at all that the client has cached, so that even a short mistake is seen.
    pub(super) async fn keep_checking_cache(self) {
        loop {
            sleep(Duration::from_millis(25)).await;
            self.check_cache();
        }
    }

    pub(super) fn check_cache(&self) {
        self.history.lock().lapses += usize::from(!self.fs.hears_changes());
        for key in KEYS {
            if let Some(cached) = self.fs.look_up_cached(&path_of(key)) {
                self.history.lock().hits += 1;
                let state = cached.attr.map(|it| it.size);
                self.record("the cache", key, state, self.host.uptime());
            }
        }
    }

    /// Lists all directories, and reads all files.
    pub(super) async fn read_all(self) {
        for dir in DIRECTORIES {
            self.list(dir).await.unwrap();
        }
        for key in KEYS {
            self.check(self.read(key).await, self.host.uptime());
        }
    }

    pub(super) async fn look_up(&self, key: &'static str) -> Result<(), ClientError> {
        let began = self.host.uptime();
        let found = self.fs.look_up(&path_of(key)).await?;
        self.record("a look-up", key, found.attr.map(|it| it.size), began);
        Ok(())
    }

    async fn list(&self, dir: &str) -> Result<(), ClientError> {
        let began = self.host.uptime();
        let entries = self.fs.list(&path_of(dir)).try_concat().await?;
        for key in KEYS.into_iter().filter(|key| key.starts_with(dir)) {
            let entry = entries.iter().find(|it| *it.name == key[2..]);
            self.record("a listing", key, entry.map(|it| it.attr.size), began);
        }
        Ok(())
    }

    async fn read(&self, key: &'static str) -> Result<(), ClientError> {
        let began = self.host.uptime();
        let file = self.fs.open(&path_of(key)).await?;
        let size = file.attr().size;
        self.record("an open", key, Some(size), began);
        if file.read(0, 1 << 20).await? != pattern(size, size) {
            let failure = format!("{began:?}: {key} had wrong bytes");
            self.history.lock().failures.push(failure);
        }
        Ok(())
    }

    fn record(&self, call: &'static str, key: &'static str, state: FileState, began: Duration) {
        // A host sees the file that it is writing, whatever the store has.
        let drafted = self.drafted.lock().get(key).copied();
        let mut history = self.history.lock();
        if drafted >= Some(began) {
            history.excused += 1;
            return;
        }
        history.answers.push(Answer {
            host: self.host.id,
            call,
            key,
            state,
            began,
            ended: self.host.uptime(),
        });
    }

    /// Records the failure of a call, unless another host has removed or replaced the file, or the
    /// store has failed since the call `began`.
    fn check(&self, outcome: Result<(), ClientError>, began: Duration) {
        let mut history = self.history.lock();
        let now = self.host.uptime();
        let outage = &history.store_failures;
        let is_of_store = began < outage.end && outage.start <= now;
        if let Err(error) = outcome
            && !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Stale)
            && !(is_of_store && error.kind().is_transient())
        {
            history
                .failures
                .push(format!("{began:?} to {now:?}: {error}"));
        }
    }
}
