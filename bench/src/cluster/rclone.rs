//! Commands that mount with rclone, for comparisons.

use std::path::Path;
use std::process::Command;

use millpond_process::Size;
use millpond_s3_fixture::S3Fixture;

use super::foreign_command;

/// Returns the command that mounts `bucket` at `root`. It trusts metadata for ten minutes.
pub(crate) fn mount_bucket(store: &S3Fixture, bucket: &str, root: &Path) -> Command {
    let mut command = mount(&format!(":s3:{bucket}"), root);
    command
        .args(["--s3-provider", "Other", "--s3-endpoint", &store.endpoint()])
        .args(["--s3-access-key-id", store.access_key()])
        .args(["--s3-secret-access-key", store.secret_key()])
        .args(["--s3-region", "us-east-1", "--s3-list-version", "2"])
        .arg("--s3-no-check-bucket")
        .args(["--dir-cache-time", "10m", "--attr-timeout", "10m"])
        // Its manual recommends this for S3. It saves a request for each file.
        .arg("--use-server-modtime");
    command
}

/// Returns the command that mounts a web server's directory at `root`.
pub(crate) fn mount_url(url: &str, root: &Path) -> Command {
    let mut command = mount(":http:", root);
    command.args(["--read-only", "--http-url", url]);
    command
}

/// Gives a mount a cache of `size` in `dir`. rclone has none in memory.
pub(crate) fn add_cache(command: &mut Command, dir: &Path, size: Size) {
    command
        // The fast fingerprint saves a request for each file.
        .args(["--vfs-cache-mode", "full", "--vfs-fast-fingerprint"])
        .arg(format!("--vfs-cache-max-size={}B", size.bytes()))
        .arg("--cache-dir")
        .arg(dir);
}

fn mount(remote: &str, root: &Path) -> Command {
    let mut command = foreign_command("rclone");
    // Without a file of settings, those of the user would apply.
    command.args(["mount", "--config", "/dev/null", remote]);
    command.arg(root);
    command
}
