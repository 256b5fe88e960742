//! `millpond-bench hosts`: the main job. Programs on one host read through a mount from a warm node on another.
//!
//! | module | contains |
//! |---|---|
//! | `network` | two network namespaces and the link between them |
//! | `tier` | the node on one host, and Millpond's mounts on the other |
//! | `loaders` | reads as loaders of samples and models make them |
//! | `model` | a safetensors file, and the order in which its library reads it |
//! | `far`, `slow_link` | a stream and a model across a link with delay, and a model from a slow store |
//! | `others` | nginx on one host; plain `sendfile`, JuiceFS and rclone on the other |

mod far;
mod loaders;
mod model;
mod network;
mod others;
mod slow_link;
mod tier;

pub use network::Host;

use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::Args;
use millpond_process::{Size, UsageError};

use crate::field::products::Product;
use crate::field::tools;
use crate::measure::{Arm, Sample, interleave};
use crate::record::noise::machine_seconds;
use crate::record::{Figure, FigureProof, Row};
use crate::scenario::{CommonArgs, Context, Impossible, need_fuse};
use crate::workload::{DataSource, FileInfo, SeededFiles, pages, verify};

use network::TwoHosts;
use others::WebServer;
use tier::WarmNode;

const SCENARIO: &str = "hosts";
const MTUS: [u32; 2] = [1500, 9000];
const FILES: usize = 4;
const READERS: [usize; 2] = [1, FILES];
const FIGURES: [Figure; 2] = [Figure::Throughput, Figure::CpuPerGb];
const PEERS: [Product; 2] = [Product::JuiceFs, Product::Rclone];
const SENDFILE: &str = "sendfile";
/// The way whose limit is `sendfile`.
const CLEAR: &str = "clear";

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
/// which the reading host has cached. The node has them on its disk. JuiceFS and rclone have no cache, and read from
/// nginx over TLS across the same link. Millpond is compared with the better of them, and without encryption with plain
/// sendfile. CPU time is that of the whole machine. Needs root, ip, nginx, openssl, juicefs and rclone.
///
/// In the cases `loaders`, four workers read files of 112 KiB in random order, or random rows of 8 KiB of mapped files,
/// or a loader reads a model of 384 MiB as the safetensors library does. These have MTU 1500 and a new mount for each run,
/// and are compared with JuiceFS.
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
    others::check_programs().map_err(Impossible)?;
    Ok(TwoHosts::new(mtu).map_err(|error| Impossible(format!("{error:#}")))?)
}

/// Returns the name of a case.
fn case(link: &str, way: &str, readers: usize) -> String {
    format!("{link}/{way}/{readers}")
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
    let peers = [web.mount_juicefs(&data)?, web.mount_rclone()?];
    let mut mounts: Vec<(&str, PathBuf)> = Vec::new();
    mounts.extend(ours.iter().map(|(way, it)| (*way, WarmNode::files_in(it))));
    mounts.extend((PEERS.iter().zip(&peers)).map(|(peer, it)| (peer.name(), it.path().into())));
    let mut verified = Vec::new();
    for (way, root) in &mounts {
        context.step(format!("comparing every byte of {way}"));
        let source = DataSource::Dir(root.clone());
        verified.push(verify::compare_with_seed(&source, &data));
        // A mount uses the page cache until it has seen dd stream, and has found its pages gone.
        for _ in 0..2 {
            read_files(root, &data, 1)?;
        }
    }

    let mut rows = Vec::new();
    for readers in READERS {
        let (data, web) = (&data, &web);
        let mut arms = vec![Arm::new(SENDFILE, |_| {
            on_whole_machine(|| web.receive_files(data, readers))
        })];
        arms.extend(mounts.iter().map(|(way, root)| {
            Arm::new(*way, move |_| {
                context.step(case(link, way, readers));
                read_files(root, data, readers)
            })
        }));
        let samples = interleave(context.runs, &mut arms)?;
        let (sendfile, of_mounts) = (&samples[0], &samples[1..]);
        for figure in FIGURES {
            let row = |way: &str, samples: &[Sample]| {
                Row::measured(SCENARIO, case(link, way, readers), figure, samples)
            };
            rows.push(row(SENDFILE, sendfile));
            let (peer, best) = better_peer(figure, &of_mounts[ours.len()..]);
            for (number, (way, _)) in mounts.iter().enumerate() {
                let mut row = [row(way, &of_mounts[number])];
                if let Some((_, mount)) = ours.get(number) {
                    let (limit, samples) = match *way {
                        CLEAR => ("plain sendfile", &sendfile[..]),
                        _ => (peer.title(), best),
                    };
                    let proof = FigureProof {
                        ufs_bytes: Some(node.store_bytes(mount)?),
                        ..FigureProof::default()
                    };
                    row = row.map(|it| it.with_limit(limit, figure, samples));
                    row = row.map(|it| it.with_proof(proof.clone()));
                }
                verify::add_to_rows(&verified[number], &mut row);
                rows.extend(row);
            }
        }
    }
    Ok(rows)
}

/// Returns the peer whose `samples` have the better median of `figure`, with these samples.
fn better_peer(figure: Figure, samples: &[Vec<Sample>]) -> (Product, &[Sample]) {
    let median = |samples: &[Sample]| {
        let spread = crate::measure::Spread::of(samples.iter().map(|sample| figure.of(sample)));
        spread.map_or(f64::NAN, |spread| spread.median)
    };
    let second_is_higher = median(&samples[1]) > median(&samples[0]);
    let better = usize::from(second_is_higher == matches!(figure, Figure::Throughput));
    (PEERS[better], &samples[better])
}

/// Drops the pages of the files below `root`, and has `readers` dd at a time read them all.
fn read_files(root: &Path, data: &SeededFiles, readers: usize) -> Result<Sample> {
    pages::drop_pages(root, data.files())?;
    let paths: Vec<_> = data.files().iter().map(|it| root.join(&it.path)).collect();
    let sample = on_whole_machine(|| {
        let read = |some| Ok(tools::dd(some, &[])?.bytes);
        paths.chunks(readers).map(read).sum()
    });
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
