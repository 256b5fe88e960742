//! Fixes the bytes of all calls to nodes and of their answers, which releases must agree on. Postcard
//! writes no names, so a reordered enum or struct would otherwise first show in an upgrade.
//!
//! Each line of `calls.tsv` has a type, the bytes of an example, and its value as JSON. A new call or
//! variant needs a new line. **Never change the bytes of a line.**

use std::collections::BTreeSet;

use millpond_names::TreeCall;
use millpond_names::calls::added::{Added, AddedCall};
use millpond_names::calls::cache::AboutCache;
use millpond_names::calls::paths::AboutPaths;
use millpond_names::calls::trees::AboutTrees;
use millpond_names::calls::{self, InMount};
use millpond_net::roster::Roster;
use millpond_proto::MountId;
use millpond_proto::wire::call::{NodeCall, ReceivedCall, Senders};
use millpond_proto::wire::frame::NodeOp;
use millpond_proto::wire::manage::CacheCall;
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

/// Does the same as [`examples`] for an enum, and checks that each of its variants has one.
fn variants<T: Serialize + DeserializeOwned>(name: &str) -> Vec<T> {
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
    ($call:expr, $group:ident in $module:ident: $($name:ident)*) => {
        match $call {$(
            $group::$name(call, _) => {
                let name = concat!("answer to ", stringify!($module), "::", stringify!($name));
                examples::<<calls::$module::$name as NodeCall>::Answer>(name);
                call.into_query()
            }
        )*}
    };
}

#[test]
fn calls_about_paths_keep_their_bytes_and_operations() {
    for wire in variants::<PathQuery>("PathQuery") {
        let Some((call, senders)) = AboutPaths::from_wire(wire.clone()) else {
            continue;
        };
        let op = match variant_of(&wire).as_str() {
            "Stat" | "LookUp" | "LastKnown" => NodeOp::Stat,
            "List" => NodeOp::List,
            "Forget" | "Pending" => NodeOp::Forget,
            _ => NodeOp::Watch,
        };
        let sent = check_answer!(call, AboutPaths in paths:
            Stat LookUp LastKnown List Forget Pending Watch Lease WatchPaths);
        assert_eq!((sent, senders), ((op, wire), Senders::All));
    }
}

#[test]
fn calls_about_the_cache_keep_their_bytes_and_senders() {
    let for_clients = ["Locate", "PutList", "Renamed", "Verified", "IsVerified"];
    for wire in variants::<CacheCall>("CacheCall") {
        let (call, senders) = AboutCache::from_wire(wire.clone()).unwrap();
        let is_for_clients = for_clients.contains(&variant_of(&wire).as_str());
        assert_eq!(senders == Senders::All, is_for_clients, "{wire:?}");
        let sent = check_answer!(call, AboutCache in cache:
            Locate Find Fill Change Sweep Knows Remember PutList GetList Listed Digest BeginLoad
            Renamed Verified IsVerified);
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
    let mount = MountId(0);
    for wire in variants::<TreeCall>("TreeCall") {
        let (call, senders) = AboutTrees::from_wire(InMount(mount, wire.clone())).unwrap();
        let is_for_clients = for_clients.contains(&variant_of(&wire).as_str());
        assert_eq!(senders == Senders::All, is_for_clients, "{wire:?}");
        let sent = check_answer!(call, AboutTrees in trees:
            ListFlat Keys Ask Forget Loading Remember Recall RememberParts RecallParts FindLostNames
            TakeOver TakeOverPart ChangedPaths Pages CachedCommits ChangesSince NewKey DiskState
            FindRenamed);
        let call = encode(&wire).unwrap();
        assert_eq!(sent, (NodeOp::Manage, PathQuery::Store { mount, call }));
    }
}

#[test]
fn added_calls_keep_their_bytes() {
    for wire in variants::<AddedCall>("AddedCall") {
        let (call, _) = Added::from_wire(wire.clone()).unwrap();
        let sent = check_answer!(call, Added in added: Begin AwaitTurn WasUnlinked AskFate
            FillAndDescribe);
        let query = PathQuery::Store {
            mount: MountId(0),
            call: encode(&wire).unwrap(),
        };
        assert_eq!(sent, (NodeOp::Forget, query));
    }
}

#[test]
fn calls_to_stores_and_rosters_keep_their_bytes() {
    variants::<RemoteCall>("RemoteCall");
    variants::<RemoteAnswer>("RemoteAnswer");
    examples::<Roster>("Roster");
}
