//! Differences between cluster views, so that watchers receive only what changed.

use std::collections::BTreeMap;

use super::convert::{BadMessage, mount_table};
use super::pb;
use crate::cluster::{ClusterView, Member};
use crate::id::{Epoch, NodeId};

/// Returns the message that turns the view `before` into `after`. Both must belong to one cluster.
// The view of a thousand nodes has a hundred kilobytes, while most changes concern one node.
pub fn diff(before: &ClusterView, after: &ClusterView) -> pb::View {
    let known: BTreeMap<NodeId, &Member> = before.members.iter().map(|m| (m.id, m)).collect();
    let mut gone = known.clone();
    let mut members = Vec::new();
    for member in &after.members {
        gone.remove(&member.id);
        if known.get(&member.id) != Some(&member) {
            members.push(member.into());
        }
    }
    let settings_stay = before.mounts == after.mounts && before.revoked == after.revoked;
    let mut delta = pb::View {
        cluster_id: after.cluster.0.to_vec(),
        version: after.version,
        epoch: after.epoch.0,
        block_size: after.block_size.into(),
        members,
        base: before.version,
        gone: gone.into_keys().map(|id| id.0).collect(),
        settings_stay,
        ..pb::View::default()
    };
    // Mounts and revocations change rarely, so they are sent as a whole or not at all.
    if !settings_stay {
        delta.mounts = after.mounts.iter().map(Into::into).collect();
        delta.revoked = after.revoked.iter().cloned().map(Into::into).collect();
    }
    delta
}

/// Decodes a message of the watch stream: a whole view, or a difference to `before`, the view that the same coordinator
/// sent last.
///
/// # Errors
/// [`BadMessage`] if the message is a difference to another view, or cannot be decoded.
pub fn apply(before: Option<&ClusterView>, sent: pb::View) -> Result<ClusterView, BadMessage> {
    if sent.base == 0 {
        return sent.try_into();
    }
    let before = before.filter(|before| before.version == sent.base);
    let Some(before) = before else {
        let why = format!("a difference to view {}, which was not received", sent.base);
        return Err(BadMessage(why));
    };
    let mut next = before.clone();
    next.version = sent.version;
    next.epoch = Epoch(sent.epoch);
    next.members.retain(|m| !sent.gone.contains(&m.id.0));
    for member in sent.members {
        let member = Member::try_from(member)?;
        // Coordinators send the members of a view sorted by id.
        match next.members.binary_search_by_key(&member.id, |m| m.id) {
            Ok(at) => next.members[at] = member,
            Err(at) => next.members.insert(at, member),
        }
    }
    if !sent.settings_stay {
        next.mounts = mount_table(sent.mounts)?;
        next.revoked = sent.revoked.into_iter().map(Into::into).collect();
    }
    Ok(next)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::block::BlockSize;
    use crate::cluster::{MemberState, Revocation};
    use crate::id::{ClusterId, MountId};
    use crate::mount::{Mount, MountPath, MountTable};

    fn views() -> impl Strategy<Value = ClusterView> {
        let members = proptest::collection::btree_map(1..9_u64, (0..3_u32, 1..3_u64), 0..8);
        (members, 0..3_u64, 0..2_usize, any::<u32>()).prop_map(
            |(members, mounts, revoked, version)| {
                let member = |(id, (weight, incarnation))| Member {
                    id: NodeId(id),
                    addr: format!("h:{id}"),
                    admin: String::new(),
                    zone: String::new(),
                    weight,
                    capacity: 1,
                    state: MemberState::Active,
                    incarnation,
                };
                let mut table = MountTable::default();
                for id in 1..=mounts {
                    let mount = Mount {
                        id: MountId(id),
                        path: MountPath::parse(&format!("/{id}")).unwrap(),
                        ufs: "memory:///x".into(),
                        options: BTreeMap::new(),
                    };
                    table.add(mount).unwrap();
                }
                let revocation = Revocation {
                    name: "client-1".into(),
                    before: 7,
                };
                ClusterView {
                    cluster: ClusterId([1; 16]),
                    version: u64::from(version) + 1,
                    epoch: Epoch(3),
                    block_size: BlockSize::DEFAULT,
                    members: members.into_iter().map(member).collect(),
                    mounts: table,
                    revoked: vec![revocation; revoked],
                }
            },
        )
    }

    proptest! {
        #[test]
        fn a_difference_turns_any_view_into_any_other(before in views(), after in views()) {
            let delta = diff(&before, &after);
            prop_assert_eq!(apply(Some(&before), delta.clone()), Ok(after.clone()));
            let whole = pb::View::from(&after);
            prop_assert_eq!(apply(None, whole), Ok(after));
            prop_assert!(apply(None, delta).is_err());
        }
    }
}
