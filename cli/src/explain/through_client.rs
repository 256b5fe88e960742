//! Reads a sample of the namespace with a client in this process. Its own time stands for that of a mount.

use std::time::{Duration, Instant};

use futures::StreamExt as _;
use futures::future::join_all;
use millpond_client::{FileSystem, WalkStep};
use millpond_proto::MountPath;
use rand::seq::SliceRandom as _;

use super::observation::Observation;
use super::{SAMPLE_BYTES, SAMPLE_FILE_BYTES, SAMPLE_FILES, SAMPLE_READ, cpu_time};
use crate::connect::ClusterArgs;
use crate::node_transport::NodeTransport;

/// Reads files at `path` for at most `duration`.
pub(super) async fn sample(
    cluster: &ClusterArgs,
    path: &MountPath,
    duration: Duration,
) -> anyhow::Result<Observation> {
    let session = cluster.file_system().await?;
    session
        .run(async |fs| read_sample(fs, path, duration).await)
        .await
}

async fn read_sample(
    fs: &FileSystem,
    path: &MountPath,
    duration: Duration,
) -> anyhow::Result<Observation> {
    let files = find_files(fs, path).await?;
    // A mount has its connections open. Making them here must not count as a slow network.
    join_all(
        fs.view()
            .serving()
            .map(|member| fs.data().node_stats(member.id)),
    )
    .await;
    let cpu_before = cpu_time::of_process(std::process::id());
    let (before, started, mut bytes) = (fs.stats(), Instant::now(), 0);
    let mut reads = 0;
    'files: for path in files {
        let file = fs.open(&path).await?;
        let end = file.attr().size.min(SAMPLE_FILE_BYTES);
        file.will_read(0..end);
        for offset in (0..end).step_by(SAMPLE_READ) {
            bytes += file.read(offset, SAMPLE_READ as u32).await?.len() as u64;
            reads += 1;
            if started.elapsed() >= duration || bytes >= SAMPLE_BYTES {
                break 'files;
            }
        }
    }
    let elapsed = started.elapsed();
    let mut observed = Observation::of_client(
        &before,
        &fs.stats(),
        if bytes == 0 { Duration::ZERO } else { elapsed },
    );
    (observed.elapsed, observed.reads) = (elapsed, reads);
    observed.wanted_cpus = cpu_time::wanted_since(std::process::id(), cpu_before, elapsed);
    observed.note_own_host(fs.bytes_from_own_host());
    observed.transports = NodeTransport::of_client(fs);
    Ok(observed)
}

/// Returns some files at or below `path` that are not empty, in a random order.
async fn find_files(fs: &FileSystem, path: &MountPath) -> anyhow::Result<Vec<String>> {
    let (mut steps, mut files) = (
        fs.walk(Box::new(std::iter::once(path.to_string()))),
        Vec::new(),
    );
    while files.len() < SAMPLE_FILES
        && let Some(step) = steps.next().await
    {
        match step {
            WalkStep::Files(found) => files.extend(
                found
                    .files()
                    .filter(|file| file.attr.size > 0)
                    .map(|file| found.path_of(file)),
            ),
            WalkStep::Failed(failed, error) if failed == path.as_str() => return Err(error.into()),
            WalkStep::Failed(..) => {}
        }
    }
    files.shuffle(&mut rand::rng());
    Ok(files)
}
