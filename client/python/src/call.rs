//! One operation of the client, which Python waits for, runs in the background, or awaits.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use pyo3::IntoPyObjectExt as _;
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use tokio::task::JoinHandle;

use crate::completions::{Completion, Completions};
use crate::error::Failure;
use crate::log;
use crate::process::{Process, ProcessBound};

/// Longest time for which a waiting call does not look for Ctrl-C.
const SIGNAL_INTERVAL: Duration = Duration::from_millis(50);

/// The result of an operation. It becomes a Python object once a thread with the GIL takes it.
type Outcome = Box<dyn FnOnce(Python<'_>) -> PyResult<Py<PyAny>> + Send>;

/// The effect on an operation when its caller gives up, by Ctrl-C or by cancelling a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GiveUp {
    /// It stops at once.
    Stop,
    /// It runs to its end in the background. Stopped halfway, it would leave an upload or a rename unfinished.
    Finish,
}

/// An operation that has not begun, or runs in the background.
#[pyclass(module = "millpond._native")]
pub(crate) struct Call {
    process: &'static Process,
    give_up: GiveUp,
    // The lock is never taken: it makes the class `Sync`, which Python's classes have to be.
    state: std::sync::Mutex<ProcessBound<State>>,
}

enum State {
    NotBegun(BoxFuture<'static, Outcome>),
    Running(Task),
}

/// An operation on the runtime's threads.
struct Task {
    handle: JoinHandle<Outcome>,
    give_up: GiveUp,
}

impl Drop for Task {
    fn drop(&mut self) {
        if self.give_up == GiveUp::Stop {
            self.handle.abort();
        }
    }
}

impl Call {
    /// Returns the call of `operation`, which has not begun.
    pub(crate) fn new<T>(
        process: &'static Process,
        give_up: GiveUp,
        operation: impl Future<Output = Result<T, Failure>> + Send + 'static,
    ) -> Self
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
    {
        let operation =
            operation.map(|result| -> Outcome { Box::new(|py| result?.into_py_any(py)) });
        Self {
            process,
            give_up,
            state: ProcessBound::new(process, State::NotBegun(operation.boxed())).into(),
        }
    }

    fn state(&mut self) -> &mut ProcessBound<State> {
        let state = self.state.get_mut();
        state.unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    fn take_state(&mut self) -> PyResult<State> {
        let why = "this call has ended, or was made by the parent of this process";
        let state = self.state().take();
        state.ok_or_else(|| PyRuntimeError::new_err(why))
    }

    /// Moves the operation to the runtime's threads, unless it is there. `completion` is dropped when it ends.
    fn spawn(&mut self, completion: Option<Completion>) -> PyResult<()> {
        let task = match self.take_state()? {
            State::Running(task) => task,
            State::NotBegun(operation) => Task {
                give_up: self.give_up,
                handle: self.process.runtime.spawn(async move {
                    let _completion = completion;
                    operation.await
                }),
            },
        };
        *self.state() = ProcessBound::new(self.process, State::Running(task));
        Ok(())
    }
}

#[pymethods]
impl Call {
    /// Begins the operation in the background. If `completions` is given, it gets `token` at the end.
    #[pyo3(signature = (completions=None, token=0))]
    fn start<'py>(
        mut this: PyRefMut<'py, Self>,
        completions: Option<&Completions>,
        token: u64,
    ) -> PyResult<PyRefMut<'py, Self>> {
        this.spawn(completions.map(|completions| completions.expect(token)))?;
        Ok(this)
    }

    /// Waits for the result without the GIL. A read that was not started runs on this thread, which saves two hops.
    fn wait(&mut self, py: Python<'_>) -> PyResult<Py<PyAny>> {
        if self.give_up == GiveUp::Finish {
            self.spawn(None)?;
        }
        let process = self.process;
        let operation = match self.take_state()? {
            State::NotBegun(operation) => operation,
            State::Running(task) => join(task).boxed(),
        };
        // A signal handler may fork.
        let mut operation = ProcessBound::new(process, operation);
        loop {
            let Some(mut pending) = operation.take() else {
                return Err(PyRuntimeError::new_err(
                    "the process forked during this call",
                ));
            };
            let outcome = py.detach(|| process.run_for(SIGNAL_INTERVAL, &mut pending));
            operation = ProcessBound::new(process, pending);
            log::forward(py)?;
            match outcome {
                Some(outcome) => return outcome(py),
                None => py.check_signals()?,
            }
        }
    }

    /// Gives up the operation.
    fn cancel(&mut self) {
        let process = self.process;
        drop(
            self.state()
                .take()
                .map(|state| ProcessBound::new(process, state)),
        );
    }
}

/// Waits for the outcome of `task`. A panic becomes an exception.
async fn join(mut task: Task) -> Outcome {
    let joined = (&mut task.handle).await;
    joined
        .unwrap_or_else(|error| Box::new(move |_| Err(PyRuntimeError::new_err(error.to_string()))))
}
