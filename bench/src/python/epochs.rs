//! Epochs of a DataLoader over files of 128 KiB.
//!
//! The kernel's pages of the files on a mount and on the local disk are dropped before each epoch, because the datasets
//! of real trainings do not fit into memory.

use std::fs;
use std::path::Path;

use anyhow::Result;
use millpond_fuse::preflight;
use serde_json::json;

use super::SCENARIO;
use super::driver::Answer;
use super::fixture::{BUCKET, CLIENT_MIB, PythonFixture, ReadWay};
use crate::gateway::NumberedObjects;
use crate::record::{Figure, Row, Status};
use crate::workload::DataSource;

const FILE_SIZE: usize = 128 << 10;
const WORKERS: u32 = 2;
const FIGURE: Figure = Figure::Ops("files/s");

/// The size of a batch, and the seconds for which the training loop computes on it.
#[derive(Clone, Copy)]
struct Steps(u32, f64);

/// A loop that takes batches as fast as they come.
const NO_COMPUTING: Steps = Steps(64, 0.0);
/// ResNet-50 on an H100, as MLPerf Storage simulates it.
const RESNET50: Steps = Steps(400, 0.224);

/// Compares the package with the same loader on a mount, and with loaders that read the store.
pub(super) fn measure_batches(fixture: &PythonFixture<'_>, group: &str) -> Result<Vec<Row>> {
    write_files(fixture)?;
    let epoch = |source: &str, is_verifying| epoch(fixture, source, NO_COMPUTING, is_verifying);
    let boto3 = |is_verifying| epoch(&format!("boto3://{BUCKET}/train"), is_verifying);
    let s3fs = |is_verifying| epoch(&format!("s3fs://{BUCKET}/train"), is_verifying);
    let way = |case, name, read| ReadWay { case, name, read };
    let mut limits = vec![
        way("boto3", "boto3 with 16 threads, from the store", &boto3),
        way(
            "s3fs",
            "s3fs with 16 requests at a time, from the store",
            &s3fs,
        ),
    ];
    let mut rows = Vec::new();
    let mount = match preflight::check_right() {
        Ok(_) => {
            // As much memory as the workers have together.
            let memory = format!("{}MiB", CLIENT_MIB * u64::from(WORKERS));
            Some(fixture.cluster.new_mount(&["--memory-limit", &memory])?)
        }
        Err(why) => {
            let case = format!("{group}/mount");
            rows.push(Row::unmeasured(
                SCENARIO,
                case,
                FIGURE.name(),
                Status::Impossible,
                why.to_string(),
            ));
            None
        }
    };
    let mounted = mount.as_ref().map(|mount| {
        let dir = mount.path().join(BUCKET).join("train");
        move |is_verifying| uncached_epoch(fixture, &dir, NO_COMPUTING, is_verifying)
    });
    if let Some(mounted) = &mounted {
        limits.push(way("mount", "the same loader on a mount", mounted));
    }
    let ours = |is_verifying| epoch(&fixture.url(&format!("/{BUCKET}/train")), is_verifying);
    rows.extend(fixture.compare(group, FIGURE, &ours, &limits)?);
    Ok(rows)
}

/// Compares how busy the package and a local disk keep a simulated accelerator. It computes equally long on each file,
/// so the ratio of the files per second is that of its utilisation.
pub(super) fn measure_accelerator(fixture: &PythonFixture<'_>, group: &str) -> Result<Vec<Row>> {
    write_files(fixture)?;
    let url = fixture.url(&format!("/{BUCKET}/train"));
    let local = ReadWay {
        case: "resnet50",
        name: "the same loader on a local disk",
        read: &|is_verifying| {
            uncached_epoch(fixture, &fixture.local("train"), RESNET50, is_verifying)
        },
    };
    let ours = |is_verifying| epoch(fixture, &url, RESNET50, is_verifying);
    let Steps(batch_size, seconds) = RESNET50;
    let busy = format!(
        "an accelerator that never waits takes {:.0} files/s",
        f64::from(batch_size) / seconds
    );
    let rows = fixture.compare(group, FIGURE, &ours, &[local])?;
    Ok(rows.into_iter().map(|row| row.with_note(&busy)).collect())
}

/// Writes the same files to the store and to the local directory.
fn write_files(fixture: &PythonFixture<'_>) -> Result<()> {
    let files = NumberedObjects {
        seed: fixture.context.seed,
        count: fixture.context.pick(4000, 1200),
        size: FILE_SIZE,
    };
    fs::create_dir(fixture.local("train"))?;
    for (number, content) in files.contents().enumerate() {
        let name = format!("train/{number}");
        fs::write(fixture.local(&name), &content)?;
        fixture.store.put(BUCKET, &name, content);
    }
    Ok(())
}

fn epoch(
    fixture: &PythonFixture<'_>,
    source: &str,
    steps: Steps,
    is_verifying: bool,
) -> Result<Answer> {
    let arguments = json!({
        "source": source,
        "batch_size": steps.0,
        "step": steps.1,
        "workers": WORKERS,
        "is_verifying": is_verifying,
        "store": fixture.store.options(),
    });
    fixture.driver.call("epoch", &arguments)
}

/// Runs an epoch over the directory `dir`, of whose files the kernel has no pages.
fn uncached_epoch(
    fixture: &PythonFixture<'_>,
    dir: &Path,
    steps: Steps,
    is_verifying: bool,
) -> Result<Answer> {
    let source = DataSource::Dir(dir.to_owned());
    source.drop_pages(&source.files()?)?;
    epoch(fixture, &dir.to_string_lossy(), steps, is_verifying)
}
