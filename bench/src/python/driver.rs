//! The Python process that does the measured work, and times it.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::measure::{Sample, interrupt};

/// A running `driver.py`.
pub(super) struct Driver {
    process: Mutex<(Child, BufReader<ChildStdout>)>,
    log: PathBuf,
}

/// The result of one run.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Answer {
    pub(super) seconds: f64,
    pub(super) bytes: u64,
    pub(super) ops: u64,
    /// The sum of the checksums of all samples, reads or tensors.
    pub(super) digest: u64,
}

impl From<Answer> for Sample {
    fn from(answer: Answer) -> Self {
        Self {
            elapsed: Duration::from_secs_f64(answer.seconds),
            bytes: answer.bytes,
            ops: answer.ops,
            // Not measured: the workers are processes of the driver.
            cpu_seconds: f64::NAN,
            ..Self::default()
        }
    }
}

impl Driver {
    /// Starts the driver in `dir`, and waits until it has imported its libraries.
    pub(super) fn start(python: &Path, dir: &Path) -> Result<Self> {
        let (script, log) = (dir.join("driver.py"), dir.join("driver.log"));
        fs::write(&script, include_str!("driver.py"))?;
        let mut child = Command::new(python)
            .arg(script)
            .env("AWS_EC2_METADATA_DISABLED", "true")
            .env("TMPDIR", dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(File::create(&log)?)
            .spawn()
            .with_context(|| format!("cannot start {}", python.display()))?;
        let answers = BufReader::new(child.stdout.take().context("the driver has no output")?);
        let process = Mutex::new((child, answers));
        let driver = Self { process, log };
        driver.next_answer()?;
        Ok(driver)
    }

    /// Calls the driver's method `name` with these named arguments.
    pub(super) fn call(&self, name: &str, arguments: &Value) -> Result<Answer> {
        interrupt::check()?;
        if let Some(requests) = &mut self.process.lock().0.stdin {
            // If the driver has ended, its log says more than this error.
            let _ = writeln!(requests, "{}", json!([name, arguments]));
        }
        self.next_answer()
    }

    fn next_answer(&self) -> Result<Answer> {
        let mut line = String::new();
        if self.process.lock().1.read_line(&mut line)? == 0 {
            let log = fs::read_to_string(&self.log).unwrap_or_default();
            bail!(
                "Python has ended: {}",
                log.lines().last().unwrap_or_default()
            );
        }
        Ok(serde_json::from_str(&line)?)
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        // `wait` closes the driver's input, which ends it and its workers.
        let _ = self.process.get_mut().0.wait();
    }
}
