//! `millpond du --cached`: the part of a directory that the cache nodes have.

use std::iter::once;
use std::path::Path;
use std::time::Duration;

use anyhow::bail;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_client::{ClientError, FileSystem};
use millpond_net::control::ControlConfig;
use millpond_proto::cached::{CachedQuery, CachedReport};
use millpond_proto::{ErrorKind, MountPath};

use crate::connect::ClusterArgs;
use crate::namespace_paths::PathResolver;
use crate::output::{self, PrintArgs, human, printable};

/// Longest wait for a coordinator, which itself ends a measurement after ten minutes.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(630);

/// The cached part of one path.
struct Measured {
    total: CachedReport,
    /// The cached commits below it, if it lies above the repositories of a model hub.
    commits: Vec<CachedReport>,
}

/// Measures and prints each of `paths`. `exact` prints bytes without units.
pub(super) async fn run(
    paths: &[String],
    cluster: &ClusterArgs,
    exact: bool,
    format: PrintArgs,
) -> anyhow::Result<()> {
    let mut resolver = PathResolver::default();
    let mut queries = Vec::new();
    for path in paths {
        queries.push(CachedQuery {
            path: resolver.resolve_with_hub(Path::new(path), cluster).await?,
            max_files: None,
        });
    }
    let measured = measure(&resolver.cluster(cluster), &queries).await?;
    let reports: Vec<_> = measured.iter().map(|it| &it.total).collect();
    match format.is_json() {
        true => {
            let all = measured
                .iter()
                .flat_map(|it| once(&it.total).chain(&it.commits));
            output::json(&Vec::from_iter(all))?;
        }
        false => measured.iter().try_for_each(|it| print(it, exact))?,
    }
    for report in &reports {
        for node in &report.silent_nodes {
            output::notice(format!(
                "{node} does not answer; its blocks count as not cached"
            ));
        }
        for failure in &report.failures {
            output::notice(printable(&format!(
                "cannot list {}: {}",
                failure.path, failure.reason
            )));
        }
    }
    if reports.iter().any(|report| !report.complete) {
        bail!("some directories could not be listed, and are not counted");
    }
    Ok(())
}

/// Measures as a client of the cluster. A viewer may not be one, so the coordinators measure for it.
async fn measure(cluster: &ClusterArgs, queries: &[CachedQuery]) -> anyhow::Result<Vec<Measured>> {
    let refusal = match cluster.file_system().await {
        Ok(session) => {
            let reports =
                stream::iter(queries).then(|query| measure_with_commits(session.fs(), query));
            let reports = reports.try_collect().await;
            session.close().await;
            return Ok(reports?);
        }
        Err(error) if error.downcast_ref().map(ClientError::kind) == Some(ErrorKind::Denied) => {
            error
        }
        Err(error) => return Err(error),
    };
    let control = cluster.control_with(ControlConfig {
        call_timeout: MEASURE_TIMEOUT,
        ..ControlConfig::default()
    })?;
    let reports = stream::iter(queries).then(|query| control.measure_cached(query));
    let reports = reports.map_ok(|total| Measured {
        total,
        commits: Vec::new(),
    });
    match reports.try_collect().await {
        // The caller is no viewer either. The first refusal says what is wrong with a client's token.
        Err(error) if error.kind() == ErrorKind::Denied => Err(refusal),
        reports => Ok(reports?),
    }
}

async fn measure_with_commits(
    fs: &FileSystem,
    query: &CachedQuery,
) -> Result<Measured, ClientError> {
    let total = fs.measure_cached(query).await?;
    let dirs = fs.cached_commits(query.path.as_str()).await;
    let mut commits = Vec::new();
    for path in dirs.iter().flatten().flat_map(|dir| MountPath::parse(dir)) {
        match fs
            .measure_cached(&CachedQuery {
                path,
                max_files: None,
            })
            .await
        {
            Ok(report) => commits.push(report),
            // The total names the commits that cannot be listed.
            Err(_) if !total.complete => {}
            Err(error) => return Err(error),
        }
    }
    Ok(Measured { total, commits })
}

/// Prints the sums of one path, a line for each node, and one for each commit.
fn print(measured: &Measured, exact: bool) -> std::io::Result<()> {
    let report = &measured.total;
    let size = |bytes: u64| {
        if exact {
            bytes.to_string()
        } else {
            human(bytes)
        }
    };
    output::line(format!(
        "{}: {} cached, {} of {}, {} of {} files, {} pinned",
        printable(&report.path),
        report.cached_percent,
        size(report.cached_bytes),
        size(report.bytes),
        report.cached_files,
        report.files,
        size(report.pinned_bytes)
    ))?;
    let mut table = output::table(&["node", ">in memory", ">only on disk"]);
    for node in &report.nodes {
        table.add_row([
            node.node.to_string(),
            size(node.memory_bytes),
            size(node.disk_bytes),
        ]);
    }
    table.add_row([
        "all, without replicas".to_owned(),
        size(report.memory_bytes),
        size(report.disk_bytes),
    ]);
    output::line(table.to_string())?;
    if measured.commits.is_empty() {
        return Ok(());
    }
    let mut table = output::table(&["commit", ">size", ">cached", ">pinned"]);
    for commit in &measured.commits {
        table.add_row([
            printable(&commit.path).to_string(),
            size(commit.bytes),
            size(commit.cached_bytes),
            size(commit.pinned_bytes),
        ]);
    }
    output::line(format!("\n{table}"))
}
