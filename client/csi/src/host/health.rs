//! The usage and condition of a mounted volume.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::{StatVfs, statvfs};
use tokio::time::Instant;
use tonic::Status;

use super::{Host, MountRecord, kernel};
use crate::capacity::signed;
use crate::pb::volume_usage::Unit;
use crate::pb::{NodeGetVolumeStatsResponse, VolumeCondition, VolumeUsage};

/// The answers of a mount.
struct Probe {
    space: StatVfs,
    /// The result of listing its root, which takes the store and valid credentials unless it is cached.
    listing: io::Result<()>,
}

impl Host {
    /// Returns usage and condition of the volume `id`, which is staged or published at `path`.
    pub(crate) async fn stats(
        &self,
        id: &str,
        path: &Path,
    ) -> Result<NodeGetVolumeStatsResponse, Status> {
        let record = self.record_at(id, path)?;
        let dir = self.dir(id);
        if !kernel::devices()?.contains_key(path) && !path.exists() {
            return Err(Status::not_found(format!(
                "{} does not exist",
                path.display()
            )));
        }
        let (probe, quota) = (self.probe(&record, path).await, dir.quota());
        let space = probe.as_ref().ok().map(|probe| &probe.space);
        // A read-only mount shows the size of its cache, with nothing free. That would look like a full volume.
        let usage = usage(space.filter(|it| quota > 0 || it.f_files > 0));
        let fault = match (probe, dir.unsent()) {
            (Err(why), _) => Some(why),
            (
                Ok(Probe {
                    listing: Err(error),
                    ..
                }),
                _,
            ) => Some(format!(
                "{} cannot be listed: {error}; see {}/mount.log",
                record.source,
                dir.path.display()
            )),
            (_, Some(unsent)) => Some(format!(
                "files could not be sent to the store, and are kept in {}",
                unsent.display()
            )),
            (Ok(Probe { space, .. }), _) if quota > 0 && space.f_bavail * 100 < space.f_blocks => {
                Some("the quota is used up; expand the volume or delete files".to_owned())
            }
            _ => None,
        };
        Ok(NodeGetVolumeStatsResponse {
            usage,
            volume_condition: Some(VolumeCondition {
                abnormal: fault.is_some(),
                message: fault.unwrap_or_else(|| "the volume is mounted and answers".to_owned()),
            }),
        })
    }

    /// Asks the mount at `path` for its size and its root. The error describes the condition.
    async fn probe(&self, record: &MountRecord, path: &Path) -> Result<Probe, String> {
        if !self.is_running(&record.id) {
            return Err(
                "the volume's mount has ended; once the driver has mounted it again, restart the \
                        containers that use it"
                    .to_owned(),
            );
        }
        if !matches!(kernel::device(path), Ok(Some(_))) {
            return Err(format!(
                "the volume is no longer mounted at {}",
                path.display()
            ));
        }
        let silent = || format!("the volume's mount did not answer within {PROBE_TIMEOUT:?}");
        let end = Instant::now() + PROBE_TIMEOUT;
        // A thread that waits for a mount cannot be stopped, so a mount that hangs gets only one.
        while !self.probed.lock().insert(record.mount_point.clone()) {
            if Instant::now() > end {
                return Err(silent());
            }
            tokio::time::sleep(Duration::from_millis(25)).await;
        }
        let (probed, key, path) = (
            Arc::clone(&self.probed),
            record.mount_point.clone(),
            path.to_owned(),
        );
        let asking = tokio::task::spawn_blocking(move || {
            let probe = statvfs(&path).map(|space| Probe {
                space,
                listing: fs::read_dir(&path).and_then(|mut dir| dir.next().transpose().map(drop)),
            });
            probed.lock().remove(&key);
            probe
        });
        match tokio::time::timeout_at(end, asking).await {
            Ok(Ok(probe)) => probe.map_err(|errno| format!("the volume's mount fails: {errno}")),
            _ => Err(silent()),
        }
    }
}

/// Converts `space`. Without it the numbers are 0, because the kubelet drops an answer that has none.
fn usage(space: Option<&StatVfs>) -> Vec<VolumeUsage> {
    let entry = |unit: Unit, total: u64, available: u64| VolumeUsage {
        unit: unit.into(),
        total: signed(total),
        available: signed(available),
        used: signed(total.saturating_sub(available)),
    };
    let Some(space) = space else {
        return vec![entry(Unit::Bytes, 0, 0)];
    };
    let bytes = |blocks: u64| blocks.saturating_mul(space.f_frsize);
    vec![
        entry(Unit::Bytes, bytes(space.f_blocks), bytes(space.f_bavail)),
        entry(Unit::Inodes, space.f_files, space.f_ffree),
    ]
}

/// Longest wait for a mount. It is longer than the time for which a mount lists a volume to learn its size.
const PROBE_TIMEOUT: Duration = Duration::from_secs(20);
