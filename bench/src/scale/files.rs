//! Cases with more files: all in one directory, and spread over many.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use millpond_client::ClientConfig;

use super::ScaleArgs;
use super::cost::CostMeter;
use super::data::start_cluster;
use super::growth::{self, Cost, Step};
use crate::record::Row;
use crate::scenario::Context;
use crate::workload::{DataSource, FileOrder, FileTask, FileWork, SeededFiles, tree};

/// Size of each file in bytes.
const SIZE: u64 = 32;
/// Path at which clients find the files.
const MOUNT: &str = "/files";
/// Number of files in each of many directories.
const FILES_PER_DIR: usize = 10;
/// Number of clients that go through all files, one after the other. The first one finds nothing cached.
const CLIENTS: usize = 3;
/// Number of times that each client goes through all files while it has their attributes in memory.
const PASSES: usize = 10;
/// Number of directories or files that a client asks for at a time.
const WORKERS: usize = 8;
/// Bytes of data for which the cluster has memory. Its listings get a small part of it.
const CLUSTER_DATA: u64 = 1 << 30;

/// Measures how the cost of a file grows with the size of its directory.
pub(super) fn measure_one_directory(context: &Context, args: &ScaleArgs) -> Result<Vec<Row>> {
    let cases = [
        "one-directory/list",
        "one-directory/stat",
        "one-directory/open",
        "one-directory/read",
    ];
    measure(context, args, cases, usize::MAX)
}

/// Measures how the cost of a file grows with the number of directories.
pub(super) fn measure_directories(context: &Context, args: &ScaleArgs) -> Result<Vec<Row>> {
    let cases = [
        "directories/list",
        "directories/stat",
        "directories/open",
        "directories/read",
    ];
    measure(context, args, cases, FILES_PER_DIR)
}

/// Lists, stats, opens and reads files, of which each directory has at most `per_dir`. Returns the rows of `cases`, one
/// for each of these steps.
fn measure(
    context: &Context,
    args: &ScaleArgs,
    cases: [&'static str; 4],
    per_dir: usize,
) -> Result<Vec<Row>> {
    let step = |case, costs| Step {
        case,
        unit: "file",
        costs,
    };
    let [list, stat, open, read] = cases;
    let steps = [
        step(
            list,
            &[Cost::Cpu, Cost::Time, Cost::Memory, Cost::Requests][..],
        ),
        step(stat, &[Cost::Cpu]),
        step(open, &[Cost::Cpu]),
        step(read, &[Cost::Cpu, Cost::Time, Cost::Requests]),
    ];
    let counts = args.both(args.files.unwrap_or_else(|| context.pick(1000, 300)));
    let root = context.new_dir("files")?;
    let cluster = start_cluster(context, 3, CLUSTER_DATA)?;
    let uri = format!("file://{}", root.display());
    cluster.add_ufs(MOUNT, &uri, &BTreeMap::new())?;
    growth::measure(context, args.factor, steps, |size, round| {
        // Each run has files that are new to the cluster.
        let (name, count) = (format!("{size}-{round}"), counts[size]);
        let files = tree::files(count, SIZE, count.div_ceil(per_dir));
        let data = SeededFiles::write(&root.join(&name), files, context.seed)?;
        let connect = |_| {
            // They believe attributes for as long as a run takes.
            let config = ClientConfig {
                metadata_ttl: Duration::from_secs(3600),
                ..ClientConfig::default()
            };
            let client = cluster.client(context, config)?;
            Ok(DataSource::library(
                &client,
                &format!("{MOUNT}/{name}"),
                &context.runtime,
            ))
        };
        let clients = (0..CLIENTS).map(connect).collect::<Result<Vec<_>>>()?;
        // Each client performs `task` on all files, `passes` times.
        let cost = |task, passes: usize| {
            let meter = CostMeter::start(&cluster)?;
            for client in &clients {
                let work = match task {
                    FileTask::Read => FileWork::verified_reads(client, &data).workers(WORKERS),
                    FileTask::LongList => {
                        FileWork::new(task, client, data.files()).workers(WORKERS)
                    }
                    FileTask::Stat | FileTask::Open => FileWork::new(task, client, data.files()),
                };
                // In order, each file would be fetched before it is opened.
                let work = work.order(FileOrder::Shuffled(context.seed));
                for _ in 0..passes {
                    let found = work.pass(&[])?.ops;
                    ensure!(
                        found == count as u64,
                        "{found} files were found, not {count}"
                    );
                }
            }
            meter.finish(&cluster, (count * passes * CLIENTS) as f64)
        };
        let costs = [
            cost(FileTask::LongList, 1)?,
            cost(FileTask::Stat, PASSES)?,
            cost(FileTask::Open, PASSES)?,
            cost(FileTask::Read, 1)?,
        ];
        cluster.end_clients().map(|()| costs)
    })
}
