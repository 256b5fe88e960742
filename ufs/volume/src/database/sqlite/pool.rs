//! The connections to one SQLite database. None of them stays open across a fork.
//!
//! SQLite keeps one record of file locks for each process. A child inherits the record but not the
//! locks, so its own connections would go without them, and could lose commits.

use std::sync::{Arc, PoisonError, RwLock, RwLockWriteGuard, Weak};

use parking_lot::Mutex;
use rusqlite::Connection;

use crate::failure::Result;

/// Held for reading during each use of a pool, and for writing during a fork.
// With parking_lot, a child would find its parent's waiting threads in a global table.
static IN_USE: RwLock<()> = RwLock::new(());

static POOLS: Mutex<Vec<Weak<Mutex<Vec<Connection>>>>> = Mutex::new(Vec::new());

/// Idle connections. Each has a page cache of 2 MB.
#[derive(Debug)]
pub(super) struct Pool(Arc<Mutex<Vec<Connection>>>);

impl Pool {
    /// Starts with `count` connections.
    pub(super) fn open(count: usize, connect: impl Fn() -> Result<Connection>) -> Result<Self> {
        let _in_use = IN_USE.read();
        let connections = (0..count).map(|_| connect()).collect::<Result<Vec<_>>>()?;
        let (idle, mut pools) = (Arc::new(Mutex::new(connections)), POOLS.lock());
        pools.retain(|pool| pool.strong_count() > 0);
        pools.push(Arc::downgrade(&idle));
        Ok(Self(idle))
    }

    /// Runs `work` with an idle connection, or with a new one if a fork has closed them.
    pub(super) fn lend(
        &self,
        connect: impl FnOnce() -> Result<Connection>,
        work: impl FnOnce(&Connection) -> Result<()>,
    ) -> Result<()> {
        let _in_use = IN_USE.read();
        let idle = self.0.lock().pop();
        let connection = idle.map_or_else(connect, Ok)?;
        let result = work(&connection);
        self.0.lock().push(connection);
        result
    }
}

/// Keeps the SQLite databases of all volumes closed. A process whose child will use volumes holds
/// this while it forks, and both drop it afterwards.
#[derive(Debug)]
pub struct ForkGuard {
    _unused: RwLockWriteGuard<'static, ()>,
}

impl ForkGuard {
    /// Waits for the running transactions, and closes all connections.
    pub fn acquire() -> Self {
        let unused = IN_USE.write().unwrap_or_else(PoisonError::into_inner);
        for pool in POOLS.lock().iter().filter_map(Weak::upgrade) {
            pool.lock().clear();
        }
        Self { _unused: unused }
    }
}
