//! The `millpond access-log` command: prints the requests that a mount on this host answers.

use std::io;
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Context as _;
use millpond_fuse::control::{ACCESS_DIRECTORY, AccessBatch, AccessRecord, DIRECTORY};
use millpond_process::shutdown;
use serde::Serialize;
use tokio::time::{Instant, sleep, timeout};

use crate::local_mount::LocalMount;
use crate::output;

/// Print each request that a mount on this host answers, until Ctrl-C
///
/// Each line shows the time, the process, the operation, the path below the mount point,
/// OFFSET+SIZE of a read or write, the result and the duration. Reads that the kernel answers from
/// its page cache do not reach the mount, and do not appear.
///
/// The mount records requests only while this command runs. Only root and the user who mounted may
/// run it.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond access-log /mnt/data
  millpond access-log /mnt/data --duration 30s --json")]
pub(crate) struct AccessLogArgs {
    /// Mount point, or any path on a mount of this host
    dir: PathBuf,
    /// Print one JSON object for each request
    #[arg(long)]
    json: bool,
    /// Stop after this time [default: at Ctrl-C]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    duration: Option<Duration>,
}

/// Pause between two polls.
const POLL_PAUSE: Duration = Duration::from_millis(50);

/// Time that the mount has for the last poll, so that one which hangs cannot keep the command from ending.
const LAST_POLL_TIMEOUT: Duration = Duration::from_secs(2);

/// A record as `--json` prints it.
#[derive(Debug, Serialize)]
struct AccessLine<'a> {
    time: String,
    #[serde(flatten)]
    record: &'a AccessRecord,
}

/// One reader of a mount's access log.
#[derive(Debug)]
struct LogPoller {
    dir: PathBuf,
    /// The number by which the mount tells this reader from others.
    id: u64,
    polls: u64,
    is_json: bool,
}

/// Runs `millpond access-log`.
pub(crate) async fn run(args: AccessLogArgs) -> anyhow::Result<()> {
    let mount = LocalMount::require(&args.dir)?;
    let mut poller = LogPoller {
        dir: mount.dir().join(DIRECTORY).join(ACCESS_DIRECTORY),
        id: rand::random(),
        polls: 0,
        is_json: args.json,
    };
    let stop = shutdown::token();
    poller.print_new().await?;
    output::notice(format!("logging the requests of {}", mount.dir().display()));
    let result = tokio::select! {
        result = poller.follow(args.duration) => result,
        () = stop.cancelled() => Ok(()),
    };
    let last = async {
        if result.is_ok() {
            let _ = poller.print_new().await;
        }
        // The look-up alone has the effect, and always fails.
        let _ = tokio::fs::metadata(poller.dir.join(format!("{}.end", poller.id))).await;
    };
    let _ = timeout(LAST_POLL_TIMEOUT, last).await;
    result
}

impl LogPoller {
    /// Prints records for `duration`, or for ever.
    async fn follow(&mut self, duration: Option<Duration>) -> anyhow::Result<()> {
        let start = Instant::now();
        while duration.is_none_or(|duration| start.elapsed() < duration) {
            sleep(POLL_PAUSE).await;
            self.print_new().await?;
        }
        Ok(())
    }

    /// Prints the records since the last poll. If it is cancelled, the next call gets the same records.
    async fn print_new(&mut self) -> anyhow::Result<()> {
        let name = format!("{}.{}", self.id, self.polls % 2);
        let text = tokio::fs::read(self.dir.join(name))
            .await
            .map_err(explain)?;
        let batch: AccessBatch =
            serde_json::from_slice(&text).context("cannot parse the access log")?;
        if batch.is_first && self.polls > 0 {
            output::notice(
                "requests are missing here: the log was off while this command did not read it",
            );
        }
        self.polls += 1;
        if batch.dropped > 0 {
            output::line(match self.is_json {
                true => format!("{{\"dropped\":{}}}", batch.dropped),
                false => format!(
                    "# {} requests dropped: they came faster than they were read",
                    batch.dropped
                ),
            })?;
        }
        let mut text = String::new();
        for record in &batch.records {
            let time = UNIX_EPOCH + Duration::from_micros(record.time_us);
            let time = humantime::format_rfc3339_micros(time).to_string();
            text += &match self.is_json {
                true => serde_json::to_string(&AccessLine { time, record })?,
                false => format!("{time} {}", describe(record)),
            };
            text.push('\n');
        }
        output::bytes(text.as_bytes())?;
        Ok(output::flush()?)
    }
}

/// Formats a record without its time. Paths are quoted and escaped, so that a name cannot forge a line.
fn describe(record: &AccessRecord) -> String {
    let mut text = format!("{:>7} {:<11} {:?}", record.pid, record.op, record.path);
    if let Some(to) = &record.to {
        text += &format!(" -> {to:?}");
    }
    if let (Some(offset), Some(size)) = (record.offset, record.size) {
        text += &format!(" {offset}+{size}");
    }
    let millis = record.duration_us as f64 / 1000.0;
    format!("{text} {} {millis:.3}ms", record.outcome)
}

/// Explains why a poll failed.
fn explain(error: io::Error) -> anyhow::Error {
    let why = match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "only root and the user who mounted may read the access log"
        }
        io::ErrorKind::ResourceBusy => "the access log has too many readers: end one of them",
        io::ErrorKind::NotFound => "the mount has no access log: it was unmounted",
        _ => "cannot read the access log",
    };
    anyhow::Error::new(error).context(why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_break_a_line_or_steer_the_terminal() {
        let record = AccessRecord {
            pid: 7,
            op: "read".to_owned(),
            path: "/a\n\"\u{1b}[2J\u{202e}".to_owned(),
            offset: Some(0),
            size: Some(4096),
            outcome: "ok".to_owned(),
            duration_us: 1500,
            ..AccessRecord::default()
        };
        let expected = r#"      7 read        "/a\n\"\u{1b}[2J\u{202e}" 0+4096 ok 1.500ms"#;
        assert_eq!(describe(&record), expected);
    }
}
