//! Hands the client's log lines to Python's `logging`.
//!
//! The client's threads must not take the GIL. So they queue their lines, and the next call from Python forwards them.

use std::io;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use pyo3::prelude::*;
use tracing::{Level, Metadata};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::prelude::*;

/// Most lines that wait for a call from Python. Later ones are dropped.
const MAX_LINES: usize = 1000;
/// The levels of `tracing`, with the numbers of Python's levels.
const LEVELS: [(Level, u8); 4] = [
    (Level::DEBUG, 10),
    (Level::INFO, 20),
    (Level::WARN, 30),
    (Level::ERROR, 40),
];

/// The waiting lines, with the process that logged each: a forked child must not repeat those of its parent.
// Nobody waits for this lock, which a thread of the parent may have held at a fork.
static LINES: Mutex<Vec<(u32, u8, String)>> = Mutex::new(Vec::new());
static HAS_LINES: AtomicBool = AtomicBool::new(false);

/// Queues the client's lines from Python's `level` upwards. Only the first call has an effect.
#[pyfunction]
pub(crate) fn start_logging(level: i64) {
    let least = LEVELS
        .iter()
        .find(|(_, number)| i64::from(*number) >= level);
    let filter =
        Targets::new().with_target("millpond", least.map_or(Level::ERROR, |(level, _)| *level));
    let lines = tracing_subscriber::fmt::layer()
        .with_ansi(false)
        .without_time();
    let lines = lines
        .with_level(false)
        .with_target(false)
        .with_writer(QueuedLine(0));
    let subscriber = tracing_subscriber::registry().with(filter).with(lines);
    let _ = tracing::subscriber::set_global_default(subscriber);
}

/// Passes the queued lines to the logger `millpond`.
pub(crate) fn forward(py: Python<'_>) -> PyResult<()> {
    if !HAS_LINES.swap(false, Ordering::Acquire) {
        return Ok(());
    }
    let lines = LINES
        .try_lock()
        .map(|mut lines| std::mem::take(&mut *lines));
    let lines = lines.unwrap_or_default();
    // The import fails while the interpreter shuts down.
    let Ok(logging) = py.import("logging") else {
        return Ok(());
    };
    let logger = logging.call_method1("getLogger", ("millpond",))?;
    for (_, level, line) in lines
        .into_iter()
        .filter(|line| line.0 == std::process::id())
    {
        logger.call_method1("log", (level, line))?;
    }
    Ok(())
}

/// Queues a line with this level of Python.
struct QueuedLine(u8);

impl MakeWriter<'_> for QueuedLine {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        Self(self.0)
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Self {
        let level = LEVELS.iter().find(|(level, _)| level == event.level());
        Self(level.map_or(self.0, |(_, number)| *number))
    }
}

impl io::Write for QueuedLine {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(line).trim_end().to_owned();
        if let Ok(mut lines) = LINES.try_lock()
            && lines.len() < MAX_LINES
        {
            lines.push((std::process::id(), self.0, text));
        }
        HAS_LINES.store(true, Ordering::Release);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
