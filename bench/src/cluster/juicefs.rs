//! Volumes of JuiceFS, for comparisons.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use millpond_s3_fixture::S3Fixture;

use super::{COMMAND, ForeignMount, foreign_command, run_to_end};
use crate::cluster::Product;
use crate::scenario::Impossible;

/// A volume without a trash, which would slow it.
#[derive(Debug)]
pub(crate) struct JuiceFsVolume {
    database: String,
}

impl JuiceFsVolume {
    /// The flags with which a mount trusts attributes and listings for ten minutes.
    pub(crate) const METADATA_TTL: [&str; 4] = [
        "--attr-cache=600",
        "--entry-cache=600",
        "--dir-entry-cache=600",
        "--open-cache=600",
    ];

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

    /// Formats a volume with its data at `url`, on a web server that has this `certificate`.
    pub(crate) fn on_web_server(database: String, url: &str, certificate: &Path) -> Result<Self> {
        let mut format = juicefs("format");
        format.args(["--storage", "webdav", "--bucket", url]);
        format.env("SSL_CERT_FILE", certificate);
        // The check lists the bucket, which nginx cannot.
        format.env("JFS_NO_CHECK_OBJECT_STORAGE", "1");
        Self::format(format, database)
    }

    fn format(mut format: Command, database: String) -> Result<Self> {
        Product::JuiceFs.version().map_err(Impossible)?;
        format.args(["--trash-days", "0", &database, "juicefs"]);
        let output = run_to_end(format, COMMAND)?;
        ensure!(
            output.status.success(),
            "juicefs format: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        );
        Ok(Self { database })
    }

    /// Mounts the volume below `dir`, with further `flags`.
    pub(crate) fn mount(&self, dir: &Path, flags: &[&str]) -> Result<ForeignMount> {
        let root = dir.join("mnt");
        ForeignMount::start(self.mount_command(&root, flags), &root, &dir.join("log"))
    }

    /// Returns the command that mounts the volume at `root`, with further `flags`.
    pub(crate) fn mount_command(&self, root: &Path, flags: &[&str]) -> Command {
        let mut mount = juicefs("mount");
        mount
            .args(["--no-usage-report", "--no-syslog"])
            .args(["--metrics", "127.0.0.1:0", "--backup-meta", "0"])
            .args(flags)
            .arg(&self.database)
            .arg(root);
        mount
    }
}

fn juicefs(action: &str) -> Command {
    let mut command = foreign_command("juicefs");
    command.args(["--no-agent", action]);
    command
}
