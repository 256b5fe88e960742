//! Processes that a test starts and ends itself.

use std::process::{Child, Command, ExitStatus};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::mount_fixture::MILLPOND;

/// A child that is killed at the end of the test.
pub(crate) struct Process(pub(crate) Child);

impl Process {
    /// Sends `signal`.
    pub(crate) fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.0.id() as i32), signal).unwrap();
    }

    /// Sends `signal`, and waits for the end.
    pub(crate) fn end(&mut self, signal: Signal) -> ExitStatus {
        self.signal(signal);
        self.0.wait().unwrap()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns a command for `millpond` that inherits no variable which names a server or a credential.
pub(crate) fn isolated_millpond() -> Command {
    let mut command = Command::new(MILLPOND);
    command.env_clear();
    for name in ["PATH", "TMPDIR"] {
        command.envs(std::env::var_os(name).map(|value| (name, value)));
    }
    command
}

/// Returns a command for `millpond` that preloads the C file `source` of this directory. Compiles it
/// to `library` unless that exists.
pub(crate) fn with_preloaded(source: &str, library: &std::path::Path) -> Command {
    if !library.exists() {
        let source = format!("{}/tests/cli/support/{source}", env!("CARGO_MANIFEST_DIR"));
        let mut compiler = Command::new("cc");
        compiler
            .args(["-shared", "-fPIC", &source, "-o"])
            .arg(library);
        super::mount_fixture::succeeds(&compiler.output().unwrap());
    }
    let mut command = Command::new(MILLPOND);
    command.env("LD_PRELOAD", library);
    command
}
