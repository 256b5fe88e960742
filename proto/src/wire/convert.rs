//! Converts between generated protobuf types and the domain types of this crate.

use crate::block::BlockSize;
use crate::cluster::{ClusterView, Member, MemberState, NodeStats, Revocation};
use crate::credentials::CredentialScope;
use crate::error::ErrorKind;
use crate::id::{ClusterId, Epoch, MountId, NodeId};
use crate::mount::{Mount, MountPath, MountTable};
use crate::trial::Finding;
use crate::wire::pb;

/// The error for a message from a peer that cannot be decoded; the text says what is wrong.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("malformed message: {0}")]
pub struct BadMessage(pub String);

impl BadMessage {
    /// Returns [`ErrorKind::Invalid`].
    pub const fn kind(&self) -> ErrorKind {
        ErrorKind::Invalid
    }
}

impl TryFrom<&[u8]> for ClusterId {
    type Error = BadMessage;

    fn try_from(bytes: &[u8]) -> Result<Self, BadMessage> {
        match bytes.try_into() {
            Ok(id) => Ok(Self(id)),
            Err(_) => Err(BadMessage(format!("cluster id of {} bytes", bytes.len()))),
        }
    }
}

impl From<&ClusterView> for pb::View {
    fn from(view: &ClusterView) -> Self {
        Self {
            cluster_id: view.cluster.0.to_vec(),
            version: view.version,
            epoch: view.epoch.0,
            block_size: view.block_size.into(),
            members: view.members.iter().map(Into::into).collect(),
            mounts: view.mounts.iter().map(Into::into).collect(),
            // The fields that stay empty are for differences between views.
            revoked: view.revoked.iter().cloned().map(Into::into).collect(),
            ..Self::default()
        }
    }
}

impl TryFrom<pb::View> for ClusterView {
    type Error = BadMessage;

    fn try_from(view: pb::View) -> Result<Self, BadMessage> {
        // Such a message holds only what changed since view `base`; `view_delta::apply` decodes it.
        if view.base != 0 {
            let why = format!("a difference to view {}, which was not received", view.base);
            return Err(BadMessage(why));
        }
        Ok(Self {
            cluster: view.cluster_id.as_slice().try_into()?,
            version: view.version,
            epoch: Epoch(view.epoch),
            block_size: BlockSize::try_from(view.block_size)
                .map_err(|e| BadMessage(e.to_string()))?,
            members: view
                .members
                .into_iter()
                .map(TryInto::try_into)
                .collect::<Result<_, _>>()?,
            mounts: mount_table(view.mounts)?,
            revoked: view.revoked.into_iter().map(Into::into).collect(),
        })
    }
}

/// Builds the mount table from its messages, and checks every mount.
pub(super) fn mount_table(mounts: Vec<pb::Mount>) -> Result<MountTable, BadMessage> {
    let mut table = MountTable::default();
    for mount in mounts {
        table
            .add(mount.try_into()?)
            .map_err(|e| BadMessage(e.to_string()))?;
    }
    Ok(table)
}

impl From<Finding> for pb::Finding {
    fn from(finding: Finding) -> Self {
        Self {
            what: finding.what,
            problem: finding.problem.unwrap_or_default(),
            fatal: finding.is_fatal,
        }
    }
}

impl From<pb::Finding> for Finding {
    fn from(finding: pb::Finding) -> Self {
        Self {
            what: finding.what,
            problem: Some(finding.problem).filter(|problem| !problem.is_empty()),
            is_fatal: finding.fatal,
        }
    }
}

impl From<&Member> for pb::Member {
    fn from(member: &Member) -> Self {
        Self {
            id: member.id.0,
            addr: member.addr.clone(),
            admin: member.admin.clone(),
            zone: member.zone.clone(),
            weight: member.weight,
            capacity: member.capacity,
            state: pb::MemberState::from(member.state).into(),
            incarnation: member.incarnation,
        }
    }
}

impl TryFrom<pb::Member> for Member {
    type Error = BadMessage;

    fn try_from(member: pb::Member) -> Result<Self, BadMessage> {
        let state = match member.state() {
            pb::MemberState::Joining => MemberState::Joining,
            pb::MemberState::Active => MemberState::Active,
            pb::MemberState::Draining => MemberState::Draining,
            pb::MemberState::Left => MemberState::Left,
            pb::MemberState::Dead => MemberState::Dead,
            pb::MemberState::Unspecified => {
                return Err(BadMessage(format!("member {} has no state", member.id)));
            }
        };
        Ok(Self {
            id: NodeId(member.id),
            addr: member.addr,
            admin: member.admin,
            zone: member.zone,
            weight: member.weight,
            capacity: member.capacity,
            state,
            incarnation: member.incarnation,
        })
    }
}

impl From<CredentialScope> for pb::Credentials {
    fn from(credentials: CredentialScope) -> Self {
        match credentials {
            CredentialScope::All => Self::All,
            CredentialScope::AsMountsSay => Self::AsMountsSay,
            CredentialScope::None => Self::None,
        }
    }
}

impl From<pb::Credentials> for CredentialScope {
    fn from(credentials: pb::Credentials) -> Self {
        match credentials {
            pb::Credentials::All => Self::All,
            pb::Credentials::AsMountsSay => Self::AsMountsSay,
            pb::Credentials::None => Self::None,
        }
    }
}

impl From<MemberState> for pb::MemberState {
    fn from(state: MemberState) -> Self {
        match state {
            MemberState::Joining => Self::Joining,
            MemberState::Active => Self::Active,
            MemberState::Draining => Self::Draining,
            MemberState::Left => Self::Left,
            MemberState::Dead => Self::Dead,
        }
    }
}

impl From<&Mount> for pb::Mount {
    fn from(mount: &Mount) -> Self {
        Self {
            id: mount.id.0,
            path: mount.path.to_string(),
            ufs: mount.ufs.clone(),
            options: mount.options.clone(),
        }
    }
}

impl TryFrom<pb::Mount> for Mount {
    type Error = BadMessage;

    fn try_from(mount: pb::Mount) -> Result<Self, BadMessage> {
        Ok(Self {
            id: MountId(mount.id),
            path: MountPath::parse(&mount.path).map_err(|e| BadMessage(e.to_string()))?,
            ufs: mount.ufs,
            options: mount.options,
        })
    }
}

/// Implements `From` in both directions for two structs whose fields have the same names.
macro_rules! same_fields {
    ($domain:ty, $wire:ty, { $($field:ident),* $(,)? }) => {
        impl From<$domain> for $wire {
            fn from(from: $domain) -> Self {
                Self { $($field: from.$field),* }
            }
        }
        impl From<$wire> for $domain {
            fn from(from: $wire) -> Self {
                Self { $($field: from.$field),* }
            }
        }
    };
}

same_fields!(Revocation, pb::Revocation, { name, before });
same_fields!(NodeStats, pb::NodeStats, {
    memory_used, memory_capacity, disk_used, disk_capacity, memory_blocks, disk_blocks,
    memory_hits, disk_hits, misses, served_bytes, ufs_reads, ufs_bytes, peer_bytes, corrupt,
    errors, uptime_ms, disks_not_read, disks_not_written, disk_errors, disk_refused, scrub_bytes,
    scrub_bad_blocks, scrub_passes, scrub_permille, drained, drain_left, stalled_permille,
    disks_full, memory_also_on_disk,
});

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_view_decodes_to_what_was_encoded() {
        let member = Member {
            id: NodeId(3),
            addr: "10.0.0.1:7100".into(),
            admin: String::new(),
            zone: "a".into(),
            weight: 100,
            capacity: 1 << 40,
            state: MemberState::Draining,
            incarnation: 9,
        };
        let view = ClusterView {
            cluster: ClusterId([7; 16]),
            version: 12,
            epoch: Epoch(4),
            block_size: BlockSize::DEFAULT,
            members: vec![member],
            mounts: MountTable::standalone("s3://b/p".into(), [("k".into(), "v".into())].into()),
            revoked: vec![Revocation {
                name: "node-3".into(),
                before: 5,
            }],
        };
        assert_eq!(ClusterView::try_from(pb::View::from(&view)), Ok(view));
    }

    #[test]
    fn malformed_views_and_members_are_refused() {
        let view = pb::View {
            cluster_id: vec![1, 2],
            ..Default::default()
        };
        assert!(ClusterView::try_from(view).is_err());
        let member = pb::Member {
            state: 99,
            ..Default::default()
        };
        assert!(Member::try_from(member).is_err());
    }
}
