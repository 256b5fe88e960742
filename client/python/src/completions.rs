//! Tells an event loop of asyncio which calls have ended, through a socket that the loop watches.

use std::io::{Read as _, Write as _};
use std::os::fd::{AsRawFd as _, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use parking_lot::Mutex;
use pyo3::prelude::*;

/// The tokens of the calls that have ended. The descriptor is readable while there are any.
#[pyclass(frozen, module = "millpond._native")]
pub(crate) struct Completions(Arc<Queue>);

struct Queue {
    tokens: Mutex<Vec<u64>>,
    sender: UnixStream,
    receiver: UnixStream,
}

/// Reports its token when it is dropped, so that a call that panics is reported too.
pub(crate) struct Completion {
    queue: Arc<Queue>,
    token: u64,
}

impl Completions {
    /// Returns the value that a call holds while it runs.
    pub(crate) fn expect(&self, token: u64) -> Completion {
        let queue = Arc::clone(&self.0);
        Completion { queue, token }
    }
}

#[pymethods]
impl Completions {
    #[new]
    fn new() -> PyResult<Self> {
        let (sender, receiver) = UnixStream::pair()?;
        Ok(Self(Arc::new(Queue {
            tokens: Mutex::default(),
            sender,
            receiver,
        })))
    }

    /// Returns the descriptor to watch.
    fn fileno(&self) -> RawFd {
        self.0.receiver.as_raw_fd()
    }

    /// Returns and forgets the tokens so far.
    fn take(&self) -> PyResult<Vec<u64>> {
        // The socket holds one byte exactly while there are tokens, so neither end ever waits.
        let mut tokens = self.0.tokens.lock();
        if !tokens.is_empty() {
            (&self.0.receiver).read_exact(&mut [0])?;
        }
        Ok(std::mem::take(&mut tokens))
    }
}

impl Drop for Completion {
    fn drop(&mut self) {
        let mut tokens = self.queue.tokens.lock();
        if tokens.is_empty() {
            // This cannot fail: the queue holds both ends, and the socket is empty.
            let _ = (&self.queue.sender).write_all(&[0]);
        }
        tokens.push(self.token);
    }
}
