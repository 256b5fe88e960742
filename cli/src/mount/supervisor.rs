//! The supervisor of a mount: it serves the mount from a child process, and replaces that if it dies.
//!
//! The supervisor keeps the mount's connection to the kernel, so programs only wait until the next process has
//! [taken it over](millpond_fuse::takeover). If none can, the supervisor lets the connection end and has the directory
//! mounted anew. Programs then get "transport endpoint is not connected", and must open their files again.
//!
//! | module | holds |
//! |---|---|
//! | `child` | one process of the mount |
//! | `footprint` | keeps the supervisor's memory small |
//! | `identity` | tells the supervisor's mount from later ones at its directory |
//! | `program` | the program that the processes run |
//! | `restarts` | when the next process starts, and when takeovers are given up |
//! | `upgrading` | the change to another program |

mod child;
mod footprint;
mod identity;
mod program;
mod restarts;
mod upgrading;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::bail;
use millpond_fuse::takeover::KeptMount;
use millpond_fuse::{dead, mountinfo};
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use tokio::net::UnixListener;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::MountArgs;
use super::background::{MountProcessRole, start_own_session};
use super::link::{self, Link, Order, Report};
use child::{Ending, MountChild};
use identity::MountIdentity;
pub(super) use program::Program;
use restarts::Restarts;
use upgrading::Upgrade;

/// Keeps the mount of `args` running until it is unmounted or a signal comes.
pub(super) async fn run(args: &MountArgs) -> anyhow::Result<()> {
    let mut supervisor = Supervisor {
        dir: args.dir.clone(),
        is_detached: args.detached,
        stop: args.stop_token(),
        program: Program::own()?,
        kept: None,
        device: None,
        identity: None,
        listener: None,
        upgrade: None,
        restarts: Restarts::new(Instant::now()),
        unreaped: Vec::new(),
    };
    let mut child = match args.continued {
        true => supervisor.continue_after_upgrade().await?,
        false => MountChild::start(&supervisor.program, MountProcessRole::Mount, None).await?,
    };
    loop {
        supervisor.watch(&mut child).await;
        match supervisor.replace(child).await? {
            Some(next) => child = next,
            None => return Ok(()),
        }
    }
}

/// The state of a supervisor.
#[derive(Debug)]
struct Supervisor {
    dir: PathBuf,
    /// True for a background mount, which leaves the session of its terminal.
    is_detached: bool,
    stop: CancellationToken,
    program: Program,
    /// The mount for the next process. `None` if none is to continue it.
    kept: Option<KeptMount>,
    /// The mount's device number.
    device: Option<(u32, u32)>,
    /// The mount that served last, also after its end. `None` if it was not found.
    identity: Option<MountIdentity>,
    /// Accepts `millpond upgrade`.
    listener: Option<UnixListener>,
    upgrade: Option<Upgrade>,
    restarts: Restarts,
    /// Dead processes with a thread that waits in the kernel until its mount answers again.
    unreaped: Vec<Pid>,
}

impl Supervisor {
    /// Handles reports, signals and upgrades until `child` has ended.
    async fn watch(&mut self, child: &mut MountChild) {
        let mut was_terminated = false;
        let mut checks = tokio::time::interval(CHECK_INTERVAL);
        loop {
            // A process that takes over first has to serve: only then does it keep the unfinished files when it ends.
            let may_terminate = !was_terminated && (child.is_serving || self.kept.is_none());
            let listener = self
                .listener
                .as_ref()
                .filter(|_| child.is_serving && self.upgrade.is_none());
            tokio::select! {
                report = child.link.receive() => match report {
                    Some((report, descriptors)) => {
                        self.handle(child, report, KeptMount::from_descriptors(descriptors)).await;
                    }
                    None => return,
                },
                () = self.stop.cancelled(), if may_terminate => {
                    was_terminated = true;
                    child.signal(Signal::SIGTERM);
                }
                Ok(caller) = accept(listener) => self.begin_upgrade(child, caller).await,
                _ = checks.tick() => self.check(child).await,
            }
        }
    }

    /// Handles a report of `child`, and the mount that came with it.
    async fn handle(&mut self, child: &mut MountChild, report: Report, kept: Option<KeptMount>) {
        match report {
            Report::Serving { device } => {
                child.is_serving = true;
                // After a takeover the supervisor has the mount already.
                self.kept = self.kept.take().or(kept);
                self.note_mount(device);
                self.listen();
                if self.is_detached && child.role == MountProcessRole::Mount {
                    start_own_session();
                }
                footprint::release_program_pages();
                child.order(&Order::Proceed).await;
                self.finish_upgrade(child).await;
            }
            Report::Refused(why) => self.cancel_upgrade(why).await,
            Report::Ending => self.release_mount(),
            Report::Failed(why) => child.failure = Some(why),
        }
    }

    /// Remembers the serving mount, which has the number `device`.
    fn note_mount(&mut self, device: Option<(u32, u32)>) {
        // A takeover continues the same mount.
        if self.device != device {
            self.device = device;
            self.identity = device.and_then(MountIdentity::of_device);
        }
    }

    /// Returns the mount point if the supervisor's own mount is dead there. A dead mount of a later
    /// command does not count: whoever has unmounted this one does not want it back.
    fn own_dead_mount(&self) -> anyhow::Result<Option<PathBuf>> {
        let is_own =
            |place: &PathBuf| self.identity.is_none() || self.identity == MountIdentity::at(place);
        Ok(dead::dead_mount(&self.dir)?.filter(is_own))
    }

    /// Takes a dead mount of the same source for the supervisor's own. A process that has not
    /// served may have made it, and died before its report.
    fn note_unreported_mount(&mut self) -> anyhow::Result<()> {
        let found = dead::dead_mount(&self.dir)?.and_then(|place| MountIdentity::at(&place));
        if let (Some(own), Some(found)) = (&mut self.identity, found)
            && own.source() == found.source()
        {
            *own = found;
        }
        Ok(())
    }

    /// Unmounts the supervisor's own mount if it is dead.
    fn clear_own_dead_mount(&self) -> anyhow::Result<()> {
        if let Some(place) = self.own_dead_mount()? {
            dead::clear(&place)?;
        }
        Ok(())
    }

    /// Does what no event triggers.
    async fn check(&mut self, child: &MountChild) {
        self.listen();
        self.unreaped.retain(|pid| child::try_reap(*pid).is_none());
        self.check_upgrade(child).await;
        let is_hopeless =
            |kept: &KeptMount| !kept.is_alive() || self.restarts.is_overdue(Instant::now());
        if !child.is_serving && self.kept.as_ref().is_some_and(is_hopeless) {
            child.signal(Signal::SIGKILL);
        }
    }

    /// Listens for `millpond upgrade`, unless it does already.
    fn listen(&mut self) {
        // A failure is tried again: the supervisor of an earlier mount with this device number may still be ending.
        if let (None, Some(device)) = (&self.listener, self.device) {
            self.listener = link::listen(device).ok();
        }
    }

    /// Lets the mount end with its process.
    fn release_mount(&mut self) {
        (self.kept, self.device, self.listener) = (None, None, None);
    }

    /// Starts the process that follows `child`, which has ended. Returns `None` if the mount is over.
    async fn replace(&mut self, child: MountChild) -> anyhow::Result<Option<MountChild>> {
        let ending = child.reap(self.kept.is_some(), &mut self.unreaped).await;
        let is_planned = self.note_end_in_upgrade(&ending);
        let delay = self
            .restarts
            .delay_after(&ending, is_planned, Instant::now());
        let Some(kept) = &self.kept else {
            return self.mount_anew(&ending, delay).await;
        };
        if !kept.is_alive() {
            tracing::info!(mount = %self.dir.display(), "unmounted by another process; not restarting it");
            return Ok(None);
        }
        if let Err(error) = kept.resend_requests() {
            tracing::debug!(%error, "this kernel does not repeat requests");
        }
        let is_last_attempt = self.stop.is_cancelled() && !ending.was_serving;
        if is_last_attempt || self.restarts.is_overdue(Instant::now()) {
            tracing::error!(
                mount = %self.dir.display(),
                "no process could take the mount over; programs must open their files again"
            );
            self.release_mount();
            return self.mount_anew(&ending, Duration::ZERO).await;
        }
        let delay = delay.min(restarts::LONGEST_TAKEOVER_DELAY);
        if !is_planned {
            tracing::error!(
                status = %ending,
                mount = %self.dir.display(),
                again_in_ms = delay.as_millis() as u64,
                "the mount's process ended; another one takes over"
            );
        }
        self.start_next(delay).await
    }

    /// Starts a process that replaces a dead mount, after `delay`. Returns `None` if the mount is not wanted any more.
    async fn mount_anew(
        &mut self,
        ending: &Ending,
        delay: Duration,
    ) -> anyhow::Result<Option<MountChild>> {
        self.release_mount();
        self.cancel_upgrade("the mount has ended; see its log".to_owned())
            .await;
        if !ending.was_serving && ending.code() != Some(0) {
            self.note_unreported_mount()?;
        }
        let dir = &self.dir;
        // The process succeeds when it was unmounted or stopped by a signal. Both are meant to end the mount.
        if ending.code() == Some(0) && self.own_dead_mount()?.is_none() {
            return Ok(None);
        }
        if ending.role == MountProcessRole::Mount && !ending.was_serving {
            // The child printed its error. `start` in the module `background` reads this exit code and ends with it.
            std::process::exit(ending.code().unwrap_or(1).max(1));
        }
        if self.stop.is_cancelled() {
            self.clear_own_dead_mount()?;
            bail!("the mount's process failed ({ending})");
        }
        let Some(place) = self.own_dead_mount()? else {
            bail!("the mount's process ended ({ending}), and the mount is gone");
        };
        if mountinfo::is_automount(&place)? {
            // systemd mounts again at the next use of the directory. A new mount process that looks at it would count
            // as a use.
            tracing::error!(status = %ending, mount = %place.display(), "the mount's process ended");
            self.clear_own_dead_mount()?;
            return Ok(None);
        }
        tracing::error!(
            status = %ending,
            mount = %dir.display(),
            again_in_ms = delay.as_millis() as u64,
            "the mount's process ended; mounting again"
        );
        if self
            .stop
            .run_until_cancelled(tokio::time::sleep(delay))
            .await
            .is_none()
        {
            self.clear_own_dead_mount()?;
            return Ok(None);
        }
        // Checked again after the pause: whoever has unmounted the directory meanwhile does not want the mount back.
        if self.own_dead_mount()?.is_none() {
            tracing::info!(mount = %dir.display(), "unmounted by another process; not restarting it");
            return Ok(None);
        }
        self.start_next(Duration::ZERO).await
    }

    /// Starts the next process after `delay`. Tries again for a while if the system refuses, as when memory is short.
    async fn start_next(&self, delay: Duration) -> anyhow::Result<Option<MountChild>> {
        tokio::time::sleep(delay).await;
        loop {
            let role = MountProcessRole::Replacement;
            match MountChild::start(&self.program, role, self.kept.as_ref()).await {
                Err(error)
                    if !self.restarts.is_overdue(Instant::now()) && !self.stop.is_cancelled() =>
                {
                    tracing::error!(error = %millpond_process::run::chain(&error), "trying again");
                    tokio::time::sleep(restarts::LONGEST_TAKEOVER_DELAY).await;
                }
                started => return started.map(Some),
            }
        }
    }
}

/// Waits for a connection to `listener`; for ever if there is none.
async fn accept(listener: Option<&UnixListener>) -> std::io::Result<Link> {
    match listener {
        Some(listener) => Link::accept(listener).await,
        None => std::future::pending().await,
    }
}

/// Interval of [`Supervisor::check`].
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
