//! The cases that `bench/goals.toml` names, on mounts and clusters that are started for them.
//!
//! | module | contains |
//! |---|---|
//! | `warm` | reads from the kernel's pages, and from the tiers of a mount or of the library |
//! | `ring` | reads from three nodes |
//! | `cold` | reads from a store with the latencies of S3 |

mod cold;
mod ring;
mod warm;

use anyhow::Result;
use millpond_process::Size;

use super::SCENARIO;
use super::args::ReadArgs;
use crate::cluster::MountProcess;
use crate::record::Row;
use crate::scenario::Context;
use crate::workload::{DataSource, FileInfo, ReadShape, ReadWorkload, SeededFiles};

/// Name of the file that is read.
const FILE: &str = "data";

/// Measures the selected cases and returns their rows. A group that fails leaves rows that describe the failure.
///
/// # Errors
/// If the data cannot be written, or when interrupted.
pub(super) fn run(context: &Context, args: &ReadArgs) -> Result<Vec<Row>> {
    if !context.wanted.wants_any("fuse") && !context.wanted.wants_any("library") {
        return Ok(Vec::new());
    }
    let size = args
        .size
        .unwrap_or_else(|| Size::mib(context.pick(256, 64)));
    context.step(format!("writing {size} of data"));
    let files = FileInfo::single(FILE, size.bytes());
    let data = SeededFiles::write(&context.new_dir("data")?, files, context.seed)?;
    let fixture = GoalFixture { context, data };
    let groups = [
        warm::kernel_warm,
        warm::tier_warm,
        warm::passthrough,
        ring::through_mount,
        ring::through_library,
        cold::run,
        warm::library,
    ];
    let rows = groups.iter().map(|group| group(&fixture));
    Ok(rows.collect::<Result<Vec<_>>>()?.concat())
}

/// Context and data that all groups use.
#[derive(Debug)]
struct GoalFixture<'a> {
    context: &'a Context,
    /// A directory with one file, [`FILE`].
    data: SeededFiles,
}

impl GoalFixture<'_> {
    /// Returns the size of the file in bytes.
    fn size(&self) -> u64 {
        self.data.files()[0].size
    }

    /// Returns a size of a cache that holds all data with room to spare.
    fn ample_cache(&self) -> Size {
        Size::mib(self.size() / (512 << 10) + 64)
    }

    /// Describes reads of the data in the order and size of `shape`.
    fn workload(&self, shape: ReadShape) -> ReadWorkload<'_> {
        ReadWorkload::new(self.data.files(), shape, self.context.seed)
    }

    /// Drops the kernel's pages of `source`, then reads everything twice without measuring it. A mount fills the page
    /// cache in the second pass.
    fn warm(&self, source: &DataSource) -> Result<()> {
        self.context.step("warming up");
        // Pages that a writer has left are read at another speed than those that a reader has left.
        source.drop_pages(self.data.files())?;
        let once = self.workload(ReadShape::SEQUENTIAL);
        once.pass(source).and_then(|_| once.pass(source)).map(drop)
    }
}

/// Bytes that a mount has served so far, in total and by source.
#[derive(Debug, Clone, Copy)]
struct ServedBytes {
    all: f64,
    memory: f64,
    peer: f64,
}

impl ServedBytes {
    /// Returns the bytes that `mount` has served since its start.
    fn of_mount(mount: &MountProcess) -> Result<Self> {
        let metrics = mount.metrics()?;
        let sum = |labels: &[&str]| metrics.sum("millpond_client_read_bytes_total", labels);
        Ok(Self {
            all: sum(&[]),
            memory: sum(&["source=\"memory\""]),
            peer: sum(&["source=\"peer\""]),
        })
    }

    /// Returns which share of the bytes served since `earlier` came from the mount's memory tier, and which from cache
    /// nodes.
    fn shares_since(self, earlier: Self) -> (f64, f64) {
        let all = self.all - earlier.all;
        (
            (self.memory - earlier.memory) / all,
            (self.peer - earlier.peer) / all,
        )
    }
}
