//! The `millpond debug collect` command: writes a support bundle without secrets.

mod bundle;
mod cluster_parts;
mod host_parts;
mod metrics;
mod redact;

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::Context as _;
use millpond_net::control::JoinToken;
use millpond_process::UsageError;
use millpond_proto::clock::unix_ms;
use serde_json::json;

use crate::doctor::{Examination, ScopeArgs};
use crate::output;
use bundle::Bundle;
use redact::Redactor;

/// Gather information for a bug report
#[derive(Debug, clap::Args)]
pub(crate) struct DebugArgs {
    #[command(subcommand)]
    command: DebugCommand,
}

/// The commands below `millpond debug`.
#[derive(Debug, clap::Subcommand)]
enum DebugCommand {
    Collect(CollectArgs),
}

/// Write a support bundle: findings, versions, the state of the cluster and of this host's mounts, metrics and logs
///
/// The bundle is a .tar.gz file that only you can read. Credentials, tokens and keys are removed; host names, bucket
/// names and paths stay. A part that cannot be collected is listed in missing.txt, and does not fail the command.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond debug collect
  millpond debug collect /mnt/data --output bundle.tar.gz")]
struct CollectArgs {
    #[command(flatten)]
    scope: ScopeArgs,
    /// File to write, which must not exist [default: millpond-debug-TIME.tar.gz]
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Additional log file whose last lines go into the bundle; may be repeated
    #[arg(long = "include-log", value_name = "FILE")]
    logs: Vec<PathBuf>,
    /// Additional --admin address to collect metrics from, such as a coordinator's; may be repeated
    #[arg(long = "admin", value_name = "HOST:PORT")]
    admins: Vec<String>,
}

/// Runs `millpond debug`.
pub(crate) async fn run(args: DebugArgs) -> anyhow::Result<()> {
    let DebugCommand::Collect(args) = args.command;
    let name = format!("millpond-debug-{}", unix_ms(SystemTime::now()) / 1000);
    let path = args
        .output
        .clone()
        .unwrap_or_else(|| format!("{name}.tar.gz").into());
    if path.symlink_metadata().is_ok() {
        return Err(UsageError(format!(
            "{} exists: name another file with --output",
            path.display()
        ))
        .into());
    }
    let cannot_write = || format!("cannot write {}", path.display());
    // Made first, so that a wrong directory is reported at once. It has the mode 0600, and gets its name when complete.
    let dir = std::path::absolute(&path)?;
    let file =
        tempfile::NamedTempFile::new_in(dir.parent().unwrap_or(&dir)).with_context(cannot_write)?;
    let bundle = Box::pin(collect(&args)).await?;
    let missing = bundle.missing();
    bundle
        .write(&name, file.as_file())
        .with_context(cannot_write)?;
    file.persist_noclobber(&path).with_context(cannot_write)?;
    if missing > 0 {
        output::notice(format!(
            "parts that could not be collected: {missing}; missing.txt in the bundle says why"
        ));
    }
    Ok(output::line(path.display().to_string())?)
}

/// Collects all parts.
async fn collect(args: &CollectArgs) -> anyhow::Result<Bundle> {
    let seen = Box::pin(Examination::make(&args.scope)).await?;
    let mut bundle = Bundle::new(redactor(&seen, args.scope.token_file.as_deref()));
    let report = seen.judge();
    bundle.add_text("doctor.txt", &format!("{}\n", report.text()));
    bundle.add_json("doctor.json", &report);
    let versions = seen.versions().into_iter();
    let versions: Vec<_> = versions
        .map(|(name, version)| json!({"name": name, "version": version}))
        .collect();
    bundle.add_json("versions.json", &versions);
    Box::pin(host_parts::add(&mut bundle, &seen, &args.logs)).await;
    if let Some(cluster) = &seen.cluster {
        Box::pin(cluster_parts::add(&mut bundle, cluster)).await;
    }
    Box::pin(metrics::add(&mut bundle, &seen, &args.admins)).await;
    Ok(bundle)
}

/// Returns a redactor that knows every secret which this command can see.
fn redactor(seen: &Examination, token_file: Option<&Path>) -> Redactor {
    let mut redactor = Redactor::default();
    for (name, value) in std::env::vars_os() {
        redactor.learn_setting(&name.to_string_lossy(), &value.to_string_lossy());
    }
    if let Some(token) = token_file.and_then(|file| JoinToken::read(file).ok()) {
        redactor.learn(&token.secret);
    }
    let Some(cluster) = &seen.cluster else {
        return redactor;
    };
    let mounts = cluster
        .status
        .iter()
        .flat_map(|status| status.view.mounts.iter());
    for (key, value) in mounts.flat_map(|mount| &mount.options) {
        redactor.learn_setting(key, value);
    }
    // The id of such a token is the id of an access key.
    for token in cluster
        .tokens
        .iter()
        .flatten()
        .filter(|token| token.role == "s3")
    {
        redactor.learn(&token.id);
    }
    redactor
}
