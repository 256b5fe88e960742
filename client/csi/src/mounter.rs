//! The process that starts mounts for a driver, so that they outlive the driver's container.
//!
//! A connection carries one [`Launch`] and its result, each as a line of JSON. The mounter keeps no state, and so has
//! little reason to be replaced.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::RwLock;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::error::cannot;
use crate::launch::{self, Launch, LaunchError};
use crate::socket;

/// A mounter that listens on its socket.
#[derive(Debug)]
pub struct Mounter {
    socket: PathBuf,
    listener: UnixListener,
    program: Arc<Path>,
    /// Held for reading while a command runs, whose exit status the collection of orphans must not take.
    commands: Arc<RwLock<()>>,
}

impl Mounter {
    /// Listens at `socket`, for this user only. Must be called in a tokio runtime.
    ///
    /// # Errors
    /// If a setting is wrong, or a socket or directory cannot be used.
    pub fn start(socket: &Path) -> anyhow::Result<Self> {
        // Mounts then become children of this process also where it is not the first of its container.
        nix::sys::prctl::set_child_subreaper(true)
            .map_err(|errno| cannot("adopt the mounts of", socket)(errno.into()))?;
        Ok(Self {
            program: own_program()?.into(),
            listener: socket::listen(socket, 0o600)?,
            socket: socket.to_owned(),
            commands: Arc::default(),
        })
    }

    /// Starts mounts until `stop` is cancelled, and then ends them in order.
    pub async fn run(self, stop: CancellationToken) {
        let tasks = TaskTracker::new();
        let mut collections = tokio::time::interval(COLLECT_INTERVAL);
        loop {
            tokio::select! {
                () = stop.cancelled() => break,
                _ = collections.tick() => {
                    if let Ok(_no_commands) = self.commands.try_write() {
                        collect_children();
                    }
                }
                accepted = self.listener.accept() => match accepted {
                    Ok((stream, _)) => {
                        let (program, commands) = (Arc::clone(&self.program), Arc::clone(&self.commands));
                        tasks.spawn(answer(stream, program, commands));
                    }
                    Err(error) => {
                        tracing::warn!(%error, "cannot accept a connection");
                        tokio::time::sleep(COLLECT_INTERVAL).await;
                    }
                },
            }
        }
        drop(self.listener);
        let _ = fs::remove_file(&self.socket);
        end_children().await;
    }
}

/// Has the mounter at `socket` run `launch`.
pub(crate) async fn request(socket: &Path, launch: &Launch) -> Result<(), LaunchError> {
    let exchange = async {
        let mut stream = UnixStream::connect(socket).await?;
        send(&mut stream, launch).await?;
        receive(&mut stream).await
    };
    let answer = tokio::time::timeout(launch::TIMEOUT + Duration::from_secs(5), exchange).await;
    let answer = answer.map_err(io::Error::from).flatten();
    answer.map_err(|error| {
        LaunchError::new(format!(
            "the mounter at {} does not answer: {error}; check that it runs on this host",
            socket.display()
        ))
    })?
}

/// Returns the path of the running program.
pub(crate) fn own_program() -> anyhow::Result<PathBuf> {
    std::env::current_exe().map_err(cannot("find", Path::new("the millpond program")))
}

/// Runs the command that comes through `stream`, and sends its result.
async fn answer(mut stream: UnixStream, program: Arc<Path>, commands: Arc<RwLock<()>>) {
    // A request names a program to run, so the mode of the socket is not the only check.
    let user = nix::unistd::geteuid().as_raw();
    if !stream.peer_cred().is_ok_and(|peer| peer.uid() == user) {
        return tracing::warn!("refused a connection of another user");
    }
    let result = match receive::<Launch>(&mut stream).await {
        Ok(launch) => {
            let _running = commands.read().await;
            let result = launch.run(&program).await;
            // The driver logs the error, from which it can remove the volume's secrets.
            let (action, dir, is_done) = (&launch.action, launch.dir.display(), result.is_ok());
            tracing::info!(?action, %dir, is_done, "ran a command");
            result
        }
        Err(error) => Err(LaunchError::new(format!(
            "the mounter cannot read the request: {error}; it may be older than the driver"
        ))),
    };
    // If the driver has died, its successor finds the mount.
    let _ = send(&mut stream, &result).await;
}

/// Sends `message` as a line.
async fn send(stream: &mut UnixStream, message: &impl Serialize) -> io::Result<()> {
    let line = serde_json::to_string(message)? + "\n";
    stream.write_all(line.as_bytes()).await
}

/// Receives a line as a message.
async fn receive<T: DeserializeOwned>(stream: &mut UnixStream) -> io::Result<T> {
    let mut line = String::new();
    let mut reader = BufReader::new(stream.take(LONGEST_LINE));
    match reader.read_line(&mut line).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(serde_json::from_str(&line)?),
    }
}

/// Sends SIGTERM to the supervisors of all mounts and waits for their end, so that they can save what is being written.
/// The end of the container would kill them.
async fn end_children() {
    for child in children() {
        let _ = kill(child, Signal::SIGTERM);
    }
    let waiting = async {
        while collect_children() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    if tokio::time::timeout(STOP_TIMEOUT, waiting).await.is_err() {
        tracing::warn!("stopping before all mounts have ended");
    }
}

/// Collects the children that have ended. Reports whether others still run.
fn collect_children() -> bool {
    loop {
        match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
            Ok(WaitStatus::StillAlive) => return true,
            Ok(_) | Err(Errno::EINTR) => {}
            Err(_) => return false,
        }
    }
}

/// Returns the children of this process.
fn children() -> Vec<Pid> {
    let parent = format!("PPid:\t{}", std::process::id());
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    let children = processes.filter_map(|process| {
        let id = process.file_name().to_str()?.parse().ok()?;
        let status = fs::read_to_string(process.path().join("status")).ok()?;
        (status.lines().any(|line| line == parent)).then(|| Pid::from_raw(id))
    });
    children.collect()
}

/// Most bytes of a message.
const LONGEST_LINE: u64 = 64 << 10;

/// Time between two collections of mounts that have ended.
const COLLECT_INTERVAL: Duration = Duration::from_secs(1);

/// Time that mounts have to end. Kubernetes kills a container 30 s after SIGTERM by default.
const STOP_TIMEOUT: Duration = Duration::from_secs(28);
