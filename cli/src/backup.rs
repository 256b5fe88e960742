//! The commands `millpond backup` and `restore`, for the state of running coordinators.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use tempfile::NamedTempFile;

use crate::connect::ClusterArgs;
use crate::output::{self, PrintArgs};

/// Longest backup or mount table that is read, in bytes. Coordinators accept no longer request.
const MAX_INPUT_BYTES: u64 = 15 << 20;

/// Back up the state of the coordinators to a file, while they run
///
/// The file contains the mount table, pins, nodes, tokens and the cluster's certificate authority.
/// It is not encrypted, and gives full access to the cluster and its stores. Protect it like a
/// password.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond backup cluster.backup
  millpond backup - | gpg --encrypt --recipient ops >cluster.backup.gpg")]
pub(crate) struct BackupArgs {
    /// File to write or replace, or - for standard output
    file: PathBuf,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Restore a backup to running coordinators
///
/// To undo a mistake, restore to the cluster that the backup came from. It gets back its mount
/// table, pins, cordons and node weights.
///
/// To replace lost coordinators, restore to new ones that have no nodes and no mounts yet. They
/// take over the identity of the old cluster, and its nodes and clients reconnect to them.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond restore cluster.backup --dry-run
  millpond restore cluster.backup")]
pub(crate) struct RestoreArgs {
    /// Output of `millpond backup`, or - for standard input
    file: PathBuf,
    /// Only check the backup and list the changes
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    output: PrintArgs,
}

/// Runs `millpond backup`.
pub(crate) async fn backup(args: BackupArgs) -> anyhow::Result<()> {
    let text = args.cluster.control()?.backup().await?;
    if args.file == Path::new("-") {
        return Ok(output::line(text)?);
    }
    let name = args.file.display();
    write_private(&args.file, &text).with_context(|| format!("cannot write {name}"))?;
    Ok(output::line(format!(
        "saved {name}; it contains the secrets of the cluster and its stores"
    ))?)
}

/// Runs `millpond restore`.
pub(crate) async fn restore(args: RestoreArgs) -> anyhow::Result<()> {
    let text = read_input(&args.file)?;
    let changes = args.cluster.control()?.restore(text, args.dry_run).await?;
    output::changes(args.output, &changes, args.dry_run)
}

/// Reads the text in `file`, or standard input if it is `-`.
pub(crate) fn read_input(file: &Path) -> anyhow::Result<String> {
    let read = || {
        let mut bytes = Vec::new();
        let len = match file == Path::new("-") {
            true => io::stdin().take(MAX_INPUT_BYTES).read_to_end(&mut bytes)?,
            false => File::open(file)?
                .take(MAX_INPUT_BYTES)
                .read_to_end(&mut bytes)?,
        };
        anyhow::ensure!(
            (len as u64) < MAX_INPUT_BYTES,
            "it is too large for this command"
        );
        Ok(millpond_proto::text::decode(&bytes)?)
    };
    read().with_context(|| format!("cannot read {}", file.display()))
}

/// Replaces `path` by a file that only its owner can read. A failure leaves the earlier file.
fn write_private(path: &Path, text: &str) -> io::Result<()> {
    // A rename would replace a pipe or a device, instead of writing to it.
    if path.metadata().is_ok_and(|it| !it.is_file()) {
        return std::fs::write(path, text);
    }
    let path = path.canonicalize().or_else(|_| std::path::absolute(path))?;
    let dir = path.parent().unwrap_or(&path);
    let mut file = NamedTempFile::new_in(dir)?;
    writeln!(file, "{text}")?;
    file.as_file().sync_all()?;
    file.persist(&path)?;
    File::open(dir)?.sync_all()
}
