//! A database on a server, which many hosts write at a time.
//!
//! A change is first planned from cached rows, and after a conflict from fresh ones. If that fails
//! too, it runs as the only writer, so that it cannot starve.

mod attempt;
mod connection;
mod tls;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use millpond_proto::{ErrorKind, Refusal};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::address::Server;
use super::{Access, CONNECTIONS, Engine, Row, RowCache, SCHEMA, Work, interrupted, pack_time};
use crate::failure::{Failure, Result};
use attempt::Attempt;
use connection::{ANSWER_TIMEOUT, Call, Connection};

/// Attempts of a change beside other writers.
const PLANNED_ATTEMPTS: u32 = 4;

/// Attempts of any transaction that meets conflicts.
const MAX_ATTEMPTS: u32 = 8;

/// Time for which a call waits for a server that is down. It covers a restart.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(10);

const RECONNECT_PAUSE: Duration = Duration::from_millis(100);

/// Time after which an unused connection is closed. Heartbeats keep one open.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct Postgres {
    server: Server,
    slots: Arc<Semaphore>,
    idle: Mutex<Vec<Connection>>,
    cache: RowCache,
    clock: ServerClock,
}

/// The history of one transaction.
#[derive(Default)]
struct Progress {
    conflicts: u32,
    /// The connection and the number of a commit that got no answer.
    unanswered: Option<(i64, i64)>,
}

impl Postgres {
    fn new(server: &Server) -> Self {
        Self {
            server: server.clone(),
            slots: Arc::new(Semaphore::new(CONNECTIONS)),
            idle: Mutex::default(),
            cache: RowCache::new(),
            clock: ServerClock::default(),
        }
    }

    /// Fails at once if the server is down.
    pub(super) fn open(server: &Server) -> Result<Self> {
        let (database, mut connection) = (Self::new(server), Connection::open(server)?);
        let calls = [
            "DELETE FROM connections WHERE used_on < current_date - 1",
            "SELECT clock()",
        ];
        database
            .clock
            .set_by(|| connection.rows(&calls.map(Call::plain)))?;
        database.idle.lock().push(connection);
        Ok(database)
    }

    pub(super) fn create(server: &Server, fill: Work<'_>) -> Result<()> {
        let mut connection = Connection::open(server)?;
        let other =
            Call::plain("SELECT 1 WHERE getdatabaseencoding() NOT IN ('UTF8', 'SQL_ASCII')");
        if !connection.rows(&[other])?.is_empty() {
            return Err(Failure::invalid(
                "the database must be created with ENCODING 'UTF8'",
            ));
        }
        let common = SCHEMA
            .replace(" WITHOUT ROWID", "")
            .replace(" BLOB", " BYTEA")
            .replace(" TEXT", r#" TEXT COLLATE "C""#);
        let own = include_str!("postgres/schema.sql");
        // The transaction that fills the tables goes on from here.
        match connection.run_script(&format!("BEGIN; CREATE SCHEMA millpond; {common} {own}")) {
            Err(Failure::Refused(Refusal::Exists, _)) => {
                let cause = format!(
                    "a volume exists already in {}; name another database",
                    server.url
                );
                return Err(Failure::Refused(Refusal::Exists, cause));
            }
            made => made?,
        }
        connection.timeout = Duration::MAX;
        Attempt::new(&Self::new(server), &mut connection).write_locked(Access::Change, fill)
    }

    pub(super) fn destroy(server: &Server) -> Result<()> {
        Connection::open(server)?.run_script("DROP SCHEMA millpond CASCADE")
    }

    /// Makes the attempts that one connection allows.
    fn transact_on(
        &self,
        connection: &mut Connection,
        access: Access,
        progress: &mut Progress,
        work: Work<'_>,
    ) -> Result<()> {
        connection.timeout = match access {
            Access::Survey | Access::Repair => Duration::MAX,
            _ => ANSWER_TIMEOUT,
        };
        if let Some((id, number)) = progress.unanswered
            && close_and_get_last_commit(connection, id)? == number
        {
            return Ok(());
        }
        loop {
            let is_planned = access == Access::Change && progress.conflicts < PLANNED_ATTEMPTS;
            let may_guess = is_planned && progress.conflicts == 0;
            let mut attempt = Attempt::new(self, connection);
            let result = match (access.writes(), is_planned) {
                (false, _) => attempt.read(access, work),
                (true, true) => attempt.write_planned(may_guess, work),
                (true, false) => attempt.write_locked(access, work),
            };
            let Attempt {
                is_open, is_sent, ..
            } = attempt;
            progress.unanswered = is_sent.then_some((connection.id, connection.writes));
            if is_open {
                connection.roll_back()?;
            }
            progress.conflicts += 1;
            match &result {
                Err(Failure::Other(ErrorKind::Unavailable, _)) => return result,
                Err(Failure::Other(ErrorKind::Busy, _)) if progress.conflicts < MAX_ATTEMPTS => {}
                Err(_) if may_guess && !is_sent => {}
                _ => return result,
            }
        }
    }
}

impl Engine for Postgres {
    fn slots(&self, _: Access) -> Arc<Semaphore> {
        Arc::clone(&self.slots)
    }

    fn transact(&self, access: Access, since: Instant, work: Work<'_>) -> Result<()> {
        // Otherwise each call in the queue would add its own wait for a server that hangs.
        if since.elapsed() > ANSWER_TIMEOUT {
            let cause = "the connections to its database wait for answers";
            return Err(Failure::new(ErrorKind::Unavailable, cause));
        }
        let mut progress = Progress::default();
        loop {
            let idle = self.idle.lock().pop();
            let result = idle
                .map_or_else(|| Connection::open(&self.server), Ok)
                .and_then(|mut connection| {
                    let result = self.transact_on(&mut connection, access, &mut progress, work);
                    if is_unavailable(&result) {
                        // The next server may be a standby that lacks the last commits.
                        self.cache.clear();
                        self.idle.lock().clear();
                    } else {
                        connection.used = Instant::now();
                        let mut idle = self.idle.lock();
                        idle.retain(|other| other.used.elapsed() < IDLE_TIMEOUT);
                        idle.push(connection);
                    }
                    result
                });
            // A commit is looked up also after the wait for its answer has run out.
            let more = progress
                .unanswered
                .map_or(Duration::ZERO, |_| RECONNECT_TIMEOUT);
            if !is_unavailable(&result) || since.elapsed() > RECONNECT_TIMEOUT + more {
                return result;
            }
            #[expect(
                clippy::disallowed_methods,
                reason = "nothing tells when the server is back"
            )]
            std::thread::sleep(RECONNECT_PAUSE);
        }
    }

    fn sync(&self) -> Result<()> {
        Ok(())
    }

    fn cache(&self) -> Option<&RowCache> {
        Some(&self.cache)
    }
}

fn is_unavailable(result: &Result<()>) -> bool {
    matches!(result, Err(Failure::Other(ErrorKind::Unavailable, _)))
}

/// Waits for the transaction of the broken connection `id`, and refuses any later one.
fn close_and_get_last_commit(connection: &mut Connection, id: i64) -> Result<i64> {
    let call = Call::plain(
        "INSERT INTO connections VALUES (?1, 0, TRUE, current_date)
         ON CONFLICT (id) DO UPDATE SET is_closed = TRUE RETURNING last_commit",
    );
    connection
        .rows(&[call.with(id)])?
        .pop()
        .ok_or_else(interrupted)?
        .get(0)
}

/// The time of the server, so that hosts with wrong clocks agree on leases.
#[derive(Debug, Default)]
struct ServerClock {
    /// Nanoseconds by which it is ahead of this host.
    ahead: AtomicI64,
}

impl ServerClock {
    fn now(&self) -> i64 {
        pack_time(SystemTime::now()) + self.ahead.load(Ordering::Relaxed)
    }

    /// Runs `call`, whose first row has the time, and corrects the clock no more than needed.
    /// Returns that time and the other rows.
    fn set_by(&self, call: impl FnOnce() -> Result<Vec<Row>>) -> Result<(i64, Vec<Row>)> {
        let sent = pack_time(SystemTime::now());
        let mut rows = call()?.into_iter();
        let time: i64 = rows.next().ok_or_else(interrupted)?.get(0)?;
        let ahead = self.ahead.load(Ordering::Relaxed).min(time - sent);
        self.ahead.store(
            ahead.max(time - pack_time(SystemTime::now())),
            Ordering::Relaxed,
        );
        Ok((time, rows.collect()))
    }
}
