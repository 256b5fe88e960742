//! The place at which the ranks of a host find their keeper, and a rank's side of their exchange.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail, ensure};
use millpond_fuse::dead;
use rustix::net::SocketAddrUnix;
use serde::{Deserialize, Serialize};
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};

use super::{NO_NAMESPACE, command, marks, namespace};
use crate::mount::check_mount_point;
use crate::mount::link::{self, Link};
use crate::output::notice;

/// A message of the keeper to a rank.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum KeeperSays {
    /// The mount answers. The descriptors of its namespace come with this message.
    Mounted,
    /// There is no mount. The first rank's stderr has the reason, and this is the exit code.
    NotMounted(u8),
    /// The rank may end. This has what has gone wrong with the mount so far.
    Left(Option<String>),
}

/// The first message of a rank. Its stderr comes with it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Joining;

/// The message of a rank whose command has ended.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Leaving;

/// A rank that is in the namespace of its mount.
#[derive(Debug)]
pub(super) struct Rank {
    keeper: Link,
    runtime: Runtime,
}

impl Rank {
    /// Waits for the mount of the command `line` at `dir`, and enters its namespace. The inner
    /// error is the exit code of a mount that has failed, and has printed why.
    pub(super) fn join(line: &[OsString], dir: &Path) -> anyhow::Result<Result<Self, u8>> {
        let address = address("job", marks::of_mount(line))?;
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build()?;
        let keeper = runtime.block_on(async {
            loop {
                let (keeper, is_first) = reach_keeper(&address, line, dir).await?;
                let _ = keeper.send(&Joining, &[io::stderr().as_fd()]).await;
                match (keeper.receive().await, is_first) {
                    (Some((KeeperSays::Mounted, namespace)), _) => {
                        namespace::enter(&namespace)
                            .context("cannot enter the mount's namespace")?;
                        return Ok(Ok(keeper));
                    }
                    (Some((KeeperSays::NotMounted(code), _)), true) => return Ok(Err(code)),
                    (Some(_), _) => bail!("cannot mount; the first rank of this host says why"),
                    (None, true) => bail!("the mount's keeper has ended before it could mount"),
                    // That keeper was ending its mount.
                    (None, false) => {}
                }
            }
        });
        Ok(keeper?.map(|keeper| Self { keeper, runtime }))
    }

    /// Lets go of the mount. The last rank waits for its uploads.
    ///
    /// # Errors
    /// If a file was not stored, or the mount has failed.
    pub(super) fn leave(self) -> anyhow::Result<()> {
        self.runtime.block_on(async {
            let _ = self.keeper.send(&Leaving, &[]).await;
            let mut answer = timeout(QUIET_WAIT, self.keeper.receive()).await;
            if answer.is_err() {
                // A Ctrl-C so far was meant for the command.
                command::take_ctrl_c();
                notice("waiting for the mount's last uploads");
            }
            loop {
                match answer {
                    Ok(Some((KeeperSays::Left(problem), _))) => {
                        return problem.map_or(Ok(()), |problem| Err(anyhow!(problem)));
                    }
                    Ok(_) => bail!("the mount's keeper was killed, so files may not be stored"),
                    Err(_) if command::take_ctrl_c() => {
                        bail!("interrupted; the uploads go on in the background")
                    }
                    Err(_) => answer = timeout(CHECK_INTERVAL, self.keeper.receive()).await,
                }
            }
        })
    }
}

/// Time after which a rank says that it waits for uploads.
const QUIET_WAIT: Duration = Duration::from_secs(2);

/// Interval at which a waiting rank looks for a Ctrl-C, or for a keeper that is about to listen.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Longest time for which a process may have the keeper's address without listening there.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(10);

/// Connects to the keeper. Starts it if there is none, and reports whether that was so.
async fn reach_keeper(
    address: &SocketAddrUnix,
    line: &[OsString],
    dir: &Path,
) -> anyhow::Result<(Link, bool)> {
    let began = Instant::now();
    loop {
        let listener = match link::bind(address) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => None,
            bound => Some(bound.context("cannot make a socket for the ranks of this host")?),
        };
        match (Link::connect(address), listener) {
            (Ok(keeper), Some(listener)) => {
                start_keeper(line, dir, &listener).await?;
                return Ok((keeper, true));
            }
            (Ok(keeper), None) => {
                // Any user could have taken the address.
                let user = keeper.peer_user()?;
                let is_own = user == rustix::process::geteuid().as_raw();
                ensure!(
                    is_own,
                    "the user {user} answers in place of this job's mount"
                );
                return Ok((keeper, false));
            }
            (Err(_), None) if began.elapsed() < LISTEN_TIMEOUT => sleep(CHECK_INTERVAL).await,
            (Err(error), _) => return Err(error).context("cannot reach the mount of this job"),
        }
    }
}

/// Starts the keeper, which gets `listener` as its stdin.
async fn start_keeper(line: &[OsString], dir: &Path, listener: &OwnedFd) -> anyhow::Result<()> {
    // A dead mount could not be removed from within the namespace.
    let dir = check_mount_point(dir)?;
    dead::clear(&dir)?;
    let mut words = line[1..].to_vec();
    let is_private = !words.iter().any(|word| word == NO_NAMESPACE);
    words.retain(|word| word != NO_NAMESPACE);
    if let Some(command) = words.iter_mut().find(|word| *word == "run") {
        *command = "mount".into();
    }
    let program = std::env::current_exe().context("cannot find the millpond program itself")?;
    let keeper = || {
        let mut keeper = Command::new(&program);
        keeper.args(&words).arg(super::keeper::FLAG);
        keeper.stdin(listener.try_clone()?);
        Ok(keeper)
    };
    if !is_private {
        return namespace::spawn_in_this(keeper);
    }
    let _turn = wait_for_turn().await?;
    namespace::spawn_in_new(&dir, keeper)
}

/// Keeps other ranks from making a user namespace at the same time, until the result is closed.
/// Goes on without that after a while, because any user can take the address.
async fn wait_for_turn() -> io::Result<Option<OwnedFd>> {
    let address = address("user-namespace", marks::of_user_namespace())?;
    let began = Instant::now();
    loop {
        match link::bind(&address) {
            Err(_) if began.elapsed() < LISTEN_TIMEOUT => sleep(CHECK_INTERVAL).await,
            bound => return Ok(bound.ok()),
        }
    }
}

/// Returns the address of a socket for this `purpose` and these `marks`. It leaves no file behind.
pub(super) fn address(
    purpose: &str,
    marks: impl IntoIterator<Item: AsRef<OsStr>>,
) -> io::Result<SocketAddrUnix> {
    let name = marks::name(purpose, marks);
    Ok(SocketAddrUnix::new_abstract_name(name.as_bytes())?)
}
