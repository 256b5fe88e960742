//! A local store and a mount point for tests.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use millpond_fuse::{mountinfo, preflight};
use millpond_test_cluster::{Wait, ready_line};
use tempfile::TempDir;

/// Path of the program.
pub(crate) const MILLPOND: &str = env!("CARGO_BIN_EXE_millpond");

/// A temporary directory with a store of a few files, a mount point and the mount(8) helper. Unmounts at the end of the
/// test.
pub(crate) struct MountFixture {
    temp: TempDir,
    name: &'static OsStr,
}

/// Reports whether the running test can mount. If not, prints that it is skipped.
pub(crate) fn can_mount() -> bool {
    millpond_s3_fixture::mount_or_skip(preflight::check_right())
}

impl MountFixture {
    /// Creates the files. Returns `None` where nothing can be mounted.
    pub(crate) fn new() -> Option<Self> {
        Self::at(OsStr::new("mnt"))
    }

    /// Does the same with a mount point called `name`.
    pub(crate) fn at(name: &'static OsStr) -> Option<Self> {
        if !can_mount() {
            return None;
        }
        let temp = tempfile::tempdir().unwrap();
        let fixture = Self { temp, name };
        fs::create_dir(fixture.dir()).unwrap();
        fs::create_dir_all(fixture.store().join("d")).unwrap();
        for n in 0..20 {
            let content = vec![n; 10_000];
            fs::write(fixture.store().join(format!("d/{n:02}")), content).unwrap();
        }
        symlink(MILLPOND, fixture.helper()).unwrap();
        Some(fixture)
    }

    /// Returns the temporary directory.
    pub(crate) fn root(&self) -> PathBuf {
        self.temp.path().canonicalize().unwrap()
    }

    /// Returns the mount point.
    pub(crate) fn dir(&self) -> PathBuf {
        self.root().join(self.name)
    }

    /// Returns the directory that is the store.
    pub(crate) fn store(&self) -> PathBuf {
        self.root().join("store")
    }

    /// Returns the path of the mount(8) helper.
    pub(crate) fn helper(&self) -> PathBuf {
        self.root().join("mount.fuse.millpond")
    }

    /// Returns the URI of the store.
    pub(crate) fn uri(&self) -> String {
        format!("file://{}", self.store().display())
    }

    /// Returns the mount options `more` with others that keep all files of the mount in the temporary directory.
    pub(crate) fn options(&self, more: &str) -> String {
        format!("rw,state_dir={}{more}", self.root().join("state").display())
    }

    /// Starts `command`, which is `millpond` or starts it, to mount `uri` in the foreground with further
    /// `flags`. Returns the process when the mount is up.
    pub(crate) fn foreground(&self, mut command: Command, uri: &str, flags: &[String]) -> Child {
        command.args(["mount", uri]).arg(self.dir());
        command.arg("--state-dir").arg(self.root().join("state"));
        let mut child = command.args(flags).stdout(Stdio::piped()).spawn().unwrap();
        ready_line(&mut child);
        child
    }

    /// Mounts the store in the background, through the mount(8) helper.
    pub(crate) fn mount(&self, options: &str) -> Output {
        let mut helper = Command::new(self.helper());
        helper.arg(self.uri()).arg(self.dir()).args(["-o", options]);
        helper.output().unwrap()
    }

    /// Reports whether something is mounted at the mount point, even if its process has died.
    pub(crate) fn is_mounted(&self) -> bool {
        mountinfo::mount_at(&self.dir()).unwrap().is_some()
    }
}

impl Drop for MountFixture {
    fn drop(&mut self) {
        let dir = self.dir();
        let _ = Command::new(MILLPOND)
            .arg("umount")
            .arg("--lazy")
            .arg(&dir)
            .output();
    }
}

/// Returns the output of a command that must have succeeded.
pub(crate) fn succeeds(output: &Output) -> String {
    let stderr = String::from_utf8_lossy(&output.stderr);
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{stderr}{stdout}");
    stdout.into_owned()
}

/// Runs `millpond` with `args` and `path`.
pub(crate) fn millpond(args: &[&str], path: &Path) -> Output {
    Command::new(MILLPOND)
        .args(args)
        .arg(path)
        .output()
        .unwrap()
}

/// Waits until `condition` holds, at most a minute. `what` describes it.
#[track_caller]
pub(crate) fn wait_for(what: &str, condition: impl FnMut() -> bool) {
    Wait::at_most(Duration::from_secs(60)).until(what, condition);
}
