//! The replicated state, and the dispatch of commands to their rules.

use std::collections::{BTreeMap, BTreeSet};

use millpond_proto::{
    BlockSize, ClusterId, ClusterView, Epoch, ErrorKind, Member, MountTable, NodeId, Revocation,
};
use serde::{Deserialize, Serialize};

use super::audit::AuditTrail;
use super::command::{ClusterCommand, ClusterOp, SecretText, known_format};
use super::jobs::JobTable;
use super::locks::LockRegistry;
use super::operator_settings::OperatorSettings;
use super::outcome::{AppliedCommand, CommandAnswer, Effect};
use super::tokens::TokenTable;
use super::write_back::WriteLogs;
use crate::failure::Failure;

/// The refusal while the cluster has no id yet.
pub(crate) const NOT_BOOTSTRAPPED: Failure = Failure::fixed(
    ErrorKind::Unavailable,
    "the cluster has not been bootstrapped yet; try again in a moment",
);

/// The state on which the coordinators of a cluster agree.
///
/// - Ids of nodes and mounts are never reused.
/// - `version` grows by one with every change of the view, and leaps with a new history. `epoch` grows by one with every change of the set of serving
///   nodes, or of the address, weight or zone of one.
/// - No two members have the same data directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterState {
    /// The latest format among the commands that were applied.
    #[serde(rename = "v", deserialize_with = "known_format")]
    pub(crate) format: u32,
    pub(super) cluster: Option<ClusterConstants>,
    pub(crate) ca_pem: Option<String>,
    #[serde(default)]
    pub(crate) ca_key_pem: Option<SecretText>,
    pub(super) version: u64,
    pub(super) epoch: Epoch,
    pub(super) next_node: u64,
    pub(super) next_mount: u64,
    // Ordered, like all maps of the state: some rules depend on the order, which in a `HashMap` differs between
    // processes. All coordinators must come to the same result.
    pub(super) members: BTreeMap<NodeId, MemberRecord>,
    pub(super) mounts: MountTable,
    #[serde(default)]
    pub(crate) tokens: TokenTable,
    #[serde(default)]
    pub(super) revoked: Vec<Revocation>,
    #[serde(default)]
    pub(crate) locks: LockRegistry,
    #[serde(default)]
    pub(crate) audit: AuditTrail,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) had_access_key: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) disk_secret: Option<SecretText>,
    #[serde(default, skip_serializing_if = "JobTable::is_unused")]
    pub(crate) jobs: JobTable,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) write_back: WriteLogs,
}

/// The properties of a cluster that are fixed at its first start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterConstants {
    /// The cluster's id.
    pub id: ClusterId,
    /// The size of every block.
    pub block_size: BlockSize,
}

/// A member, and the data about it that only coordinators need.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MemberRecord {
    pub(super) member: Member,
    pub(super) data_dir: String,
    /// The version of the view in which the member died or left. `None` while it is live.
    #[serde(default)]
    pub(super) gone_at: Option<u64>,
    // The name in existing snapshots.
    #[serde(default, rename = "decided")]
    pub(super) operator_settings: OperatorSettings,
}

impl Default for ClusterState {
    fn default() -> Self {
        Self {
            format: 1,
            cluster: None,
            ca_pem: None,
            ca_key_pem: None,
            version: 0,
            epoch: Epoch(0),
            next_node: 1,
            next_mount: 1,
            members: BTreeMap::new(),
            mounts: MountTable::default(),
            tokens: TokenTable::new(),
            revoked: Vec::new(),
            locks: LockRegistry::default(),
            audit: AuditTrail::new(),
            had_access_key: false,
            disk_secret: None,
            jobs: JobTable::default(),
            write_back: WriteLogs::new(),
        }
    }
}

impl ClusterState {
    /// Applies `command`, in whole or not at all. Advances the epoch if the serving nodes change, and records the change
    /// for the audit.
    pub(crate) fn apply(&mut self, command: &ClusterCommand) -> AppliedCommand {
        // A snapshot needs the latest format among the commands that made it, and no later one: earlier releases can
        // read it as long as possible.
        self.format = self.format.max(command.format());
        // Compared before and after the command, so that no single rule has to know whether it moves blocks. Commands
        // for single files are frequent, and never do.
        let serving = (!command.op.is_for_files()).then(|| self.serving_set());
        let mut effects = Vec::new();
        let result = match &command.order {
            Some(op) => self.change_orders(op, &mut effects),
            None => self.apply_op(&command.op, &mut effects),
        };
        if result.is_err() {
            debug_assert!(effects.is_empty(), "a refused command has no effects");
        }
        if effects.iter().any(Effect::changes_view) {
            self.version += 1;
        }
        if serving.is_some_and(|before| before != self.serving_set()) {
            self.epoch = self.epoch.next();
            effects.push(Effect::EpochAdvanced(self.epoch));
        }
        if let Some(origin) = &command.origin
            && !effects.is_empty()
        {
            self.record_change(origin);
        }
        AppliedCommand { result, effects }
    }

    /// Applies `op` and adds its events to `effects`.
    fn apply_op(
        &mut self,
        op: &ClusterOp,
        effects: &mut Vec<Effect>,
    ) -> Result<CommandAnswer, Failure> {
        match op {
            ClusterOp::Bootstrap {
                cluster,
                block_size,
            } => {
                // A leader that got no answer in time proposes another id, and both commands may be committed. The
                // first one counts.
                if self.cluster.is_none() {
                    self.cluster = Some(ClusterConstants {
                        id: *cluster,
                        block_size: *block_size,
                    });
                    effects.push(Effect::Settings);
                }
                Ok(CommandAnswer::Done)
            }
            ClusterOp::NewHistory { now_ms } => {
                self.renew_write_logs(*now_ms, effects);
                self.version = self.version.max(ClusterView::first_version(now_ms / 1000));
                self.next_mount = self.next_mount.max(*now_ms);
                effects.push(Effect::Settings);
                Ok(CommandAnswer::Done)
            }
            ClusterOp::SkipMountNumbers { now_ms } => {
                self.next_mount = self.next_mount.max(*now_ms);
                effects.push(Effect::OutsideView);
                Ok(CommandAnswer::Done)
            }
            ClusterOp::Authority { ca_pem } => {
                if self.ca_pem.is_none() {
                    self.ca_pem = Some(ca_pem.clone());
                    effects.push(Effect::Settings);
                }
                Ok(CommandAnswer::Done)
            }
            ClusterOp::AuthorityKey { ca_pem, key_pem } => {
                let fits = self.ca_pem.as_ref().is_none_or(|known| known == ca_pem);
                if fits && self.ca_key_pem.is_none() {
                    self.ca_pem = Some(ca_pem.clone());
                    self.ca_key_pem = Some(key_pem.clone());
                    effects.push(Effect::Settings);
                }
                Ok(CommandAnswer::Done)
            }
            ClusterOp::ReplaceAuthority { ca_pem, key_pem } => {
                self.replace_authority(ca_pem, key_pem, effects);
                Ok(CommandAnswer::Done)
            }
            ClusterOp::DiskSecret(secret) => {
                if self.disk_secret.is_none() {
                    self.disk_secret = Some(secret.clone());
                    effects.push(Effect::OutsideView);
                }
                Ok(CommandAnswer::Done)
            }
            ClusterOp::Join(join) => self.join(join, effects),
            ClusterOp::Activate { node, incarnation } => {
                self.activate(*node, *incarnation, effects)
            }
            ClusterOp::Leave { node, incarnation } => self.leave(*node, *incarnation, effects),
            ClusterOp::Retire { node, incarnation } => self.retire(*node, *incarnation, effects),
            ClusterOp::MarkDead { node, incarnation } => {
                self.mark_dead(*node, *incarnation, effects);
                Ok(CommandAnswer::Done)
            }
            ClusterOp::ChangeNode { node, change } => self.change_node(*node, *change, effects),
            ClusterOp::Batch(ops) => {
                for op in ops {
                    // The proposer does not need the single results: it reads them from the view.
                    let _ = self.apply_op(op, effects);
                }
                Ok(CommandAnswer::Done)
            }
            ClusterOp::AuditOnly => {
                effects.push(Effect::OutsideView);
                Ok(CommandAnswer::Done)
            }
            ClusterOp::CreateToken(token) => self.create_token(token, effects),
            ClusterOp::UseToken {
                id,
                secret_sha256,
                role,
                by,
                now_ms,
            } => self.use_token(id, secret_sha256, *role, by, *now_ms, effects),
            ClusterOp::RevokeCertificates { name, before } => {
                self.revoke_certificates(name, *before, effects)
            }
            ClusterOp::RevokeToken { id } => self.revoke_token(id, effects),
            ClusterOp::OpenLocks {
                session,
                client,
                lease_ms,
            } => self.open_locks(*session, client, *lease_ms, effects),
            ClusterOp::ChangeLocks {
                session,
                number,
                calls,
            } => self.change_locks(*session, *number, calls, effects),
            ClusterOp::CloseLocks { session } => {
                self.close_locks(*session, effects);
                Ok(CommandAnswer::Done)
            }
            ClusterOp::Job(op) => self.change_jobs(op, effects),
            ClusterOp::Restore { backup, now_ms } => self.restore(backup, *now_ms, effects),
            ClusterOp::WriteBack { changes, now_ms } => {
                Ok(self.change_write_logs(changes, *now_ms, effects))
            }
            ClusterOp::AddMount(mount) => self.add_mount(mount, effects),
            ClusterOp::UpdateMount(change) => self.update_mount(change, effects),
            ClusterOp::RemoveMount { path } => self.remove_mount(path, None, effects),
            ClusterOp::RemoveMountAndPins { path, now_ms } => {
                self.remove_mount(path, Some(*now_ms), effects)
            }
        }
    }

    /// Returns the cluster's id and block size.
    ///
    /// # Errors
    /// [`NOT_BOOTSTRAPPED`] before the cluster has them.
    pub(crate) fn constants(&self) -> Result<ClusterConstants, Failure> {
        self.cluster.ok_or(NOT_BOOTSTRAPPED)
    }

    /// Returns the view of the cluster for nodes and clients. `None` before the cluster has an id.
    pub(crate) fn view(&self) -> Option<ClusterView> {
        let constants = self.cluster?;
        Some(ClusterView {
            cluster: constants.id,
            version: self.version,
            epoch: self.epoch,
            block_size: constants.block_size,
            members: self.members.values().map(|r| r.member.clone()).collect(),
            mounts: self.mounts.with_inherited_options(),
            revoked: self.revoked.clone(),
        })
    }

    /// Returns the nodes that are to hand over their blocks, and to leave.
    pub(crate) fn draining(&self) -> BTreeSet<NodeId> {
        let records = self.members.values();
        let draining = records.filter(|record| record.operator_settings.drains());
        draining.map(|record| record.member.id).collect()
    }

    /// Returns the data that decides which node serves which block, and at which address. The epoch counts its changes.
    fn serving_set(&self) -> Vec<(NodeId, String, u32, String)> {
        let members = self.members.values().map(|r| &r.member);
        members
            .filter(|m| m.state.serves())
            .map(|m| (m.id, m.addr.clone(), m.weight, m.zone.clone()))
            .collect()
    }
}
