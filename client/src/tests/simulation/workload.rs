//! The programs that run on a client: one changes a few files, and one looks at them.

use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt as _;
use millpond_net::simulated_host::SimulatedHost as _;
use millpond_proto::ErrorKind;
use millpond_ufs::RenameMode;
use parking_lot::Mutex;
use rand::Rng as _;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom as _;
use tokio::time::sleep;

use super::history::{Answer, FileState, History};
use super::network::Socket;
use crate::tests::pattern;
use crate::{Attributes, ClientError, FileSystem};

/// Enough directories that each node is likely to own one.
pub(super) const DIRECTORIES: [&str; 4] = ["a", "b", "c", "d"];
const NAMES: [&str; 2] = ["x", "y"];

/// Returns the keys of all files.
pub(super) fn keys() -> impl Iterator<Item = String> {
    DIRECTORIES
        .iter()
        .flat_map(|dir| NAMES.map(|name| format!("{dir}/{name}")))
}

#[derive(Clone)]
pub(super) struct Program {
    pub(super) fs: FileSystem,
    pub(super) host: Socket,
    pub(super) history: Arc<Mutex<History>>,
}

impl Program {
    pub(super) async fn keep_changing(self, mut rng: StdRng) {
        loop {
            sleep(Duration::from_millis(rng.random_range(0..800))).await;
            let [path, other] =
                [(); 2].map(|()| format!("/data/{}", keys().choose(&mut rng).unwrap()));
            let changed = match rng.random_range(0..6) {
                0 => self.fs.unlink(&path).await,
                1 => self.fs.rename(&path, &other, RenameMode::Replace).await,
                _ => self.write(&path).await,
            };
            self.check(changed);
        }
    }

    /// Writes a file whose size no other has, and whose bytes follow from its size.
    pub(super) async fn write(&self, path: &str) -> Result<(), ClientError> {
        self.history.lock().writes += 1;
        let size = self.history.lock().writes;
        let writer = self.fs.create(path, Attributes::default(), false).await?;
        // Another host may have been faster with a longer file.
        writer.truncate(0).await?;
        writer.write(0, pattern(size, size).into()).await?;
        writer.close().await.map(drop)
    }

    pub(super) async fn keep_looking(self, mut rng: StdRng) {
        loop {
            sleep(Duration::from_millis(rng.random_range(0..150))).await;
            let key = keys().choose(&mut rng).unwrap();
            let looked = match rng.random_range(0..6) {
                0 => self.list(&key[..1]).await,
                1 => self.read(&key).await,
                _ => self.look_up(&key).await,
            };
            self.check(looked);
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
        for key in keys() {
            if let Some(cached) = self.fs.look_up_cached(&format!("/data/{key}")) {
                self.history.lock().hits += 1;
                self.record(
                    "the cache",
                    &key,
                    cached.attr.map(|it| it.size),
                    self.host.uptime(),
                );
            }
        }
    }

    pub(super) async fn look_up(&self, key: &str) -> Result<(), ClientError> {
        let began = self.host.uptime();
        let found = self.fs.look_up(&format!("/data/{key}")).await?;
        self.record("a look-up", key, found.attr.map(|it| it.size), began);
        Ok(())
    }

    async fn list(&self, dir: &str) -> Result<(), ClientError> {
        let began = self.host.uptime();
        let entries = self.fs.list(&format!("/data/{dir}")).try_concat().await?;
        for name in NAMES {
            let entry = entries.iter().find(|it| &*it.name == name);
            self.record(
                "a listing",
                &format!("{dir}/{name}"),
                entry.map(|it| it.attr.size),
                began,
            );
        }
        Ok(())
    }

    async fn read(&self, key: &str) -> Result<(), ClientError> {
        let began = self.host.uptime();
        let file = self.fs.open(&format!("/data/{key}")).await?;
        let size = file.attr().size;
        self.record("an open", key, Some(size), began);
        if file.read(0, 1 << 20).await? != pattern(size, size) {
            self.history
                .lock()
                .failures
                .push(format!("{began:?}: {key} had wrong bytes"));
        }
        Ok(())
    }

    fn record(&self, call: &str, key: &str, state: FileState, began: Duration) {
        // A host sees its own file before the store has it.
        if self.fs.draft(&format!("/data/{key}")).is_none() {
            let call = format!("{call} of host {}", self.host.addr.port());
            self.history.lock().add(Answer {
                call,
                key: key.to_owned(),
                state,
                began,
                ended: self.host.uptime(),
            });
        }
    }

    /// Records a failure, unless another host has removed or replaced the file.
    fn check(&self, outcome: Result<(), ClientError>) {
        if let Err(error) = outcome
            && !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Stale)
        {
            self.history
                .lock()
                .failures
                .push(format!("{:?}: {error}", self.host.uptime()));
        }
    }
}
