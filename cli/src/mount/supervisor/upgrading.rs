//! The supervisor's part of `millpond upgrade`.
//!
//! The new program is checked, the old process hands over, and a process of the new program takes over. If that one
//! fails, the old program takes over again. Otherwise the supervisor changes to the new program too, so that nothing
//! keeps the old file in use.

use std::os::fd::AsFd as _;
use std::os::unix::process::CommandExt as _;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use millpond_fuse::takeover::KeptMount;
use millpond_process::run::chain;
use nix::sys::signal::Signal;
use nix::unistd::{Pid, geteuid};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use super::child::{Ending, MountChild};
use super::{Program, Supervisor, footprint};
use crate::mount::background::MountProcessRole;
use crate::mount::link::{Link, Order, UpgradeAnswer, UpgradeRequest};

/// An upgrade in progress.
#[derive(Debug)]
pub(super) struct Upgrade {
    /// The command that waits for the outcome.
    caller: Link,
    step: UpgradeStep,
    /// The time at which that step began.
    since: Instant,
}

/// The step that an upgrade waits for.
#[derive(Debug)]
enum UpgradeStep {
    /// The old process ends. Then this program starts.
    HandOver(Program),
    /// The new process takes over. If it fails, this program starts again.
    TakeOver(Program),
    /// The old program takes over again, because the new one has failed with this error.
    RollBack(String),
}

/// The state that a supervisor passes to its new program. With it come the links to the child and to the caller, and
/// then the kept mount.
#[derive(Debug, Serialize, Deserialize)]
struct SupervisorState {
    child: i32,
    device: Option<(u32, u32)>,
    unreaped: Vec<i32>,
}

impl Supervisor {
    /// Asks `child` to hand over, if `caller` may upgrade the mount and names a program that can continue it.
    pub(super) async fn begin_upgrade(&mut self, child: &MountChild, caller: Link) {
        match self.requested_program(&caller).await {
            Ok(program) => {
                tracing::info!(program = %program.path().display(), "upgrading the mount");
                self.upgrade = Some(Upgrade {
                    caller,
                    step: UpgradeStep::HandOver(program),
                    since: Instant::now(),
                });
                child.order(&Order::HandOver).await;
            }
            Err(error) => answer(&caller, Err(chain(&error))).await,
        }
    }

    /// Returns the program that `caller` asks for, checked.
    async fn requested_program(&self, caller: &Link) -> anyhow::Result<Program> {
        // The program will run with the rights and the credentials of the mount.
        let (user, owner) = (caller.peer_user()?, geteuid().as_raw());
        ensure!(
            user == 0 || user == owner,
            "only root and the user who has mounted it (ID {owner}) may upgrade it"
        );
        let request = timeout(REQUEST_LIMIT, caller.receive::<UpgradeRequest>()).await;
        let (request, mut descriptors) =
            request.ok().flatten().context("no request has arrived")?;
        let file = descriptors.pop().context("no program has arrived")?;
        let program = Program::new(file, request.path.into());
        program.check(self.device).await?;
        Ok(program)
    }

    /// Goes on to the next step because a process has ended. Reports whether that end was asked for.
    pub(super) fn note_end_in_upgrade(&mut self, ending: &Ending) -> bool {
        let Some(Upgrade { caller, step, .. }) = self.upgrade.take() else {
            return false;
        };
        let is_planned = matches!(step, UpgradeStep::HandOver(_));
        let step = match step {
            UpgradeStep::HandOver(new) => {
                UpgradeStep::TakeOver(std::mem::replace(&mut self.program, new))
            }
            UpgradeStep::TakeOver(old) => {
                self.program = old;
                UpgradeStep::RollBack(ending.to_string())
            }
            rolling_back @ UpgradeStep::RollBack(_) => rolling_back,
        };
        let since = Instant::now();
        self.upgrade = Some(Upgrade {
            caller,
            step,
            since,
        });
        is_planned
    }

    /// Ends a step that takes too long.
    pub(super) async fn check_upgrade(&mut self, child: &MountChild) {
        let overdue = self
            .upgrade
            .as_ref()
            .filter(|it| it.since.elapsed() >= STEP_LIMIT);
        match overdue.map(|upgrade| &upgrade.step) {
            Some(UpgradeStep::HandOver(_)) => {
                self.cancel_upgrade("its process does not answer".to_owned())
                    .await;
            }
            Some(UpgradeStep::TakeOver(_)) => child.signal(Signal::SIGKILL),
            Some(UpgradeStep::RollBack(_)) | None => {}
        }
    }

    /// Tells the caller of an upgrade, if there is one, `why` it does not take place.
    pub(super) async fn cancel_upgrade(&mut self, why: String) {
        if let Some(upgrade) = self.upgrade.take() {
            if let UpgradeStep::TakeOver(old) = upgrade.step {
                self.program = old;
            }
            answer(&upgrade.caller, Err(why)).await;
        }
    }

    /// Ends the upgrade, if there is one, now that `child` serves the mount. After a success this process continues in
    /// the new program, and the call does not return.
    pub(super) async fn finish_upgrade(&mut self, child: &MountChild) {
        let Some(Upgrade { caller, step, .. }) = self.upgrade.take() else {
            return;
        };
        if let UpgradeStep::RollBack(why) = step {
            let why =
                format!("the new program failed, and the old one serves the mount again: {why}");
            return answer(&caller, Err(why)).await;
        }
        // The new program would not know of the signal.
        if !self.stop.is_cancelled()
            && let Err(error) = self.change_program(child, &caller).await
        {
            tracing::warn!(error = %chain(&error), "the supervisor keeps its old program");
        }
        answer(&caller, Ok(child.pid.as_raw().cast_unsigned())).await;
    }

    /// Replaces the program of this process. Returns only if that fails.
    async fn change_program(&self, child: &MountChild, caller: &Link) -> anyhow::Result<()> {
        let state = SupervisorState {
            child: child.pid.as_raw(),
            device: self.device,
            unreaped: self.unreaped.iter().map(|pid| pid.as_raw()).collect(),
        };
        let mut descriptors = vec![child.link.as_fd(), caller.as_fd()];
        descriptors.extend(self.kept.iter().flat_map(KeptMount::descriptors));
        // The descriptors stay open in the socket's queue, while `exec` closes all others.
        let (link, other_end) = Link::pair()?;
        link.send(&state, &descriptors).await?;
        let arguments = MountProcessRole::UpgradedSupervisor.arguments();
        Err(self
            .program
            .command()
            .args(arguments)
            .stdin(other_end)
            .exec()
            .into())
    }

    /// Takes the state that [`change_program`](Self::change_program) has passed, answers the caller of the upgrade, and
    /// returns the process that serves the mount.
    pub(super) async fn continue_after_upgrade(&mut self) -> anyhow::Result<MountChild> {
        let missing = "the earlier program has passed no state";
        let link = Link::from_stdin()?.context(missing)?;
        let (state, descriptors) = link.receive::<SupervisorState>().await.context(missing)?;
        let mut descriptors = descriptors.into_iter();
        let mut next_link = || anyhow::Ok(Link::new(descriptors.next().context(missing)?)?);
        let (child_link, caller) = (next_link()?, next_link()?);
        self.kept = KeptMount::from_descriptors(descriptors);
        self.note_mount(state.device);
        self.unreaped = state.unreaped.into_iter().map(Pid::from_raw).collect();
        self.listen();
        let mut child = MountChild::new(
            Pid::from_raw(state.child),
            child_link,
            MountProcessRole::Replacement,
        );
        child.is_serving = true;
        footprint::release_program_pages();
        answer(&caller, Ok(state.child.cast_unsigned())).await;
        Ok(child)
    }
}

/// Logs the `outcome` of an upgrade, and sends it to its `caller`, who may have gone.
async fn answer(caller: &Link, outcome: UpgradeAnswer) {
    match &outcome {
        Ok(process) => tracing::info!(process, "the mount is upgraded"),
        Err(why) => tracing::warn!(why, "the mount was not upgraded"),
    }
    let _ = caller.send(&outcome, &[]).await;
}

/// Time in which a caller has to send its request.
const REQUEST_LIMIT: Duration = Duration::from_secs(5);

/// Time in which the old process has to end, and the new one to take over.
const STEP_LIMIT: Duration = Duration::from_secs(45);
