//! A mount with a supervisor, whose process a test kills or replaces.

use std::fs;
use std::ops::Deref;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use millpond_fuse::control::Config;
use millpond_test_cluster::ready_line;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::mount_fixture::{MILLPOND, MountFixture, wait_for};

/// A mount made with `--supervise`. Its processes end with the test.
pub(crate) struct SupervisedMount<'a> {
    fixture: &'a MountFixture,
    pub(crate) supervisor: Child,
}

impl<'a> SupervisedMount<'a> {
    /// Mounts `source` with further `flags`.
    pub(crate) fn start(fixture: &'a MountFixture, source: &str, flags: &[&str]) -> Self {
        Self::start_program(fixture, Path::new(MILLPOND), source, flags)
    }

    /// Does the same with another copy of the program.
    pub(crate) fn start_program(
        fixture: &'a MountFixture,
        program: &Path,
        source: &str,
        flags: &[&str],
    ) -> Self {
        let mut command = Command::new(program);
        command.stderr(fs::File::create(fixture.root().join("log")).unwrap());
        let flags: Vec<String> = flags
            .iter()
            .chain(&["--supervise"])
            .map(ToString::to_string)
            .collect();
        let supervisor = fixture.foreground(command, source, &flags);
        Self {
            fixture,
            supervisor,
        }
    }

    /// Mounts `source` from the directory above the mount point, which is given by its bare name.
    pub(crate) fn start_by_name(fixture: &'a MountFixture, source: &str) -> Self {
        let mut command = Command::new(MILLPOND);
        command.current_dir(fixture.root()).stdout(Stdio::piped());
        command.stderr(fs::File::create(fixture.root().join("log")).unwrap());
        command
            .args(["mount", source])
            .arg(fixture.dir().file_name().unwrap());
        command.arg("--state-dir").arg(fixture.root().join("state"));
        let mut supervisor = command.arg("--supervise").spawn().unwrap();
        ready_line(&mut supervisor);
        Self {
            fixture,
            supervisor,
        }
    }

    /// Returns the log of all processes so far.
    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.root().join("log")).unwrap()
    }

    /// Returns the settings of the mount. Waits while no process serves it.
    pub(crate) fn config(&self) -> Config {
        let mut config = None;
        // A snapshot that was opened before a takeover cannot be read after it.
        wait_for("the settings of the mount", || {
            let text = fs::read(self.dir().join(".millpond/config")).unwrap_or_default();
            config = serde_json::from_slice(&text).ok();
            config.is_some()
        });
        config.unwrap()
    }

    /// Returns the process that serves the mount.
    pub(crate) fn process(&self) -> Pid {
        Pid::from_raw(self.config().process.cast_signed())
    }

    /// Returns the supervisor's process.
    pub(crate) fn supervisor_process(&self) -> Pid {
        Pid::from_raw(self.supervisor.id().cast_signed())
    }

    /// Kills the process of the mount, and waits until another one serves it.
    pub(crate) fn kill_process(&self) {
        let killed = self.process();
        kill(killed, Signal::SIGKILL).unwrap();
        self.wait_for_successor(killed);
    }

    /// Waits until another process than `before` serves the mount.
    pub(crate) fn wait_for_successor(&self, before: Pid) {
        wait_for("another process", || self.process() != before);
    }

    /// Checks that the staging directory becomes empty: nothing was put aside, and nothing is left over.
    pub(crate) fn assert_nothing_staged(&self) {
        assert_eq!(self.config().unsent, []);
        let mut seen = std::collections::HashSet::new();
        wait_for("an empty staging directory", || {
            let files = fs::read_dir(self.root().join("state/staging")).unwrap();
            let left: Vec<_> = files.map(|file| file.unwrap().path()).collect();
            for path in left.iter().filter(|path| seen.insert((*path).clone())) {
                let is_note = path.extension().is_some_and(|end| end == "note");
                let note = is_note.then(|| fs::read_to_string(path));
                eprintln!("still staged: {} {note:?}", path.display());
            }
            left.is_empty()
        });
    }
}

impl Deref for SupervisedMount<'_> {
    type Target = MountFixture;

    fn deref(&self) -> &MountFixture {
        self.fixture
    }
}

impl Drop for SupervisedMount<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.log());
        }
        // The supervisor first, or it would replace the other.
        let _ = self.supervisor.kill();
        let _ = self.supervisor.wait();
        let _ = super::mount_fixture::millpond(&["umount", "--force"], &self.dir());
    }
}
