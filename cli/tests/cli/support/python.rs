//! A Python process that a test tells what to do, line by line.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use super::process::Process;

/// Time limit for the answer to a line.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

/// Answers each line with the value that it has given to `answer`, with `ok`, or with its error.
const INTERPRETER: &str = "
import errno, mmap, os, sqlite3, subprocess, sys
from fcntl import *
for line in sys.stdin:
    answer = 'ok'
    try: exec(line)
    except OSError as error: answer = errno.errorcode[error.errno]
    except Exception as error: answer = repr(error)
    print(answer, flush=True)
";

/// The process, which is killed when this is dropped.
pub(crate) struct Python {
    pub(crate) process: Process,
    answers: Receiver<String>,
}

impl Python {
    /// Starts a process whose working directory is `dir`.
    pub(crate) fn start(dir: &Path) -> Self {
        let mut command = Command::new("python3");
        command.args(["-IS", "-c", INTERPRETER]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let (sender, answers) = channel();
        std::thread::spawn(move || {
            let mut lines = output.lines().map_while(Result::ok);
            lines.try_for_each(|line| sender.send(line))
        });
        let process = Process(child);
        let mut python = Self { process, answers };
        python.run(&format!("os.chdir({dir:?})"));
        python
    }

    /// Runs `line`, which must succeed.
    #[track_caller]
    pub(crate) fn run(&mut self, line: &str) {
        assert_eq!(self.ask(line), "ok", "{line}");
    }

    /// Runs `line`, and returns its answer.
    pub(crate) fn ask(&mut self, line: &str) -> String {
        self.tell(line);
        self.answer()
    }

    /// Starts `line`.
    pub(crate) fn tell(&mut self, line: &str) {
        writeln!(self.process.0.stdin.as_ref().unwrap(), "{line}").unwrap();
    }

    /// Waits for the answer to the last line.
    pub(crate) fn answer(&mut self) -> String {
        self.answers.recv_timeout(ANSWER_TIMEOUT).unwrap()
    }
}
