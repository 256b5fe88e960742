//! Volumes of JuiceFS, for comparisons.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use millpond_s3_fixture::S3Fixture;

use super::{COMMAND, ForeignMount, foreign_command, run_to_end};
use crate::field::products::Product;
use crate::scenario::Impossible;

/// A volume without a trash, which would slow it.
pub(crate) struct JuiceFsVolume {
    database: String,
}

impl JuiceFsVolume {
    /// Formats a volume with its data in `bucket`.
    pub(crate) fn in_bucket(database: String, store: &S3Fixture, bucket: &str) -> Result<Self> {
        let mut format = juicefs("format");
        format
            .args(["--storage", "s3", "--bucket"])
            .arg(format!("{}/{bucket}", store.endpoint()))
            .args(["--access-key", store.access_key()])
            .args(["--secret-key", store.secret_key()]);
        Self::format(format, database)
    }

    /// Formats a volume with its data and an SQLite database in `dir`.
    pub(crate) fn in_directory(dir: &Path) -> Result<Self> {
        let mut format = juicefs("format");
        format.args(["--storage", "file", "--bucket"]).arg(dir);
        Self::format(format, format!("sqlite3://{}/db", dir.display()))
    }

    fn format(mut format: Command, database: String) -> Result<Self> {
        Product::JuiceFs.version().map_err(Impossible)?;
        format.args(["--trash-days", "0", &database, "juicefs"]);
        let output = run_to_end(format, COMMAND)?;
        ensure!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr).trim()
        );
        Ok(Self { database })
    }

    /// Mounts the volume below `dir`, with further `flags`.
    pub(crate) fn mount(&self, dir: &Path, flags: &[&str]) -> Result<ForeignMount> {
        let mut mount = juicefs("mount");
        mount
            .args(["--no-usage-report", "--no-syslog"])
            .args(["--metrics", "127.0.0.1:0", "--backup-meta", "0"])
            .args(flags)
            .arg(&self.database)
            .arg(dir.join("mnt"));
        ForeignMount::start(mount, &dir.join("mnt"), &dir.join("log"))
    }
}

fn juicefs(action: &str) -> Command {
    let mut command = foreign_command("juicefs");
    command.args(["--no-agent", action]);
    command
}
