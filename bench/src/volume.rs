//! `millpond-bench volume`: measures formatted volumes, in turn with JuiceFS on the same servers.

mod fixture;
mod work;

use std::fs::{self, File};
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use clap::Args;
use millpond_process::Size;
use millpond_s3_fixture::{Relay, pattern};

use crate::cluster::{ClusterSpec, StoreMount};
use crate::measure::Spread;
use crate::record::{Better, Figure, Row};
use crate::scenario::{CommonArgs, Context};
use fixture::{BUCKET, Fixture, Place};
use work::{PAGE, Work};

const SCENARIO: &str = "volume";

const OPS: Figure = Figure::Ops("ops/s");

const BESIDE_JUICEFS: [(&str, Place, Figure, Work); 10] = [
    ("small-files", Place::Servers, OPS, work::small_files),
    ("appends", Place::Servers, OPS, work::synced_appends),
    ("mkdir", Place::Servers, OPS, work::mkdir),
    ("rename", Place::Servers, OPS, work::rename),
    ("unlink", Place::Servers, OPS, work::unlink),
    ("crowd", Place::Servers, OPS, work::crowd),
    (
        "long-write",
        Place::Servers,
        Figure::Throughput,
        work::long_write,
    ),
    (
        "random-writes",
        Place::Servers,
        Figure::Throughput,
        work::random_writes,
    ),
    ("local/small-files", Place::Local, OPS, work::small_files),
    ("local/appends", Place::Local, OPS, work::synced_appends),
];

/// Change files in a formatted volume, in turn with JuiceFS on the same PostgreSQL and store.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  All cases, with `juicefs` in PATH and PostgreSQL installed:
    millpond-bench volume")]
pub struct VolumeArgs {
    #[command(flatten)]
    #[allow(missing_docs, reason = "flags of their own")]
    pub common: CommonArgs,
}

/// Measures the selected cases and returns their rows.
///
/// # Errors
/// Fails only if the run is interrupted.
pub fn run(context: &Context, _: &VolumeArgs) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    let mut measure =
        |case: &str, figures: &[&str], run: &dyn Fn(&Fixture<'_>, &str) -> Result<Vec<Row>>| {
            let figures = figures.iter().map(|figure| (case, *figure));
            context
                .measure(SCENARIO, figures, || run(&Fixture::start(context)?, case))
                .map(|more| rows.extend(more))
        };
    measure("round-trips", &["trips"], &round_trips)?;
    for (case, place, figure, work) in BESIDE_JUICEFS {
        measure(case, &[figure.name()], &|fixture, case| {
            Ok(vec![beside_juicefs(fixture, case, place, figure, work)?])
        })?;
    }
    measure("amplification", &["sent", "kept"], &amplification)?;
    measure("warm-read", &["throughput", "gets"], &warm_read)?;
    measure("growth", &[OPS.name()], &growth)?;
    Ok(rows)
}

fn count(case: &str, figure: &str, unit: &str, value: f64) -> Row {
    Row::computed(
        SCENARIO,
        case,
        figure,
        unit,
        Better::Lower,
        Spread::once(value),
    )
}

fn beside_juicefs(
    fixture: &Fixture<'_>,
    case: &str,
    place: Place,
    figure: Figure,
    work: Work,
) -> Result<Row> {
    let hosts = if case == "crowd" { 2 } else { 1 };
    let (theirs, volume) = (fixture.juicefs(place, hosts)?, fixture.format(place)?);
    let ours: Vec<_> = (0..hosts)
        .map(|_| fixture.mount(&volume, None))
        .collect::<Result<_>>()?;
    let sample = |roots: Vec<&Path>, round: usize| {
        let dirs: Vec<PathBuf> = roots
            .iter()
            .map(|root| root.join(round.to_string()))
            .collect();
        fs::create_dir(&dirs[0])?;
        work(fixture.context, &dirs)
    };
    let compared = fixture.context.compare(
        (case, |round| {
            sample(ours.iter().map(|it| &*it.root).collect(), round)
        }),
        ("JuiceFS", |round| {
            sample(theirs.iter().map(|it| it.path()).collect(), round)
        }),
    )?;
    Ok(compared.row(SCENARIO, figure))
}

/// Counts the round trips to the database while a small file is created, written and closed.
fn round_trips(fixture: &Fixture<'_>, case: &str) -> Result<Vec<Row>> {
    let server = &fixture.postgres;
    let relay = fixture
        .context
        .runtime
        .block_on(Relay::start(server.addr))?;
    let url = server
        .new_database()?
        .replace(&server.addr.to_string(), &relay.addr.to_string());
    let (mount, mut trips) = (fixture.mount(&fixture.format_in(&url)?, None)?, Vec::new());
    for number in 0..fixture.context.pick(2000, 200) {
        let before = relay.round_trips();
        work::write(&work::name(&mount.root, number), PAGE, 1)?;
        trips.push((relay.round_trips() - before) as f64);
    }
    trips.sort_by(f64::total_cmp);
    let mean = trips.iter().sum::<f64>() / trips.len() as f64;
    let note = format!("the median; {mean:.2} on average, with heartbeats and listings");
    Ok(vec![
        count(case, "trips", "round trips", trips[trips.len() / 2]).with_note(note),
    ])
}

/// Counts the bytes that random writes and their compaction store, and those that stay.
fn amplification(fixture: &Fixture<'_>, case: &str) -> Result<Vec<Row>> {
    let volume = fixture.format(Place::Servers)?;
    let mount = fixture.mount(&volume, None)?;
    // Enough flushes that all parts of the file need compaction.
    let (path, flushes) = (mount.root.join("long"), fixture.context.pick(64, 24));
    let written = work::overwrite(fixture.context, &path, flushes, None)?.bytes as f64;
    let live = fs::metadata(path)?.len() as f64;
    let stored = || {
        volume.run(&["volume", "status"])?["stored_bytes"]
            .as_f64()
            .context("no stored_bytes")
    };
    // Nothing was deleted so far. Inline bytes count again when they are packed.
    let before = stored()?;
    let compacted = volume.run(&["volume", "compact"])?["bytes"]
        .as_f64()
        .context("no bytes")?;
    volume.run(&["volume", "gc"])?;
    Ok(vec![
        count(case, "sent", "ratio", (before - live + compacted) / written),
        count(case, "kept", "ratio", stored()? / live),
    ])
}

/// Reads a file from a cache node through a new mount, after a rename. Plain objects are not renamed.
fn warm_read(fixture: &Fixture<'_>, case: &str) -> Result<Vec<Row>> {
    let (context, store) = (fixture.context, &fixture.store);
    let ours = fixture.mount(
        &fixture.format(Place::Servers)?,
        Some(ClusterSpec::measured(1, Size::mib(2048))),
    )?;
    let cluster = ours.cluster.as_ref().context("no cluster")?;
    let mebibytes = context.pick(512, 32);
    store.put_generated(BUCKET, "plain/0", mebibytes << 20, context.seed);
    cluster.add_ufs("/plain", &format!("s3://{BUCKET}/plain"), &store.options())?;
    work::write(
        &ours.root.join("0"),
        &pattern(context.seed, 0, 1 << 20),
        mebibytes,
    )?;
    cluster.command_output(&["load", "--wait", "/data", "/plain"])?;
    let read = |path: String| {
        let mount = cluster.new_mount(&[])?;
        let file = File::open(mount.path().join(path))?;
        let before = store.counters().gets;
        let sample = work::repeat(1, None, |_| {
            Ok(io::copy(
                &mut BufReader::with_capacity(1 << 20, &file),
                &mut io::sink(),
            )?)
        })?;
        anyhow::Ok((sample, store.counters().gets - before))
    };
    let (mut name, mut gets) = (0, 0);
    let renamed = |_| {
        fs::rename(
            ours.root.join(name.to_string()),
            ours.root.join((name + 1).to_string()),
        )?;
        name += 1;
        read(format!("data/{name}"))
            .inspect(|(_, more)| gets += more)
            .map(|(sample, _)| sample)
    };
    let compared = context.compare(
        (case, renamed),
        ("plain objects", |_| Ok(read("plain/0".into())?.0)),
    )?;
    Ok(vec![
        compared.row(SCENARIO, Figure::Throughput),
        count(case, "gets", "requests", gets as f64),
    ])
}

/// Compares the same work in a directory of 100,000 files and in a volume with a tenth of them.
fn growth(fixture: &Fixture<'_>, case: &str) -> Result<Vec<Row>> {
    let context = fixture.context;
    let filled = |files: u64| -> Result<StoreMount> {
        context.step(format!("making {files} files"));
        let mount = fixture.mount(&fixture.format(Place::Servers)?, None)?;
        work::repeat(files, None, |n| {
            work::write(&work::name(&mount.root, n), b"x", 1)
        })?;
        Ok(mount)
    };
    let (large, small) = (
        filled(context.pick(100_000, 1000))?,
        filled(context.pick(10_000, 100))?,
    );
    let compared = context.compare(
        (case, |_| work::churn(context, &large.root)),
        ("a tenth of the files", |_| {
            work::churn(context, &small.root)
        }),
    )?;
    Ok(vec![compared.row(SCENARIO, OPS)])
}
