//! A database on a server, which many hosts write at a time.
//!
//! A change is first planned from cached rows, and after a conflict from fresh ones. If that fails
//! too, it runs as the only writer, so that it cannot starve.

mod attempt;
mod connection;
mod errors;
mod login;
mod pool;
mod tls;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use millpond_proto::{ErrorKind, Refusal};
use tokio::sync::Semaphore;

use super::address::Server;
use super::{
    ADDITIONS, Access, Binding, CONNECTIONS, Engine, Row, RowCache, SCHEMA, Work, interrupted,
    pack_time,
};
use crate::failure::{Failure, Result};
use attempt::Attempt;
use connection::{ANSWER_TIMEOUT, Call, Connection};
use pool::{Pool, all_waiting, is_broken};

/// Attempts of a change beside other writers.
const PLANNED_ATTEMPTS: u32 = 4;

/// Attempts of any transaction that meets conflicts.
const MAX_ATTEMPTS: u32 = 8;

/// Time for which a call waits for a server that is down. It covers a restart.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(10);

const RECONNECT_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct Postgres {
    pool: Arc<Pool>,
    slots: Arc<Semaphore>,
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
    fn new(server: &Server, first: Option<Connection>) -> Self {
        Self {
            pool: Pool::new(server, first),
            slots: Arc::new(Semaphore::new(CONNECTIONS)),
            cache: RowCache::new(),
            clock: ServerClock::default(),
        }
    }

    /// Fails at once if the server is down.
    pub(super) fn open(server: &Server) -> Result<Self> {
        let database = Self::new(server, Some(Connection::open(server)?));
        // The search path would skip a schema that the role may not use, as if it were not there.
        let calls = [
            "DELETE FROM millpond.connections WHERE used_on < current_date - 1",
            "SELECT clock()",
        ];
        database.pool.lend(|connection| {
            let rows = || connection.rows(&calls.map(Call::plain));
            database.clock.set_by(rows).map(drop)
        })?;
        Ok(database)
    }

    pub(super) fn create(server: &Server, fill: Work<'_>) -> Result<()> {
        // A pooler in transaction mode shows by giving the same session to the second connection.
        drop(Connection::open(server)?);
        let mut connection = Connection::open(server)?;
        let other =
            Call::plain("SELECT 1 WHERE getdatabaseencoding() NOT IN ('UTF8', 'SQL_ASCII')");
        if !connection.rows(&[other])?.is_empty() {
            return Err(Failure::invalid(
                "the database must be created with ENCODING 'UTF8'",
            ));
        }
        let (common, own) = (translate(SCHEMA), include_str!("postgres/schema.sql"));
        let script = format!(
            "BEGIN; CREATE SCHEMA millpond; {common} {own} {}",
            additions()
        );
        // The transaction that fills the tables goes on from here.
        match connection.run_script(&script) {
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
        Attempt::new(&Self::new(server, None), &mut connection).write_locked(Access::Change, fill)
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
                _ if is_broken(&result) => return result,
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
            return Err(all_waiting());
        }
        let mut progress = Progress::default();
        loop {
            let result = self
                .pool
                .lend(|connection| self.transact_on(connection, access, &mut progress, work));
            if is_broken(&result) {
                // The next server may be a standby that lacks the last commits.
                self.cache.clear();
            }
            // After the wait for an answer has run out, there is still time to look up a commit, or
            // to try the other hosts.
            let limit = match progress.unanswered.is_some() || self.pool.server.hosts.len() > 1 {
                true => 2 * RECONNECT_TIMEOUT,
                false => RECONNECT_TIMEOUT,
            };
            if !is_unavailable(&result) || since.elapsed() > limit {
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

    fn upgrade(&self) -> Result<()> {
        let find = "SELECT 1 FROM pg_tables WHERE schemaname = 'millpond' AND tablename = 'stores'";
        let upgraded = self.pool.lend(|connection| {
            if !connection.rows(&[Call::plain(find)])?.is_empty() {
                return Ok(());
            }
            // With the locks of `begin_writing`, neither writers nor other upgrades come between.
            let lock = |number| format!("SELECT pg_advisory_xact_lock(1886350948, {number});");
            let script = format!(
                "BEGIN; {} {} DO $upgrade$ BEGIN IF NOT EXISTS ({find}) THEN
                    EXECUTE $additions$ {} $additions$;
                 END IF; END $upgrade$; COMMIT",
                lock(1),
                lock(2),
                additions()
            );
            let ended = connection.run_script(&script);
            ended.inspect_err(|_| drop(connection.roll_back()))
        });
        upgraded.map_err(|it| it.with_hint("its owner must open it once with this release"))
    }

    fn bind(&self, binding: Binding) {
        self.pool.binding.get_or_init(|| binding);
    }

    fn take_reconnection(&self) -> bool {
        let flag = &self.pool.has_reconnected;
        flag.load(Ordering::Relaxed) && flag.swap(false, Ordering::Relaxed)
    }
}

/// Gives the common `tables` the types of PostgreSQL.
fn translate(tables: &str) -> String {
    tables
        .replace(" WITHOUT ROWID", "")
        .replace(" BLOB", " BYTEA")
        .replace(" TEXT", r#" TEXT COLLATE "C""#)
}

fn additions() -> String {
    translate(ADDITIONS) + include_str!("postgres/additions.sql")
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
