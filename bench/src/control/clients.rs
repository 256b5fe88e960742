//! Clients that change and read options of mounts. Each call goes to one coordinator.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use millpond_net::NetError;
use millpond_net::control::{ControlAccess, ControlClient, ControlConfig, MountChecks};
use millpond_proto::{ErrorKind, MountPath};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::history::{HistoryCall, HistoryOp, HistoryOutcome};
use crate::measure::Sample;

/// Number of mounts that all clients share.
// It is small, so that their changes conflict.
const KEYS: usize = 4;

/// Option that the clients change. It accepts a different value each time and has no effect here.
const OPTION: &str = "metadata_ttl";

/// Time limit of one call.
const CALL: Duration = Duration::from_secs(5);

/// Pause of a client after a failed call.
const PAUSE: Duration = Duration::from_millis(20);

/// Time limit for the creation and removal of the mounts.
const PATIENCE: Duration = Duration::from_secs(60);

/// Clients that work until they are stopped.
#[derive(Debug)]
pub struct ControlClients {
    shared: Arc<ClientsShared>,
    tasks: TaskTracker,
    runtime: Handle,
    /// Client for calls that must succeed, with repeated attempts.
    persistent: ControlClient,
}

#[derive(Debug)]
struct ClientsShared {
    /// One client for each coordinator.
    controls: Vec<ControlClient>,
    keys: Vec<MountPath>,
    begun: Instant,
    stop: CancellationToken,
    last_value: AtomicU64,
    history: Mutex<Vec<HistoryCall>>,
}

impl ControlClients {
    /// Creates the mounts that the clients change, and starts `count` clients.
    ///
    /// # Errors
    /// If the coordinators do not accept the mounts.
    pub fn start(
        runtime: &Handle,
        coordinators: &[String],
        access: &ControlAccess,
        count: u32,
    ) -> Result<Self> {
        // No call is repeated: a change that is requested twice could take effect twice, which the history could not
        // show.
        let config = |patience| ControlConfig {
            call_timeout: CALL,
            patience,
            ..ControlConfig::default()
        };
        let _entered = runtime.enter();
        let control = |addrs: Vec<String>, patience| {
            ControlClient::with_access(addrs, config(patience), access.clone())
        };
        let one = |addr: &String| control(vec![addr.clone()], Duration::ZERO);
        let key = |index| MountPath::parse(&format!("/bench-control/{index}"));
        let clients = Self {
            shared: Arc::new(ClientsShared {
                controls: coordinators.iter().map(one).collect::<Result<_, _>>()?,
                keys: (0..KEYS).map(key).collect::<Result<_, _>>()?,
                begun: Instant::now(),
                stop: CancellationToken::new(),
                last_value: AtomicU64::new(0),
                history: Mutex::default(),
            }),
            tasks: TaskTracker::new(),
            runtime: runtime.clone(),
            persistent: control(coordinators.to_vec(), PATIENCE)?,
        };
        clients.remove_mounts();
        for key in &clients.shared.keys {
            let options = BTreeMap::new();
            let added =
                clients
                    .persistent
                    .add_mount(key, "file:///var/empty", options, Default::default());
            runtime
                .block_on(added)
                .context("the coordinators did not accept a mount")?;
        }
        for client in 0..count {
            let shared = Arc::clone(&clients.shared);
            clients.tasks.spawn_on(shared.work(client), runtime);
        }
        clients.tasks.close();
        Ok(clients)
    }

    /// Waits for `time` while the clients work. Returns a sample of the changes and one of the reads that succeeded
    /// meanwhile.
    pub fn measure(&self, time: Duration) -> (Sample, Sample) {
        let start = self.shared.now();
        self.runtime.block_on(tokio::time::sleep(time));
        let end = self.shared.now();
        let mut samples = [Sample::default(), Sample::default()];
        let history = self.shared.history.lock();
        // After a kill, the history may contain calls without an answer.
        let done = history
            .iter()
            .filter(|call| call.outcome == HistoryOutcome::Ok);
        for call in done.filter(|call| call.return_ns >= start) {
            let sample = &mut samples[usize::from(call.op == HistoryOp::Read)];
            let took = Duration::from_nanos(call.return_ns - call.call_ns);
            sample.ops += 1;
            sample.latency.record(took);
        }
        let [mut changes, mut reads] = samples;
        changes.elapsed = Duration::from_nanos(end - start);
        reads.elapsed = changes.elapsed;
        (changes, reads)
    }

    /// Returns the time from the moment `time` to the first acknowledgement of a change that was requested after it, or
    /// `None` if there is none yet.
    pub fn first_change_after(&self, time: Instant) -> Option<Duration> {
        let time = time.duration_since(self.shared.begun).as_nanos() as u64;
        let history = self.shared.history.lock();
        let taken = history.iter().filter(|call| {
            call.op == HistoryOp::Write
                && call.outcome == HistoryOutcome::Ok
                && call.call_ns >= time
        });
        let first = taken.map(|call| call.return_ns).min()?;
        Some(Duration::from_nanos(first - time))
    }

    /// Stops the clients, reads each mount a last time, and removes the mounts. Returns the history of all calls.
    pub fn stop(self) -> Vec<HistoryCall> {
        self.shared.stop.cancel();
        self.runtime.block_on(self.tasks.wait());
        // A final read of each mount lets a checker find changes that were lost.
        for key in 0..KEYS {
            let until = Instant::now() + PATIENCE;
            let last = || self.runtime.block_on(self.shared.read(u32::MAX, key));
            while last() != HistoryOutcome::Ok && Instant::now() < until {}
        }
        self.remove_mounts();
        std::mem::take(&mut *self.shared.history.lock())
    }

    /// Removes the mounts that the clients change, as far as they exist.
    fn remove_mounts(&self) {
        for key in &self.shared.keys {
            // The mounts may not exist.
            drop(self.runtime.block_on(self.persistent.remove_mount(key)));
        }
    }
}

impl ClientsShared {
    /// Returns the nanoseconds since the start of the clients.
    fn now(&self) -> u64 {
        self.begun.elapsed().as_nanos() as u64
    }

    /// Acts as the client with the number `client`: reads and changes random mounts until all clients are stopped.
    async fn work(self: Arc<Self>, client: u32) {
        while !self.stop.is_cancelled() {
            let key = rand::random_range(0..KEYS);
            let outcome = match rand::random() {
                true => self.write(client, key).await,
                false => self.read(client, key).await,
            };
            if outcome != HistoryOutcome::Ok {
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    /// Returns the client of a random coordinator.
    fn any_coordinator(&self) -> &ControlClient {
        &self.controls[rand::random_range(0..self.controls.len())]
    }

    /// Sets the option of mount `key` to a new value by one call, and records the call.
    async fn write(&self, client: u32, key: usize) -> HistoryOutcome {
        let number = self.last_value.fetch_add(1, Ordering::Relaxed) + 1;
        let value = format!("{number}ms");
        let set = [(OPTION.to_owned(), value.clone())].into();
        let call_ns = self.now();
        let control = self.any_coordinator();
        let changed =
            control.update_mount(&self.keys[key], set, Vec::new(), MountChecks::default());
        let outcome = match changed.await {
            Ok(_) => HistoryOutcome::Ok,
            Err(error) if is_refusal(&error) => HistoryOutcome::Fail,
            Err(_) => HistoryOutcome::Unknown,
        };
        self.record_call(client, HistoryOp::Write, key, Some(value), call_ns, outcome)
    }

    /// Reads the option of mount `key` by one call, and records the call. An answer of a follower counts as a failure.
    async fn read(&self, client: u32, key: usize) -> HistoryOutcome {
        let call_ns = self.now();
        let status = self.any_coordinator().status().await;
        // Only the leader has current data. A follower's answer names no leader.
        let status = status.ok().filter(|status| !status.leader.is_empty());
        let outcome = match status {
            Some(_) => HistoryOutcome::Ok,
            None => HistoryOutcome::Fail,
        };
        let mount = status.and_then(|status| status.view.mounts.at(&self.keys[key]).cloned());
        let value = mount.and_then(|mut mount| mount.options.remove(OPTION));
        self.record_call(client, HistoryOp::Read, key, value, call_ns, outcome)
    }

    /// Adds a call that began at `call_ns` and ended now to the history. Returns `outcome`.
    fn record_call(
        &self,
        client: u32,
        op: HistoryOp,
        key: usize,
        value: Option<String>,
        call_ns: u64,
        outcome: HistoryOutcome,
    ) -> HistoryOutcome {
        self.history.lock().push(HistoryCall {
            client,
            op,
            key: self.keys[key].to_string(),
            value,
            call_ns,
            return_ns: self.now(),
            outcome,
        });
        outcome
    }
}

/// Reports whether the error proves that the change was not made.
fn is_refusal(error: &NetError) -> bool {
    matches!(
        error.kind(),
        ErrorKind::Invalid | ErrorKind::NotFound | ErrorKind::Denied
    )
}
