//! Snapshots as a cluster sees them: the data set at a path, and the mounts of a snapshot.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::bail;
use millpond_client::FileSystem;
use millpond_net::control::{ControlAccess, ControlClient, ControlConfig};
use millpond_process::UsageError;
use millpond_proto::credentials::is_nodes_only;
use millpond_proto::snapshot_mount::SNAPSHOT_OF_OPTION;
use millpond_proto::store_kind::{SNAPSHOT_PREFIX, snapshot_source};
use millpond_proto::{Mount, MountPath, MountTable};
use millpond_snapshot::DataSet;

use crate::cluster_access::ClusterAccess;
use crate::connect::{ClusterArgs, classify_ufs_error, ufs_context};
use crate::output;

/// Opens the data set at `path` with the options of its mount, and these further `options`.
pub(super) async fn open(
    fs: &FileSystem,
    path: &MountPath,
    options: BTreeMap<String, String>,
) -> anyhow::Result<DataSet> {
    let view = fs.view();
    let (mount, dir) = live_mount(&view.mounts, path)?;
    let opened = if !is_nodes_only(&mount.options)? {
        let mut all = mount.options.clone();
        all.extend(options);
        DataSet::open(&uri_of(mount, dir), &all, ufs_context()).await
    } else if options.is_empty() {
        DataSet::through(fs.store_of(mount.id).await?, mount, dir)
    } else {
        let why =
            format!("only the cache nodes reach the store of {path}, so it takes no --option");
        return Err(UsageError(why).into());
    };
    let mut data_set = opened.map_err(classify_ufs_error)?;
    data_set.set_cluster_path(path.clone());
    Ok(data_set)
}

/// Returns the URI under which the snapshot `name` of the data set at `source` is mounted at `at`,
/// and adds the `options` with which that follows the mount of `source`.
pub(crate) async fn snapshot_of_path(
    source: &MountPath,
    name: &str,
    at: &MountPath,
    options: &mut BTreeMap<String, String>,
    cluster: &ClusterArgs,
) -> anyhow::Result<String> {
    let find = async |fs: &FileSystem| {
        let view = fs.view();
        let (base, dir) = live_mount(&view.mounts, source)?;
        let mut place = options.clone();
        place.retain(|key, _| key == "snapshots");
        let info = open(fs, source, place).await?.info(name).await;
        let info = info.map_err(classify_ufs_error)?;
        if let Some((outer, below)) = view.mounts.resolve(at.as_str())
            && outer.id == base.id
            && !below.is_empty()
            && fs.store_of(base.id).await?.stat(below).await.is_ok()
        {
            bail!(
                "{at} exists in {}, and the snapshot would hide it; choose another path",
                base.path
            );
        }
        options.insert(SNAPSHOT_OF_OPTION.to_owned(), base.path.to_string());
        let source = uri_of(base, dir);
        Ok(format!(
            "{SNAPSHOT_PREFIX}{source}@{}.{}",
            info.name, info.id
        ))
    };
    let uri = Box::pin(cluster.file_system().await?.run(find)).await?;
    Ok(millpond_snapshot::expand_option(&uri, options)?)
}

/// Returns the mount that has `path`, and the directory in it.
fn live_mount<'a>(
    mounts: &'a MountTable,
    path: &'a MountPath,
) -> Result<(&'a Mount, &'a str), UsageError> {
    let Some((mount, dir)) = mounts.resolve(path.as_str()) else {
        let why = format!("{path} is in no cluster mount; `millpond mounts ls` lists them");
        return Err(UsageError(why));
    };
    match snapshot_source(&mount.ufs) {
        None => Ok((mount, dir)),
        Some(source) => Err(UsageError(format!(
            "{path} shows a snapshot; name its data set, which is in {}",
            mount.snapshot_of().unwrap_or(source)
        ))),
    }
}

/// Returns the URI of the directory `dir` of `mount`, in the spelling of the mount table.
fn uri_of(mount: &Mount, dir: &str) -> String {
    millpond_proto::path::join(mount.ufs.trim_end_matches('/'), dir)
}

/// Fails if `cluster` answers, and has the snapshot `name` of `data_set` mounted.
pub(super) async fn check_unmounted(
    data_set: &DataSet,
    name: &str,
    cluster: &ClusterArgs,
) -> anyhow::Result<()> {
    // Most users of a URI have no cluster, and should not wait for one.
    let config = || ControlConfig {
        patience: Duration::ZERO,
        ..ControlConfig::default()
    };
    let is_named = !cluster.coordinator.is_empty() || cluster.token_file.is_some();
    let unasked = |why: &dyn std::fmt::Display| {
        output::notice(format!(
            "warning: cannot ask whether a cluster has {name} mounted: {why}"
        ));
    };
    let chosen = ClusterAccess::choose(cluster).inspect_err(|error| unasked(error));
    let Ok(chosen) = chosen else {
        return Ok(());
    };
    // A team's token shows only its own mounts, but those of others break as well.
    let access = ControlAccess::from_saved(None, None)?;
    let everybody = ControlClient::with_access(chosen.coordinators, config(), access)?;
    let all = match everybody.status().await {
        Ok(status) => status.view.mounts,
        Err(error) => {
            if is_named {
                unasked(&error);
            }
            return Ok(());
        }
    };
    let mounted = data_set.mounts_of(name, &all).await;
    let mut mounted = mounted.map_err(classify_ufs_error)?;
    if mounted.is_empty() {
        return Ok(());
    }
    let own = cluster.control_with(config())?.status().await?.view.mounts;
    mounted.retain(|path| own.at(path).is_some());
    let Some(first) = mounted.first() else {
        bail!(
            "{name} is mounted at a path outside those of your token; ask an operator to remove that mount"
        );
    };
    let paths = Vec::from_iter(mounted.iter().map(MountPath::as_str)).join(" and ");
    bail!("{name} is mounted at {paths}; run `millpond mounts rm {first}` first, or give --force")
}
