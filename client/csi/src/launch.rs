//! Runs the `millpond` commands that start and upgrade a volume's mount.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use rustix::io::{FdFlags, fcntl_setfd};
use serde::{Deserialize, Serialize};
use tokio::process::Command;
use tokio::time::Instant;
use tonic::Status;

/// File in a volume's directory with the settings of its mount.
pub(crate) const CONFIG_FILE: &str = "mount.toml";

/// File in a volume's directory that is locked while any process of its mount lives.
///
/// The processes inherit the locked descriptor. Unlike a process ID, the lock means the same in every container, and
/// is gone after a reboot.
pub(crate) const LOCK_FILE: &str = "running.lock";

/// A command for a volume's mount. It holds no secret.
///
/// Mounters outlast an upgrade and get it as JSON, so fields may be added but not changed.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Launch {
    pub(crate) action: LaunchAction,
    /// The volume's directory below the state directory.
    pub(crate) dir: PathBuf,
    pub(crate) mount_point: PathBuf,
    /// The program to run. `None` means that of the launching process.
    pub(crate) program: Option<PathBuf>,
    /// True if the mount must not find the credentials of the launching process.
    pub(crate) is_isolated: bool,
}

/// The commands.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum LaunchAction {
    /// Mounts this SOURCE in the background.
    Mount(String),
    /// Moves the running mount to the program.
    Upgrade,
}

/// A command that failed.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LaunchError {
    /// True if a setting is wrong, so that a repetition is useless.
    pub(crate) is_usage: bool,
    pub(crate) message: String,
}

impl Launch {
    /// Runs the command to its end. `own_program` is the program of this process.
    pub(crate) async fn run(&self, own_program: &Path) -> Result<(), LaunchError> {
        let program = self.choose_program(own_program).await?;
        // A file and not a pipe, so that the command goes on if this process is killed.
        let log_path = self.dir.join("launch.log");
        let log = File::create(&log_path).map_err(|error| {
            LaunchError::new(format!(
                "cannot create {}: {error}; driver and mounter need the state directory at the same path",
                log_path.display()
            ))
        })?;
        let mut command = self.command(program).await?;
        let child = command.stderr(log).spawn();
        // Closes this process's copy of the lock.
        drop(command);
        let failed = |error| LaunchError::new(format!("cannot run {}: {error}", program.display()));
        let mut child = child.map_err(failed)?;
        let Ok(status) = tokio::time::timeout(TIMEOUT, child.wait()).await else {
            // The group has the processes of a mount that is not up yet.
            if let Some(id) = child.id().and_then(|id| i32::try_from(id).ok()) {
                let _ = killpg(Pid::from_raw(id), Signal::SIGKILL);
            }
            let _ = child.wait().await;
            let message = format!("the mount was not ready after {TIMEOUT:?}");
            return Err(LaunchError::new(message));
        };
        match status.map_err(failed)? {
            status if status.success() => Ok(()),
            status => Err(LaunchError {
                is_usage: status.code() == Some(2),
                message: last_error(&fs::read_to_string(&log_path).unwrap_or_default())
                    .unwrap_or_else(|| format!("the mount ended ({status})")),
            }),
        }
    }

    /// Returns the program to run. The driver's copy may be on a `noexec` file system, or need a newer C
    /// library than this container has; a new mount then runs `own_program`.
    async fn choose_program<'a>(&'a self, own_program: &'a Path) -> Result<&'a Path, LaunchError> {
        let Some(copy) = &self.program else {
            return Ok(own_program);
        };
        let why = match Command::new(copy).arg("--version").output().await {
            Ok(output) if output.status.success() => return Ok(copy),
            Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
            Err(error) => error.to_string(),
        };
        let message = format!(
            "cannot run {}: {why}; mounts run the mounter's release until it is replaced",
            copy.display()
        );
        if matches!(self.action, LaunchAction::Upgrade) {
            return Err(LaunchError::new(message));
        }
        tracing::warn!("{message}");
        Ok(own_program)
    }

    /// Returns the command line and environment.
    async fn command(&self, program: &Path) -> Result<Command, LaunchError> {
        let mut command = Command::new(program);
        command.stdin(Stdio::null()).stdout(Stdio::null());
        // A group of its own, so that signals for the driver's group do not reach it.
        command.current_dir("/").process_group(0).env_clear();
        let variables = std::env::vars_os();
        command.envs(variables.filter(|(name, _)| self.inherits(&name.to_string_lossy())));
        if self.is_isolated {
            command.env("HOME", "/nonexistent");
        }
        match &self.action {
            LaunchAction::Mount(source) => {
                command.arg("mount").arg(source).arg(&self.mount_point);
                command.arg("--config").arg(self.dir.join(CONFIG_FILE));
                command.arg("--background");
                inherit(&mut command, self.take_lock().await?);
            }
            LaunchAction::Upgrade => {
                command.arg("upgrade").arg(&self.mount_point);
            }
        }
        Ok(command)
    }

    /// Reports whether the command gets the environment variable `name` of this process.
    fn inherits(&self, name: &str) -> bool {
        let is_harmless = HARMLESS_VARIABLES.contains(&name.to_ascii_uppercase().as_str());
        // Millpond's own variables would override the volume's settings.
        let is_setting = name.starts_with("MILLPOND_") && !SHARED_VARIABLES.contains(&name);
        is_harmless || !(self.is_isolated || is_setting)
    }

    /// Takes the lock that the mount's processes will hold. It must outlast this process's descriptor,
    /// so it is no `LockableFile`.
    async fn take_lock(&self) -> Result<File, LaunchError> {
        let file = File::create(self.dir.join(LOCK_FILE));
        let file = file.map_err(|error| LaunchError::new(format!("cannot lock: {error}")))?;
        // The driver holds the lock for a moment whenever it tests it.
        let end = Instant::now() + Duration::from_secs(1);
        while file.try_lock().is_err() {
            if Instant::now() > end {
                return Err(LaunchError::new("the volume's mount is running already"));
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Ok(file)
    }
}

impl LaunchError {
    /// Returns a failure that may pass.
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self {
            is_usage: false,
            message: message.into(),
        }
    }
}

impl From<LaunchError> for Status {
    fn from(error: LaunchError) -> Self {
        match error.is_usage {
            true => Self::invalid_argument(error.message),
            false => Self::unavailable(error.message),
        }
    }
}

/// Leaves `file` open in the process of `command`, and in no other that starts meanwhile.
#[allow(unsafe_code, reason = "std can pass only the standard streams")]
fn inherit(command: &mut Command, file: File) {
    let keep_open = move || fcntl_setfd(&file, FdFlags::empty()).map_err(io::Error::from);
    // SAFETY: the closure makes one system call, which is async-signal-safe. It neither allocates nor locks.
    unsafe { command.pre_exec(keep_open) };
}

/// Returns the error at the end of a command's output as one line, without the log before it.
fn last_error(output: &str) -> Option<String> {
    let lines: Vec<&str> = output.lines().map(str::trim).collect();
    let start = lines.iter().rposition(|line| line.starts_with("error"));
    let text = lines[start.or_else(|| lines.len().checked_sub(1))?..].join(" ");
    let text = text.trim_start_matches("error: ");
    Some(text.chars().take(LONGEST_MESSAGE).collect())
}

/// Variables that name no credential and no setting of the mount.
const HARMLESS_VARIABLES: [&str; 10] = [
    "PATH",
    "TMPDIR",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
    "MILLPOND_LOG",
    "RUST_LOG",
    "LOG_FORMAT",
];

/// Variables of Millpond that apply to all volumes but inline ones.
const SHARED_VARIABLES: [&str; 2] = ["MILLPOND_OTLP_ENDPOINT", "MILLPOND_STORE_ENV_DIR"];

/// Most characters of a message. gRPC sends it in a header, whose size is limited.
const LONGEST_MESSAGE: usize = 1500;

/// Longest duration of a command. The kubelet waits two minutes for a call.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(90);
