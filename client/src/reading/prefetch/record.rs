//! Records which files are opened, in order, as a hint list for the next run.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::error::ClientError;

/// Most records that are kept. The oldest is dropped for a new one.
const MAX_TRACES: usize = 4;

/// Most bytes of one record.
const MAX_TRACE: usize = 4 << 20;

/// A record of opened files.
#[derive(Debug, Clone)]
pub struct Trace {
    /// The name given when it was started.
    pub name: Arc<str>,
    /// The paths of the opened files, in order, each followed by a newline. A file that is opened twice in a row is
    /// there once.
    pub list: Arc<str>,
    /// True if more files were opened than there was room for.
    pub is_cut: bool,
}

/// Records opened files while a record is under way.
#[derive(Debug, Default)]
pub(crate) struct TraceRecorder {
    recording: AtomicBool,
    state: Mutex<RecorderState>,
}

/// The record under way, and finished ones.
#[derive(Debug, Default)]
struct RecorderState {
    current: Option<OpenTrace>,
    done: VecDeque<Trace>,
}

/// A record under way.
#[derive(Debug)]
struct OpenTrace {
    name: Arc<str>,
    list: String,
    is_cut: bool,
}

impl TraceRecorder {
    /// Starts a record. Finishes the one under way, and drops an earlier one of the same name.
    ///
    /// # Errors
    /// [`ClientError::BadPath`] unless the name has 1 to 100 letters, digits, `.`, `_` or `-`, and no leading dot.
    pub(crate) fn start(&self, name: &str) -> Result<(), ClientError> {
        let plain = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
        if name.is_empty() || name.len() > 100 || name.starts_with('.') || !name.chars().all(plain)
        {
            return Err(ClientError::BadPath {
                path: name.to_owned(),
                why: "a trace is named by letters, digits, . _ and -, at most 100",
            });
        }
        let mut state = self.state.lock();
        state.finish();
        state.done.retain(|trace| *trace.name != *name);
        state.current = Some(OpenTrace {
            name: Arc::from(name),
            list: String::new(),
            is_cut: false,
        });
        self.recording.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Ends the record under way, if there is one.
    pub(crate) fn stop(&self) {
        self.recording.store(false, Ordering::Relaxed);
        self.state.lock().finish();
    }

    /// Adds `path`, which was opened, to the record under way.
    pub(crate) fn opened(&self, path: &str) {
        // A hint list has one path to a line, so it cannot name a path with a line break.
        if !self.recording.load(Ordering::Relaxed) || path.contains('\n') {
            return;
        }
        let mut state = self.state.lock();
        let Some(current) = &mut state.current else {
            return;
        };
        let ends_with_it = current
            .list
            .strip_suffix('\n')
            .and_then(|list| list.strip_suffix(path))
            .is_some_and(|before| before.is_empty() || before.ends_with('\n'));
        if ends_with_it {
            return;
        }
        if current.list.len() + path.len() >= MAX_TRACE {
            current.is_cut = true;
            return;
        }
        current.list.push_str(path);
        current.list.push('\n');
    }

    /// Returns the finished records, the oldest first.
    pub(crate) fn traces(&self) -> Vec<Trace> {
        self.state.lock().done.iter().cloned().collect()
    }

    /// Returns the name of the record under way.
    pub(crate) fn current(&self) -> Option<Arc<str>> {
        let state = self.state.lock();
        state.current.as_ref().map(|c| Arc::clone(&c.name))
    }
}

impl RecorderState {
    /// Moves the record under way to the finished ones.
    fn finish(&mut self) {
        if let Some(OpenTrace { name, list, is_cut }) = self.current.take() {
            let list = Arc::from(list);
            self.done.push_back(Trace { name, list, is_cut });
        }
        while self.done.len() > MAX_TRACES {
            self.done.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trace_has_the_files_opened_between_start_and_stop() {
        let recorder = TraceRecorder::default();
        recorder.opened("/before");
        recorder.start("epoch-1").unwrap();
        for path in ["/a", "/b", "/b", "/x/b", "/a", "/new\nline"] {
            recorder.opened(path);
        }
        assert_eq!(recorder.current().as_deref(), Some("epoch-1"));
        recorder.stop();
        recorder.opened("/after");
        let traces = recorder.traces();
        assert_eq!(&*traces[0].list, "/a\n/b\n/x/b\n/a\n");
        assert!(!traces[0].is_cut);
        assert_eq!(recorder.current(), None);
    }

    #[test]
    fn the_number_length_and_names_of_traces_are_limited() {
        let recorder = TraceRecorder::default();
        for n in 0..20 {
            recorder.start(&format!("t{n}")).unwrap();
        }
        recorder.stop();
        assert_eq!(recorder.traces().len(), MAX_TRACES);
        recorder.start("long").unwrap();
        for n in 0..100_000 {
            recorder.opened(&format!("/{n:060}"));
        }
        recorder.stop();
        let traces = recorder.traces();
        let long = traces.last().unwrap();
        assert!(long.is_cut && long.list.len() <= MAX_TRACE);
        for bad in ["", "a/b", "..", "a b", &"x".repeat(101)] {
            assert!(recorder.start(bad).is_err(), "{bad:?}");
        }
    }
}
