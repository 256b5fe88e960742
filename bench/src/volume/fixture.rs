//! Volumes of Millpond and of JuiceFS, on one PostgreSQL server and one S3 server.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use millpond_s3_fixture::{DATABASE_PASSWORD, PostgresFixture, S3Fixture};

use crate::cluster::{
    Binaries, ClusterSpec, ForeignMount, JuiceFsVolume, StoreMount, option_flags, run_to_end,
};
use crate::scenario::{Context, Impossible, need_fuse};

pub(super) const BUCKET: &str = "volumes";

/// Time that is added to each request to the store.
const LATENCY: Duration = Duration::from_millis(30);

/// The servers of one case.
pub(super) struct Fixture<'a> {
    pub(super) context: &'a Context,
    pub(super) store: S3Fixture,
    pub(super) postgres: PostgresFixture,
}

/// A volume of Millpond.
pub(super) struct Volume {
    uri: String,
    options: BTreeMap<String, String>,
}

/// The place of a volume.
#[derive(Clone, Copy)]
pub(super) enum Place {
    /// PostgreSQL and S3.
    Servers,
    /// SQLite and a directory.
    Local,
}

impl<'a> Fixture<'a> {
    pub(super) fn start(context: &'a Context) -> Result<Self> {
        need_fuse()?;
        let postgres =
            PostgresFixture::start(true).map_err(|error| Impossible(error.to_string()))?;
        let store = context.runtime.block_on(S3Fixture::start());
        store.create_bucket(BUCKET);
        store.faults().set_latency(LATENCY);
        Ok(Self {
            context,
            store,
            postgres,
        })
    }

    fn new_dir(&self) -> Result<PathBuf> {
        Ok(tempfile::tempdir_in(self.context.dir())?.keep())
    }

    pub(super) fn format(&self, place: Place) -> Result<Volume> {
        if matches!(place, Place::Servers) {
            return self.format_in(&self.postgres.new_database()?);
        }
        let volume = Volume {
            uri: format!("volume+file://{}", self.new_dir()?.display()),
            options: BTreeMap::new(),
        };
        volume.run(&["format"]).map(|_| volume)
    }

    pub(super) fn format_in(&self, database: &str) -> Result<Volume> {
        let mut options = self.store.options();
        // As over HTTPS, and as JuiceFS always does.
        options.insert("unsigned_payload".into(), "true".into());
        options.insert("database_password".into(), DATABASE_PASSWORD.into());
        let volume = Volume {
            uri: format!("volume+s3://{BUCKET}/{}", rand::random::<u64>()),
            options,
        };
        volume
            .run(&["format", "--database", database])
            .map(|_| volume)
    }

    pub(super) fn mount(
        &self,
        volume: &Volume,
        cluster: Option<ClusterSpec>,
    ) -> Result<StoreMount> {
        StoreMount::start(self.context, (&volume.uri, &volume.options), cluster, &[])
    }

    /// Makes a volume of JuiceFS, and mounts it `count` times.
    pub(super) fn juicefs(&self, place: Place, count: usize) -> Result<Vec<ForeignMount>> {
        let volume = match place {
            Place::Servers => {
                let database = self
                    .postgres
                    .new_database()?
                    .replace('@', &format!(":{DATABASE_PASSWORD}@"));
                JuiceFsVolume::in_bucket(database, &self.store, BUCKET)?
            }
            Place::Local => JuiceFsVolume::in_directory(&self.new_dir()?)?,
        };
        let mount = |_| volume.mount(&self.new_dir()?, &["--cache-dir", "memory"]);
        (0..count).map(mount).collect()
    }
}

impl Volume {
    /// Runs `millpond` with `args` on the volume, and returns its output.
    pub(super) fn run(&self, args: &[&str]) -> Result<serde_json::Value> {
        let mut command = Binaries::here()?.command("millpond");
        command
            .args(args)
            .args([&self.uri, "--json"])
            .args(option_flags(&self.options));
        Ok(serde_json::from_slice(&output_of(command)?)?)
    }
}

fn output_of(command: Command) -> Result<Vec<u8>> {
    let output = run_to_end(command, Duration::from_secs(600))?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(output.stdout)
}
