//! Starts and ends the mount of a volume.

use std::path::Path;
use std::time::Duration;

use tokio::time::Instant;
use tonic::Status;

use super::kernel::{self, BindFlags};
use super::{Host, MountRecord};
use crate::launch::{Launch, LaunchAction};
use crate::mounter;

impl Host {
    /// Starts the mount of `record` unless it runs, and replaces the bind mounts of an earlier one.
    pub(super) async fn ensure_mounted(&self, record: &mut MountRecord) -> Result<(), Status> {
        if !self.wait_until_settled(record).await? {
            self.start(record).await?;
        }
        record.is_wanted = true;
        record.boot.clone_from(&self.boot);
        self.dir(&record.id).save(record).await?;
        let mounts = kernel::devices()?;
        let device = mounts.get(&record.mount_point);
        for (target, flags) in &record.targets {
            if mounts.get(target).is_some_and(|it| Some(it) != device) {
                self.ensure_bound(record, target, *flags).await?;
            }
        }
        Ok(())
    }

    /// Makes `target` a bind mount of the running mount of `record`, unless it is one.
    pub(super) async fn ensure_bound(
        &self,
        record: &MountRecord,
        target: &Path,
        flags: BindFlags,
    ) -> Result<(), Status> {
        // Without a mount, the pod would get an empty directory of the host.
        let device = kernel::device(&record.mount_point)?;
        let device = device.ok_or_else(|| Status::unavailable("the volume's mount has ended"))?;
        // A driver that was killed right after it had made `target` has left this one.
        let scratch = self.dir(&record.id).bind_point;
        kernel::detach(&scratch).await?;
        if kernel::device(target)? == Some(device) {
            return Ok(());
        }
        kernel::detach(target).await?;
        let source = (record.mount_point.as_path(), record.flags);
        kernel::bind(source, (target, flags), &scratch).await?;
        // It may also have ended just before the bind mount was made.
        if kernel::devices()?.get(target) != Some(&device) {
            kernel::undo_bind(target);
            return Err(Status::unavailable("the volume's mount has ended"));
        }
        Ok(())
    }

    /// Ends the mount of `record` once it has uploaded what it can, and removes the volume's files.
    pub(super) async fn stop(&self, mut record: MountRecord) -> Result<(), Status> {
        let dir = self.dir(&record.id);
        record.is_wanted = false;
        dir.save(&record).await?;
        self.end_processes(&record).await?;
        if dir.has_unfinished_work() && !record.flags.read_only {
            // The mount was killed while it sent files, and the volume may never be mounted on this host again.
            match self.start(&mut record).await {
                Ok(()) => {
                    drop(wait_until(RECOVERY_TIMEOUT, || Ok(!dir.has_unfinished_work())).await)
                }
                Err(status) => {
                    let (volume, code) = (&record.id, status.code());
                    tracing::warn!(
                        volume,
                        ?code,
                        "cannot mount to finish the uploads of a killed mount"
                    );
                }
            }
            self.end_processes(&record).await?;
        }
        self.forget(&record).await
    }

    /// Unmounts the mount of `record`, and waits until its processes have ended.
    pub(super) async fn end_processes(&self, record: &MountRecord) -> Result<(), Status> {
        let (dir, started) = (self.dir(&record.id), Instant::now());
        // A driver that was killed while it published may have left this one.
        kernel::detach(&dir.bind_point).await?;
        let mut has_detached_copies = false;
        loop {
            // Asked first: a mount that a killed driver has started may come up at any moment.
            let is_running = dir.is_running();
            kernel::detach(&record.mount_point).await?;
            if !is_running {
                return Ok(());
            }
            if started.elapsed() > SETTLE_TIMEOUT {
                return Err(Status::unavailable(format!(
                    "the volume is unmounted, but its mount is still uploading or in use; see {}/mount.log",
                    dir.path.display()
                )));
            }
            if started.elapsed() > COPIES_DELAY && !has_detached_copies {
                kernel::detach_copies(&record.mount_point);
                has_detached_copies = true;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Removes the directories and files of a volume whose mount has ended.
    pub(super) async fn forget(&self, record: &MountRecord) -> Result<(), Status> {
        let dir = self.dir(&record.id);
        kernel::remove_mount_point(&dir.bind_point)?;
        if record.is_inline {
            kernel::remove_mount_point(&record.mount_point)?;
        }
        dir.remove().await
    }

    /// Has the mounter run `action` for the mount of `record`, or runs it here if there is none.
    pub(super) async fn launch(
        &self,
        record: &MountRecord,
        action: LaunchAction,
    ) -> Result<(), Status> {
        let launch = Launch {
            action,
            dir: self.dir(&record.id).path,
            mount_point: record.mount_point.clone(),
            program: self.mount_program.clone(),
            is_isolated: record.is_inline,
        };
        match &self.mounter {
            Some(socket) => Ok(mounter::request(socket, &launch).await?),
            None => Ok(launch.run(&self.own_program).await?),
        }
    }

    /// Starts the mount of `record`, of which no process lives.
    async fn start(&self, record: &mut MountRecord) -> Result<(), Status> {
        let dir = self.dir(&record.id);
        kernel::detach(&record.mount_point).await?;
        kernel::create_mount_point(&record.mount_point)?;
        record.program.clone_from(&self.mount_program);
        dir.save(record).await?;
        (self.launch(record, LaunchAction::Mount(record.source.clone()))).await?;
        if kernel::device(&record.mount_point)?.is_none() {
            return Err(Status::failed_precondition(format!(
                "the driver does not see the new mount at {}; driver and mounter need that directory with \
                 mountPropagation: Bidirectional",
                record.mount_point.display()
            )));
        }
        let (volume, source) = (&record.id, &record.source);
        tracing::info!(volume, source, dir = %dir.path.display(), "mounted");
        Ok(())
    }

    /// Waits while processes of the mount of `record` are starting or ending. Reports whether it is up then.
    async fn wait_until_settled(&self, record: &MountRecord) -> Result<bool, Status> {
        let dir = self.dir(&record.id);
        let is_settled = || Ok(!dir.is_running() || kernel::device(&record.mount_point)?.is_some());
        match wait_until(SETTLE_TIMEOUT, is_settled).await? {
            true => Ok(dir.is_running()),
            false => Err(Status::unavailable(format!(
                "an earlier mount of the volume is still starting, uploading or in use; see {}/mount.log",
                dir.path.display()
            ))),
        }
    }
}

/// Waits until `condition` holds. Returns `false` if `timeout` passes first.
async fn wait_until(
    timeout: Duration,
    condition: impl Fn() -> Result<bool, Status>,
) -> Result<bool, Status> {
    let end = Instant::now() + timeout;
    while !condition()? {
        if Instant::now() > end {
            return Ok(false);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(true)
}

/// Pause between two looks at a mount's processes, which are not children of this one.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Longest wait of one call for a mount to start or end. A mount uploads for up to 20 s when it ends.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Time after which a mount that has not ended is suspected to have copies in other mount namespaces.
const COPIES_DELAY: Duration = Duration::from_secs(2);

/// Longest wait for the uploads that a killed mount left. The rest stays on the disk.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
