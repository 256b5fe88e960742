//! The statements of a transaction.

use std::cell::{Cell, RefCell};
use std::time::Instant;

use super::plan::{Plan, RowCache};
use super::value::{FromRow, FromValue, Params, Row, Value};
use crate::failure::Result;
use crate::inodes::ROOT;

/// Takes the rows of a query as they arrive.
pub(super) type RowSink<'a> = &'a mut dyn FnMut(Row) -> Result<()>;

/// A connection on which a transaction runs.
pub(super) trait Statements {
    /// Runs a statement, now or with the commit.
    fn run(&mut self, sql: &'static str, params: Vec<Value>) -> Result<()>;

    /// Runs a query once with each of `params`.
    fn query(
        &mut self,
        sql: &'static str,
        params: Vec<Vec<Value>>,
        sink: RowSink<'_>,
    ) -> Result<()>;
}

/// A transaction in progress. With a server, each query is a round trip, and other statements
/// are not.
pub(crate) struct Transaction<'a> {
    connection: RefCell<&'a mut dyn Statements>,
    /// The time of the database at its beginning.
    pub(crate) now: i64,
    pub(crate) begun: Instant,
    /// The directory at which paths begin.
    pub(crate) root: u64,
    /// True once it has written the row of an inode.
    pub(crate) has_saved: Cell<bool>,
    /// The place for the rows that it reads, if they come from a server and are committed.
    pub(crate) cache: Option<&'a RowCache>,
    /// True if it may take rows from the cache. After a failure it is then repeated without.
    pub(super) may_guess: bool,
    /// Present if its queries take no locks, so that the commit has to check their answers.
    pub(super) plan: Option<RefCell<Plan>>,
}

impl<'a> Transaction<'a> {
    pub(super) fn new(connection: &'a mut dyn Statements, now: i64) -> Self {
        Self {
            connection: RefCell::new(connection),
            now,
            begun: Instant::now(),
            root: ROOT,
            has_saved: Cell::new(false),
            cache: None,
            may_guess: false,
            plan: None,
        }
    }

    /// Returns the cache, if its rows may stand in for queries.
    pub(crate) fn guesses(&self) -> Option<&'a RowCache> {
        self.cache.filter(|_| self.may_guess)
    }

    /// Adds to the plan, if the transaction needs one.
    pub(crate) fn plan(&self, add: impl FnOnce(&mut Plan)) {
        if let Some(plan) = &self.plan {
            add(&mut plan.borrow_mut());
        }
    }

    /// Runs a statement without a result. Its error may come with the commit.
    pub(crate) fn run(&self, sql: &'static str, params: impl Params) -> Result<()> {
        self.connection.borrow_mut().run(sql, params.values())
    }

    /// Passes the rows of a query to `sink`, and keeps none.
    pub(crate) fn scan(
        &self,
        sql: &'static str,
        mut sink: impl FnMut(Row) -> Result<()>,
    ) -> Result<()> {
        self.connection
            .borrow_mut()
            .query(sql, vec![Vec::new()], &mut sink)
    }

    /// Returns the rows of a query for each of `params` in turn, from one round trip.
    pub(crate) fn rows_of_each<T: FromRow>(
        &self,
        sql: &'static str,
        params: impl IntoIterator<Item = impl Params>,
    ) -> Result<Vec<T>> {
        let (params, mut rows) = (params.into_iter().map(Params::values).collect(), Vec::new());
        let mut keep = |row| T::from_row(&row).map(|row| rows.push(row));
        self.connection.borrow_mut().query(sql, params, &mut keep)?;
        Ok(rows)
    }

    pub(crate) fn rows<T: FromRow>(
        &self,
        sql: &'static str,
        params: impl Params,
    ) -> Result<Vec<T>> {
        self.rows_of_each(sql, [params])
    }

    /// Returns the value of a query with one row; `None` if it has none, or the value is `NULL`.
    pub(crate) fn value<T: FromValue>(
        &self,
        sql: &'static str,
        params: impl Params,
    ) -> Result<Option<T>> {
        Ok(self
            .rows::<(Option<T>,)>(sql, params)?
            .pop()
            .and_then(|row| row.0))
    }

    /// Reports whether a query of the form `SELECT 1` has a row.
    pub(crate) fn exists(&self, sql: &'static str, params: impl Params) -> Result<bool> {
        Ok(self.value::<i64>(sql, params)?.is_some())
    }
}
