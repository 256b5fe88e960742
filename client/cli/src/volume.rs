//! `millpond volume`, and `format` and `fsck` for volumes.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use millpond_process::UsageError;
use millpond_volume::{CheckOptions, FormatOptions, Volume, VolumeStatus};

use crate::connect::{classify_ufs_error, ufs_context};
use crate::options::StoreArgs;
use crate::output::{self, human, printable};

const HEADING: &str = "Volumes";

/// Show a volume, or free room in it
///
/// The volume may be mounted meanwhile. Mounts also compact and collect garbage by themselves.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond volume status volume+s3://bucket/vol
  millpond volume gc volume+file:///srv/vol")]
pub(crate) struct VolumeArgs {
    #[command(subcommand)]
    command: VolumeCommand,
}

#[derive(Debug, clap::Subcommand)]
enum VolumeCommand {
    /// Show the size of a volume, and the processes that use it
    #[command(after_help = "Examples:\n  millpond volume status volume+s3://bucket/vol --json")]
    Status(StoreArgs),
    /// Delete the blocks that no file needs and nobody has open
    ///
    /// Waits for a heartbeat of each mount first, and after a crash for the end of its lease.
    #[command(after_help = "Examples:\n  millpond volume gc volume+s3://bucket/vol")]
    Gc(StoreArgs),
    /// Rewrite the parts of files that small writes have scattered
    ///
    /// The next garbage collection deletes their old blocks.
    #[command(after_help = "Examples:\n  millpond volume compact volume+s3://bucket/vol")]
    Compact(StoreArgs),
}

/// The flags of `millpond format` for a volume.
#[derive(Debug, Default, PartialEq, clap::Args)]
pub(crate) struct VolumeFormatFlags {
    /// New SQLite file for the names, on a local disk
    ///
    /// The default is volume.db in a local directory, else below ~/.local/share/millpond/volumes.
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    database: Option<String>,
    /// Time without a heartbeat after which a mount counts as dead [default: 30s]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration, help_heading = HEADING)]
    lease: Option<Duration>,
    /// Time after which mounts delete replaced and removed data [default: 10min]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration, help_heading = HEADING)]
    retention: Option<Duration>,
}

/// Runs `millpond volume`.
pub(crate) async fn run(args: VolumeArgs) -> Result<()> {
    match args.command {
        VolumeCommand::Status(store) => {
            let status = open(&store).await?.status().await?;
            print(&store, &status, describe(&status))
        }
        VolumeCommand::Gc(store) => {
            let done = open(&store).await?.collect_garbage().await?;
            let (blocks, bytes, sessions) = (done.blocks, human(done.bytes), done.sessions);
            print(
                &store,
                &done,
                format!("deleted {blocks} blocks, {bytes}; ended {sessions} dead sessions"),
            )
        }
        VolumeCommand::Compact(store) => {
            let done = open(&store).await?.compact().await?;
            print(
                &store,
                &done,
                format!("rewrote {} into {} blocks", human(done.bytes), done.blocks),
            )
        }
    }
}

/// Runs `millpond format` for a volume.
pub(crate) async fn format(store: &StoreArgs, flags: VolumeFormatFlags) -> Result<()> {
    let (defaults, options) = (FormatOptions::default(), store.options()?);
    let settings = FormatOptions {
        database: flags.database.as_deref().map(database_path).transpose()?,
        lease: flags.lease.unwrap_or(defaults.lease),
        retention: flags.retention.unwrap_or(defaults.retention),
    };
    let volume = millpond_volume::format(&store.uri, &options, settings, ufs_context()).await;
    let status = volume.map_err(classify_ufs_error)?.status().await?;
    let (uri, database) = (&status.uri, status.database.display());
    let more = if options.is_empty() {
        ""
    } else {
        " --option …"
    };
    let text = format!(
        "formatted {uri}\n\
         Its files cannot be read without the database {database}\n\
         Mount it with: millpond mount {uri} DIR{more}"
    );
    print(store, &status, text)
}

fn database_path(text: &str) -> Result<PathBuf> {
    // The message does not repeat a URL, which may have a password.
    if text.is_empty() || text.contains("://") {
        bail!(UsageError::new(
            "--database takes the path of a new SQLite file"
        ));
    }
    Ok(std::path::absolute(text)?)
}

/// Runs `millpond fsck` for a volume. Fails if a problem remains.
pub(crate) async fn fsck(store: &StoreArgs, options: CheckOptions) -> Result<()> {
    let report = open(store).await?.check(options).await?;
    let problems = report.problems.iter().map(|problem| {
        let outcome = if problem.repaired { " (repaired)" } else { "" };
        format!("{}: {}{outcome}", problem.subject, problem.fault)
    });
    let unknown = report.unknown_objects.iter();
    let unknown = unknown.map(|path| format!("{path}: no part of the volume, left as it is"));
    let left = report
        .problems
        .iter()
        .filter(|problem| !problem.repaired)
        .count();
    let verdict = if left == 0 { "clean" } else { "not clean" };
    let mut lines: Vec<_> = problems
        .chain(unknown)
        .map(|line| printable(&line))
        .collect();
    lines.push(format!(
        "checked {} inodes and {} blocks: {verdict}",
        report.inodes, report.blocks
    ));
    print(store, &report, lines.join("\n"))?;
    ensure!(
        left == 0,
        "problems that remain: {left}. --repair mends names and link counts; for a bad block, put \
         a copy of the object back, or overwrite or remove the file"
    );
    Ok(())
}

async fn open(store: &StoreArgs) -> Result<Arc<Volume>> {
    Volume::open(&store.uri, &store.options()?, ufs_context())
        .await
        .map_err(classify_ufs_error)
}

/// Prints `result` if JSON is wanted, else `text`.
fn print(store: &StoreArgs, result: &impl serde::Serialize, text: String) -> Result<()> {
    match store.print.is_json() {
        true => output::json(result),
        false => Ok(output::line(text)?),
    }
}

fn describe(status: &VolumeStatus) -> String {
    let VolumeStatus {
        uri,
        format,
        files,
        directories,
        blocks,
        ..
    } = status;
    let mut rows = vec![
        ("volume", format!("{uri}, format {format}")),
        ("database", status.database.display().to_string()),
        ("encrypted", status.encrypted.to_string()),
        ("compression", status.compression.clone()),
        (
            "files",
            format!(
                "{files} in {directories} directories, {}",
                human(status.file_bytes)
            ),
        ),
        (
            "stored",
            format!("{blocks} blocks, {}", human(status.stored_bytes)),
        ),
    ];
    for session in &status.sessions {
        let role = match (session.dead, session.worker) {
            (true, _) => ", dead",
            (false, true) => ", worker",
            (false, false) => "",
        };
        let (process, host, silent) = (session.process, &session.host, session.silent_seconds);
        rows.push((
            "session",
            format!("process {process} on {host}, heartbeat {silent} s ago{role}"),
        ));
    }
    let lines = rows
        .iter()
        .map(|(name, value)| format!("{name:<12} {}", printable(value)));
    lines.collect::<Vec<_>>().join("\n")
}
