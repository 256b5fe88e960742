//! The mounts and bind mounts of this host.
//!
//! Every step compares a volume's record with the kernel's list of mounts and with the lock of the mount's processes,
//! and does what is missing. So the same code serves a first call, its repetition, and the repair after a crash.

mod health;
mod kernel;
mod lifecycle;
mod metrics;
mod program;
mod record;
mod upkeep;
mod volume_dir;

use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use tonic::Status;

pub(crate) use kernel::BindFlags;
use record::MountRecord;
use volume_dir::VolumeDir;
pub(crate) use volume_dir::write_private;

use crate::capacity::WantedCapacity;
use crate::config::DriverConfig;
use crate::error::{cannot, io_status};
use crate::mounter;
use crate::pod_identity::PodAccount;
use crate::volume::VolumeMount;

/// The volumes of this host. Callers make one call for a volume at a time, and pass resolved paths.
#[derive(Debug)]
pub(crate) struct Host {
    state_dir: PathBuf,
    cache_dir: PathBuf,
    /// Socket of the mounter; `None` if this process starts mounts.
    mounter: Option<PathBuf>,
    /// The program of this process.
    own_program: PathBuf,
    /// The copy of it that all mounts shall run; `None` if they are not upgraded.
    mount_program: Option<PathBuf>,
    /// The id of the present boot.
    boot: String,
    /// Mount points on which a thread is waiting for an answer.
    probed: Arc<Mutex<HashSet<PathBuf>>>,
    /// The same for threads that read metrics.
    scraped: Arc<Mutex<HashSet<PathBuf>>>,
}

impl Host {
    /// Takes over the volumes in `state_dir`.
    pub(crate) fn new(config: &DriverConfig, state_dir: &Path) -> anyhow::Result<Self> {
        let boot_id = Path::new("/proc/sys/kernel/random/boot_id");
        let boot = fs::read_to_string(boot_id).map_err(cannot("read", boot_id))?;
        let cache_dir = match &config.cache_dir {
            Some(dir) => std::path::absolute(dir).map_err(cannot("use", dir))?,
            None => state_dir.join("cache"),
        };
        let mut host = Self {
            state_dir: state_dir.to_owned(),
            cache_dir,
            mounter: config.mounter.clone(),
            own_program: mounter::own_program()?,
            mount_program: None,
            boot: boot.trim().to_owned(),
            probed: Arc::default(),
            scraped: Arc::default(),
        };
        if config.upgrade_mounts {
            let dir = state_dir.join("programs");
            let in_use = host.records().into_iter().filter_map(|it| it.program);
            let copy = program::install(&host.own_program, &dir, &in_use.collect::<Vec<_>>());
            host.mount_program = Some(copy.map_err(cannot("copy the program to", &dir))?);
        }
        Ok(host)
    }

    /// Reports whether a process of the mount of the volume `id` lives.
    pub(crate) fn is_running(&self, id: &str) -> bool {
        self.dir(id).is_running()
    }

    /// Mounts a volume at `path`, unless it is mounted there.
    ///
    /// # Errors
    /// `ALREADY_EXISTS` if it is mounted with other settings, or `path` belongs to another volume;
    /// `FAILED_PRECONDITION` if it is mounted at another path; the errors of the mount.
    pub(crate) async fn stage(&self, mount: &VolumeMount, path: &Path) -> Result<(), Status> {
        self.check_free(&mount.id, path)?;
        let dir = self.dir(&mount.id);
        let mut record = MountRecord::new(mount, path);
        let earlier = match dir.load()? {
            Some(earlier) if dir.is_running() || earlier.has_mounted_target()? => Some(earlier),
            _ => None,
        };
        if let Some(earlier) = &earlier {
            earlier.check_same_request(&record)?;
            record.continue_from(earlier);
        }
        dir.save(&record).await?;
        let mounting = async {
            dir.write_settings(mount).await?;
            kernel::create_mount_point(path)?;
            self.ensure_mounted(&mut record).await
        };
        let result = mounting.await;
        // The kubelet does not unstage after a final error, and the secrets must not stay.
        if result.is_err() && earlier.is_none() {
            let _ = self.end_processes(&record).await;
            if !dir.is_running() {
                let _ = self.forget(&record).await;
            }
        }
        result
    }

    /// Ends the mount of the volume `id` at `path`, if there is one.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` while it is published; `UNAVAILABLE` while it is still uploading.
    pub(crate) async fn unstage(&self, id: &str, path: &Path) -> Result<(), Status> {
        match self.dir(id).load()? {
            Some(record) if record.mount_point == path => {
                if record.has_mounted_target()? {
                    let message = "the volume is still published on this host; unpublish it first";
                    return Err(Status::failed_precondition(message));
                }
                self.stop(record).await
            }
            Some(_) => Ok(()),
            None if self.belongs_to_another(id, path) => Ok(()),
            // The record may have been lost with the state directory.
            None => {
                self.dir(id).remove_if_empty();
                kernel::detach(path).await
            }
        }
    }

    /// Shows the volume `id`, which is staged at `staged`, at `target`. Mounts it again if its mount has ended.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if it is not staged there; `ALREADY_EXISTS` if `target` has other flags or another volume.
    pub(crate) async fn publish(
        &self,
        id: &str,
        staged: &Path,
        target: &Path,
        flags: BindFlags,
    ) -> Result<(), Status> {
        let dir = self.dir(id);
        let record = dir.load()?;
        let record = record.filter(|record| record.mount_point == staged && record.is_wanted);
        let mut record = record.ok_or_else(|| {
            let staged = staged.display();
            Status::failed_precondition(format!("the volume is not staged at {staged}"))
        })?;
        if target.starts_with(staged) || staged.starts_with(target) {
            let message = "target_path and staging_target_path must not contain each other";
            return Err(Status::invalid_argument(message));
        }
        self.check_free(id, target)?;
        let earlier = record.targets.insert(target.to_owned(), flags);
        if earlier != Some(flags) {
            if earlier.is_some() && kernel::device(target)?.is_some() {
                return Err(Status::already_exists(format!(
                    "the volume is published at {} with other flags",
                    target.display()
                )));
            }
            // A bind mount that no record knows may have any flags.
            kernel::detach(target).await?;
            dir.save(&record).await?;
        }
        self.ensure_mounted(&mut record).await?;
        self.ensure_bound(&record, target, flags).await
    }

    /// Gives a staged volume the secrets of `mount`.
    pub(crate) async fn renew_secrets(&self, mount: &VolumeMount) -> Result<(), Status> {
        let dir = self.dir(&mount.id);
        match dir.load()? {
            Some(_) => dir.write_secrets(&mount.access).await.map(drop),
            None => Ok(()),
        }
    }

    /// Gives the mount `id` of one pod the present tokens of its `account`, and shows it at `target`.
    /// Returns false, and does nothing, if it has not been mounted yet.
    pub(crate) async fn republish_with_tokens(
        &self,
        id: &str,
        account: &PodAccount,
        target: &Path,
        flags: BindFlags,
    ) -> Result<bool, Status> {
        let dir = self.dir(id);
        if !dir.load()?.is_some_and(|record| record.is_wanted) {
            return Ok(false);
        }
        dir.write_tokens(account).await?;
        let staged = inline_mount_point(target);
        self.publish(id, &staged, target, flags).await?;
        Ok(true)
    }

    /// Returns the id of the mount that shows `volume` at `target`: the pod's own, if it has one.
    pub(crate) fn mount_id(&self, volume: &str, target: &str) -> String {
        let own = pod_mount_id(volume, target);
        match self.dir(&own).load() {
            Ok(None) => volume.to_owned(),
            _ => own,
        }
    }

    /// Mounts an inline volume, and shows it at `target`.
    pub(crate) async fn publish_inline(
        &self,
        mount: &VolumeMount,
        target: &Path,
        flags: BindFlags,
    ) -> Result<(), Status> {
        self.check_free(&mount.id, target)?;
        let staged = inline_mount_point(target);
        self.stage(mount, &staged).await?;
        let result = self.publish(&mount.id, &staged, target, flags).await;
        // The kubelet does not unpublish after a final error.
        if result.is_err()
            && let Ok(Some(record)) = self.dir(&mount.id).load()
            && matches!(record.has_mounted_target(), Ok(false))
        {
            let _ = self.stop(record).await;
        }
        result
    }

    /// Removes the volume `id` from `target`, and that directory. Ends the mount of an inline volume.
    pub(crate) async fn unpublish(&self, id: &str, target: &Path) -> Result<(), Status> {
        let dir = self.dir(id);
        let record = dir.load()?;
        let is_staging_path = record.as_ref().is_some_and(|it| it.mount_point == target);
        if is_staging_path || self.belongs_to_another(id, target) {
            return Ok(());
        }
        kernel::detach(target).await?;
        kernel::remove_mount_point(target)?;
        let inline = inline_mount_point(target);
        match record {
            Some(record) if record.mount_point == inline => self.stop(record).await,
            Some(mut record) => match record.targets.remove(target) {
                Some(_) => dir.save(&record).await,
                None => Ok(()),
            },
            // The record may have been lost with the state directory.
            None => {
                dir.remove_if_empty();
                kernel::detach(&inline).await?;
                kernel::remove_mount_point(&inline)
            }
        }
    }

    /// Raises the quota of the volume `id`, which is staged or published at `path`. Returns the quota in effect.
    pub(crate) async fn expand(
        &self,
        id: &str,
        path: &Path,
        wanted: WantedCapacity,
    ) -> Result<u64, Status> {
        self.record_at(id, path)?;
        let dir = self.dir(id);
        let capacity = wanted.expand(dir.quota())?;
        dir.set_quota(capacity).await?;
        Ok(capacity)
    }

    /// Returns the record of the volume `id` if it is staged or published at `path`, else `NOT_FOUND`.
    fn record_at(&self, id: &str, path: &Path) -> Result<MountRecord, Status> {
        let record = self.dir(id).load()?.filter(|record| record.has_path(path));
        record.ok_or_else(|| {
            Status::not_found(format!("the volume is not mounted at {}", path.display()))
        })
    }

    /// Checks that nothing but the volume `id` is mounted at `path`.
    fn check_free(&self, id: &str, path: &Path) -> Result<(), Status> {
        match kernel::device(path)?.is_some() && self.belongs_to_another(id, path) {
            true => Err(Status::already_exists(format!(
                "another volume is mounted at {}",
                path.display()
            ))),
            false => Ok(()),
        }
    }

    /// Reports whether a volume other than `id` is staged or published at `path`, and `id` is not.
    fn belongs_to_another(&self, id: &str, path: &Path) -> bool {
        let mut owners = self.records();
        owners.retain(|record| record.has_path(path));
        !owners.is_empty() && owners.iter().all(|record| record.id != id)
    }

    /// Returns the records of all volumes, as far as they can be read.
    fn records(&self) -> Vec<MountRecord> {
        volume_dir::all_records(&self.state_dir)
    }

    /// Returns the directory of the volume `id`.
    fn dir(&self, id: &str) -> VolumeDir {
        VolumeDir::new(&self.state_dir, &self.cache_dir, id)
    }
}

/// Returns the id of the mount of `volume` that only the pod with the path `target` uses.
pub(crate) fn pod_mount_id(volume: &str, target: &str) -> String {
    let hash = blake3::hash(target.as_bytes()).to_hex();
    format!("{volume}@{}", &hash[..20])
}

/// Returns the mount point of the inline volume that is published at `target`: a hidden directory beside it.
///
/// A mount that is stopped unmounts itself. Directly at `target` it would leave an empty directory of the host, into
/// which a restarted container would write.
fn inline_mount_point(target: &Path) -> PathBuf {
    let name = target.file_name().unwrap_or_default().to_string_lossy();
    target.with_file_name(format!(".{name}.millpond"))
}

/// Runs `work`, which may wait for a disk or for the kernel, on a thread of its own.
async fn blocking<T: Send + 'static>(
    path: &Path,
    work: impl FnOnce(&Path) -> Result<T, Status> + Send + 'static,
) -> Result<T, Status> {
    let owned = path.to_owned();
    let result = tokio::task::spawn_blocking(move || work(&owned)).await;
    result.map_err(|error| io_status("change", path, error))?
}
