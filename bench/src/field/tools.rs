//! The external programs and their output.

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde::Deserialize;

use crate::measure::{CpuMeter, Sample};

/// Programs that must be installed.
const PROGRAMS: [&str; 4] = ["curl", "dd", "fio", "ls"];

/// Returns the names of the programs that the scenario needs and that are not installed.
pub(super) fn missing_programs() -> Vec<&'static str> {
    let runs = |program: &&str| {
        let status = Command::new(program)
            .arg("--version")
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status();
        status.is_ok()
    };
    PROGRAMS.into_iter().filter(|p| !runs(p)).collect()
}

/// Runs all commands at the same time, to their end. Returns a sample of the whole run, which includes the CPU time of
/// the processes `others`, and the output of each command.
///
/// # Errors
/// If a command cannot be started or fails. The error contains its error output.
pub(super) fn run_concurrently(
    commands: Vec<Command>,
    others: &[u32],
) -> Result<(Sample, Vec<Output>)> {
    let cpu = CpuMeter::start(others);
    let begun = Instant::now();
    let mut running = Vec::new();
    for mut command in commands {
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let program = command.get_program().to_string_lossy().into_owned();
        let child = command
            .spawn()
            .with_context(|| format!("cannot run {program}"))?;
        running.push((program, child));
    }
    let mut outputs = Vec::new();
    for (program, child) in running {
        let output = child.wait_with_output()?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.success(),
            "{program}: {}: {}",
            output.status,
            stderr.trim()
        );
        outputs.push(output);
    }
    let sample = Sample {
        elapsed: begun.elapsed(),
        cpu_seconds: cpu.seconds(),
        ops: outputs.len() as u64,
        ..Sample::default()
    };
    Ok((sample, outputs))
}

/// Runs `dd if=FILE of=/dev/null bs=1M` for all files at the same time.
///
/// # Errors
/// The errors of [`run_concurrently`].
pub(crate) fn dd(files: &[PathBuf], others: &[u32]) -> Result<Sample> {
    let command = |path: &PathBuf| {
        let mut dd = Command::new("dd");
        dd.arg(operand("if=", path));
        dd.args(["of=/dev/null", "bs=1M"]);
        dd
    };
    let (mut sample, _) = run_concurrently(files.iter().map(command).collect(), others)?;
    for path in files {
        sample.bytes += path.metadata()?.len();
    }
    Ok(sample)
}

/// Runs `dd if=FROM of=TO bs=1M conv=fsync`.
///
/// # Errors
/// The errors of [`run_concurrently`].
pub(super) fn dd_to(from: &Path, to: &Path) -> Result<()> {
    let mut dd = Command::new("dd");
    dd.args([operand("if=", from), operand("of=", to)]);
    dd.args(["bs=1M", "conv=fsync"]);
    run_concurrently(vec![dd], &[]).map(|_| ())
}

/// Returns the operand of `dd` with `name`, such as `if=`, and the value `path`.
fn operand(name: &str, path: &Path) -> std::ffi::OsString {
    let mut operand = std::ffi::OsString::from(name);
    operand.push(path);
    operand
}

/// Runs `ls -lR DIR` and counts its output lines as operations.
///
/// # Errors
/// The errors of [`run_concurrently`].
pub(super) fn list(dir: &Path, others: &[u32]) -> Result<Sample> {
    let mut ls = Command::new("ls");
    ls.arg("-lR").arg(dir);
    let (mut sample, outputs) = run_concurrently(vec![ls], others)?;
    let lines = outputs
        .iter()
        .map(|out| out.stdout.iter().filter(|byte| **byte == b'\n').count() as u64);
    sample.ops = lines.sum();
    Ok(sample)
}

/// Random reads of one file by `fio`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Fio {
    /// Block size, as the flag `--bs` takes it.
    pub(super) block: &'static str,
    pub(super) jobs: u32,
    pub(super) direct: bool,
    pub(super) time: Duration,
}

impl Fio {
    /// Reads `file` for the time of the run. The sample is that of the report of `fio`, with the CPU time of `fio` and
    /// the processes `others`.
    ///
    /// # Errors
    /// The errors of [`run_concurrently`], or if the report of `fio` is malformed.
    pub(super) fn run(&self, file: &Path, others: &[u32]) -> Result<Sample> {
        let mut name = std::ffi::OsString::from("--filename=");
        name.push(file);
        let mut fio = Command::new("fio");
        fio.arg("--name=r")
            .arg(name)
            .args(["--rw=randread", "--ioengine=psync", "--thread"])
            .args(["--time_based", "--group_reporting", "--readonly"])
            .args(["--norandommap", "--randrepeat=0", "--invalidate=1"])
            .arg("--output-format=json")
            .arg(format!("--bs={}", self.block))
            .arg(format!("--numjobs={}", self.jobs))
            .arg(format!("--direct={}", u8::from(self.direct)))
            .arg(format!("--runtime={}ms", self.time.as_millis()));
        let (whole, outputs) = run_concurrently(vec![fio], others)?;
        let output = outputs.first().context("one program, one output")?;
        let mut sample = parse_fio_report(&output.stdout)?;
        sample.cpu_seconds = whole.cpu_seconds;
        Ok(sample)
    }
}

#[derive(Debug, Deserialize)]
struct FioReport {
    jobs: Vec<FioJob>,
}

#[derive(Debug, Deserialize)]
struct FioJob {
    error: i64,
    read: FioReads,
}

#[derive(Debug, Deserialize)]
struct FioReads {
    io_bytes: u64,
    total_ios: u64,
    /// Duration in milliseconds.
    runtime: u64,
    clat_ns: FioLatency,
}

#[derive(Debug, Deserialize)]
struct FioLatency {
    /// Latencies in nanoseconds by percentile, whose name is a text: `"99.500000"`.
    #[serde(default)]
    percentile: std::collections::BTreeMap<String, u64>,
}

/// Converts the report of `fio` to a sample.
fn parse_fio_report(json: &[u8]) -> Result<Sample> {
    // Warnings may precede the report.
    let start = json.iter().position(|byte| *byte == b'{');
    let json = &json[start.context("fio printed no report")?..];
    let report: FioReport =
        serde_json::from_slice(json).context("cannot understand fio's report")?;
    let mut sample = Sample::default();
    for job in report.jobs {
        ensure!(job.error == 0, "fio: error {}", job.error);
        sample.bytes += job.read.io_bytes;
        sample.ops += job.read.total_ios;
        let time = Duration::from_millis(job.read.runtime);
        sample.elapsed = sample.elapsed.max(time);
        let mut points = Vec::new();
        for (percent, nanos) in job.read.clat_ns.percentile {
            points.push((percent.parse::<f64>()?, nanos));
        }
        points.sort_by(|a, b| a.0.total_cmp(&b.0));
        let mut below = 0.0;
        for (percent, nanos) in points {
            // The report has percentiles instead of single latencies. Each is recorded as often, in thousandths, as
            // there are operations between it and the one below.
            let count = ((percent - below) * 10.0).round() as u64;
            for _ in 0..count {
                sample.latency.record(Duration::from_nanos(nanos));
            }
            below = percent;
        }
    }
    Ok(sample)
}

/// Downloads of objects by `curl`.
#[derive(Debug)]
pub(super) struct Curl {
    commands: Vec<Command>,
}

impl Curl {
    /// Describes the download of each object by a process of its own, all at the same time.
    pub(super) fn whole(urls: &[String]) -> Self {
        let command = |url: &String| {
            let mut curl = Self::command();
            curl.arg(url);
            curl
        };
        Self {
            commands: urls.iter().map(command).collect(),
        }
    }

    /// Describes the download of one object of `size` bytes in `count` ranges, each by a process of its own, all at the
    /// same time.
    pub(super) fn ranges(url: &str, size: u64, count: u64) -> Self {
        let command = |number: u64| {
            let (from, to) = (size * number / count, size * (number + 1) / count);
            let mut curl = Self::command();
            curl.arg(url).arg("-r").arg(format!("{from}-{}", to - 1));
            curl
        };
        Self {
            commands: (0..count).map(command).collect(),
        }
    }

    /// Describes the download of many objects by one process, `at_a_time` in parallel, over persistent connections.
    /// Writes the URLs to the file `list`, from which the process reads them.
    ///
    /// # Errors
    /// If that file cannot be written.
    pub(super) fn many(urls: &[String], at_a_time: usize, list: &Path) -> Result<Self> {
        let lines = urls.iter();
        let lines = lines.map(|url| format!("url = \"{url}\"\noutput = \"/dev/null\"\n"));
        std::fs::write(list, lines.collect::<String>())?;
        let mut curl = Command::new("curl");
        curl.args(["-s", "-f", "-S", "-K"]).arg(list);
        if at_a_time > 1 {
            curl.args(["--parallel", "--parallel-immediate", "--parallel-max"]);
            curl.arg(at_a_time.to_string());
        }
        Ok(Self {
            commands: vec![curl],
        })
    }

    /// Runs all downloads to their end. The sample contains no bytes, because `curl` does not report them.
    ///
    /// # Errors
    /// The errors of [`run_concurrently`].
    pub(super) fn run(self) -> Result<Sample> {
        let (sample, _) = run_concurrently(self.commands, &[])?;
        Ok(sample)
    }

    /// Returns the command that downloads one object and drops its bytes. The URL is still missing.
    fn command() -> Command {
        let mut curl = Command::new("curl");
        // Without -f, curl would count the page of an HTTP error as a success.
        curl.args(["-s", "-f", "-S", "-o", "/dev/null"]);
        curl
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_of_fio_becomes_a_sample() {
        let json = br#"fio: a warning
        {"jobs": [{"error": 0, "read": {"io_bytes": 8192, "total_ios": 2, "runtime": 500,
          "clat_ns": {"percentile": {"50.000000": 15000, "1.000000": 9000, "99.000000": 80000}}}}]}"#;
        let sample = parse_fio_report(json).unwrap();
        assert_eq!((sample.bytes, sample.ops), (8192, 2));
        assert_eq!(sample.elapsed, Duration::from_millis(500));
        let p50 = sample.quantile_us(0.49);
        assert!((14.0..16.0).contains(&p50), "{p50}");
        assert!(parse_fio_report(b"nothing").is_err());
        assert!(parse_fio_report(br#"{"jobs": [{"error": 5}]}"#).is_err());
    }

    #[test]
    fn a_failed_program_is_an_error_with_its_error_output() {
        let dir = tempfile::tempdir().unwrap();
        let error = dd(&[dir.path().join("nothing")], &[]).unwrap_err();
        assert!(format!("{error:#}").contains("nothing"), "{error:#}");
    }
}
