//! `millpond du --cached`: the part of a directory that the cache nodes have.

use std::path::Path;

use anyhow::bail;
use millpond_proto::cached::{CachedQuery, CachedReport};

use crate::connect::ClusterArgs;
use crate::namespace_paths::PathResolver;
use crate::output::{self, PrintArgs, human, printable};

/// Measures and prints each of `paths`. `exact` prints bytes without units.
pub(super) async fn run(
    paths: &[String],
    cluster: &ClusterArgs,
    exact: bool,
    format: PrintArgs,
) -> anyhow::Result<()> {
    let mut resolver = PathResolver::default();
    let paths: Vec<_> = paths
        .iter()
        .map(|path| resolver.resolve(Path::new(path)))
        .collect::<Result<_, _>>()?;
    let session = resolver.cluster(cluster).file_system().await?;
    let measured = async {
        let mut reports = Vec::new();
        for path in paths {
            reports.push(
                session
                    .fs()
                    .measure_cached(&CachedQuery {
                        path,
                        max_files: None,
                    })
                    .await?,
            );
        }
        anyhow::Ok(reports)
    };
    let reports = measured.await;
    session.close().await;
    let reports = reports?;
    match format.is_json() {
        true => output::json(&reports)?,
        false => reports.iter().try_for_each(|report| print(report, exact))?,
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

/// Prints the sums of one path, and a line for each node.
fn print(report: &CachedReport, exact: bool) -> std::io::Result<()> {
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
    output::line(table.to_string())
}
