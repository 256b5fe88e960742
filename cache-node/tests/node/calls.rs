//! Fixes the bytes of all calls to nodes and of their answers, which releases must agree on. Postcard
//! writes no names, so a reordered enum or struct would otherwise first show in an upgrade.
//!
//! Each line of `calls.tsv` has a type, the bytes of an example, and its value as JSON. A new call or
//! variant needs a new line. **Never change the bytes of a line.**

use std::collections::BTreeSet;

use millpond_names::calls::changes::{self, AboutChanges, ChangeCall};
use millpond_names::calls::paths::{self, AboutPaths};
use millpond_names::calls::trees::{self, AboutTrees, TreeCall};
use millpond_net::roster::Roster;
use millpond_proto::wire::call::{NO_MOUNT, NodeCall, ReceivedCall, Senders};
use millpond_proto::wire::frame::NodeOp;
use millpond_proto::wire::manage::{self, AboutCache, CacheCall};
use millpond_proto::wire::query::{PathQuery, decode, encode};
use millpond_ufs::remote::{RemoteAnswer, RemoteCall};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Returns the stored examples of the type `name`, after checking each against its bytes.
fn examples<T: Serialize + DeserializeOwned>(name: &str) -> Vec<T> {
    let lines = include_str!("calls.tsv").lines();
    let lines = lines.filter_map(|line| line.strip_prefix(name)?.strip_prefix('\t'));
    let check = |line: &str| {
        let (bytes, json) = line.split_once('\t').unwrap();
        let value: T = decode(&hex::decode(bytes).unwrap()).expect(json);
        assert_eq!(serde_json::to_string(&value).unwrap(), json, "{name}");
        assert_eq!(hex::encode(encode(&value).unwrap()), bytes, "{name} {json}");
        value
    };
    let examples: Vec<T> = lines.map(check).collect();
    assert!(!examples.is_empty(), "{name} has no example");
    examples
}

/// Returns the name of the variant that `value` is.
fn variant_of(value: &impl Serialize) -> String {
    let json = serde_json::to_string(value).unwrap();
    json.split('"').nth(1).unwrap().to_owned()
}

/// Returns the [`examples`] of an enum, after checking that each variant has one or is `reserved`.
fn variants<T: Serialize + DeserializeOwned>(name: &str, reserved: &[&str]) -> Vec<T> {
    let examples = examples(name);
    // The error of an unknown variant names all others.
    let error = serde_json::from_str::<T>("\"?\"")
        .err()
        .unwrap()
        .to_string();
    let all: BTreeSet<_> = error
        .split('`')
        .skip(3)
        .step_by(2)
        .filter(|variant| !reserved.contains(variant))
        .map(str::to_owned)
        .collect();
    assert_eq!(
        examples.iter().map(variant_of).collect::<BTreeSet<_>>(),
        all,
        "{name}"
    );
    examples
}

/// Checks the examples of a received `call`'s answer, and returns the operation with which it is sent.
/// The match has no other arm, so a new call does not compile before it is named here.
macro_rules! check_answer {
    ($call:expr, $group:ident in $module:ident as $label:literal: $($name:ident)*) => {
        match $call {$(
            $group::$name(call, _) => {
                let name = concat!("answer to ", $label, "::", stringify!($name));
                examples::<<$module::$name as NodeCall>::Answer>(name);
                call.into_query()
            }
        )*}
    };
}

#[test]
fn calls_about_paths_keep_their_bytes_and_operations() {
    for wire in variants::<PathQuery>("PathQuery", &["Watch"]) {
        let Some((call, senders)) = AboutPaths::from_wire(wire.clone(), NO_MOUNT) else {
            continue;
        };
        let op = match variant_of(&wire).as_str() {
            "Stat" | "LookUp" | "LastKnown" => NodeOp::Stat,
            "List" => NodeOp::List,
            "Forget" | "Pending" => NodeOp::Forget,
            _ => NodeOp::Watch,
        };
        let sent = check_answer!(call, AboutPaths in paths as "paths":
            Stat LookUp LastKnown List Forget Pending Lease WatchPaths);
        assert_eq!((sent, senders), ((op, wire), Senders::All));
    }
}

#[test]
fn calls_about_the_cache_keep_their_bytes_and_senders() {
    let for_clients = ["Locate", "PutList", "Renamed", "Verified", "IsVerified"];
    for wire in variants::<CacheCall>("CacheCall", &["Remember"]) {
        let (call, senders) = AboutCache::from_wire(wire.clone(), NO_MOUNT).unwrap();
        let is_for_clients = for_clients.contains(&variant_of(&wire).as_str());
        assert_eq!(senders == Senders::All, is_for_clients, "{wire:?}");
        let sent = check_answer!(call, AboutCache in manage as "cache":
            Locate Find Fill Change Sweep Knows PutList GetList Listed Digest BeginLoad
            Renamed Verified IsVerified PinnedAt);
        assert_eq!(sent, (NodeOp::Manage, PathQuery::Manage(wire)));
    }
}

#[test]
fn calls_about_trees_keep_their_bytes_and_senders() {
    let for_clients = [
        "ListFlat",
        "CachedCommits",
        "Keys",
        "NewKey",
        "DiskState",
        "FindRenamed",
    ];
    let mount = NO_MOUNT;
    let reserved = ["TakeOver", "ChangedPaths", "Pages", "TakeOverPart"];
    for wire in variants::<TreeCall>("TreeCall", &reserved) {
        let (call, senders) = AboutTrees::from_wire(wire.clone(), mount).unwrap();
        let is_for_clients = for_clients.contains(&variant_of(&wire).as_str());
        assert_eq!(senders == Senders::All, is_for_clients, "{wire:?}");
        let sent = check_answer!(call, AboutTrees in trees as "trees":
            ListFlat Keys Ask Forget Loading Remember Recall RememberParts RecallParts FindLostNames
            CachedCommits ChangesSince NewKey DiskState FindRenamed);
        let call = encode(&wire).unwrap();
        assert_eq!(sent, (NodeOp::Manage, PathQuery::Store { mount, call }));
    }
}

#[test]
fn calls_about_changes_keep_their_bytes() {
    for wire in variants::<ChangeCall>("AddedCall", &["WasUnlinked"]) {
        let (call, _) = AboutChanges::from_wire(wire.clone(), NO_MOUNT).unwrap();
        let sent = check_answer!(call, AboutChanges in changes as "added":
            Begin AwaitTurn AskFate FillAndDescribe);
        let query = PathQuery::Store {
            mount: NO_MOUNT,
            call: encode(&wire).unwrap(),
        };
        assert_eq!(sent, (NodeOp::Forget, query));
    }
}

/// A node of 0.9.0 offers its listings when it stops, and goes on once that is refused.
#[test]
fn a_deleted_call_is_not_decoded() {
    for take_over in ["05022f6281018201", "0d022f6281018201"] {
        decode::<TreeCall>(&hex::decode(take_over).unwrap()).unwrap_err();
    }
}

#[test]
fn calls_to_stores_and_rosters_keep_their_bytes() {
    variants::<RemoteCall>("RemoteCall", &[]);
    variants::<RemoteAnswer>("RemoteAnswer", &[]);
    examples::<Roster>("Roster");
}
