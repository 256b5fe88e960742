//! The parts of a bundle that this host gives: facts of the system, its mounts, and logs.
//!
//! Environments and command lines are left out altogether, because any of their words may be a secret.

use std::fs::OpenOptions;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use tokio::process::Command;
use tokio::time::timeout;

use super::bundle::Bundle;
use crate::doctor::Examination;
use crate::doctor::mount_facts::{MountAnswer, MountFacts};

/// Files of the system that are copied, with their names in the bundle.
const SYSTEM_FILES: [(&str, &str); 9] = [
    ("os-release", "/etc/os-release"),
    ("version", "/proc/version"),
    ("uptime", "/proc/uptime"),
    ("loadavg", "/proc/loadavg"),
    ("meminfo", "/proc/meminfo"),
    ("diskstats", "/proc/diskstats"),
    ("limits", "/proc/self/limits"),
    ("net-dev", "/proc/net/dev"),
    ("net-snmp", "/proc/net/snmp"),
];

/// The most bytes that are taken from the end of a log.
const LOG_BYTES: u64 = 4 << 20;

/// Longest time to read one log.
const LOG_TIMEOUT: Duration = Duration::from_secs(5);

/// Adds the system, the mounts that were `seen`, and the further `logs`.
pub(super) async fn add(bundle: &mut Bundle, seen: &Examination, logs: &[PathBuf]) {
    bundle.add_json("system/host.json", &seen.host);
    for (name, path) in SYSTEM_FILES {
        bundle.add_text_or_note(&format!("system/{name}"), std::fs::read_to_string(path));
    }
    for (number, mount) in (1..).zip(&seen.mounts) {
        add_mount(bundle, &format!("mounts/{number}"), mount).await;
    }
    for (number, path) in (1..).zip(logs) {
        bundle.add_text_or_note(&format!("logs/{number}.log"), read_log(path, 0).await);
    }
    if Path::new("/run/systemd/journal").exists() {
        bundle.add_text_or_note("logs/journal.log", read_journal().await);
    }
}

/// Adds the settings, the counters and the log of a mount, in the directory `name`.
async fn add_mount(bundle: &mut Bundle, name: &str, mount: &MountFacts) {
    let MountAnswer::Alive(config, stats) = &mount.answer else {
        return bundle.note_missing(
            name,
            format!(
                "{} did not answer; doctor.txt says why",
                mount.dir.display()
            ),
        );
    };
    bundle.add_json(&format!("{name}/config.json"), config);
    bundle.add_json(&format!("{name}/stats.json"), stats);
    let log = match mount.state_dir() {
        // The directory may be another user's, whose link must not put any file of the host into root's bundle.
        Some(dir) => read_log(&dir.join("mount.log"), libc::O_NOFOLLOW).await,
        None => Err(anyhow::anyhow!("the state directory is not known")),
    };
    let log = log
        .context("only a mount with --background has a log file; name another with --include-log");
    bundle.add_text_or_note(&format!("{name}/mount.log"), log);
}

/// Returns the last lines of the file at `path`, which is opened with the further `flags`.
async fn read_log(path: &Path, flags: i32) -> anyhow::Result<String> {
    let owned = path.to_owned();
    let read = tokio::task::spawn_blocking(move || {
        // Opening a pipe would otherwise wait for a writer.
        let mut file = OpenOptions::new()
            .read(true)
            .custom_flags(flags | libc::O_NONBLOCK)
            .open(owned)?;
        let metadata = file.metadata()?;
        ensure!(metadata.is_file(), "it is not a regular file");
        let start = file.seek(SeekFrom::Start(metadata.len().saturating_sub(LOG_BYTES)))?;
        let mut bytes = Vec::new();
        file.take(LOG_BYTES).read_to_end(&mut bytes)?;
        let text = String::from_utf8_lossy(&bytes);
        // The rest of a line may have a secret without the name by which it is recognised.
        let whole = match start {
            0 => &*text,
            _ => text.split_once('\n').map_or("", |(_, rest)| rest),
        };
        Ok(whole.to_owned())
    });
    let text: anyhow::Result<String> = timeout(LOG_TIMEOUT, read).await??;
    text.with_context(|| format!("cannot read {}", path.display()))
}

/// Returns the last messages of Millpond's systemd units.
async fn read_journal() -> anyhow::Result<String> {
    let mut command = Command::new("journalctl");
    command.args([
        "--unit=millpond*",
        "--unit=cache-node",
        "--unit=coordinator",
    ]);
    command.args(["--lines=10000", "--output=short-iso", "--no-pager"]);
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output();
    let output = timeout(LOG_TIMEOUT, output).await??;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
