//! One attempt at a transaction on PostgreSQL.

use std::cell::RefCell;
use std::mem::take;
use std::time::Instant;

use super::Postgres;
use super::connection::{Call, Connection};
use crate::database::plan::Plan;
use crate::database::transaction::{RowSink, Statements};
use crate::database::{Access, FromRow as _, Transaction, Value, Work};
use crate::failure::Result;
use crate::inodes::Inode;

/// Most statements that an open transaction queues before it sends them.
const MAX_QUEUED: usize = 1024;

/// Lets a transaction scan and join whole tables, and take its time.
const FOR_WHOLE_TABLES: &str = "SET LOCAL enable_seqscan = on; SET LOCAL enable_hashjoin = on;
    SET LOCAL enable_mergejoin = on; SET LOCAL statement_timeout = 0;
    SET LOCAL idle_in_transaction_session_timeout = '1min'";

/// The binding is checked under the locks, so that no change follows the end of a store's row.
const BEGIN_WRITING: &str =
    "SELECT begin_writing(?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9), check_binding(?10, ?11)";

pub(super) struct Attempt<'a> {
    database: &'a Postgres,
    connection: &'a mut Connection,
    /// Statements that are not sent yet.
    queued: Vec<Call>,
    /// True if a transaction has begun, which then includes the queries.
    pub(super) is_open: bool,
    /// True if the commit was sent, so that it may count also after a failure.
    pub(super) is_sent: bool,
}

impl<'a> Attempt<'a> {
    pub(super) fn new(database: &'a Postgres, connection: &'a mut Connection) -> Self {
        Self {
            database,
            connection,
            queued: Vec::new(),
            is_open: false,
            is_sent: false,
        }
    }

    pub(super) fn read(&mut self, access: Access, work: Work<'_>) -> Result<()> {
        const BEGIN: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY";
        self.is_open = access != Access::LookUp;
        match access {
            Access::Survey => self
                .connection
                .run_script(&format!("{BEGIN}; {FOR_WHOLE_TABLES}"))?,
            _ => self.queued.extend(self.is_open.then(|| Call::plain(BEGIN))),
        }
        let database = self.database;
        let mut tx = Transaction::new(self, database.clock.now());
        tx.cache = Some(&database.cache);
        work(&mut tx)
    }

    /// Runs `work` without locks, and then sends its plan, its writes and the commit together.
    pub(super) fn write_planned(&mut self, may_guess: bool, work: Work<'_>) -> Result<()> {
        let Postgres { cache, clock, .. } = self.database;
        let mut tx = Transaction::new(self, clock.now());
        (tx.cache, tx.may_guess, tx.plan) = (Some(cache), may_guess, Some(RefCell::default()));
        work(&mut tx)?;
        let plan = tx.plan.unwrap_or_default().into_inner();

        let written: Vec<_> = plan
            .locked
            .keys()
            .chain(&plan.new_inodes)
            .map(|it| it.cast_signed())
            .collect();
        let mut calls = self.begin(false, &plan);
        calls.append(&mut self.queued);
        calls.push(Call::plain("SELECT * FROM inodes WHERE number = ANY (?1)").with(written));
        calls.push(Call::plain("COMMIT"));
        self.is_sent = true;
        let asked = Instant::now();
        let (_, inodes) = clock.set_by(|| self.connection.rows(&calls))?;
        self.is_open = false;
        if !(plan.locked.is_empty() && plan.new_inodes.is_empty()) {
            self.database.pool.note_change(self.connection);
        }
        for row in &inodes {
            cache.put_inode(&Inode::from_row(row)?, asked);
        }
        plan.written_names
            .into_iter()
            .for_each(|name| cache.put_name(name));
        Ok(())
    }

    /// Takes the locks first, so that the queries of `work` see its writes and need no check.
    pub(super) fn write_locked(&mut self, access: Access, work: Work<'_>) -> Result<()> {
        let plan = Plan {
            is_exclusive: access != Access::Housekeeping,
            ..Plan::default()
        };
        let calls = self.begin(access != Access::Change, &plan);
        let (now, _) = self
            .database
            .clock
            .set_by(|| self.connection.rows(&calls))?;
        if access == Access::Repair {
            self.connection.run_script(FOR_WHOLE_TABLES)?;
        }
        work(&mut Transaction::new(self, now))?;
        self.queued.push(Call::plain("COMMIT"));
        self.is_sent = true;
        self.connection.rows(&self.queued)?;
        self.is_open = false;
        if access == Access::Change {
            // It has not renewed the cached rows that it has changed.
            self.database.cache.clear();
        }
        Ok(())
    }

    /// Returns the first statements of a writing transaction. Their only row has the time.
    fn begin(&mut self, is_housekeeping: bool, plan: &Plan) -> Vec<Call> {
        fn array(numbers: impl Iterator<Item = Option<u64>>) -> Vec<Option<i64>> {
            numbers.map(|number| number.map(u64::cast_signed)).collect()
        }
        self.is_open = true;
        self.connection.writes += 1;
        let names = || plan.assumed_names.iter();
        let check = Call::plain(BEGIN_WRITING)
            .with(self.connection.id)
            .with(self.connection.writes)
            .with(is_housekeeping)
            .with(plan.is_exclusive)
            .with(array(plan.locked.keys().copied().map(Some)))
            .with(array(plan.locked.values().copied()))
            .with(array(names().map(|(parent, ..)| Some(*parent))))
            .with(names().map(|(_, name, _)| name.clone()).collect::<Vec<_>>())
            .with(array(names().map(|(.., inode)| *inode)));
        vec![Call::plain("BEGIN"), self.database.pool.with_binding(check)]
    }
}

impl Statements for Attempt<'_> {
    fn run(&mut self, sql: &'static str, params: Vec<Value>) -> Result<()> {
        self.queued.push(Call::new(sql, params));
        if self.is_open && self.queued.len() >= MAX_QUEUED {
            self.connection.rows(&take(&mut self.queued))?;
        }
        Ok(())
    }

    fn query(
        &mut self,
        sql: &'static str,
        params: Vec<Vec<Value>>,
        sink: RowSink<'_>,
    ) -> Result<()> {
        if params.is_empty() {
            return Ok(());
        }
        let mut calls = if self.is_open {
            take(&mut self.queued)
        } else {
            Vec::new()
        };
        calls.extend(params.into_iter().map(|params| Call::new(sql, params)));
        self.connection.exchange(&calls, sink)
    }
}
