//! The connections of a process to PostgreSQL. They all lead to one server.
//!
//! A connection is opened in the background, while its caller takes the first one that is free. So
//! a server or pooler that has no room for more delays nobody.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use millpond_proto::ErrorKind;
use parking_lot::{Condvar, Mutex};

use super::connection::{ANSWER_TIMEOUT, Call, Connection};
use crate::database::Binding;
use crate::database::address::Server;
use crate::failure::{Failure, Result};

/// Time after which an unused connection is closed. Heartbeats keep one open.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Time for which the open connections have to do, after a further one was refused.
const GROWTH_PAUSE: Duration = Duration::from_secs(5);

/// Time for which the table `connections` is sure to keep a commit.
const COMMIT_MEMORY: Duration = Duration::from_secs(20 * 3600);

#[derive(Debug)]
pub(super) struct Pool {
    pub(super) server: Server,
    /// Once it is set, each new connection and each writing transaction checks it.
    pub(super) binding: OnceLock<Binding>,
    /// Set by the first connection after a broken one.
    pub(super) has_reconnected: AtomicBool,
    last_change: Mutex<Option<Commit>>,
    state: Mutex<State>,
    changed: Condvar,
}

/// A commit that the server has confirmed.
#[derive(Debug, Clone, Copy)]
struct Commit {
    connection: i64,
    number: i64,
    /// The last time at which it was made or looked for in vain.
    renewed: Instant,
}

#[derive(Debug, Default)]
struct State {
    /// Counts the broken connections. Each one ends all that were opened before.
    epoch: u64,
    /// The index of the host that has last answered.
    host: usize,
    idle: Vec<Connection>,
    lent: usize,
    is_opening: bool,
    /// The time and the cause of the last connection that could not be opened.
    failure: Option<(Instant, ErrorKind, String)>,
}

impl Pool {
    pub(super) fn new(server: &Server, first: Option<Connection>) -> Arc<Self> {
        Arc::new(Self {
            server: server.clone(),
            binding: OnceLock::new(),
            has_reconnected: AtomicBool::new(false),
            last_change: Mutex::default(),
            state: Mutex::new(State {
                host: first.as_ref().map_or(0, |first| first.host),
                idle: Vec::from_iter(first),
                ..State::default()
            }),
            changed: Condvar::new(),
        })
    }

    /// Runs `work` with a connection. If that breaks, all connections are closed.
    pub(super) fn lend(
        self: &Arc<Self>,
        work: impl FnOnce(&mut Connection) -> Result<()>,
    ) -> Result<()> {
        let (mut connection, epoch) = self.take()?;
        let result = work(&mut connection);
        let mut state = self.state.lock();
        if state.epoch != epoch {
            return result;
        }
        if is_broken(&result) {
            *state = State {
                epoch: epoch + 1,
                host: state.host,
                ..State::default()
            };
        } else {
            connection.used = Instant::now();
            state.lent -= 1;
            state.idle.retain(|it| it.used.elapsed() < IDLE_TIMEOUT);
            state.idle.push(connection);
        }
        self.changed.notify_all();
        result
    }

    /// Records that the last commit of `connection` has changed a file. Later connections are
    /// refused if their server lacks it.
    pub(super) fn note_change(&self, connection: &Connection) {
        *self.last_change.lock() = Some(Commit {
            connection: connection.id,
            number: connection.writes,
            renewed: Instant::now(),
        });
    }

    fn take(self: &Arc<Self>) -> Result<(Connection, u64)> {
        let (asked, mut state) = (Instant::now(), self.state.lock());
        loop {
            if let Some(connection) = state.idle.pop() {
                state.lent += 1;
                return Ok((connection, state.epoch));
            }
            let may_open = match &state.failure {
                Some((at, kind, cause)) if state.lent == 0 && *at >= asked => {
                    return Err(Failure::new(*kind, cause));
                }
                Some((at, ..)) => state.lent == 0 || at.elapsed() > GROWTH_PAUSE,
                None => true,
            };
            if state.lent > 0 && asked.elapsed() >= ANSWER_TIMEOUT {
                return Err(all_waiting());
            }
            if may_open && !state.is_opening {
                self.start_opening(&mut state)?;
            }
            self.changed.wait_for(&mut state, GROWTH_PAUSE);
        }
    }

    fn start_opening(self: &Arc<Self>, state: &mut State) -> Result<()> {
        let (pool, epoch, all) = (Arc::clone(self), state.epoch, self.server.hosts.len());
        let count = if state.lent == 0 { all } else { 1 };
        let hosts: Vec<_> = (0..all).cycle().skip(state.host).take(count).collect();
        let opener = std::thread::Builder::new().name("database-login".into());
        opener.spawn(move || {
            let opened = pool.open(&hosts);
            let mut state = pool.state.lock();
            if state.epoch != epoch {
                return;
            }
            match opened {
                Ok(connection) => {
                    pool.has_reconnected
                        .fetch_or(epoch > 0 && state.lent == 0, Relaxed);
                    state.host = connection.host;
                    state.idle.push(connection);
                }
                Err(why) => state.failure = Some((Instant::now(), why.kind(), why.to_string())),
            }
            state.is_opening = false;
            pool.changed.notify_all();
        })?;
        state.is_opening = true;
        Ok(())
    }

    /// Opens a connection, and makes sure that its database is the one that this process knows.
    fn open(&self, hosts: &[usize]) -> Result<Connection> {
        let mut connection = Connection::open_among(&self.server, hosts)?;
        let check = Call::plain("SELECT millpond.check_binding(?1, ?2)");
        if self.binding.get().is_some() {
            connection.rows(&[self.with_binding(check)])?;
        }
        let last = *self.last_change.lock();
        let Some(last) = last.filter(|last| last.renewed.elapsed() < COMMIT_MEMORY) else {
            return Ok(connection);
        };
        let find = Call::plain("SELECT 1 FROM connections WHERE id = ?1 AND last_commit >= ?2");
        let found = connection.rows(&[find.with(last.connection).with(last.number)])?;
        if !found.is_empty() {
            return Ok(connection);
        }
        // It would give out the numbers of open files again.
        if let Some(last) = &mut *self.last_change.lock() {
            last.renewed = Instant::now();
        }
        let cause = "its database was set back, and lacks changes that it had confirmed; \
                     mount the volume again";
        Err(Failure::new(ErrorKind::Corrupt, cause))
    }

    /// Adds the two arguments of `check_binding` to `call`.
    pub(super) fn with_binding(&self, call: Call) -> Call {
        let binding = self.binding.get();
        call.with(binding.map(|it| it.volume.clone()))
            .with(binding.and_then(|it| it.store))
    }
}

/// Reports whether the connection that has given `result` is of no further use.
pub(super) fn is_broken(result: &Result<()>) -> bool {
    matches!(
        result,
        Err(Failure::Other(ErrorKind::Unavailable, _) | Failure::Lost(..))
    )
}

pub(super) fn all_waiting() -> Failure {
    let cause = "the connections to its database wait for answers";
    Failure::new(ErrorKind::Unavailable, cause)
}
