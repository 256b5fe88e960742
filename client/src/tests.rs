//! Tests of whole clients over the memory UFS, alone and with nodes in this process.

mod cluster;
mod connect;
mod disk;
mod failing;
mod layers;
mod listing;
mod load;
mod many_names;
mod modes;
mod names;
mod namespace;
mod node;
mod overload;
mod own_buffers;
mod owners;
mod prefetch;
mod read_costs;
mod real_node;
mod recall;
mod simulation;
mod slower;
mod standalone;
mod together;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use millpond_proto::BlockSize;
use millpond_ufs::memory::MemoryStore;
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use proptest::strategy::Strategy;
use proptest::test_runner::{Config, TestCaseResult, TestRunner};
use tokio::runtime::Runtime;

use crate::{ClientConfig, FileSystem};

const KIB: u64 = 1 << 10;
pub(crate) const MIB: u64 = 1 << 20;

impl FileSystem {
    /// Reports whether `path` is known not to exist, and the answer is still fresh.
    fn is_known_absent(&self, path: &str) -> bool {
        let found = self.look_up_cached(path);
        found.is_some_and(|found| found.attr.is_none())
    }
}

/// Creates a memory store for one test, and returns it with its URI.
pub(crate) fn fresh_store() -> (Arc<MemoryStore>, String) {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let name = format!("client-{}", NEXT.fetch_add(1, Ordering::Relaxed));
    (MemoryStore::named(&name), format!("memory:///{name}"))
}

/// Returns `len` pseudorandom bytes, which depend on `seed`.
pub(crate) fn pattern(seed: u64, len: u64) -> Vec<u8> {
    millpond_s3_fixture::pattern(seed, 0, len as usize).into()
}

/// Returns a configuration with small blocks and little memory, so that little data takes many blocks and evictions.
pub(crate) fn small() -> ClientConfig {
    ClientConfig {
        memory: 8 * MIB,
        block_size: BlockSize::new(256 * KIB).unwrap(),
        deadline: Duration::from_secs(20),
        ..ClientConfig::default()
    }
}

/// Starts a client without nodes that mounts `uri` at `/`.
pub(crate) async fn standalone(uri: &str, config: ClientConfig) -> FileSystem {
    standalone_with(uri, BTreeMap::new(), config).await
}

/// Starts a client without nodes that mounts `uri` with `options` at `/`.
pub(crate) async fn standalone_with(
    uri: &str,
    options: BTreeMap<String, String>,
    config: ClientConfig,
) -> FileSystem {
    let registry = Mutex::new(Registry::default());
    FileSystem::standalone(uri, options, config, &registry)
        .await
        .unwrap()
}

/// Returns the names in the directory `path`, in the order of its listing.
async fn listed_names(fs: &FileSystem, path: &str) -> Vec<String> {
    use futures::TryStreamExt as _;

    let pages: Vec<_> = fs.list(path).try_collect().await.unwrap();
    let entries = pages.into_iter().flatten();
    entries.map(|entry| entry.name.to_string()).collect()
}

/// Waits until `condition` is true, for at least ten seconds. `what` names it in the message of a failure.
pub(crate) async fn wait_for(what: &str, mut condition: impl FnMut() -> bool) {
    for _ in 0..1000 {
        if condition() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("{what} did not happen");
}

/// Runs `test` with `cases` random inputs, all in one runtime. Fails with the shortest input that `test` refuses.
pub(crate) fn test_random_inputs<S: Strategy>(
    cases: u32,
    inputs: &S,
    test: impl Fn(&Runtime, S::Value) -> TestCaseResult,
) {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap();
    let mut runner = TestRunner::new(Config {
        cases,
        max_shrink_iters: 300,
        failure_persistence: None,
        ..Config::default()
    });
    if let Err(error) = runner.run(inputs, |input| test(&runtime, input)) {
        panic!("{error}");
    }
}
