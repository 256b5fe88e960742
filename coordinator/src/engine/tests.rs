//! Tests of the engine: each command gives an exact state and exact effects.

use std::collections::BTreeMap;

use millpond_proto::{BlockSize, ClusterId, Epoch, ErrorKind, MemberState, MountPath, NodeId};
use proptest::prelude::*;

use super::command::JoinIdentity;
use super::members::MAX_MEMBERS;
use super::*;
use crate::failure::Failure;

const OURS: ClusterId = ClusterId([1; 16]);
const OTHER: ClusterId = ClusterId([2; 16]);

/// Returns the state of a new cluster, without nodes.
fn bootstrapped() -> ClusterState {
    let mut state = ClusterState::default();
    let applied = apply(
        &mut state,
        ClusterOp::Bootstrap {
            cluster: OURS,
            block_size: BlockSize::DEFAULT,
        },
    );
    assert_eq!(applied.effects, [Effect::Settings]);
    state
}

fn apply(state: &mut ClusterState, op: ClusterOp) -> AppliedCommand {
    state.apply(&ClusterCommand::new(op))
}

/// Applies a command that must be refused, and checks that it changes nothing.
fn refused(state: &mut ClusterState, op: ClusterOp) -> Failure {
    let before = state.clone();
    let applied = apply(state, op);
    assert_eq!(*state, before, "a refused command changes nothing");
    assert_eq!(applied.effects, []);
    applied.result.unwrap_err()
}

/// Checks the kind of `error`, and a part of its message.
fn assert_says(error: &Failure, kind: ErrorKind, text: &str) {
    assert_eq!(error.kind(), kind, "{error}");
    assert!(error.to_string().contains(text), "{error}");
}

/// Returns the join of a node that was never in a cluster.
fn first_join(data_dir: &str, incarnation: u64) -> NodeJoin {
    NodeJoin {
        identity: None,
        data_dir: data_dir.into(),
        incarnation,
        addr: "10.0.0.1:7100".into(),
        admin: String::new(),
        zone: String::new(),
        weight: 100,
        capacity: 1 << 30,
    }
}

/// Returns the join of `node`, which has an identity.
fn rejoin(node: u64, data_dir: &str, incarnation: u64) -> NodeJoin {
    let identity = Some(JoinIdentity {
        cluster: OURS,
        node: NodeId(node),
    });
    NodeJoin {
        identity,
        ..first_join(data_dir, incarnation)
    }
}

/// Applies a join that must succeed, and returns the node's id.
fn joined(state: &mut ClusterState, join: NodeJoin) -> NodeId {
    match apply(state, ClusterOp::Join(join)).result {
        Ok(CommandAnswer::Joined(node)) => node,
        other => panic!("not joined: {other:?}"),
    }
}

fn activate(state: &mut ClusterState, node: NodeId, incarnation: u64) -> AppliedCommand {
    apply(state, ClusterOp::Activate { node, incarnation })
}

/// Returns a bootstrapped state with one active node of incarnation 10.
fn with_active_node() -> (ClusterState, NodeId) {
    let mut state = bootstrapped();
    let node = joined(&mut state, first_join("aa", 10));
    activate(&mut state, node, 10).result.unwrap();
    (state, node)
}

fn state_of(state: &ClusterState, node: NodeId) -> MemberState {
    state.view().unwrap().member(node).unwrap().state
}

fn epoch(state: &ClusterState) -> u64 {
    state.view().unwrap().epoch.0
}

#[test]
fn only_the_first_bootstrap_has_an_effect() {
    let mut state = bootstrapped();
    let before = state.clone();
    let again = ClusterOp::Bootstrap {
        cluster: OTHER,
        block_size: BlockSize::MIN,
    };
    assert_eq!(apply(&mut state, again), AppliedCommand::unchanged());
    assert_eq!(state, before);
    assert!(ClusterState::default().view().is_none());
    let early = refused(
        &mut ClusterState::default(),
        ClusterOp::Join(first_join("aa", 1)),
    );
    assert_eq!(early.kind(), ErrorKind::Unavailable);
}

#[test]
fn a_new_node_gets_the_next_id_and_owns_blocks_after_its_activation() {
    let mut state = bootstrapped();
    let applied = apply(&mut state, ClusterOp::Join(first_join("aa", 10)));
    let node = NodeId(1);
    assert_eq!(applied.result, Ok(CommandAnswer::Joined(node)));
    assert_eq!(
        applied.effects,
        [Effect::Member {
            node,
            from: None,
            to: MemberState::Joining,
            incarnation: 10
        }]
    );
    assert_eq!(epoch(&state), 0, "a joining node owns no blocks");

    let applied = activate(&mut state, node, 10);
    assert_eq!(
        applied.effects,
        [
            Effect::Member {
                node,
                from: Some(MemberState::Joining),
                to: MemberState::Active,
                incarnation: 10
            },
            Effect::EpochAdvanced(Epoch(1)),
        ]
    );
    assert_eq!(activate(&mut state, node, 10), AppliedCommand::unchanged());
    assert_eq!(joined(&mut state, first_join("bb", 10)), NodeId(2));
}

#[test]
fn a_retried_first_join_gets_the_same_id_and_changes_nothing() {
    let mut state = bootstrapped();
    let node = joined(&mut state, first_join("aa", 10));
    let before = state.clone();
    let retried = apply(&mut state, ClusterOp::Join(first_join("aa", 10)));
    assert_eq!(retried.result, Ok(CommandAnswer::Joined(node)));
    assert_eq!(
        (retried.effects.as_slice(), &state),
        ([].as_slice(), &before)
    );
}

#[test]
fn a_batch_advances_the_epoch_once_and_skips_refused_changes() {
    let (mut state, first) = with_active_node();
    let second = joined(&mut state, first_join("bb", 10));
    let third = joined(&mut state, first_join("cc", 10));
    let activate = |node, incarnation| ClusterOp::Activate { node, incarnation };
    let before = (state.view().unwrap().version, epoch(&state));
    let dead = ClusterOp::MarkDead {
        node: first,
        incarnation: 10,
    };
    let all = vec![
        activate(second, 10),
        activate(third, 99),
        dead,
        activate(third, 10),
    ];
    apply(&mut state, ClusterOp::Batch(all)).result.unwrap();
    let states = [first, second, third].map(|node| state_of(&state, node));
    assert_eq!(
        states,
        [MemberState::Dead, MemberState::Active, MemberState::Active]
    );
    let after = (state.view().unwrap().version, epoch(&state));
    assert_eq!(after, (before.0 + 1, before.1 + 1));
}

#[test]
fn a_quick_restart_moves_no_block() {
    let (mut state, node) = with_active_node();
    let applied = apply(&mut state, ClusterOp::Join(rejoin(1, "aa", 11)));
    assert_eq!(
        applied.effects,
        [
            Effect::Fenced {
                node,
                incarnation: 10
            },
            Effect::Member {
                node,
                from: Some(MemberState::Active),
                to: MemberState::Active,
                incarnation: 11
            },
        ]
    );
    assert_eq!(epoch(&state), 1);
}

/// Applies an operator's change of `node`.
fn change(state: &mut ClusterState, node: NodeId, change: OperatorChange) -> AppliedCommand {
    apply(state, ClusterOp::ChangeNode { node, change })
}

/// Returns the state and weight of `node` in the view, and the epoch.
fn seen(state: &ClusterState, node: NodeId) -> (MemberState, u32, Epoch) {
    let view = state.view().unwrap();
    let member = view.member(node).unwrap();
    (member.state, member.weight, view.epoch)
}

#[test]
fn a_cordoned_node_owns_no_blocks_until_it_is_uncordoned_even_after_restarts() {
    let (mut state, node) = with_active_node();
    let (.., epoch) = seen(&state, node);
    let cordoned = change(&mut state, node, OperatorChange::Cordon);
    assert_eq!(cordoned.result, Ok(CommandAnswer::Done));
    let next = epoch.next();
    assert_eq!(seen(&state, node), (MemberState::Draining, 100, next));
    // A second cordon changes nothing.
    assert_eq!(change(&mut state, node, OperatorChange::Cordon).effects, []);
    joined(&mut state, rejoin(node.0, "aa", 11));
    activate(&mut state, node, 11).result.unwrap();
    assert_eq!(seen(&state, node).0, MemberState::Draining);
    apply(
        &mut state,
        ClusterOp::MarkDead {
            node,
            incarnation: 11,
        },
    );
    joined(&mut state, rejoin(node.0, "aa", 12));
    activate(&mut state, node, 12).result.unwrap();
    assert_eq!(seen(&state, node), (MemberState::Draining, 100, next));
    change(&mut state, node, OperatorChange::Uncordon);
    assert_eq!(seen(&state, node), (MemberState::Active, 100, next.next()));
}

#[test]
fn a_drain_ends_when_the_node_leaves_and_the_node_returns_cordoned() {
    let (mut state, node) = with_active_node();
    change(&mut state, node, OperatorChange::Drain)
        .result
        .unwrap();
    assert_eq!(seen(&state, node).0, MemberState::Draining);
    assert!(state.draining().contains(&node));
    // An operator cancels the drain, and starts it again.
    change(&mut state, node, OperatorChange::Cordon);
    assert!(state.draining().is_empty());
    assert_eq!(seen(&state, node).0, MemberState::Draining);
    let again = change(&mut state, node, OperatorChange::Drain);
    assert_eq!(again.effects, [Effect::OutsideView]);
    let leave = ClusterOp::Leave {
        node,
        incarnation: 10,
    };
    apply(&mut state, leave).result.unwrap();
    assert!(state.draining().is_empty());
    let gone = change(&mut state, node, OperatorChange::Drain);
    assert_says(
        &gone.result.unwrap_err(),
        ErrorKind::Invalid,
        "node-1 is dead or has left",
    );
    joined(&mut state, rejoin(node.0, "aa", 11));
    activate(&mut state, node, 11).result.unwrap();
    assert_eq!(seen(&state, node).0, MemberState::Draining);
    assert!(state.draining().is_empty());
}

#[test]
fn a_retired_process_owns_no_blocks_and_the_next_one_does() {
    let (mut state, node) = with_active_node();
    let retire = |incarnation| ClusterOp::Retire { node, incarnation };
    assert_eq!(refused(&mut state, retire(9)).kind(), ErrorKind::Stale);
    apply(&mut state, retire(10)).result.unwrap();
    assert_eq!(seen(&state, node).0, MemberState::Draining);
    activate(&mut state, node, 10).result.unwrap();
    joined(&mut state, rejoin(node.0, "aa", 10));
    assert_eq!(seen(&state, node).0, MemberState::Draining);
    // The process was killed while it drained, and was restarted before it was declared dead.
    joined(&mut state, rejoin(node.0, "aa", 11));
    assert_eq!(seen(&state, node).0, MemberState::Active);
}

#[test]
fn an_operators_weight_survives_restarts_and_its_removal_restores_the_requested_one() {
    let (mut state, node) = with_active_node();
    change(&mut state, node, OperatorChange::SetWeight(Some(30)));
    assert_eq!(seen(&state, node).1, 30);
    let join = NodeJoin {
        weight: 200,
        ..rejoin(node.0, "aa", 11)
    };
    joined(&mut state, join);
    assert_eq!(seen(&state, node).1, 30);
    change(&mut state, node, OperatorChange::SetWeight(Some(40)));
    change(&mut state, node, OperatorChange::SetWeight(None));
    assert_eq!(seen(&state, node).1, 200);
}

#[test]
fn only_a_dead_or_left_node_can_be_removed_and_it_may_return() {
    let (mut state, node) = with_active_node();
    let remove = |node| ClusterOp::ChangeNode {
        node,
        change: OperatorChange::Remove,
    };
    let live = refused(&mut state, remove(node));
    assert_says(&live, ErrorKind::Invalid, "node-1 is running");
    let unknown = refused(&mut state, remove(NodeId(9)));
    assert_says(&unknown, ErrorKind::NotFound, "there is no node-9");
    apply(
        &mut state,
        ClusterOp::Leave {
            node,
            incarnation: 10,
        },
    );
    let removed = apply(&mut state, remove(node));
    assert_eq!(removed.effects, [Effect::Forgotten { node }]);
    assert!(state.view().unwrap().members.is_empty());
    assert_eq!(joined(&mut state, rejoin(node.0, "aa", 11)), node);
}

#[test]
fn a_new_address_weight_or_zone_of_a_serving_node_advances_the_epoch() {
    let changes: [fn(&mut NodeJoin); 3] = [
        |j| j.addr = "10.0.0.9:7100".into(),
        |j| j.weight = 50,
        |j| j.zone = "b".into(),
    ];
    for change in changes {
        let (mut state, _) = with_active_node();
        let mut join = rejoin(1, "aa", 11);
        change(&mut join);
        let applied = apply(&mut state, ClusterOp::Join(join));
        assert_eq!(
            applied.effects.last(),
            Some(&Effect::EpochAdvanced(Epoch(2)))
        );
    }
    let (mut state, _) = with_active_node();
    let join = NodeJoin {
        capacity: 5,
        admin: "http://x:1".into(),
        ..rejoin(1, "aa", 11)
    };
    joined(&mut state, join);
    assert_eq!(
        epoch(&state),
        1,
        "capacity and admin address place no block"
    );
}

#[test]
fn the_earlier_of_two_processes_with_one_data_directory_is_fenced() {
    let (mut state, node) = with_active_node();
    joined(&mut state, rejoin(1, "aa", 20));
    let incarnation = 10;
    let superseded = refused(&mut state, ClusterOp::Leave { node, incarnation });
    let text = "another process uses the data directory of node-1: it started later \
                (incarnation 20, this process is 10)";
    assert_says(&superseded, ErrorKind::Stale, text);
    for op in [
        ClusterOp::Join(rejoin(1, "aa", 10)),
        ClusterOp::Join(first_join("aa", 10)),
        ClusterOp::Activate { node, incarnation },
        ClusterOp::Leave { node, incarnation },
    ] {
        assert_eq!(refused(&mut state, op), superseded);
    }
}

#[test]
fn a_dead_node_returns_through_the_state_joining() {
    let (mut state, node) = with_active_node();
    let incarnation = 10;
    let applied = apply(&mut state, ClusterOp::MarkDead { node, incarnation });
    assert_eq!(
        applied.effects,
        [
            Effect::Member {
                node,
                from: Some(MemberState::Active),
                to: MemberState::Dead,
                incarnation
            },
            Effect::EpochAdvanced(Epoch(2)),
        ]
    );
    let dead = refused(&mut state, ClusterOp::Activate { node, incarnation });
    assert_eq!(dead.kind(), ErrorKind::Stale);

    // The same process was only disconnected for a while.
    assert_eq!(joined(&mut state, rejoin(1, "aa", 10)), node);
    assert_eq!(state_of(&state, node), MemberState::Joining);
    assert_eq!(epoch(&state), 2);
    activate(&mut state, node, 10).result.unwrap();
    assert_eq!(epoch(&state), 3);
}

#[test]
fn a_death_proposed_before_a_restart_does_not_affect_the_new_process() {
    let (mut state, node) = with_active_node();
    joined(&mut state, rejoin(1, "aa", 11));
    let late = ClusterOp::MarkDead {
        node,
        incarnation: 10,
    };
    assert_eq!(apply(&mut state, late), AppliedCommand::unchanged());
    assert_eq!(state_of(&state, node), MemberState::Active);
    let unknown = ClusterOp::MarkDead {
        node: NodeId(77),
        incarnation: 10,
    };
    assert_eq!(apply(&mut state, unknown), AppliedCommand::unchanged());
}

#[test]
fn a_second_leave_changes_nothing_and_the_node_may_return() {
    let (mut state, node) = with_active_node();
    let leave = ClusterOp::Leave {
        node,
        incarnation: 10,
    };
    apply(&mut state, leave.clone()).result.unwrap();
    assert_eq!(
        (state_of(&state, node), epoch(&state)),
        (MemberState::Left, 2)
    );
    assert_eq!(apply(&mut state, leave), AppliedCommand::unchanged());
    assert_eq!(joined(&mut state, rejoin(1, "aa", 11)), node);
    assert_eq!(state_of(&state, node), MemberState::Joining);
    let stranger = ClusterOp::Leave {
        node: NodeId(9),
        incarnation: 1,
    };
    assert_eq!(refused(&mut state, stranger).kind(), ErrorKind::Stale);
}

#[test]
fn a_data_directory_of_another_cluster_is_refused_with_both_ids() {
    let (mut state, node) = with_active_node();
    let cluster = OTHER;
    let mut join = rejoin(1, "aa", 11);
    join.identity = Some(JoinIdentity { cluster, node });
    let error = refused(&mut state, ClusterOp::Join(join));
    assert_eq!(error.kind(), ErrorKind::Invalid);
    let message = error.to_string();
    let expected = format!("data directory belongs to cluster {OTHER}, this is {OURS}");
    assert!(message.contains(&expected), "{message}");
}

#[test]
fn a_node_cannot_claim_the_id_of_another_data_directory_or_an_unassigned_one() {
    let (mut state, node) = with_active_node();
    let stolen = refused(&mut state, ClusterOp::Join(rejoin(1, "bb", 11)));
    assert_says(
        &stolen,
        ErrorKind::Invalid,
        &format!("{node} belongs to another data directory"),
    );
    let invented = refused(&mut state, ClusterOp::Join(rejoin(2, "bb", 11)));
    assert_says(
        &invented,
        ErrorKind::Invalid,
        "never assigned the id node-2",
    );
    let zero = refused(&mut state, ClusterOp::Join(rejoin(0, "bb", 11)));
    assert_says(&zero, ErrorKind::Invalid, "never assigned the id node-0");
}

#[test]
fn a_full_list_drops_the_member_that_has_been_gone_longest() {
    let mut state = bootstrapped();
    for i in 0..MAX_MEMBERS {
        joined(&mut state, first_join(&format!("{i}"), 1));
    }
    let newcomer = || ClusterOp::Join(first_join("newcomer", 1));
    let full = refused(&mut state, newcomer());
    assert_says(
        &full,
        ErrorKind::Busy,
        &format!("has {MAX_MEMBERS} live members"),
    );
    for node in [7, 5] {
        let node = NodeId(node);
        let leave = ClusterOp::Leave {
            node,
            incarnation: 1,
        };
        apply(&mut state, leave).result.unwrap();
    }
    let applied = apply(&mut state, newcomer());
    assert_eq!(applied.effects[0], Effect::Forgotten { node: NodeId(7) });
    let new = NodeId(MAX_MEMBERS as u64 + 1);
    assert_eq!(applied.result, Ok(CommandAnswer::Joined(new)));
    assert_eq!(joined(&mut state, rejoin(7, "6", 2)), NodeId(7));
    assert!(state.view().unwrap().member(NodeId(5)).is_none());
}

fn mount(path: &str, options: &[(&str, &str)]) -> NewMount {
    let options = options
        .iter()
        .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()));
    NewMount {
        path: MountPath::parse(path).unwrap(),
        ufs: "s3://bucket".into(),
        options: options.collect(),
    }
}

/// Returns the id of the mount in the answer.
fn mount_id(applied: &AppliedCommand) -> u64 {
    match &applied.result {
        Ok(CommandAnswer::Mount(mount)) => mount.id.0,
        other => panic!("no mount: {other:?}"),
    }
}

#[test]
fn mount_ids_are_never_reused_and_mounts_do_not_change_the_epoch() {
    let (mut state, _) = with_active_node();
    let added = apply(&mut state, ClusterOp::AddMount(mount("/a", &[])));
    assert_eq!(
        (mount_id(&added), added.effects.as_slice()),
        (1, [Effect::Settings].as_slice())
    );
    let path = MountPath::parse("/a").unwrap();
    let removed = apply(&mut state, ClusterOp::RemoveMount { path: path.clone() });
    assert_eq!(mount_id(&removed), 1);
    assert_eq!(
        mount_id(&apply(&mut state, ClusterOp::AddMount(mount("/a", &[])))),
        2
    );
    assert_eq!(epoch(&state), 1);

    let taken = refused(&mut state, ClusterOp::AddMount(mount("/a", &[])));
    assert_eq!(taken.kind(), ErrorKind::Invalid);
    assert!(taken.to_string().contains("already mounted"), "{taken}");
    let path = MountPath::parse("/b").unwrap();
    let missing = refused(&mut state, ClusterOp::RemoveMount { path });
    assert_eq!(missing.kind(), ErrorKind::NotFound);
    assert!(missing.to_string().contains("/a"), "{missing}");
}

#[test]
fn an_update_changes_all_of_its_options_or_none() {
    let mut state = bootstrapped();
    apply(
        &mut state,
        ClusterOp::AddMount(mount("/a", &[("x", "1"), ("y", "2")])),
    );
    let change = |path: &str, set: &[(&str, &str)], unset: &[&str]| {
        ClusterOp::UpdateMount(MountChange {
            path: MountPath::parse(path).unwrap(),
            set: mount(path, set).options,
            unset: unset.iter().map(|k| (*k).to_owned()).collect(),
        })
    };
    let updated = apply(&mut state, change("/a", &[("x", "3"), ("z", "4")], &["y"]));
    let Ok(CommandAnswer::Mount(now)) = updated.result else {
        panic!("{updated:?}")
    };
    let expected = BTreeMap::from([("x".into(), "3".into()), ("z".into(), "4".into())]);
    assert_eq!((now.id.0, &now.options), (1, &expected));
    let same = apply(&mut state, change("/a", &[("x", "3")], &[]));
    assert_eq!(same.effects, [], "the option has this value already");
    let error = refused(&mut state, change("/a", &[("x", "9")], &["y"]));
    assert!(error.to_string().contains("\"y\""), "{error}");
    let error = refused(&mut state, change("/q", &[("x", "9")], &[]));
    assert_eq!(error.kind(), ErrorKind::NotFound);
}

/// A log must be readable for ever: commands may gain fields, but their existing text may never change.
#[test]
fn stored_commands_keep_their_text() {
    let join = r#"{"v":1,"op":{"join":{"identity":null,"data_dir":"aa","incarnation":10,"addr":"10.0.0.1:7100","admin":"","zone":"","weight":100,"capacity":1073741824}}}"#;
    let dead = r#"{"v":1,"op":{"mark_dead":{"node":3,"incarnation":7}}}"#;
    let add = r#"{"v":1,"op":{"add_mount":{"path":"/a","ufs":"s3://bucket","options":{"k":"v"}}}}"#;
    let incarnation = 7;
    let node = NodeId(3);
    for (text, op) in [
        (join, ClusterOp::Join(first_join("aa", 10))),
        (dead, ClusterOp::MarkDead { node, incarnation }),
        (add, ClusterOp::AddMount(mount("/a", &[("k", "v")]))),
    ] {
        let command = ClusterCommand::new(op);
        assert_eq!(
            serde_json::from_str::<ClusterCommand>(text).unwrap(),
            command
        );
        assert_eq!(serde_json::to_string(&command).unwrap(), text);
    }
}

/// Logs and snapshots of earlier releases have these names.
#[test]
fn stored_names_stay_when_the_code_is_renamed() {
    let (mut state, node) = with_active_node();
    change(&mut state, node, OperatorChange::SetWeight(Some(30)));
    let open = ClusterOp::OpenLocks {
        session: 7,
        client: "c".into(),
        lease_ms: 5,
    };
    apply(&mut state, open);
    let stored = serde_json::to_value(&state).unwrap();
    let settings = serde_json::json!({
        "cordoned": false, "drains": false, "weight": {"given": 30, "asked": 100}
    });
    assert_eq!(stored["members"]["1"]["decided"], settings);
    let session = serde_json::json!({
        "client": "c", "lease_ms": 5, "number": 0, "answers": [], "locks": 0, "seen": 0
    });
    assert_eq!(stored["locks"]["sessions"]["7"], session);
    let change = OperatorChange::SetWeight(None);
    for (op, name) in [
        (ClusterOp::Batch(vec![]), r#"{"together":[]}"#),
        (ClusterOp::AuditOnly, r#""note""#),
        (
            ClusterOp::ChangeNode { node, change },
            r#"{"change_node":{"node":1,"change":{"weigh":null}}}"#,
        ),
    ] {
        assert_eq!(serde_json::to_string(&op).unwrap(), name);
    }
}

#[test]
fn a_command_of_a_later_format_is_refused() {
    let later = r#"{"v":11,"op":{"mark_dead":{"node":3,"incarnation":7}}}"#;
    let error = serde_json::from_str::<ClusterCommand>(later)
        .unwrap_err()
        .to_string();
    assert!(error.contains("upgrade"), "{error}");
    let unknown = r#"{"v":1,"op":{"dance":{}}}"#;
    assert!(serde_json::from_str::<ClusterCommand>(unknown).is_err());
}

#[test]
fn debug_output_of_commands_hides_secrets() {
    let command = ClusterCommand::new(ClusterOp::AddMount(mount(
        "/a",
        &[("secret_access_key", "hush")],
    )));
    assert!(!format!("{command:?}").contains("hush"));
    let change = MountChange {
        path: MountPath::root(),
        set: mount("/a", &[("session_token", "hush")]).options,
        unset: Default::default(),
    };
    assert!(!format!("{:?}", ClusterOp::UpdateMount(change)).contains("hush"));
}

/// Generates a join, which may be invalid.
fn any_join() -> impl Strategy<Value = ClusterOp> {
    let identity = prop_oneof![
        Just(None),
        (0u64..6, any::<bool>()).prop_map(|(node, ours)| Some(JoinIdentity {
            cluster: if ours { OURS } else { OTHER },
            node: NodeId(node),
        })),
    ];
    (identity, 0u64..5, 1u64..6, 0u16..3, 1u32..3, 0u8..2).prop_map(
        |(identity, dir, incarnation, port, weight, zone)| {
            ClusterOp::Join(NodeJoin {
                identity,
                data_dir: format!("{dir:02x}"),
                incarnation,
                addr: format!("h:{port}"),
                admin: String::new(),
                zone: format!("z{zone}"),
                weight,
                capacity: 0,
            })
        },
    )
}

/// Generates a command, which may be refused.
fn any_op() -> impl Strategy<Value = ClusterOp> {
    let who = || (0u64..6, 1u64..6).prop_map(|(node, incarnation)| (NodeId(node), incarnation));
    let path = || "/[ab]{1,2}".prop_map(|p| MountPath::parse(&p).unwrap());
    let options = || proptest::collection::btree_map("[xyz]", "[0-9]", 0..3);
    prop_oneof![
        6 => any_join(),
        4 => who().prop_map(|(node, incarnation)| ClusterOp::Activate { node, incarnation }),
        1 => who().prop_map(|(node, incarnation)| ClusterOp::Leave { node, incarnation }),
        2 => who().prop_map(|(node, incarnation)| ClusterOp::MarkDead { node, incarnation }),
        2 => (path(), options()).prop_map(|(path, options)| ClusterOp::AddMount(NewMount {
            path,
            ufs: "s3://b".into(),
            options,
        })),
        1 => (path(), options(), proptest::collection::btree_set("[xyz]", 0..2))
            .prop_map(|(path, set, unset)| ClusterOp::UpdateMount(MountChange { path, set, unset })),
        1 => path().prop_map(|path| ClusterOp::RemoveMount { path }),
        1 => Just(ClusterOp::Bootstrap { cluster: OTHER, block_size: BlockSize::MIN }),
        1 => Just(ClusterOp::Authority { ca_pem: "pem".into() }),
    ]
}

proptest! {
    /// Holds for any commands in any order.
    #[test]
    fn invariants_hold_after_any_commands(ops in proptest::collection::vec(any_op(), 0..60)) {
        let mut state = bootstrapped();
        let mut given_mounts = std::collections::BTreeSet::new();
        for op in ops {
            let before = state.view().unwrap();
            let old = state.clone();
            let command = ClusterCommand::new(op.clone());
            let applied = state.apply(&command);
            let after = state.view().unwrap();

            // A refused command has changed nothing; a changed view has a new version.
            prop_assert!(applied.result.is_ok() || (applied.effects.is_empty() && state == old));
            prop_assert_eq!(applied.effects.is_empty(), after == before);
            prop_assert_eq!(after.version, before.version + u64::from(after != before));

            // The epoch counts exactly the changes of who serves, where, and how much.
            let serving = |v: &millpond_proto::ClusterView| {
                v.serving()
                    .map(|m| (m.id, m.addr.clone(), m.weight, m.zone.clone()))
                    .collect::<Vec<_>>()
            };
            let moved = serving(&before) != serving(&after);
            prop_assert_eq!(after.epoch.0, before.epoch.0 + u64::from(moved));

            // Constants are constant; nobody speaks for a later process.
            prop_assert_eq!((after.cluster, after.block_size), (before.cluster, before.block_size));
            for member in &before.members {
                let now = after.member(member.id).unwrap();
                prop_assert!(now.incarnation >= member.incarnation);
            }

            // Ids and data directories are unique, ids are given in order.
            let ids: Vec<_> = after.members.iter().map(|m| m.id.0).collect();
            prop_assert!(ids.iter().copied().eq(1..=ids.len() as u64), "{:?}", ids);
            let dirs: std::collections::BTreeSet<_> =
                state.members.values().map(|r| r.data_dir.clone()).collect();
            prop_assert_eq!(dirs.len(), ids.len());
            if let (ClusterOp::AddMount(_), Ok(CommandAnswer::Mount(mount))) = (&op, &applied.result) {
                prop_assert!(given_mounts.insert(mount.id.0), "mount id given twice");
            }

            // The same command after a trip through the log, on a state after a trip through
            // a snapshot, gives the same state and the same answer.
            let mut copy: ClusterState =
                serde_json::from_slice(&serde_json::to_vec(&old).unwrap()).unwrap();
            prop_assert_eq!(&copy, &old);
            let logged: ClusterCommand =
                serde_json::from_slice(&serde_json::to_vec(&command).unwrap()).unwrap();
            prop_assert_eq!(&copy.apply(&logged), &applied);
            prop_assert_eq!(&copy, &state);
            let answer: AppliedCommand =
                serde_json::from_slice(&serde_json::to_vec(&applied).unwrap()).unwrap();
            prop_assert_eq!(answer, applied);
        }
    }
}
