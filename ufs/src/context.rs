//! The metrics, environment and limits that a process passes when it opens a store.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use millpond_proto::sizing::Limits;
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use rustix::process::{Resource, getrlimit};

use crate::environment::Environment;
use crate::idle_sockets::IdleSockets;
use crate::layer::SlotPool;
use crate::metrics::UfsMetrics;
use crate::usage::StoreUsage;

/// The metrics, environment and limits of a process, for all stores that it opens.
#[derive(Debug, Clone)]
pub struct UfsContext {
    /// Counters of all requests; one set per process.
    pub metrics: Arc<UfsMetrics>,
    /// Environment variables and home directory from which credentials may come.
    pub environment: Arc<Environment>,
    /// Most calls that one mount has in flight at its store, unless the mount's option
    /// `concurrency` sets another limit. Further calls wait, up to their deadline.
    pub concurrency: usize,
    /// Limit on the calls in flight of all mounts together.
    pub in_flight: InFlightLimit,
    /// Set by a gateway. Local directories then take changes as an object store does: each is
    /// durable when it returns, and a file brings its directories along.
    pub serves_objects: Arc<AtomicBool>,
    /// Set by a cache node. Each change of a local directory is then durable when it returns, since
    /// the clients for which the node makes it cannot flush it later.
    pub serves_clients: bool,
}

/// A limit on the calls that a process has in flight at all its stores together. Clones share the
/// limit.
#[derive(Debug, Clone)]
pub struct InFlightLimit {
    pool: Arc<SlotPool>,
    /// The calls that one object store gets before its speed is known.
    pub(crate) head_start: u32,
    /// `None` if the connections that stay open after their calls have no limit.
    idle: Option<Arc<Mutex<IdleSockets>>>,
    /// The bytes for data from which the limit was derived, or 0.
    memory: u64,
}

/// The limit that all clients of this process share; `None` if each has its own.
static SHARED: Mutex<Option<InFlightLimit>> = Mutex::new(None);

impl InFlightLimit {
    /// Creates a limit of `calls`, or of 1 if that is 0.
    pub fn at_most(calls: u32) -> Self {
        Self {
            pool: SlotPool::new(calls),
            head_start: Limits::SMALL.first_requests,
            idle: None,
            memory: 0,
        }
    }

    /// Makes all clients that this process starts from now on share one new limit, and bounds their
    /// idle connections. This is for a program with a client for each store, and few open files.
    pub fn share_in_process() {
        *SHARED.lock() = Some(Self {
            idle: Some(Arc::default()),
            ..Self::default()
        });
    }

    /// Reports whether the HTTP client number `client` may keep the connection of one of `requests`
    /// that are in flight at its store.
    pub(crate) fn may_keep_connection(&self, client: usize, requests: impl Fn() -> u32) -> bool {
        (self.idle.as_ref()).is_none_or(|it| it.lock().may_keep(client, requests(), Instant::now()))
    }

    /// Returns the slots that the mounts of the process share.
    pub(crate) const fn pool(&self) -> &Arc<SlotPool> {
        &self.pool
    }
}

impl Default for InFlightLimit {
    fn default() -> Self {
        Self::at_most(Limits::SMALL.all_requests)
    }
}

impl UfsContext {
    /// Creates the context of a running process: its environment variables and the default limits.
    pub fn new(metrics: Arc<UfsMetrics>) -> Self {
        Self {
            metrics,
            environment: Arc::new(Environment::of_process()),
            ..Self::detached()
        }
    }

    /// Returns the context with the limits of a process that has `memory` bytes for data.
    #[must_use]
    pub fn with_memory(self, memory: u64) -> Self {
        let limits = Limits::for_memory(memory);
        // Each call takes a socket, and a program that embeds the client may have only 1,024 files.
        let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let files = u32::try_from(files).unwrap_or(u32::MAX);
        let all = (files / 2).clamp(Limits::SMALL.all_requests, limits.all_requests);
        let shared = SHARED.lock().clone();
        let in_flight = shared.unwrap_or_else(|| InFlightLimit::at_most(all));
        if let Some(idle) = &in_flight.idle {
            in_flight.pool.set_limit(all.min(files / 3));
            idle.lock().limit = files / 4;
        }
        Self {
            concurrency: limits.requests.min(all / 2) as usize,
            in_flight: InFlightLimit {
                head_start: limits.first_requests,
                memory,
                ..in_flight
            },
            ..self
        }
    }

    /// Returns the bytes that were given to [`with_memory`](Self::with_memory), or 0.
    pub const fn memory(&self) -> u64 {
        self.in_flight.memory
    }

    /// Returns the context for a store whose calls are counted in `usage`, too.
    #[must_use]
    pub fn counted_in(&self, usage: Arc<StoreUsage>) -> Self {
        let mut metrics = UfsMetrics::clone(&self.metrics);
        metrics.store = usage;
        Self {
            metrics: Arc::new(metrics),
            ..self.clone()
        }
    }

    /// Creates a context with an empty environment and metrics that are not exported, for tests and
    /// tools that run once.
    pub fn detached() -> Self {
        Self {
            metrics: Arc::new(UfsMetrics::new(&mut Registry::default())),
            environment: Arc::new(Environment::default()),
            concurrency: Limits::SMALL.requests as usize,
            in_flight: InFlightLimit::default(),
            serves_objects: Arc::default(),
            serves_clients: false,
        }
    }
}
