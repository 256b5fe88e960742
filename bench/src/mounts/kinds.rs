//! The kinds of mount, each with the mount that it is compared with.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use millpond_process::Size;
use millpond_s3_fixture::{DATABASE_PASSWORD, PostgresFixture, S3Fixture};

use crate::cluster::{
    Binaries, COMMAND, Cluster, ClusterSpec, ForeignMount, JuiceFsVolume, StoreMount, option_flags,
    run_to_end,
};
use crate::scenario::{Context, Impossible};

/// A kind of mount and its baseline.
pub(super) struct Kind {
    pub(super) name: &'static str,
    /// The name of the baseline in rows.
    pub(super) baseline: &'static str,
    /// Starts the mount, and then its baseline.
    pub(super) start: fn(&Context) -> Result<(Mounted, Mounted)>,
}

pub(super) const KINDS: [Kind; 4] = [
    Kind {
        name: "disk-cache",
        baseline: "JuiceFS",
        start: disk_cache,
    },
    Kind {
        name: "write-back",
        baseline: "a mount without write-back",
        start: |context| Ok((on_nodes(context, "2+1")?, on_nodes(context, "off")?)),
    },
    Kind {
        name: "volume",
        baseline: "JuiceFS",
        start: volume,
    },
    Kind {
        name: "erasure",
        baseline: "a mount of file://",
        start: erasure,
    },
];

const BUCKET: &str = "lake";

/// Time that is added to each request to an S3 server.
const LATENCY: Duration = Duration::from_millis(30);

/// Bytes per second that the store of the kind `write-back` moves for all processes together.
const SLOW_STORE_RATE: u64 = 50_000_000;

/// A mount with its servers.
pub(super) struct Mounted {
    // Order matters: the mount ends before its servers.
    mount: Mount,
    _store: Option<S3Fixture>,
    _database: Option<PostgresFixture>,
}

enum Mount {
    Direct(StoreMount),
    WriteBack(StoreMount),
    JuiceFs(ForeignMount),
}

impl Mounted {
    const fn new(
        mount: Mount,
        store: Option<S3Fixture>,
        database: Option<PostgresFixture>,
    ) -> Self {
        Self {
            mount,
            _store: store,
            _database: database,
        }
    }

    /// Returns the directory that shows the store.
    pub(super) fn root(&self) -> &Path {
        match &self.mount {
            Mount::Direct(mount) | Mount::WriteBack(mount) => &mount.root,
            Mount::JuiceFs(mount) => mount.path(),
        }
    }

    /// Waits until the store has all closed files.
    pub(super) fn flush(&self) -> Result<()> {
        if let Mount::WriteBack(mount) = &self.mount
            && let Some(cluster) = &mount.cluster
        {
            cluster.command_output(&["write-back", "flush", "/data"])?;
        }
        Ok(())
    }
}

/// Each product has a cache on the same disk, and trusts names for ten minutes.
fn disk_cache(context: &Context) -> Result<(Mounted, Mounted)> {
    let cache_flag = || anyhow::Ok(format!("--cache-dir={}", new_dir(context)?.display()));
    let store = start_store(context);
    let flags = [&cache_flag()?, "--metadata-ttl=10m"];
    let uri = format!("s3://{BUCKET}");
    let mount = StoreMount::start(context, (&uri, &options_of(&store)), None, &flags)?;
    let ours = Mounted::new(Mount::Direct(mount), Some(store), None);

    let database = format!("sqlite3://{}/db", new_dir(context)?.display());
    let cache = cache_flag()?;
    // By default, JuiceFS caches nothing on a disk that is nine tenths full.
    let cache = [&cache, "--free-space-ratio=0.01"];
    let flags = [&JuiceFsVolume::METADATA_TTL[..], &cache].concat();
    let (mount, store) = juicefs(context, database, &flags)?;
    Ok((ours, Mounted::new(mount, Some(store), None)))
}

/// Mounts a slow store through three nodes, with the option `write_back` set to `layout`.
fn on_nodes(context: &Context, layout: &str) -> Result<Mounted> {
    let store = start_store(context);
    store.faults().set_total_bandwidth(Some(SLOW_STORE_RATE));
    let mut cluster = Cluster::start_in(context, ClusterSpec::measured(0, Size::mib(512)))?;
    let coordinator = cluster.coordinator_addr().to_owned();
    for _ in 0..3 {
        cluster.add_node_with(&coordinator, &["--shard-size=16GiB"])?;
    }
    let mut options = options_of(&store);
    options.insert("write_back".into(), layout.into());
    let mount = StoreMount::through(cluster, (&format!("s3://{BUCKET}"), &options), &[])?;
    let mount = match layout {
        "off" => Mount::Direct(mount),
        _ => Mount::WriteBack(mount),
    };
    Ok(Mounted::new(mount, Some(store), None))
}

/// Each product has a PostgreSQL server for its names, and a cache of 2 GiB in memory.
fn volume(context: &Context) -> Result<(Mounted, Mounted)> {
    let start_postgres =
        || PostgresFixture::start(true).map_err(|error| Impossible(error.to_string()));
    let postgres = start_postgres()?;
    let store = start_store(context);
    let uri = format!("volume+s3://{BUCKET}/volume");
    let mut options = options_of(&store);
    options.insert("database_password".into(), DATABASE_PASSWORD.into());
    format_store(&uri, &["--database", &postgres.new_database()?], &options)?;
    let mount = StoreMount::start(context, (&uri, &options), None, &["--memory-limit=2GiB"])?;
    let ours = Mounted::new(Mount::Direct(mount), Some(store), Some(postgres));

    let postgres = start_postgres()?;
    let database = (postgres.new_database()?).replace('@', &format!(":{DATABASE_PASSWORD}@"));
    let cache = ["--cache-dir=memory", "--cache-size=2048"];
    let (mount, store) = juicefs(context, database, &cache)?;
    Ok((ours, Mounted::new(mount, Some(store), Some(postgres))))
}

/// The store has four data disks and two parity disks, which are directories on one disk.
fn erasure(context: &Context) -> Result<(Mounted, Mounted)> {
    const URI: &str = "ec://bench";
    let disk = |_| Ok(new_dir(context)?.display().to_string());
    let disks = (0..6).map(disk).collect::<Result<Vec<_>>>()?.join(",");
    format_store(URI, &["--disks", &disks, "--parity=2"], &BTreeMap::new())?;
    // The first scrub of a new store would run within the measurement.
    let options = BTreeMap::from([("disks".into(), disks), ("heal".into(), "false".into())]);
    let mount = |uri: &str, options| {
        let mount = StoreMount::start(context, (uri, options), None, &[])?;
        anyhow::Ok(Mounted::new(Mount::Direct(mount), None, None))
    };
    let plain = format!("file://{}", new_dir(context)?.display());
    Ok((mount(URI, &options)?, mount(&plain, &BTreeMap::new())?))
}

/// Formats a volume of JuiceFS on a new S3 server, and mounts it with `flags`.
fn juicefs(context: &Context, database: String, flags: &[&str]) -> Result<(Mount, S3Fixture)> {
    let store = start_store(context);
    let volume = JuiceFsVolume::in_bucket(database, &store, BUCKET)?;
    let mount = volume.mount(&new_dir(context)?, flags)?;
    Ok((Mount::JuiceFs(mount), store))
}

fn start_store(context: &Context) -> S3Fixture {
    let store = context.runtime.block_on(S3Fixture::start());
    store.create_bucket(BUCKET);
    store.faults().set_latency(LATENCY);
    store
}

fn options_of(store: &S3Fixture) -> BTreeMap<String, String> {
    let mut options = store.options();
    // As over HTTPS, and as JuiceFS always does.
    options.insert("unsigned_payload".into(), "true".into());
    options
}

/// Runs `millpond format`.
fn format_store(uri: &str, flags: &[&str], options: &BTreeMap<String, String>) -> Result<()> {
    let mut command = Binaries::here()?.command("millpond");
    command
        .args(["format", uri])
        .args(flags)
        .args(option_flags(options));
    let output = run_to_end(command, COMMAND)?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "millpond format: {}",
        errors.trim()
    );
    Ok(())
}

/// Makes a directory that stays until the context removes its own.
fn new_dir(context: &Context) -> Result<PathBuf> {
    Ok(tempfile::tempdir_in(context.dir())?.keep())
}
