//! `millpond-bench write-back`: saves files on a mount with `write_back=2+1`, and ships them.

mod fixture;

use std::fs::{self, File};
use std::io::{self, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use anyhow::Result;
use clap::Args;
use millpond_s3_fixture::S3Op;

use crate::cluster::JuiceFsVolume;
use crate::measure::{Sample, Spread};
use crate::record::{Better, Figure, Row};
use crate::scenario::{CommonArgs, Comparison, Context};
use crate::workload::workers::{WorkerStep, run_threads};
use crate::writing::direct;
use crate::writing::files::{self, PIECE};
use fixture::{BACK, DIRECT, Fixture};

const SCENARIO: &str = "write-back";

const FILES: Figure = Figure::Ops("files/s");

/// Time that the cases with small files add to each request to the store.
const LATENCY: Duration = Duration::from_millis(30);

type Compare = fn(&Fixture<'_>, &str) -> Result<Comparison>;

const COMPARISONS: [(&str, Figure, Compare); 8] = [
    ("save/direct", Figure::Throughput, save_beside_direct),
    ("save/files", Figure::Throughput, save_beside_files),
    ("save/juicefs", Figure::Throughput, save_beside_juicefs),
    ("small/direct", FILES, small_beside_direct),
    ("small/backlog", FILES, small_behind_backlog),
    ("many/save", FILES, |fixture, case| {
        many_beside_direct(fixture, case, false)
    }),
    ("many/ship", FILES, |fixture, case| {
        many_beside_direct(fixture, case, true)
    }),
    ("ship", Figure::Throughput, ship),
];

/// Save checkpoints with write-back on three nodes, in turn with a mount without it.
///
/// save: 1 GiB, with a store of 50 MB/s. small: files of 64 KiB from one writer, with a store that
/// is 30 ms away. many: 2,000 files of 16 KiB from 32 writers with that store, until they are saved
/// and until the store has them. ship: the upload after `close`. rename: the bytes that the store
/// gets of a file that is saved under a temporary name.
#[derive(Debug, Clone, Args)]
#[command(after_help = "Examples:
  All cases, with `juicefs` in PATH:
    millpond-bench write-back
  Only the gain over a mount without write-back:
    millpond-bench write-back --case save/direct")]
pub struct WriteBackArgs {
    #[command(flatten)]
    #[allow(missing_docs, reason = "flags of their own")]
    pub common: CommonArgs,
}

/// Measures the selected cases and returns their rows.
///
/// # Errors
/// Fails only if the run is interrupted.
pub fn run(context: &Context, _: &WriteBackArgs) -> Result<Vec<Row>> {
    let counts = [("rename", "sent"), ("rename", "copies")];
    let mut rows = context.measure(SCENARIO, counts, || rename(&Fixture::start(context)?))?;
    for (case, figure, compare) in COMPARISONS {
        rows.extend(context.measure(SCENARIO, [(case, figure.name())], || {
            let fixture = Fixture::start(context)?;
            let row = compare(&fixture, case)?.row(SCENARIO, figure);
            Ok(vec![row.with_proof(fixture.store.take_proof())])
        })?);
    }
    Ok(rows)
}

/// Counts the bytes and the copies that the store gets for a file that is saved and renamed.
fn rename(fixture: &Fixture<'_>) -> Result<Vec<Row>> {
    let key = format!("{BACK}/model");
    let temporary = fixture.path(&key).with_extension("tmp");
    fixture.write_long(&temporary)?;
    fs::rename(temporary, fixture.path(&key))?;
    fixture.verify_long(&key)?;
    let counters = fixture.store.s3.counters();
    let row = |figure, unit, value| {
        Row::computed(
            SCENARIO,
            "rename",
            figure,
            unit,
            Better::Lower,
            Spread::once(value),
        )
    };
    Ok(vec![
        row(
            "sent",
            "ratio",
            counters.put_bytes as f64 / fixture.size as f64,
        )
        .with_proof(fixture.store.take_proof()),
        row("copies", "requests", counters.copies as f64),
    ])
}

fn save_beside_direct(fixture: &Fixture<'_>, case: &str) -> Result<Comparison> {
    fixture.context.compare(
        (case, |round| fixture.save(BACK, round)),
        ("a mount without write-back", |round| {
            fixture.save(DIRECT, round)
        }),
    )
}

fn save_beside_files(fixture: &Fixture<'_>, case: &str) -> Result<Comparison> {
    fixture.context.compare(
        (case, |round| fixture.save(BACK, round)),
        ("the same shards sent to synced files", |_| {
            send_to_files(fixture)
        }),
    )
}

/// Sends three shards of half the long file each through plain TCP into files, and syncs those.
fn send_to_files(fixture: &Fixture<'_>) -> Result<Sample> {
    let (dir, listener) = (
        tempfile::tempdir_in(fixture.context.dir())?,
        TcpListener::bind("127.0.0.1:0")?,
    );
    let mut workers = Vec::new();
    for place in 0..3 {
        let mut sender = TcpStream::connect(listener.local_addr()?)?;
        let mut receiver = BufReader::with_capacity(PIECE as usize, listener.accept()?.0);
        let mut file = File::create(dir.path().join(place.to_string()))?;
        workers.push(once(move || {
            for offset in (0..fixture.size / 2).step_by(PIECE as usize) {
                sender.write_all(&fixture.store.data.piece(place, offset, PIECE as usize))?;
            }
            Ok(())
        }));
        workers.push(once(move || {
            io::copy(&mut receiver, &mut file)?;
            file.sync_data()?;
            Ok(())
        }));
    }
    nix::unistd::sync();
    fixture.measure_limited(|| run_threads(workers, None, &[])?.without_errors().map(drop))
}

/// Returns a step that does `work` once, and then closes its sockets.
fn once<'a>(work: impl FnOnce() -> Result<()> + Send + 'a) -> WorkerStep<'a> {
    let mut work = Some(work);
    Box::new(move || work.take().map(|work| work().map(|()| 0)).transpose())
}

/// JuiceFS keeps one copy on the writer's disk. Its mount ends with each run, and its uploads too.
fn save_beside_juicefs(fixture: &Fixture<'_>, case: &str) -> Result<Comparison> {
    let context = fixture.context;
    let database = format!("sqlite3://{}/db", context.new_dir("juicefs")?.display());
    fixture.store.s3.create_bucket("juicefs");
    let volume = JuiceFsVolume::in_bucket(database, &fixture.store.s3, "juicefs")?;
    let theirs = |round: usize| {
        let dir = tempfile::tempdir_in(context.dir())?;
        let cache = format!("--cache-dir={}/cache", dir.path().display());
        let mount = volume.mount(dir.path(), &["--writeback", &cache])?;
        fixture.write_long(&mount.path().join(round.to_string()))
    };
    context.compare(
        (case, |round| fixture.save(BACK, round)),
        ("JuiceFS --writeback", theirs),
    )
}

fn small_beside_direct(fixture: &Fixture<'_>, case: &str) -> Result<Comparison> {
    fixture.store.s3.faults().set_latency(LATENCY);
    let save = |mount, round| {
        fixture.save_small(&format!("{mount}/{round}"), fixture.context.pick(200, 50))
    };
    fixture.context.compare(
        (case, |round| save(BACK, round)),
        ("a mount without write-back", |round| save(DIRECT, round)),
    )
}

fn many_beside_direct(
    fixture: &Fixture<'_>,
    case: &str,
    until_shipped: bool,
) -> Result<Comparison> {
    fixture.store.s3.faults().set_latency(LATENCY);
    fixture.context.compare(
        (case, |round| {
            fixture.save_many(&format!("{BACK}/{round}"), until_shipped)
        }),
        ("a mount without write-back", |round| {
            fixture.save_many(&format!("{DIRECT}/{round}"), false)
        }),
    )
}

/// Writers stop at 10,000 records, so a second cluster gets 9,000, and the runs add 900.
fn small_behind_backlog(fixture: &Fixture<'_>, case: &str) -> Result<Comparison> {
    let (context, behind) = (fixture.context, Fixture::start(fixture.context)?);
    let _held = behind.store.s3.faults().hold(Some(S3Op::Write));
    context.step("filling the log");
    files::write_files(
        &behind.path(BACK),
        &behind.store.data,
        context.pick(9000, 900),
        1,
        16,
    )?;
    for store in [&fixture.store, &behind.store] {
        store.s3.faults().set_latency(LATENCY);
    }
    let count = (context.pick(900, 150) / context.runs as u64).max(1);
    let dir = |round| format!("{BACK}/run-{round}");
    context.compare(
        (case, |round| behind.write_small(&dir(round), count)),
        ("an empty log", |round| {
            fixture.save_small(&dir(round), count)
        }),
    )
}

/// The flush follows `close` at once, so it covers the whole upload.
fn ship(fixture: &Fixture<'_>, case: &str) -> Result<Comparison> {
    let ours = |round| {
        let key = format!("{BACK}/{round}");
        fixture.write_long(&fixture.path(&key))?;
        let sample = fixture.measure_limited(|| fixture.flush())?;
        fixture.verify_long(&key).map(|()| sample)
    };
    let upload = |_| {
        let sample = fixture.measure_limited(|| {
            direct::upload_in_parts(&fixture.store, "uploaded", 0, fixture.size)
        })?;
        fixture.verify_long("uploaded").map(|()| sample)
    };
    fixture
        .context
        .compare((case, ours), ("a direct upload", upload))
}
