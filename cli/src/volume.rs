//! `millpond volume`, and `format` and `fsck` for volumes.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use millpond_process::UsageError;
use millpond_volume::{
    AdoptOptions, CheckOptions, DatabaseAddress, FormatOptions, RestoreOptions, Volume,
    VolumeStatus,
};

use crate::connect::{classify_ufs_error, ufs_context};
use crate::options::StoreArgs;
use crate::output::{human, printable};

const HEADING: &str = "Volumes";

/// Manage a formatted volume: show its status, free up space, back it up or restore it
///
/// You can show, clean up and back up a volume while it is mounted. Mounts also compact, collect
/// garbage and make backups by themselves.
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
    /// Free up space: delete the blocks that no file needs and nobody has open
    ///
    /// The command first waits for a heartbeat from each mount. If a mount has crashed, it waits
    /// until that mount counts as dead (`millpond format --lease`).
    #[command(after_help = "Examples:\n  millpond volume gc volume+s3://bucket/vol")]
    Gc(StoreArgs),
    /// Defragment the parts of files that were changed by many small writes
    ///
    /// The next garbage collection deletes their old blocks.
    #[command(after_help = "Examples:\n  millpond volume compact volume+s3://bucket/vol")]
    Compact(StoreArgs),
    /// Back up the volume's metadata database into its store
    #[command(after_help = "Examples:\n  millpond volume backup volume+s3://bucket/vol")]
    Backup(StoreArgs),
    /// Restore a backup into a new metadata database
    ///
    /// Changes that were made after the backup are lost. You can also use this to move a volume
    /// between SQLite and PostgreSQL, or to turn a copy of a volume's objects into an independent
    /// volume.
    #[command(after_help = "Examples:
  millpond volume restore volume+s3://bucket/vol --database postgres://pond@db/vol")]
    Restore(RestoreArgs),
    /// Tell a volume's database that its objects have moved to this URI
    ///
    /// From then on, the old location counts as a copy, and the database refuses it. To use a copy
    /// alongside the original, run `millpond volume restore` instead.
    #[command(after_help = "Examples:\n  millpond volume adopt volume+s3://new-bucket/vol")]
    Adopt(AdoptArgs),
}

#[derive(Debug, clap::Args)]
struct AdoptArgs {
    #[command(flatten)]
    store: StoreArgs,
    /// Add the URI as another name for the same objects, such as an access point; the known URIs
    /// stay valid
    #[arg(long)]
    alias: bool,
    /// Adopt although the volume is still mounted, or blocks are missing
    #[arg(long)]
    force: bool,
}

#[derive(Debug, clap::Args)]
struct RestoreArgs {
    #[command(flatten)]
    store: StoreArgs,
    /// The new database: a postgres:// URL, or a new SQLite file
    /// [default: the location of the old one]
    #[arg(long, value_name = "DATABASE")]
    database: Option<String>,
    /// Name of the backup [default: the last one]
    #[arg(long, value_name = "NAME")]
    from: Option<String>,
    /// Restore although the volume is still mounted, or its database cannot be examined
    #[arg(long)]
    force: bool,
}

/// The flags of `millpond format` for a volume.
#[derive(Debug, Default, PartialEq, clap::Args)]
pub(crate) struct VolumeFormatFlags {
    /// Database for the volume's metadata: postgres://USER@HOST/DATABASE for many hosts, or a new
    /// SQLite file
    ///
    /// If the store is a local directory, the default is volume.db in that directory. Otherwise it
    /// is a file below ~/.local/share/millpond/volumes.
    #[arg(long, value_name = "DATABASE", help_heading = HEADING)]
    database: Option<String>,
    /// Time without a heartbeat after which a mount counts as dead [default: 30s]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration, help_heading = HEADING)]
    lease: Option<Duration>,
    /// Time for which overwritten and deleted data is kept before mounts delete it from the store
    /// [default: 10min]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration, help_heading = HEADING)]
    retention: Option<Duration>,
    /// Interval at which mounts back up the metadata database; 0s turns this off [default: 1h]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration, help_heading = HEADING)]
    backup_interval: Option<Duration>,
}

/// Runs `millpond volume`.
pub(crate) async fn run(args: VolumeArgs) -> Result<()> {
    match args.command {
        VolumeCommand::Status(store) => {
            let status = open(&store).await?.status().await?;
            store.output.print(&status, describe(&status))
        }
        VolumeCommand::Gc(store) => {
            let done = open(&store).await?.collect_garbage().await?;
            let (blocks, bytes, sessions) = (done.blocks, human(done.bytes), done.sessions);
            let text = format!("deleted {blocks} blocks, {bytes}; ended {sessions} dead sessions");
            store.output.print(&done, text)
        }
        VolumeCommand::Backup(store) => {
            let backup = open(&store).await?.back_up().await?;
            let text = format!("stored the backup {}, {}", backup.name, human(backup.bytes));
            store.output.print(&backup, text)
        }
        VolumeCommand::Restore(args) => restore(args).await,
        VolumeCommand::Adopt(args) => adopt(args).await,
        VolumeCommand::Compact(store) => {
            let done = open(&store).await?.compact().await?;
            let text = format!("rewrote {} into {} blocks", human(done.bytes), done.blocks);
            store.output.print(&done, text)
        }
    }
}

async fn restore(args: RestoreArgs) -> Result<()> {
    let (store, options) = (&args.store, args.store.options()?);
    let settings = RestoreOptions {
        database: args.database.as_deref().map(parse_database).transpose()?,
        from: args.from,
        force: args.force,
    };
    let restored = millpond_volume::restore(&store.uri, &options, settings, ufs_context()).await;
    let (volume, backup) = restored.map_err(classify_ufs_error)?;
    let status = describe(&volume.status().await?);
    let text = format!("restored the backup {}\n{status}", printable(&backup.name));
    store.output.print(&backup, text)
}

async fn adopt(args: AdoptArgs) -> Result<()> {
    let (store, options) = (&args.store, args.store.options()?);
    let mut settings = AdoptOptions::default();
    (settings.alias, settings.force) = (args.alias, args.force);
    let adopted = millpond_volume::adopt(&store.uri, &options, settings, ufs_context()).await;
    let status = adopted.map_err(classify_ufs_error)?.status().await?;
    store.output.print(&status, describe(&status))
}

/// Runs `millpond format` for a volume.
pub(crate) async fn format(store: &StoreArgs, flags: VolumeFormatFlags) -> Result<()> {
    let (defaults, options) = (FormatOptions::default(), store.options()?);
    let settings = FormatOptions {
        database: flags.database.as_deref().map(parse_database).transpose()?,
        lease: flags.lease.unwrap_or(defaults.lease),
        retention: flags.retention.unwrap_or(defaults.retention),
        backup_interval: flags.backup_interval.unwrap_or(defaults.backup_interval),
    };
    let volume = millpond_volume::format(&store.uri, &options, settings, ufs_context()).await;
    let status = volume.map_err(classify_ufs_error)?.status().await?;
    let (uri, database) = (&status.uri, &status.database);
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
    store.output.print(&status, text)
}

// Not a parser of clap, whose errors repeat the text. That may have a password.
fn parse_database(text: &str) -> Result<DatabaseAddress> {
    let address: DatabaseAddress = text
        .parse()
        .map_err(|why| UsageError(format!("--database: {why}")))?;
    Ok(address.relative_to(&std::env::current_dir()?))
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
    store.output.print(&report, lines.join("\n"))?;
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
        ("database", status.database.clone()),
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
            format!(
                "{blocks} blocks, {}, of which {} in the database",
                human(status.stored_bytes),
                human(status.inline_bytes)
            ),
        ),
        (
            "backup",
            status
                .backup_age_seconds
                .map_or_else(|| "none".to_owned(), |age| format!("{age} s ago")),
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
