//! Prefetch by cache nodes: they load files of the namespace, and this host receives no data.

use std::path::PathBuf;

use futures::{StreamExt as _, stream};
use millpond_client::{ClientError, FileSystem, FindPurpose, WalkStep};

use super::PARALLEL_FILES;
use super::progress::{PrefetchMonitor, PrefetchReport};
use crate::connect::{ClusterArgs, namespace_path};

/// Loads all files at and below `paths`.
///
/// # Errors
/// If the cluster cannot be reached, or has no cache node. Failures of single files are in the report.
pub(super) async fn load_all(
    paths: &[PathBuf],
    cluster: &ClusterArgs,
) -> anyhow::Result<PrefetchReport> {
    let paths = paths.iter().map(|path| namespace_path(path));
    let paths: Vec<String> = paths.collect::<Result<_, _>>()?;
    let session = cluster.file_system().await?;
    let monitor = PrefetchMonitor::new(None)?;
    let loaded = load(session.fs(), paths, &monitor).await;
    let report = monitor.finish();
    session.close().await;
    loaded?;
    Ok(report)
}

/// Finds and loads the files at and below `paths`.
async fn load(
    fs: &FileSystem,
    paths: Vec<String>,
    monitor: &PrefetchMonitor,
) -> Result<(), ClientError> {
    let mut files = Vec::new();
    let mut steps = fs.find_files(Box::new(paths.into_iter()), FindPurpose::Load, None);
    while let Some(step) = steps.next().await {
        match step {
            WalkStep::Files(found) => {
                for entry in found.files() {
                    monitor.expect(entry.attr.size);
                    files.push(found.path_of(entry));
                }
            }
            WalkStep::Failed(path, error) => monitor.report_failure(&path, error),
        }
    }
    files.sort_unstable();
    // Ordinary reads would not do. A client may bypass a slow node, which then gets none of the blocks. `load`
    // asks each block's owner for one byte, and checks that the owner keeps the block.
    let mut loading = stream::iter(files)
        .map(|path| async move {
            let loaded = fs.load(&path, |bytes| monitor.advance(bytes)).await;
            (path, loaded)
        })
        .buffer_unordered(PARALLEL_FILES);
    while let Some((path, loaded)) = loading.next().await {
        match loaded {
            Ok(loaded) => monitor.count_loaded(&path, loaded),
            // Without cache nodes, all other files would fail in the same way.
            Err(error @ ClientError::NoNodes { .. }) => return Err(error),
            Err(error) => monitor.report_failure(&path, error),
        }
    }
    Ok(())
}
