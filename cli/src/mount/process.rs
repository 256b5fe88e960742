//! The life of a mount in the process that serves it: it is made or taken over, served, and unmounted.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use millpond_client::FileSystem;
use millpond_fuse::{FuseMetrics, LockScope, MountOptions, MountedFs, Takeover, dead};
use millpond_process::ready::address_or_none;
use millpond_process::{Readiness, SharedRegistry, announce_ready};
use millpond_proto::Epoch;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use super::settings::MountSetup;
use super::supervised::SupervisorLink;
use super::{MountArgs, background, mount_error, shrink_under_pressure};

/// A process that has opened its store or cluster, and is about to serve it.
#[derive(Debug)]
pub(super) struct MountProcess<'a> {
    pub(super) fs: &'a FileSystem,
    pub(super) setup: &'a MountSetup,
    /// The mount point, without symbolic links.
    pub(super) dir: &'a Path,
    pub(super) registry: &'a SharedRegistry,
    /// The address of the admin endpoint.
    pub(super) admin: Option<SocketAddr>,
    pub(super) supervisor: &'a SupervisorLink,
}

impl MountProcess<'_> {
    /// Mounts, in place of dead mounts if there are any. Returns `None` if this process should replace a dead mount and
    /// there is none, because somebody has unmounted it.
    pub(super) async fn mount(&self, args: &MountArgs) -> anyhow::Result<Option<MountedFs>> {
        let (fs, dir) = (self.fs, self.dir);
        if dead::clear(dir)? == 0 && args.supervised_again {
            tracing::info!(mount = %dir.display(), "unmounted by another process; not mounting again");
            return Ok(None);
        }
        let mut options = self.options();
        if !options.read_only && !fs.cluster().can_be_written().await {
            tracing::info!("no store of this namespace can be written: mounting read-only");
            options.read_only = true;
            // Where nothing can be written, the kernel may open files without a request to the mount, which is many
            // times faster.
            options.kernel_opens = self.setup.opens_if_read_only;
        }
        options.locks = LockScope::choose(self.setup.locks, &options, fs, dir)?;
        // Changes that a killed mount left unfinished come first: a program must not see a half-renamed directory.
        if !options.read_only {
            fs.changing().finish_renames().await;
            fs.changing().finish_writes(RECOVERY_WAIT).await;
            fs.cluster().find_conditions();
        }
        let mounted = MountedFs::mount(fs.clone(), Handle::current(), dir, &options);
        mounted.map(Some).map_err(mount_error)
    }

    /// Continues the mount of an earlier process.
    pub(super) async fn take_over(&self, takeover: Takeover) -> anyhow::Result<MountedFs> {
        let (fs, writes) = (self.fs, !takeover.is_read_only());
        if writes {
            fs.changing().finish_renames().await;
        }
        let options = self.options();
        let mounted = takeover
            .resume(fs.clone(), Handle::current(), &options)
            .await?;
        if writes {
            // Not earlier, or it would put the files aside that programs are still writing.
            fs.changing().finish_writes(TAKEOVER_RECOVERY_WAIT).await;
            fs.cluster().find_conditions();
        }
        Ok(mounted)
    }

    /// Reports the mount as ready, and serves it until a signal comes or it is unmounted.
    pub(super) async fn serve(
        &self,
        mounted: MountedFs,
        readiness: &Readiness,
        stop: &CancellationToken,
    ) -> anyhow::Result<()> {
        if self.setup.is_supervised {
            // Not earlier: until the mount answers, an automount lets only this process group through.
            background::start_own_session();
        }
        self.supervisor.report_serving(&mounted).await;
        readiness.set_ready();
        let admin = address_or_none(self.admin);
        announce_ready(&[("mount", self.dir.display().to_string()), ("admin", admin)]);
        tokio::select! {
            () = stop.cancelled() => {}
            () = mounted.ended() => tracing::info!("unmounted by another process"),
            () = shrink_under_pressure(self.fs) => {}
            () = self.supervisor.hand_over_when_asked(&mounted) => {}
        }
        self.supervisor.report_ending().await;
        let unmounted = mounted.unmount().await;
        unmounted.with_context(|| format!("cannot unmount {}", self.dir.display()))?;
        Ok(())
    }

    /// Returns the options of the mount.
    fn options(&self) -> MountOptions {
        let mut options = self.setup.mount.clone();
        if options.fs_name.is_empty() {
            options.fs_name = file_system_name(self.fs);
        }
        options.admin = self.admin;
        options.registry = Some(Arc::clone(self.registry));
        options.metrics = Some(Arc::new(FuseMetrics::new(&mut self.registry.lock())));
        options
    }
}

/// Returns the name that `df` shows for the mount: the URI of a mounted store, or the name of the cluster.
fn file_system_name(fs: &FileSystem) -> String {
    let view = fs.view();
    match view.mounts.iter().next() {
        Some(only) if view.epoch == Epoch(0) => only.ufs.clone(),
        _ => view.cluster.to_string(),
    }
}

/// Longest time that a mount waits for uploads which an earlier, killed mount left. After that they go on in the
/// background.
const RECOVERY_WAIT: Duration = Duration::from_secs(10);

/// The same after a takeover, when the mount is in use already.
const TAKEOVER_RECOVERY_WAIT: Duration = Duration::from_millis(100);
