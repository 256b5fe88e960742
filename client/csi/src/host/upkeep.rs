//! Repairs and upgrades mounts without being asked.
//!
//! The kubelet makes no call for a volume that it believes to be mounted, also not when a container restarts.

use std::collections::HashMap;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use tonic::Status;

use super::kernel::{self, Device};
use super::{Host, MountRecord};
use crate::calls::VolumeCalls;
use crate::launch::LaunchAction;

/// Work that a volume needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Chore {
    /// Its mount has ended, or a bind mount shows an earlier one.
    Repair,
    /// Its mount runs another program than the driver.
    Upgrade,
    /// The kubelet has removed its mount point without a call, as it may after a reboot.
    Forget,
}

impl Host {
    /// Looks after all volumes, for ever.
    pub(crate) async fn keep_up(&self, calls: &VolumeCalls) {
        let mut postponed: HashMap<String, Instant> = HashMap::new();
        loop {
            postponed.retain(|_, until| *until > Instant::now());
            let mut records = self.records();
            records.retain(|record| !postponed.contains_key(&record.id));
            let mounts = kernel::devices().unwrap_or_default();
            let chores = records.into_iter();
            let chores = chores.filter_map(|it| Some((self.chore(&it, &mounts)?, it.id)));
            let (upgrades, others): (Vec<_>, Vec<_>) =
                chores.partition(|(chore, _)| *chore == Chore::Upgrade);
            // An upgrade has two processes for a while, for which the mounter needs memory.
            for (chores, at_once) in [(others, REPAIRS_AT_ONCE), (upgrades, 1)] {
                let attempts = futures::stream::iter(chores).map(|(_, id)| self.attend(calls, id));
                let failures: Vec<_> = attempts.buffer_unordered(at_once).collect().await;
                postponed.extend(failures.into_iter().flatten());
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Returns the work that the volume of `record` needs, given the kernel's `mounts`.
    fn chore(&self, record: &MountRecord, mounts: &HashMap<PathBuf, Device>) -> Option<Chore> {
        let is_running = self.dir(&record.id).is_running();
        let device = mounts.get(&record.mount_point);
        let mut binds = record.targets.keys().filter_map(|path| mounts.get(path));
        if !is_running && device.is_none() && binds.clone().next().is_none() {
            let found = fs::symlink_metadata(&record.mount_point);
            let is_gone = found.is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
            if is_gone {
                return Some(Chore::Forget);
            }
        }
        // After a reboot the kubelet stages the volumes that are still needed.
        if !record.is_wanted || record.boot != self.boot {
            return None;
        }
        if !is_running || (device.is_some() && binds.any(|it| Some(it) != device)) {
            return Some(Chore::Repair);
        }
        let is_outdated = self.mount_program.is_some() && record.program != self.mount_program;
        (is_outdated && device.is_some()).then_some(Chore::Upgrade)
    }

    /// Does what the volume `id` needs. After a failure, returns its id and the time of the next attempt.
    async fn attend(&self, calls: &VolumeCalls, id: String) -> Option<(String, Instant)> {
        let _turn = calls.try_turn(&id)?;
        // Read again, because a call may have ended since.
        let record = self.dir(&id).load().ok()??;
        let chore = self.chore(&record, &kernel::devices().ok()?)?;
        let started = Instant::now();
        let Err(status) = self.perform(chore, record).await else {
            tracing::info!(volume = id, ?chore, "done");
            return None;
        };
        tracing::warn!(volume = id, ?chore, error = status.message(), "failed");
        // Slow attempts keep the kubelet's calls waiting, so they get a tenth of the time at most.
        let pause = match chore {
            Chore::Upgrade => UPGRADE_PAUSE,
            Chore::Repair | Chore::Forget => started.elapsed() * 10,
        };
        Some((id, Instant::now() + pause))
    }

    /// Does `chore` for the volume of `record`.
    async fn perform(&self, chore: Chore, mut record: MountRecord) -> Result<(), Status> {
        match chore {
            Chore::Repair => self.ensure_mounted(&mut record).await,
            Chore::Forget => self.forget(&record).await,
            Chore::Upgrade => {
                self.launch(&record, LaunchAction::Upgrade).await?;
                record.program.clone_from(&self.mount_program);
                self.dir(&record.id).save(&record).await
            }
        }
    }
}

/// Time between two looks at all volumes.
const INTERVAL: Duration = Duration::from_secs(2);

/// Mounts that are started at a time.
const REPAIRS_AT_ONCE: usize = 8;

/// Time after which a failed upgrade is tried again.
const UPGRADE_PAUSE: Duration = Duration::from_secs(600);
