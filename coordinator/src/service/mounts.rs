//! Adds, changes and removes mounts. If the caller wants it, a cache node first tests its access to the store.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use millpond_proto::wire::pb;
use millpond_proto::{ErrorKind, Mount, MountId, MountTable};
use millpond_write_log::WRITE_BACK_OPTION;
use tokio::time::timeout;

use super::audit::audited;
use super::rights::now_ms;
use super::teams::JobScope;
use super::{ControlService, redacted_mount, snapshot_mounts, validation};
use crate::engine::command::UNPINNING_FORMAT;
use crate::engine::write_back::writes_back;
use crate::engine::{ClusterCommand, ClusterOp, CommandAnswer};
use crate::failure::Failure;
use crate::store_trials::TrialResult;

/// Time limit for a cache node to try a store. The store may be far away, and the first node that is asked may be
/// dying.
pub(super) const TRIAL_TIMEOUT: Duration = Duration::from_secs(30);

/// Most processes that a warning names.
const MAX_NAMED_PROCESSES: usize = 10;

impl ControlService {
    /// Adds a mount, after a node has tried its store if the request wants that. With `dry_run` nothing is added.
    pub(super) async fn create_mount(
        &self,
        request: pb::AddMountRequest,
        scope: &JobScope,
        by: String,
    ) -> Result<pb::MountResponse, Failure> {
        let (tries, dry_run) = (request.r#try, request.dry_run);
        let table = self.view()?.mounts.clone();
        let new = validation::add_mount(request, &table)?;
        let mount = Mount {
            id: MountId(0),
            path: new.path.clone(),
            ufs: new.ufs.clone(),
            options: new.options.clone(),
        };
        let whole = snapshot_mounts::check_addition(&mount, &table, scope)?;
        validation::check_room_for(&whole, &table)?;
        // A mount that the engine would refuse is refused here, before a node tries its store.
        let mut with_it = table;
        with_it.add(whole.clone())?;
        self.check_write_back(&whole)?;
        let tried = self.try_store(tries, &whole.ufs, &whole.options).await?;
        let mount = match dry_run {
            true => mount,
            false => {
                self.skip_lost_mount_numbers().await?;
                let what = format!("{} mounted at {}", new.ufs, new.path);
                let add = audited(ClusterOp::AddMount(new), by, what);
                self.propose_mount_change(add).await?
            }
        };
        match scope {
            JobScope::All => self.response_with_warnings(&mount, tried),
            // The warnings name the clients of others.
            JobScope::Team { .. } => Ok(response(&mount, tried)),
        }
    }

    /// Changes the options of a mount, after a node has tried the store with them if the request wants that. With
    /// `dry_run` nothing is changed.
    pub(super) async fn change_mount_options(
        &self,
        request: pb::UpdateMountRequest,
        by: String,
    ) -> Result<pb::MountResponse, Failure> {
        let (tries, dry_run) = (request.r#try, request.dry_run);
        let table = self.view()?.mounts.clone();
        let change = validation::update_mount(request, &table)?;
        let (mut tried, mut closed_log) = (None, None);
        if let Some(mount) = table.at(&change.path) {
            snapshot_mounts::check_update(mount, &change)?;
            let mut after = mount.clone();
            after.options.retain(|key, _| !change.unset.contains(key));
            after.options.extend(change.set.clone());
            let mut changed: MountTable = table.clone();
            changed.update(&change.path, after.options.clone())?;
            // Other options, such as credentials, can be changed while nodes are missing.
            if after.options.get(WRITE_BACK_OPTION) != mount.options.get(WRITE_BACK_OPTION) {
                self.check_write_back(&after)?;
            }
            tried = self.try_store(tries, &after.ufs, &after.options).await?;
            if dry_run {
                return self.response_with_warnings(&after, tried);
            }
            closed_log = (writes_back(mount) && !writes_back(&after)).then_some(mount.id);
        }
        // The audit shows only the names of the options, because their values may be secrets.
        let options: Vec<_> = change.set.keys().chain(&change.unset).cloned().collect();
        let what = format!("options of {} changed: {}", change.path, options.join(", "));
        let update = audited(ClusterOp::UpdateMount(change), by, what);
        let _held = match closed_log {
            Some(mount) => self.context.empty_log(mount).await,
            None => None,
        };
        let mount = self.propose_mount_change(update).await?;
        self.response_with_warnings(&mount, tried)
    }

    /// Removes a mount.
    pub(super) async fn delete_mount(
        &self,
        request: pb::RemoveMountRequest,
        scope: &JobScope,
        by: String,
    ) -> Result<pb::MountResponse, Failure> {
        let path = validation::mount_path(&request.path)?;
        snapshot_mounts::check_removal(&path, &self.view()?.mounts, scope)?;
        let what = format!("{path} unmounted");
        // The older command lets coordinators of 0.9.0 stay in the group, or come back to it.
        let has_pins = self.job_table().has_work_in(&path, &self.view()?.mounts);
        let remove = match has_pins && self.context.check_understood(UNPINNING_FORMAT).is_ok() {
            true => ClusterOp::RemoveMountAndPins {
                path,
                now_ms: now_ms(),
            },
            false => ClusterOp::RemoveMount { path },
        };
        let remove = audited(remove, by, what);
        Ok(response(&self.propose_mount_change(remove).await?, None))
    }

    /// Returns the answer about a mount that was added or changed.
    fn response_with_warnings(
        &self,
        mount: &Mount,
        tried: Option<TrialResult>,
    ) -> Result<pb::MountResponse, Failure> {
        let findings = tried.as_ref().map(|(_, findings)| findings.as_slice());
        let mut warnings = self.write_back_warnings(mount, findings.unwrap_or_default())?;
        warnings.extend(warning_of_older(
            env!("CARGO_PKG_VERSION"),
            self.releases()?,
        ));
        Ok(pb::MountResponse {
            warnings,
            ..response(mount, tried)
        })
    }

    /// Returns the name and release of each node in service and of each running client.
    fn releases(&self) -> Result<Vec<(String, String)>, Failure> {
        let view = self.view()?;
        let clients = self.context.usage.lock().clients(Instant::now());
        let clients = clients
            .into_iter()
            .map(|it| (format!("client {}", it.name.escape_debug()), it.release));
        let liveness = self.context.liveness.lock();
        let nodes = view
            .serving()
            .map(|it| (it.id.to_string(), liveness.release(it.id).to_owned()));
        // A new leader has not heard from every node yet.
        let nodes = nodes.filter(|(_, release)| !release.is_empty());
        Ok(nodes.chain(clients).collect())
    }

    /// Changes the mount table through Raft, and returns the mount that was added, changed or removed.
    async fn propose_mount_change(&self, change: ClusterCommand) -> Result<Mount, Failure> {
        match self.context.propose(change).await? {
            CommandAnswer::Mount(mount) => Ok(mount),
            _ => Err(Failure::internal(
                "a mount command was answered with something else",
            )),
        }
    }

    /// Has a cache node try the store, and returns its findings. `None` if `tries` is `false`, or if there is no node.
    ///
    /// # Errors
    /// `Invalid` if the node finds that the store cannot be used; `Unavailable` if no node has answered in time.
    async fn try_store(
        &self,
        tries: bool,
        ufs: &str,
        options: &BTreeMap<String, String>,
    ) -> Result<Option<TrialResult>, Failure> {
        if !tries || self.view()?.serving().next().is_none() {
            return Ok(None);
        }
        let trial = self.context.trials.request(ufs.to_owned(), options.clone());
        let Ok(Ok((node, findings))) = timeout(TRIAL_TIMEOUT, trial).await else {
            let message = format!(
                "no cache node has tried {ufs} within {TRIAL_TIMEOUT:?}; --no-check skips this check"
            );
            return Err(Failure::new(ErrorKind::Unavailable, message));
        };
        if let Some(fatal) = findings.iter().find(|finding| finding.is_fatal) {
            let message =
                format!("cache {node} has tried {ufs}: it {fatal}; --no-check skips this check");
            return Err(Failure::invalid(message));
        }
        Ok(Some((node, findings)))
    }
}

/// Returns a warning that names the `processes` whose release is before `own`.
fn warning_of_older(own: &str, mut processes: Vec<(String, String)>) -> Option<String> {
    let numbers = |release: &str| -> Vec<u64> {
        release
            .split(['.', '-', '+'])
            .map_while(|it| it.parse().ok())
            .collect()
    };
    processes.retain(|(_, release)| numbers(release) < numbers(own));
    let mut names: Vec<_> = processes.into_iter().map(|(name, _)| name).collect();
    if names.len() > MAX_NAMED_PROCESSES {
        let others = names.split_off(MAX_NAMED_PROCESSES);
        names.push(format!("and {} more", others.len()));
    }
    (!names.is_empty()).then(|| {
        format!(
            "these processes are older than {own}, and cannot open the store if its scheme or one \
             of its options is newer than they are: {}",
            names.join(", ")
        )
    })
}

/// Returns the answer to the caller, with the secret options hidden.
fn response(mount: &Mount, tried: Option<TrialResult>) -> pb::MountResponse {
    let (by, findings) = tried.map_or((0, Vec::new()), |(node, findings)| (node.0, findings));
    pb::MountResponse {
        mount: Some(redacted_mount(mount)),
        tried_by: by,
        warnings: Vec::new(),
        findings: findings.into_iter().map(Into::into).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_older_processes_are_named() {
        let warning = |releases: &[&str]| {
            let processes = releases
                .iter()
                .map(|it| (format!("<{it}>"), (*it).to_owned()));
            warning_of_older("0.10.0", processes.collect())
        };
        assert_eq!(warning(&["0.10.0", "0.11.0"]), None);
        let some = warning(&["0.9.0", "0.10.0", ""]).unwrap();
        assert!(some.ends_with(": <0.9.0>, <>"), "{some}");
        let many = warning(&["0.9.0"; 12]).unwrap();
        assert!(many.ends_with("<0.9.0>, and 2 more"), "{many}");
    }
}
