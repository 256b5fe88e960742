//! The `millpond mounts` command: administration of the cluster's mount table.

mod apply;
mod table_file;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context;
use clap::Subcommand;
use comfy_table::Table;
use millpond_net::control::{ControlClient, ControlConfig, MountChecks, MountResult};
use millpond_process::UsageError;
use millpond_proto::snapshot_mount::{SNAPSHOT_OF_OPTION, is_inherited};
use millpond_proto::{ErrorKind, Finding, MetadataOptions, Mount, MountPath, MountTable, NodeId};
use millpond_snapshot::SNAPSHOT_OPTION;
use millpond_stack::Role;
use millpond_ufs::UfsUri;
use serde::Serialize;

use crate::connect::ClusterArgs;
use crate::options::{StoreLimitArgs, option_map, parse_option};
use crate::output::{self, PrintArgs};
use crate::snapshot::{snapshot_of_path, uri_to_mount};
use crate::status;
use crate::write_back::wait_for_mark;

/// Time limit for adding a store, which a cache node tries first. Includes the way through a second coordinator.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(65);

/// List and change cluster mounts: which store appears at which path of the namespace
///
/// The list of all cluster mounts is the mount table. To mount a directory on this host, use
/// `millpond mount` instead.
#[derive(Debug, clap::Args)]
pub(crate) struct MountsArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(subcommand)]
    command: MountsCommand,
}

#[derive(Debug, Subcommand)]
enum MountsCommand {
    Add(MountsAddArgs),
    /// List the mount table
    #[command(after_help = "Examples:
  millpond mounts ls
  millpond mounts ls -o json")]
    Ls(PrintArgs),
    /// Show one cluster mount, with its options
    ///
    /// Secret options are hidden.
    #[command(after_help = "Example:
  millpond mounts show /data")]
    Show(OneEntryArgs),
    Update(MountsUpdateArgs),
    /// Remove a cluster mount
    ///
    /// Its pins end, and its loads are cancelled. The objects in the store are not changed.
    #[command(after_help = "Example:
  millpond mounts rm /data")]
    Rm(OneEntryArgs),
    /// Print the mount table as TOML, without its secrets
    ///
    /// Each secret is replaced by the name of an environment variable, so the file can be kept in
    /// git. `millpond mounts apply` reads it.
    #[command(after_help = "Example:
  millpond mounts export >mounts.toml")]
    Export,
    Apply(apply::MountsApplyArgs),
}

/// Add a store, such as a bucket or the Hugging Face Hub, to the cluster's namespace
///
/// A cache node first checks whether it can list, read and write the store. If the cluster has no
/// nodes yet, this host checks that it can list the store. Clients and nodes see the new store
/// within a second.
///
/// Cluster mounts may be nested, and one may be at /. A file belongs to the one with the longest
/// matching path.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond mounts add /data s3://bucket/prefix --option region=eu-central-1 --dry-run
  millpond mounts add /data s3://bucket/prefix --option region=eu-central-1
  millpond mounts add /lake s3://lake --option endpoint=http://minio:9000 --option path_style=true
  millpond mounts add /train-v1 /train --option snapshot=v1
  millpond mounts add /hub hf:// --option bearer_token=TOKEN
  millpond mounts add /shared s3://shared --ufs-bandwidth 500MB/s --ufs-requests 1000
  millpond mounts add /scratch file:///srv/scratch --coordinator 10.0.0.1:7000")]
pub(crate) struct MountsAddArgs {
    /// Path in the namespace, such as /data
    path: String,
    /// URI of the store: s3://bucket/prefix, gs://…, az://…, http(s)://…, file:///dir, or hf:// for
    /// the Hugging Face Hub
    ///
    /// With --option snapshot=NAME, also the path of a data set in the cluster. The snapshot then
    /// shares the options and the quota of that cluster mount.
    uri: String,
    /// Option of the store, such as region=eu-central-1; may be repeated
    #[arg(long = "option", value_name = "KEY=VALUE", value_parser = parse_option)]
    options: Vec<(String, String)>,
    #[command(flatten)]
    budget: StoreLimitArgs,
    #[command(flatten)]
    trial: StoreTrialArgs,
    #[command(flatten)]
    output: PrintArgs,
}

/// Flags about the trial of a store before a change.
#[derive(Debug, clap::Args)]
struct StoreTrialArgs {
    /// Skip the access check, for a store that does not exist yet or cannot be reached
    #[arg(long, conflicts_with = "dry_run")]
    no_check: bool,
    /// Only check access to the store; change nothing
    #[arg(long)]
    dry_run: bool,
}

/// The arguments of commands that only name an entry.
#[derive(Debug, clap::Args)]
struct OneEntryArgs {
    /// Path of the cluster mount, such as /data
    path: String,
    #[command(flatten)]
    output: PrintArgs,
}

/// Change the options of a cluster mount
///
/// Options that you do not name keep their values.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond mounts update /data --option endpoint=http://minio:9001
  millpond mounts update /data --ufs-bandwidth unlimited
  millpond mounts update /data --unset profile --unset region")]
pub(crate) struct MountsUpdateArgs {
    /// Path of the cluster mount, such as /data
    path: String,
    /// Option to set; may be repeated
    #[arg(long = "option", value_name = "KEY=VALUE", value_parser = parse_option)]
    options: Vec<(String, String)>,
    /// Option to remove; may be repeated
    #[arg(long, value_name = "KEY")]
    unset: Vec<String>,
    #[command(flatten)]
    budget: StoreLimitArgs,
    #[command(flatten)]
    trial: StoreTrialArgs,
    #[command(flatten)]
    output: PrintArgs,
}

/// An entry of the mount table, as it is printed: without secrets.
#[derive(Debug, Serialize)]
pub(crate) struct MountRow {
    id: u64,
    path: String,
    ufs: String,
    options: BTreeMap<String, String>,
    /// Result of the trial before the change. `None` if no node tried the store.
    #[serde(skip_serializing_if = "Option::is_none")]
    tried: Option<StoreTrialRow>,
}

/// The result of trying a store.
#[derive(Debug, Serialize)]
struct StoreTrialRow {
    /// The node that tried the store.
    by: String,
    /// Operations that work: `list`, `read`, `write`.
    works: Vec<String>,
    /// Operations that fail, with the reason.
    fails: BTreeMap<String, String>,
}

/// Runs `millpond mounts`.
pub(crate) async fn run(args: MountsArgs) -> anyhow::Result<()> {
    let cluster = &args.cluster;
    match args.command {
        MountsCommand::Add(args) => add(args, cluster).await,
        MountsCommand::Ls(output) => list(output, cluster).await,
        MountsCommand::Show(args) => show(args, cluster).await,
        MountsCommand::Update(args) => update(args, cluster).await,
        MountsCommand::Rm(args) => remove(args, cluster).await,
        MountsCommand::Export => export(cluster).await,
        MountsCommand::Apply(args) => Box::pin(apply::run(args, cluster)).await,
    }
}

/// Adds an entry, after a trial of its store.
async fn add(args: MountsAddArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    crate::mistakes::check_added_path(&args.path)?;
    let path = parse_mount_path(&args.path)?;
    let mut options = option_map(args.budget.merge(&args.options))?;
    let is_path = args.uri.starts_with('/');
    let uri = match is_path.then(|| options.remove(SNAPSHOT_OPTION)).flatten() {
        Some(name) => {
            let source = parse_mount_path(&args.uri)?;
            Box::pin(snapshot_of_path(
                &source,
                &name,
                &path,
                &mut options,
                cluster,
            ))
            .await?
        }
        None => uri_to_mount(&args.uri, &mut options).await?,
    };
    let control = cluster.control()?;
    let control = args.trial.prepare(&control, &uri, &options).await?;
    let care = args.trial.requested();
    let mounted = control.add_mount(&path, &uri, options, care).await?;
    if !care.dry_run {
        wait_for_mark(&control, &mounted.mount).await;
    }
    print_entry(args.output, args.trial.result_word("added"), &mounted)
}

/// Prints all entries.
async fn list(output: PrintArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let status = status::status_with_leader(&cluster.control()?).await?;
    let rows: Vec<_> = status.view.mounts.iter().map(MountRow::new).collect();
    if rows.is_empty() {
        return output.print(
            &rows,
            "no mounts; add one with `millpond mounts add PATH URI`",
        );
    }
    output.print(&rows, MountRow::table(&rows).trim_fmt())
}

/// Prints one entry with its options.
async fn show(args: OneEntryArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let path = parse_mount_path(&args.path)?;
    let status = status::status_with_leader(&cluster.control()?).await?;
    let row = MountRow::new(find_entry(&path, &status.view.mounts)?);
    if args.output.is_json() {
        return output::json(&row);
    }
    output::line(format!("path     {}", row.path))?;
    output::line(format!("store    {}", row.ufs))?;
    output::line(format!("id       {}", row.id))?;
    for (key, value) in &row.options {
        output::line(format!("option   {key}={value}"))?;
    }
    Ok(())
}

/// Changes the options of an entry, after a trial of its store.
async fn update(args: MountsUpdateArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let path = parse_mount_path(&args.path)?;
    let set = option_map(args.budget.merge(&args.options))?;
    if set.is_empty() && args.unset.is_empty() {
        return Err(UsageError::new("nothing to change: give --option or --unset").into());
    }
    if set.contains_key(SNAPSHOT_OPTION) {
        let why = "a cluster mount cannot get another snapshot: add a new one, or remove it first";
        return Err(UsageError::new(why).into());
    }
    if let Some(both) = args.unset.iter().find(|key| set.contains_key(*key)) {
        return Err(UsageError(format!("option {both} is both set and unset")).into());
    }
    // The trial needs all options of the store, not only the changed ones.
    let control = cluster.control()?;
    let status = status::status_with_leader(&control).await?;
    let before = find_entry(&path, &status.view.mounts)?;
    let mut options = before.options.clone();
    for key in &args.unset {
        if options.remove(key).is_none() {
            let known = join_names(options.keys().map(String::as_str));
            anyhow::bail!("{path} has no option {key}; its options: {known}");
        }
    }
    options.extend(set.clone());
    check_snapshots(&path, &options, &status.view.mounts)?;
    let control = args.trial.prepare(&control, &before.ufs, &options).await?;
    let care = args.trial.requested();
    let mounted = control.update_mount(&path, set, args.unset, care).await?;
    if !care.dry_run {
        wait_for_mark(&control, &mounted.mount).await;
    }
    print_entry(args.output, args.trial.result_word("updated"), &mounted)
}

/// Checks that the snapshots in `table` still open once their `base` has these `options`.
fn check_snapshots(
    base: &MountPath,
    options: &BTreeMap<String, String>,
    table: &MountTable,
) -> anyhow::Result<()> {
    let mut inherited = options.clone();
    inherited.retain(|key, _| is_inherited(key));
    for snapshot in table.snapshots_of(base) {
        millpond_snapshot::object_uri(&snapshot.ufs, &inherited).with_context(|| {
            let path = &snapshot.path;
            format!(
                "nothing was changed, because the snapshot at {path} takes the options of {base}"
            )
        })?;
    }
    Ok(())
}

/// Removes an entry.
async fn remove(args: OneEntryArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let mount = cluster
        .control()?
        .remove_mount(&parse_mount_path(&args.path)?)
        .await?;
    let text = format!("removed {} ({})", mount.path, mount.ufs);
    args.output.print(&MountRow::new(&mount), text)
}

/// Prints the table as a file for `mounts apply`.
async fn export(cluster: &ClusterArgs) -> anyhow::Result<()> {
    let table = whole_table(&cluster.control()?).await?;
    Ok(output::line(table_file::write(&table)?.trim_end())?)
}

/// Returns the stored mount table to a viewer or operator. A client would silently get only its own part.
async fn whole_table(control: &ControlClient) -> anyhow::Result<MountTable> {
    match control.tokens().await {
        Err(error) if error.kind() == ErrorKind::Denied => {
            Err(error).context("only viewers and operators see the whole mount table")
        }
        _ => {
            let view = status::status_with_leader(control).await?.view;
            Ok(view.mounts.without_inherited_options())
        }
    }
}

/// Prints a changed entry. `done` names the change.
fn print_entry(args: PrintArgs, done: &str, mounted: &MountResult) -> anyhow::Result<()> {
    let MountResult {
        mount,
        tried,
        warnings,
    } = mounted;
    for warning in warnings {
        output::notice(format!("warning: {warning}"));
    }
    if args.is_json() {
        let tried = tried.as_ref().map(StoreTrialRow::new);
        let row = MountRow::new(mount);
        return output::json(&MountRow { tried, ..row });
    }
    output::line(format!("{done} {} ({})", mount.path, mount.ufs))?;
    let Some((node, findings)) = tried else {
        return Ok(());
    };
    for finding in findings {
        output::line(format!("  {node} {finding}"))?;
    }
    Ok(())
}

/// Parses a path of the mount table.
fn parse_mount_path(text: &str) -> Result<MountPath, UsageError> {
    MountPath::parse(text).map_err(|error| UsageError(error.to_string()))
}

/// Returns the entry at `path`.
///
/// # Errors
/// If there is none. The error lists the paths that exist.
fn find_entry<'a>(path: &MountPath, mounts: &'a MountTable) -> anyhow::Result<&'a Mount> {
    if let Some(mount) = mounts.at(path) {
        return Ok(mount);
    }
    let known = join_names(mounts.iter().map(|m| m.path.as_str()));
    anyhow::bail!("no mount at {path}; mounted paths: {known}")
}

/// Joins names for a message, or returns "none".
fn join_names<'n>(names: impl Iterator<Item = &'n str>) -> String {
    let names: Vec<_> = names.collect();
    if names.is_empty() {
        return "none".to_owned();
    }
    names.join(", ")
}

impl StoreTrialArgs {
    /// Makes sure that the store is tried before the change, and returns the client with which to make the change.
    ///
    /// Cache nodes try the store as part of the change. Without nodes, this process tries it at once.
    async fn prepare(
        &self,
        control: &ControlClient,
        uri: &str,
        options: &BTreeMap<String, String>,
    ) -> anyhow::Result<ControlClient> {
        let for_nodes = || {
            control.with_patience(ControlConfig {
                call_timeout: TRIAL_TIMEOUT,
                ..ControlConfig::default()
            })
        };
        // Only the cluster has the options that the snapshot inherits.
        if options.contains_key(SNAPSHOT_OF_OPTION) {
            return Ok(for_nodes()?);
        }
        // Options about the freshness of metadata are for clients. The driver of the store does not know them.
        let own = MetadataOptions::store_options(uri, options);
        let context = crate::connect::ufs_context();
        let opened = millpond_stack::open(uri, &own, context, Role::Trial, None).await;
        if let Some(volume) = opened.as_ref().ok().and_then(|ufs| ufs.inodes()) {
            volume.close().await;
        }
        // A malformed URI or unknown option would be refused by every node, too.
        let is_wrong = matches!(&opened, Err(error) if error.kind() == ErrorKind::Invalid);
        if !is_wrong && (self.no_check || has_nodes(control, uri).await?) {
            return Ok(for_nodes()?);
        }
        let ufs = opened.map_err(crate::connect::classify_ufs_error)?;
        let login = millpond_ufs::hub::try_login(ufs.as_ref()).await;
        let probed = login.and(millpond_ufs::probe(ufs.as_ref()).await);
        let has_files =
            probed.context("this host cannot use the store; --no-check skips the trial")?;
        let parsed = UfsUri::parse(uri).ok().filter(|_| !has_files);
        // An S3 prefix without objects is no error, but often a mistyped one.
        if let Some(empty) = parsed.and_then(|uri| uri.empty_prefix()) {
            output::notice(format!("warning: {empty}"));
        }
        Ok(control.clone())
    }

    /// Returns the trial that coordinators are asked for.
    const fn requested(&self) -> MountChecks {
        MountChecks {
            tries: !self.no_check,
            dry_run: self.dry_run,
        }
    }

    /// Returns the word for the result: `done`, or a text that says that this was a trial.
    const fn result_word(&self, done: &'static str) -> &'static str {
        match self.dry_run {
            true => "nothing changed; the trial succeeded for",
            false => done,
        }
    }
}

/// Reports whether the cluster has cache nodes, which can try the store at `uri`.
async fn has_nodes(control: &ControlClient, uri: &str) -> anyhow::Result<bool> {
    let status = control.status().await;
    let status =
        status.with_context(|| format!("cannot find a cache node that could try {uri}"))?;
    Ok(status.view.serving().next().is_some())
}

impl StoreTrialRow {
    /// Separates the operations that work from those that fail.
    fn new((node, findings): &(NodeId, Vec<Finding>)) -> Self {
        let (fails, works): (Vec<_>, Vec<_>) = findings
            .iter()
            .cloned()
            .partition(|finding| finding.problem.is_some());
        let failed = |finding: Finding| (finding.what, finding.problem.unwrap_or_default());
        Self {
            by: node.to_string(),
            works: works.into_iter().map(|finding| finding.what).collect(),
            fails: fails.into_iter().map(failed).collect(),
        }
    }
}

impl MountRow {
    /// Converts an entry. Hides its secret options.
    pub(crate) fn new(mount: &Mount) -> Self {
        Self {
            id: mount.id.0,
            path: mount.path.to_string(),
            ufs: mount.ufs.clone(),
            options: mount.redacted_options(),
            tried: None,
        }
    }

    /// Returns a table of entries.
    pub(crate) fn table(rows: &[Self]) -> Table {
        let mut table = output::table(&["mount", "store", "options"]);
        table.add_rows(rows.iter().map(|row| {
            let options: Vec<_> = row
                .options
                .iter()
                .map(|(k, v)| format!("{k}={v}"))
                .collect();
            [row.path.clone(), row.ufs.clone(), options.join(" ")]
        }));
        table
    }
}

#[cfg(test)]
mod tests {
    use millpond_proto::MountId;

    use super::*;

    #[test]
    fn secrets_are_hidden_in_every_form() {
        let pairs = [("endpoint", "http://x"), ("secret_access_key", "hush")];
        let options = pairs.map(|(k, v)| (k.to_owned(), v.to_owned())).into();
        let mount = Mount {
            id: MountId(1),
            path: MountPath::root(),
            ufs: "s3://b".to_owned(),
            options,
        };
        let row = MountRow::new(&mount);
        let json = serde_json::to_string(&row).unwrap();
        let table = MountRow::table(&[row]).trim_fmt();
        for text in [json, table] {
            assert!(
                !text.contains("hush") && text.contains("http://x"),
                "{text}"
            );
        }
    }
}
