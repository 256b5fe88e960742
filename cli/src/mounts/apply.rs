//! `millpond mounts apply`: makes the mount table match a file.

use std::path::PathBuf;

use anyhow::Context as _;
use futures::future::try_join_all;
use millpond_net::control::{ControlClient, MountChecks};
use millpond_process::UsageError;
use millpond_proto::{Mount, MountPath, MountTable};

use super::{StoreTrialArgs, check_snapshots, table_file, whole_table};
use crate::backup::read_input;
use crate::connect::ClusterArgs;
use crate::output::{self, PrintArgs};

/// Number of stores that are tried at a time.
const PARALLEL_TRIALS: usize = 8;

/// Make the mount table match a file
///
/// The command checks all new and changed cluster mounts before it applies the first one. Each gets
/// exactly the options in the file. A value "${NAME}" is taken from the environment variable NAME.
/// If that variable is not set, the option keeps the value that it has in the cluster.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond mounts apply mounts.toml --dry-run
  millpond mounts apply mounts.toml --prune")]
pub(crate) struct MountsApplyArgs {
    /// File in the form that `millpond mounts export` prints, or - for standard input
    file: PathBuf,
    /// Also remove cluster mounts that are not in the file, and replace those whose store differs
    #[arg(long)]
    prune: bool,
    /// Only check and list the changes
    #[arg(long)]
    dry_run: bool,
    /// Skip the access check of the stores
    #[arg(long)]
    no_check: bool,
    #[command(flatten)]
    output: PrintArgs,
}

/// A difference between the cluster and the file.
#[derive(Clone, Copy)]
enum Change<'a> {
    Add(&'a Mount),
    Update {
        from: &'a Mount,
        to: &'a Mount,
    },
    /// Another store at the same path.
    Replace(&'a Mount),
    Remove(&'a Mount),
}

/// Runs `millpond mounts apply`.
pub(super) async fn run(args: MountsApplyArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let (text, control) = (read_input(&args.file)?, cluster.control()?);
    let present = whole_table(&control).await?;
    let wanted = table_file::read(&text, &present, |name| {
        std::env::var_os(name)?.into_string().ok()
    })
    .map_err(|error| UsageError(format!("{}: {error:#}", args.file.display())))?;
    let wanted = with_snapshot_ids(&wanted).await?;
    let changes = plan(&present, &wanted, args.prune)?;
    let staying = if args.prune { &wanted } else { &present };
    for change in &changes {
        if let Change::Update { to, .. } = change {
            check_snapshots(&to.path, &to.options, staying)?;
        }
    }
    let trial = StoreTrialArgs {
        no_check: args.no_check,
        dry_run: true,
    };
    // The cluster can check a snapshot only once it has its base.
    let has_base = |it: &Mount| it.snapshot_of().is_none() || present.base_of(it).is_some();
    let mut checked = changes.clone();
    checked.retain(|it| !matches!(it, Change::Add(to) | Change::Replace(to) if !has_base(to)));
    for some in checked.chunks(PARALLEL_TRIALS) {
        try_join_all(some.iter().map(|change| change.check(&control, &trial))).await?;
    }
    let described: Vec<_> = changes.iter().map(|change| change.describe()).collect();
    if !args.dry_run {
        for (done, change) in changes.iter().enumerate() {
            change
                .make(&control, MountChecks::default())
                .await
                .with_context(|| {
                    format!("stopped after {done} changes, at \"{}\"", described[done])
                })?;
        }
    }
    output::changes(args.output, &described, args.dry_run)
}

/// Returns `table` with the URIs of the snapshots that its options name.
async fn with_snapshot_ids(table: &MountTable) -> anyhow::Result<MountTable> {
    let mut resolved = MountTable::default();
    for mut mount in table.iter().cloned() {
        // With a base, the URI has the id already, and must keep the spelling of the base's.
        if mount.snapshot_of().is_none() {
            let uri = crate::snapshot::uri_to_mount(&mount.ufs, &mut mount.options).await;
            mount.ufs = uri.with_context(|| format!("{} cannot be applied", mount.path))?;
        }
        resolved.add(mount)?;
    }
    Ok(resolved)
}

/// Returns the changes from `present` to `wanted`. No store leaves the table without `prune`.
fn plan<'a>(
    present: &'a MountTable,
    wanted: &'a MountTable,
    prune: bool,
) -> anyhow::Result<Vec<Change<'a>>> {
    let mut changes = Vec::new();
    for to in wanted.iter() {
        match present.at(&to.path) {
            None => changes.push(Change::Add(to)),
            Some(from) if from.ufs != to.ufs => {
                anyhow::ensure!(
                    prune,
                    "{} has the store {}; --prune replaces it",
                    from.path,
                    from.ufs
                );
                changes.push(Change::Replace(to));
            }
            Some(from) if from.options != to.options => changes.push(Change::Update { from, to }),
            Some(_) => {}
        }
    }
    for mount in present.iter().filter(|it| wanted.at(&it.path).is_none()) {
        match prune {
            true => changes.push(Change::Remove(mount)),
            false => output::notice(format!(
                "{} is not in the file, and stays; --prune removes it",
                mount.path
            )),
        }
    }
    // A snapshot goes before its base, and comes after it.
    changes.sort_by_key(|change| match change {
        Change::Remove(it) if it.snapshot_of().is_some() => 0,
        Change::Add(it) | Change::Replace(it) if it.snapshot_of().is_some() => 2,
        _ => 1,
    });
    Ok(changes)
}

impl Change<'_> {
    /// Has the cluster check the change without making it.
    async fn check(self, control: &ControlClient, trial: &StoreTrialArgs) -> anyhow::Result<()> {
        let (Self::Add(to) | Self::Update { to, .. } | Self::Replace(to)) = self else {
            return Ok(());
        };
        let checked = async {
            let control = trial.prepare(control, &to.ufs, &to.options).await?;
            self.make(&control, trial.requested()).await
        };
        Box::pin(checked)
            .await
            .with_context(|| format!("nothing was changed, because {} cannot be applied", to.path))
    }

    async fn make(self, control: &ControlClient, checks: MountChecks) -> anyhow::Result<()> {
        let result = match self {
            Self::Add(to) => {
                control
                    .add_mount(&to.path, &to.ufs, to.options.clone(), checks)
                    .await?
            }
            Self::Update { from, to } => {
                let (set, unset) = from.changes_to(&to.options);
                control.update_mount(&to.path, set, unset, checks).await?
            }
            Self::Replace(to) => {
                let path = match checks.dry_run {
                    // The old store still has the path.
                    true => MountPath::parse(&to.path.join("replacement"))?,
                    false => control.remove_mount(&to.path).await?.path,
                };
                control
                    .add_mount(&path, &to.ufs, to.options.clone(), checks)
                    .await?
            }
            Self::Remove(mount) => {
                control.remove_mount(&mount.path).await?;
                return Ok(());
            }
        };
        // Every change is checked first, so this prints each warning once.
        if checks.dry_run {
            for warning in result.warnings {
                output::notice(format!("warning: {warning}"));
            }
        }
        Ok(())
    }

    /// Returns the change in one line, without secrets.
    fn describe(self) -> String {
        let (verb, mount) = match self {
            Self::Add(mount) => ("add", mount),
            Self::Replace(mount) => ("replace", mount),
            Self::Remove(mount) => ("remove", mount),
            Self::Update { from, to } => {
                let (set, unset) = from.changes_to(&to.options);
                let set = set
                    .iter()
                    .map(|(key, value)| format!("{key}={}", shown(key, value)));
                let all: Vec<_> = set
                    .chain(unset.iter().map(|key| format!("unset {key}")))
                    .collect();
                return format!("update {}: {}", to.path, all.join(", "));
            }
        };
        format!("{verb} {} ({})", mount.path, shown("store", &mount.ufs))
    }
}

/// Returns `value`, or stars if it is a secret.
fn shown<'a>(key: &str, value: &'a str) -> &'a str {
    match table_file::is_secret(key, value) {
        true => "***",
        false => value,
    }
}
