//! `millpond-bench hosts`: the main job. Programs on one host read through a mount from a warm node on another.
//!
//! | module | contains |
//! |---|---|
//! | `network` | two network namespaces and the link between them |
//! | `tier` | the node on one host, and Millpond's mounts on the other |
//! | `loaders` | reads as loaders of samples and models make them |
//! | `model` | a safetensors file, and the order in which its library reads it |
//! | `far`, `slow_link` | a stream and a model across a link with delay, and a model from a slow store |
//! | `cold` | first reads from a store as slow as S3, by each product and without any |
//! | `eight_hosts` | one model for many hosts, from a store with a limit for all of them |
//! | `web_server` | nginx on the node's host, and plain `sendfile` from it |
//! | `peers` | JuiceFS and rclone, with and without a cache |

mod cold;
mod eight_hosts;
mod far;
mod loaders;
mod model;
mod network;
mod peers;
mod slow_link;
mod tier;
mod web_server;

pub(crate) use eight_hosts::STORE_BYTES;
pub use network::Host;

use std::path::Path;

use anyhow::Result;
use clap::Args;
use millpond_process::{Size, UsageError};

use crate::measure::{Arm, Sample, interleave};
use crate::record::noise::machine_seconds;
use crate::record::{Figure, FigureProof, Row};
use crate::scenario::{CommonArgs, Context, Impossible, need_fuse};
use crate::workload::dd;
use crate::workload::{DataSource, FileInfo, SeededFiles, pages, verify};

use network::TwoHosts;
use peers::{PeerResult, Peers, Setting};
use tier::WarmNode;
use web_server::WebServer;

const SCENARIO: &str = "hosts";
const MTUS: [u32; 2] = [1500, 9000];
const FILES: usize = 4;
const FIGURES: [Figure; 2] = [Figure::Throughput, Figure::CpuPerGb];
const SENDFILE: &str = "sendfile";
/// The way whose limit is `sendfile`.
const CLEAR: &str = "clear";

/// Programs that read the files: `count` dd at a time, with `operands`.
#[derive(Debug, Clone, Copy)]
struct Readers {
    name: &'static str,
    count: usize,
    operands: &'static [&'static str],
}

const ONE_DD: Readers = Readers {
    name: "1",
    count: 1,
    operands: dd::PLAIN,
};
const FOUR_DD: Readers = Readers {
    name: "4",
    count: FILES,
    operands: dd::PLAIN,
};
const FOUR_DIRECT_DD: Readers = Readers {
    name: "direct-4",
    count: FILES,
    operands: dd::DIRECT,
};
const READERS: [Readers; 3] = [ONE_DD, FOUR_DD, FOUR_DIRECT_DD];

/// The names and flags of Millpond's mounts.
const MOUNTS: [(&str, &[&str]); 4] = [
    ("default", &[]),
    ("quic", &["--transport", "quic"]),
    ("tcp", &["--transport", "tcp"]),
    (CLEAR, &["--transport", "tcp", "--encryption", "off"]),
];

/// Read with dd through a mount from a warm cache node on another host, beside JuiceFS and rclone.
///
/// The hosts are two network namespaces, joined by a link with MTU 1500 or 9000. One or four dd read four files, none of
/// which the reading host has cached. The node has them on its disk. JuiceFS and rclone read from
/// nginx over TLS across the same link. Millpond is compared with the better of them, and without encryption with plain
/// sendfile. CPU time is that of the whole machine. Needs root, ip, nginx, openssl, juicefs and rclone.
/// In the cases `direct-4`, dd reads with O_DIRECT, so that no product pays for the page cache.
///
/// JuiceFS and rclone run without a cache, and with an empty one of the size of Millpond's memory
/// limit. For a model they always have the cache. For large files in a slow store they also run with
/// more parallel requests. The best result counts. Each way repeats its reads until they have taken --duration.
///
/// In the cases `loaders`, four workers read files of 112 KiB in random order, or random rows of 8 KiB of mapped files,
/// or a loader reads a model of 384 MiB as the safetensors library does. These have MTU 1500 and a new mount for each run.
/// `loaders/data-set` reads the small files with cache_profile=dataset and --read-only. The peers
/// are then read-only too, and trust names for ten minutes. In `loaders/direct`, four dd read the large
/// files with O_DIRECT, which fills the memory of the new mount.
///
/// In the cases `cold`, nothing is cached anywhere, and the store is as slow as S3. Millpond reads
/// through an empty node, and with a mount alone. It is compared with plain GETs, which download a
/// model before it is loaded. The data are three or four times as large as each memory cache. All of
/// it runs on one host, and the store has no TLS.
///
/// In `eight-hosts`, eight mounts of each product load one model at once from that store, which sends
/// 1 Gbit/s to all of them together. Millpond's read through three empty nodes.
///
/// The cases `far` need no other product. A new mount reads a model of 384 MiB, with dd or as its library does: across a
/// link of 1.6 Gbit/s with a round trip of 6 ms, or from a store as slow as S3. In `far/flows` three
/// nodes serve it, and each flow gets a twentieth of the link. In `far/slow-store` the store has a
/// tenth of the speed of S3, and the loader is compared with parallel GETs.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  millpond-bench hosts
  millpond-bench hosts --case mtu-1500/default --json")]
pub struct HostsArgs {
    #[command(flatten)]
    #[allow(missing_docs, reason = "flags of their own")]
    pub common: CommonArgs,
    /// Size of each of the 4 files [default: 256MiB, with --quick 128MiB]
    #[arg(long, value_name = "SIZE")]
    pub size: Option<Size>,
}

/// Measures the selected cases and returns their rows.
///
/// # Errors
/// [`UsageError`] for flags that make no sense, or when interrupted. Any other failure becomes rows that describe it.
pub fn run(context: &Context, args: &HostsArgs) -> Result<Vec<Row>> {
    let size = args
        .size
        .unwrap_or_else(|| Size::mib(context.pick(256, 128)));
    if size < Size::mib(32) {
        return Err(UsageError::new("--size takes at least 32MiB").into());
    }
    let mut rows = Vec::new();
    for mtu in MTUS {
        let link = format!("mtu-{mtu}");
        if !context.wanted.wants_any(&link) {
            continue;
        }
        // The cases of the others are wanted with the link, or by their names.
        let ours = MOUNTS.map(|(way, _)| READERS.map(|readers| case(&link, way, readers)));
        let mut cases = ours.as_flattened().to_vec();
        if !cases.iter().any(|case| context.wanted.wants(case)) {
            cases = vec![link.clone()];
        }
        let figures = cases
            .iter()
            .flat_map(|case| FIGURES.map(|it| (case, it.name())));
        rows.extend(context.measure(SCENARIO, figures, || {
            measure(context, &two_hosts(mtu)?, &link, size.bytes())
        })?);
    }
    let figures = loaders::SAMPLE_CASES.map(|case| (case, Figure::Throughput.name()));
    rows.extend(context.measure(SCENARIO, figures, || {
        loaders::measure_samples(context, &two_hosts(MTUS[0])?, size.bytes())
    })?);
    let figures = [(loaders::MODEL_CASE, Figure::Throughput.name())];
    rows.extend(context.measure(SCENARIO, figures, || {
        loaders::measure_model(context, &two_hosts(MTUS[0])?)
    })?);
    for case in cold::CASES {
        let figures = [(case, Figure::Throughput.name())];
        rows.extend(context.measure(SCENARIO, figures, || {
            cold::measure(context, case, size.bytes())
        })?);
    }
    let figures = [(eight_hosts::CASE, Figure::Seconds.name())];
    rows.extend(context.measure(SCENARIO, figures, || eight_hosts::measure(context))?);
    for case in far::CASES
        .into_iter()
        .filter(|case| context.wanted.wants(case))
    {
        let figures = [(case, Figure::Throughput.name())];
        rows.extend(context.measure(SCENARIO, figures, || far::measure(context, case))?);
    }
    Ok(rows)
}

/// Returns two hosts with a link of this `mtu`, if this machine has all that the scenario needs.
fn two_hosts(mtu: u32) -> Result<TwoHosts> {
    need_fuse()?;
    web_server::check_programs().map_err(Impossible)?;
    Ok(TwoHosts::new(mtu).map_err(|error| Impossible(format!("{error:#}")))?)
}

/// Returns the name of a case.
fn case(link: &str, way: &str, readers: Readers) -> String {
    format!("{link}/{way}/{}", readers.name)
}

/// Measures all ways across the link of `hosts` in turn, with files of `size` bytes, and returns their rows.
fn measure(context: &Context, hosts: &TwoHosts, link: &str, size: u64) -> Result<Vec<Row>> {
    let dir = tempfile::tempdir_in(context.dir())?;
    context.step("writing the data");
    let files = FileInfo::numbered("", FILES as u64, size);
    let data = SeededFiles::write(&dir.path().join("data"), files, context.seed)?;
    context.step("starting the node and nginx");
    let node = WarmNode::start(context, hosts, &data)?;
    let web = WebServer::start(hosts, dir.path())?;
    let mut ours = Vec::new();
    for (way, flags) in MOUNTS {
        if context.wanted.wants_any(&format!("{link}/{way}")) {
            ours.push((way, node.mount(flags)?));
        }
    }
    let peers = Peers::start(context, web.for_peers(), &data)?;
    let mut mounts = Vec::new();
    mounts.extend(ours.iter().map(|(way, it)| (*way, WarmNode::files_in(it))));
    mounts.extend(peers.roots().map(|(peer, root)| (peer.name(), root.into())));
    let mut verified = Vec::new();
    for (way, root) in &mounts {
        context.step(format!("comparing every byte of {way}"));
        let source = DataSource::Dir(root.clone());
        verified.push(verify::compare_with_seed(&source, &data));
        // A mount uses the page cache until it has seen dd stream, and has found its pages gone.
        for _ in 0..2 {
            read_files(root, &data, ONE_DD)?;
        }
    }

    let mut rows = Vec::new();
    for readers in READERS {
        let read = &|root: &Path, _: usize| read_files(root, &data, readers);
        let mut arms = vec![repeated(context, SENDFILE, |_| {
            on_whole_machine(|| web.receive_files(&data, readers.count))
        })];
        for (way, root) in &mounts[..ours.len()] {
            arms.push(repeated(context, way, move |round| read(root, round)));
        }
        let settings = Setting::WITH_AND_WITHOUT_CACHE;
        arms.extend(peers.arms(context, settings, node.memory, read));
        context.step(format!("{link}: readers {}", readers.name));
        let samples = interleave(context.runs, &mut arms)?;
        let sendfile = &samples[0];
        let (of_ours, of_peers) = samples[1..].split_at(ours.len());
        for figure in FIGURES {
            let row = |way: &str, samples: &[Sample]| {
                Row::measured(SCENARIO, case(link, way, readers), figure, samples)
            };
            rows.push(row(SENDFILE, sendfile));
            let results = PeerResult::of_each(figure, settings, of_peers);
            let best = results[0].better(results[1], figure);
            let mut of_mounts = Vec::new();
            for ((way, mount), samples) in ours.iter().zip(of_ours) {
                let row = row(way, samples).with_proof(FigureProof {
                    ufs_bytes: Some(node.store_bytes(mount)?),
                    ..FigureProof::default()
                });
                of_mounts.push(match *way {
                    CLEAR => row.with_limit("plain sendfile", figure, sendfile),
                    _ => row.with_limit(best.peer.title(), figure, best.samples),
                });
            }
            of_mounts
                .extend(results.map(|it| row(it.peer.name(), it.samples).with_note(it.setting)));
            for (row, verified) in of_mounts.iter_mut().zip(&verified) {
                verify::add_to_rows(verified, std::slice::from_mut(row));
            }
            rows.extend(of_mounts);
        }
    }
    Ok(rows)
}

/// Returns an arm that repeats `pass` until its samples add up to the duration of a run.
fn repeated<'a>(
    context: &'a Context,
    name: &str,
    pass: impl Fn(usize) -> Result<Sample> + 'a,
) -> Arm<'a> {
    Arm::new(name, move |round| {
        let mut sample = pass(round)?;
        while sample.elapsed < context.duration {
            sample.append(pass(round)?);
        }
        Ok(sample)
    })
}

/// Looks up each file of `data` below `root`.
fn look_up(root: &Path, data: &SeededFiles) -> Result<()> {
    for file in &**data.files() {
        std::fs::metadata(root.join(&file.path))?;
    }
    Ok(())
}

/// Drops the pages of the files below `root`, and has `readers` read them all.
fn read_files(root: &Path, data: &SeededFiles, readers: Readers) -> Result<Sample> {
    pages::drop_pages(root, data.files())?;
    let paths: Vec<_> = data.files().iter().map(|it| root.join(&it.path)).collect();
    let read = |paths| dd::dd(paths, readers.operands);
    let sample = on_whole_machine(|| paths.chunks(readers.count).map(read).sum());
    // Otherwise each way would need more new memory than the one before.
    pages::drop_pages(root, data.files())?;
    sample
}

/// Runs `read`, which returns its bytes. The sample has the CPU time of the whole machine, because the kernel's
/// network code runs in interrupts.
fn on_whole_machine(read: impl FnOnce() -> Result<u64>) -> Result<Sample> {
    let (cpu, begun) = (machine_seconds(), std::time::Instant::now());
    let bytes = read()?;
    Ok(Sample {
        elapsed: begun.elapsed(),
        cpu_seconds: machine_seconds() - cpu,
        bytes,
        ops: FILES as u64,
        ..Sample::default()
    })
}
