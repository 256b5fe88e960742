//! Rules for backups: the part of the state that they hold, and what a restore does with it.
//!
//! File locks, jobs and write-back logs belong to running processes. A backup has none of them,
//! and a restore leaves the present ones alone.

use std::collections::{BTreeMap, BTreeSet};

use millpond_proto::{ClusterView, Epoch, Mount, MountPath, MountTable, NodeId, Revocation};
use serde::{Deserialize, Serialize};

use super::command::{MountChange, NewMount, OperatorChange, SecretText};
use super::jobs::LoadOrder;
use super::outcome::{CommandAnswer, Effect};
use super::state::{ClusterConstants, ClusterState, MemberRecord, NOT_BOOTSTRAPPED};
use super::tokens::TokenTable;
use crate::failure::Failure;

/// Node numbers that are left out when a lost cluster is restored. Nodes that joined after the
/// backup come back under theirs, and no new node gets one of them.
const SKIPPED_NODE_NUMBERS: u64 = 10_000;

/// The lasting part of a cluster's state. New fields need a default.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Backup {
    cluster: ClusterConstants,
    /// The certificate of the cluster's authority.
    pub ca_pem: String,
    /// The key of the authority.
    pub ca_key_pem: SecretText,
    disk_secret: Option<SecretText>,
    tokens: TokenTable,
    had_access_key: bool,
    revoked: Vec<Revocation>,
    next_node: u64,
    members: Vec<MemberRecord>,
    mounts: MountTable,
    pins: BTreeSet<MountPath>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pinned_loads: BTreeMap<MountPath, LoadOrder>,
}

/// One difference between a running cluster and its backup.
enum RestoreStep<'a> {
    RemoveMount(&'a Mount),
    AddMount(&'a Mount),
    UpdateMount(MountChange),
    Unpin(&'a MountPath),
    Pin(&'a MountPath),
    KeepLoaded(&'a MountPath, &'a LoadOrder),
    ChangeNode(NodeId, OperatorChange),
}

impl Backup {
    /// Describes what a restore changes in the state `present`, without secrets.
    ///
    /// # Errors
    /// `present` is another cluster, which is in use.
    pub(crate) fn changes_from(&self, present: &Self) -> Result<Vec<String>, Failure> {
        let takeover = self.replaces(present)?.then(|| {
            let (id, nodes, tokens) = (self.cluster.id, self.members.len(), self.tokens.len());
            format!(
                "become cluster {id}, with its authority, nodes ({nodes}) and tokens ({tokens})"
            )
        });
        let steps = self.steps_from(present);
        Ok(takeover
            .into_iter()
            .chain(steps.iter().map(RestoreStep::describe))
            .collect())
    }

    pub(super) fn has_pinned_loads(&self) -> bool {
        !self.pinned_loads.is_empty()
    }

    /// Reports whether `present` is a new cluster, whose place this one takes.
    fn replaces(&self, present: &Self) -> Result<bool, Failure> {
        let (theirs, ours) = (self.cluster.id, present.cluster.id);
        let is_used = !present.members.is_empty() || !present.mounts.is_empty();
        if theirs != ours && is_used {
            return Err(Failure::invalid(format!(
                "the backup is of cluster {theirs}, and this is {ours}, which has nodes or mounts; \
                 restore it to its own cluster, or to coordinators with empty data directories"
            )));
        }
        Ok(theirs != ours)
    }

    /// Returns the steps from the mounts, pins and node settings of `present` to these.
    fn steps_from<'a>(&'a self, present: &'a Self) -> Vec<RestoreStep<'a>> {
        let removed = present
            .mounts
            .iter()
            .filter(|mount| self.counterpart(mount).is_none());
        let mut steps: Vec<_> = removed.map(RestoreStep::RemoveMount).collect();
        for mount in self.mounts.iter() {
            match present.counterpart(mount) {
                None => steps.push(RestoreStep::AddMount(mount)),
                Some(now) if now.options != mount.options => {
                    let (set, unset) = now.changes_to(&mount.options);
                    steps.push(RestoreStep::UpdateMount(MountChange {
                        path: mount.path.clone(),
                        set,
                        unset: unset.into_iter().collect(),
                    }));
                }
                Some(_) => {}
            }
        }
        steps.extend(present.pins.difference(&self.pins).map(RestoreStep::Unpin));
        steps.extend(self.pins.difference(&present.pins).map(RestoreStep::Pin));
        for (path, order) in &self.pinned_loads {
            if present.pinned_loads.get(path).map(|it| it.replicas) != Some(order.replicas) {
                steps.push(RestoreStep::KeepLoaded(path, order));
            }
        }
        for saved in &self.members {
            let node = saved.member.id;
            if let Ok(at) = present
                .members
                .binary_search_by_key(&node, |it| it.member.id)
            {
                let changes = present.members[at]
                    .operator_settings
                    .changes_to(saved.operator_settings);
                steps.extend(changes.map(|change| RestoreStep::ChangeNode(node, change)));
            }
        }
        steps
    }

    /// Returns the mount that has the same store at the same path as `other`.
    fn counterpart(&self, other: &Mount) -> Option<&Mount> {
        self.mounts.at(&other.path).filter(|it| it.ufs == other.ufs)
    }
}

impl RestoreStep<'_> {
    fn describe(&self) -> String {
        match self {
            Self::RemoveMount(mount) => format!("remove {} ({})", mount.path, mount.ufs),
            Self::AddMount(mount) => format!("add {} ({})", mount.path, mount.ufs),
            Self::UpdateMount(MountChange { path, set, unset }) => {
                let names: Vec<_> = set.keys().chain(unset).map(String::as_str).collect();
                format!("update {path}: {}", names.join(", "))
            }
            Self::Unpin(path) => format!("unpin {path}"),
            Self::Pin(path) => format!("pin {path}"),
            Self::KeepLoaded(path, _) => format!("keep {path} loaded"),
            Self::ChangeNode(node, change) => format!("{node} {change}"),
        }
    }
}

impl ClusterState {
    /// Returns the lasting part of the state; `None` before the cluster has an id and an authority.
    pub(crate) fn backup(&self) -> Option<Backup> {
        Some(Backup {
            cluster: self.cluster?,
            ca_pem: self.ca_pem.clone()?,
            ca_key_pem: self.ca_key_pem.clone()?,
            disk_secret: self.disk_secret.clone(),
            tokens: self.tokens.clone(),
            had_access_key: self.had_access_key,
            revoked: self.revoked.clone(),
            next_node: self.next_node,
            members: self.members.values().cloned().collect(),
            mounts: self.mounts.clone(),
            pins: self.jobs.pins.clone(),
            pinned_loads: self.jobs.loads.by_path.clone(),
        })
    }

    /// Restores `backup`. Its own cluster keeps its members, tokens and authority, so that nothing
    /// which was revoked becomes valid again.
    pub(super) fn restore(
        &mut self,
        backup: &Backup,
        now_ms: u64,
        effects: &mut Vec<Effect>,
    ) -> Result<CommandAnswer, Failure> {
        let present = self.backup().ok_or(NOT_BOOTSTRAPPED)?;
        // A later step may be refused, and then no earlier one must stay.
        let (mut next, mut caused) = (self.clone(), vec![Effect::Settings]);
        next.next_mount = next.next_mount.max(now_ms);
        // Nodes fetch the pins when this differs from the version that they know.
        next.jobs.version = now_ms.max(next.jobs.version + 1);
        if backup.replaces(&present)? {
            next.become_cluster(backup.clone(), now_ms / 1000);
        } else {
            for step in backup.steps_from(&present) {
                next.take_step(step, &mut caused)?;
            }
        }
        *self = next;
        effects.append(&mut caused);
        Ok(CommandAnswer::Done)
    }

    /// Takes the place of the lost cluster of `backup`. Its processes may still run with later
    /// views, so version and epoch leap to the time `now`, in seconds since 1970.
    fn become_cluster(&mut self, backup: Backup, now: u64) {
        self.version = self.version.max(ClusterView::first_version(now));
        self.epoch = self.epoch.max(Epoch(now));
        self.cluster = Some(backup.cluster);
        self.ca_pem = Some(backup.ca_pem);
        self.ca_key_pem = Some(backup.ca_key_pem);
        self.disk_secret = backup.disk_secret;
        self.tokens = backup.tokens;
        self.had_access_key = backup.had_access_key;
        self.revoked = backup.revoked;
        self.next_node = backup.next_node.saturating_add(SKIPPED_NODE_NUMBERS);
        self.mounts = backup.mounts;
        self.jobs.pins = backup.pins;
        for (path, order) in backup.pinned_loads {
            self.jobs.loads.skip_stamps_to(now * 1000);
            self.jobs.loads.insert(path, order);
        }
        for mut record in backup.members {
            record.operator_settings.clear_drain();
            self.members.insert(record.member.id, record);
        }
    }

    /// Makes one change by the rules of the command that an operator would use for it.
    fn take_step(
        &mut self,
        step: RestoreStep<'_>,
        effects: &mut Vec<Effect>,
    ) -> Result<CommandAnswer, Failure> {
        match step {
            RestoreStep::RemoveMount(mount) => self.remove_mount(&mount.path, None, effects),
            RestoreStep::AddMount(mount) => {
                let Mount {
                    path, ufs, options, ..
                } = mount.clone();
                self.add_mount(&NewMount { path, ufs, options }, effects)
            }
            RestoreStep::UpdateMount(change) => self.update_mount(&change, effects),
            RestoreStep::ChangeNode(node, change) => self.change_node(node, change, effects),
            RestoreStep::Unpin(path) => {
                self.jobs.pins.remove(path);
                self.jobs.loads.retain_pinned(&self.jobs.pins);
                Ok(CommandAnswer::Done)
            }
            RestoreStep::Pin(path) => {
                self.jobs.pins.insert(path.clone());
                Ok(CommandAnswer::Done)
            }
            RestoreStep::KeepLoaded(path, order) => {
                self.jobs.loads.insert(path.clone(), order.clone());
                Ok(CommandAnswer::Done)
            }
        }
    }
}
