//! Lets a simulation answer the questions that this package otherwise puts to the kernel. Only
//! Millpond's own tests may use it.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// The host on which a thread seems to run.
pub trait SimulatedHost {
    /// Returns the time since it started, with that in which it slept.
    fn uptime(&self) -> Duration;

    /// Reports whether it is short of CPU time.
    fn is_short_of_cpu(&self) -> bool;

    /// Reports whether a TCP connection from it to `addr` would be accepted.
    fn reaches_port(&self, addr: &str) -> bool;
}

thread_local! {
    static CURRENT: RefCell<Option<Rc<dyn SimulatedHost>>> = const { RefCell::new(None) };
}

/// Makes this thread run on `host`; with `None`, on the real one.
pub fn enter(host: Option<Rc<dyn SimulatedHost>>) {
    CURRENT.set(host);
}

pub(crate) fn current() -> Option<Rc<dyn SimulatedHost>> {
    CURRENT.try_with(|host| host.borrow().clone()).ok()?
}
