//! Tests of single rules, with commits of format 5. `format_6` has the later rules, and `model`
//! tests all together.

mod format_6;
mod model;
mod refusal;

use millpond_proto::{FileVersion, NodeId};

use crate::LogRefusal::{Expired, Full, Outdated};
use crate::*;

const NODE: NodeId = NodeId(1);
const HOUR_MS: u64 = 3_600_000;
const TIDY: LogOp = LogOp::Tidy { is_short: false };

fn new_log() -> WriteLog {
    let mut log = WriteLog::default();
    log.renew_identity(1);
    log
}

fn version(number: u64) -> Expected {
    Expected::Version(FileVersion::ETag(number.to_string().into()))
}

/// Returns a content on two nodes. Its size tells it from others.
fn content(size: u64) -> Content {
    let shards = Shards {
        layout: "2".parse().unwrap(),
        nodes: vec![NODE, NodeId(2)],
        parts: vec![(size, 1)],
    };
    Content {
        id: WriteId(size.into()),
        size,
        shards: Some(shards),
        source: None,
    }
}

fn moved(content: &Content, from: &str, version: Expected) -> Change {
    let source = Source {
        path: from.to_owned(),
        version,
        is_moved: true,
    };
    Change::Put(Content {
        shards: None,
        source: Some(source),
        ..*content
    })
}

fn record(log: &WriteLog, path: &str, change: Change) -> NewRecord {
    NewRecord {
        path: path.to_owned(),
        change,
        details: String::new(),
        replaces: log
            .latest(path)
            .map_or(Expected::Absent, |_| Expected::Earlier),
    }
}

/// Returns the commit of a writer who has seen `log`.
fn begin(log: &WriteLog, records: Vec<NewRecord>) -> Commit {
    let header = log.header();
    Commit {
        id: rand::random(),
        log: header.position.log,
        seen: header.head,
        absent_until: header.head,
        term: Some(header.term),
        is_rename: records.iter().any(|it| it.change.source().is_some()),
        records,
    }
}

fn begin_put(log: &WriteLog, path: &str) -> LogOp {
    let put = Change::Put(content(log.header().head + 1));
    LogOp::Commit(begin(log, vec![record(log, path, put)]))
}

fn commit(log: &mut WriteLog, records: Vec<NewRecord>) {
    log.apply(&LogOp::Commit(begin(log, records)), 0).unwrap();
}

fn put(log: &mut WriteLog, paths: &[&str]) {
    for path in paths {
        log.apply(&begin_put(log, path), 0).unwrap();
    }
}

fn remove(log: &mut WriteLog, path: &str) {
    commit(log, vec![record(log, path, Change::Remove)]);
}

fn rename(log: &mut WriteLog, names: &[(&str, &str)]) {
    let puts = names.iter().map(|(from, to)| {
        let content = log.latest(from).unwrap().content().unwrap();
        record(log, to, moved(content, from, Expected::Earlier))
    });
    let removals = names.iter().map(|it| record(log, it.0, Change::Remove));
    let records = puts.chain(removals).collect();
    commit(log, records);
}

fn claim(log: &WriteLog, number: u64, node: NodeId) -> LogOp {
    LogOp::Claim {
        number,
        revision: log.record(number).unwrap().revision,
        node,
        upload: None,
    }
}

fn shipped(number: u64, left: Option<Expected>) -> LogOp {
    LogOp::Shipped {
        number,
        node: NODE,
        left,
    }
}

fn ship(log: &mut WriteLog, number: u64) -> Result<(), LogRefusal> {
    log.apply(&claim(log, number, NODE), 0)?;
    log.apply(&shipped(number, Some(version(number))), 0)
}

/// Describes the backlog: `a` is an upload, `b<a` a copy in the store, and `-a` a removal.
fn backlog(log: &WriteLog) -> String {
    let steps = log.pending().map(|it| match it.change.source() {
        Some(source) => format!("{}<{}", it.path, source.path),
        None if it.change.is_removal() => format!("-{}", it.path),
        None => it.path.clone(),
    });
    steps.collect::<Vec<_>>().join(" ")
}

#[test]
fn a_temporary_file_is_uploaded_once_under_its_last_name() {
    let log = &mut new_log();
    put(log, &["0.tmp", "1.tmp", "0.tmp"]);
    rename(log, &[("1.tmp", "1")]);
    rename(log, &[("0.tmp", "0.new")]);
    rename(log, &[("0.new", "0")]);
    assert_eq!(backlog(log), "1 0");
    assert_eq!(log.latest("0").unwrap().content(), Some(&content(3)));
}

#[test]
fn shipping_does_not_bring_a_renamed_directory_back() {
    let log = &mut new_log();
    put(log, &["d/a", "d/b", "d/c"]);
    log.apply(&claim(log, 2, NODE), 0).unwrap();
    let late = claim(log, 3, NODE);
    rename(log, &[("d/a", "e/a"), ("d/b", "e/b"), ("d/c", "e/c")]);
    assert_eq!(backlog(log), "d/a d/b e/a<d/a e/b<d/b e/c -d/a -d/b");
    assert_eq!(log.apply(&late, 0), Err(Outdated));
}

#[test]
fn a_marker_never_vouches_for_an_older_version() {
    let log = &mut new_log();
    put(log, &["model"]);
    ship(log, 1).unwrap();
    put(log, &["model", "model", "DONE"]);
    rename(log, &[("model", "old")]);
    assert_eq!(backlog(log), "model DONE old<model -model");
    assert_eq!(ship(log, 4), Err(Outdated));
}

#[test]
fn a_commit_takes_place_once_and_only_if_its_path_is_unchanged() {
    let log = &mut new_log();
    let [first, same, above, below, beside] =
        ["d/a", "d/a", "d", "d/a/x", "d/ab"].map(|path| begin_put(log, path));
    for op in [&first, &beside, &first] {
        log.apply(op, 0).unwrap();
    }
    for op in [same, above, below] {
        assert_eq!(log.apply(&op, 0), Err(Outdated));
    }
    assert_eq!(backlog(log), "d/a d/ab");
    ship(log, 1).unwrap();
    log.apply(&TIDY, HOUR_MS).unwrap();
    assert_eq!(log.apply(&first, HOUR_MS), Err(Expired));
}

#[test]
fn the_log_is_not_cut_beyond_a_record_that_waits() {
    let log = &mut new_log();
    for op in ["a", "b", "c"].map(|path| begin_put(log, path)) {
        log.apply(&op, 0).unwrap();
    }
    ship(log, 3).unwrap();
    ship(log, 1).unwrap();
    assert!(!log.can_release(false, 5_000));
    log.apply(&LogOp::Tidy { is_short: true }, 5_000).unwrap();
    log.release_shipped();
    assert_eq!((log.header().low_water, log.high_water()), (1, 1));
    assert_eq!(log.records().len(), 2);
}

#[test]
fn a_stalled_writer_or_repair_is_refused_once_its_shards_may_be_deleted() {
    let log = &mut new_log();
    let [slow, stalled] = ["a", "b"].map(|path| begin_put(log, path));
    let repair = |node, term| LogOp::Moved {
        id: WriteId(1),
        place: 0,
        node: NodeId(node),
        term,
    };
    log.apply(&TIDY, TERM_MS).unwrap();
    log.apply(&slow, 0).unwrap();
    log.apply(&TIDY, 2 * TERM_MS).unwrap();
    assert_eq!(log.apply(&stalled, 0), Err(Expired));
    assert_eq!(log.apply(&repair(3, 0), 0), Err(Expired));
    assert_eq!(log.apply(&repair(2, 2), 0), Err(Outdated));
    log.apply(&repair(3, 2), 0).unwrap();
    assert_eq!(log.record(1).unwrap().shards().unwrap().nodes[0], NodeId(3));
}

#[test]
fn a_lease_keeps_other_shippers_out_until_it_ends() {
    let log = &mut new_log();
    put(log, &["a"]);
    log.apply(&claim(log, 1, NODE), 0).unwrap();
    let successor = claim(log, 1, NodeId(2));
    assert_eq!(log.apply(&successor, LEASE_MS), Err(Outdated));
    log.apply(&successor, LEASE_MS + 1).unwrap();
    assert_eq!(
        log.apply(&shipped(1, Some(version(1))), LEASE_MS + 1),
        Err(Outdated)
    );
}

#[test]
fn a_full_log_takes_removals_and_ships_without_delay() {
    let log = &mut new_log();
    put(log, &[".millpond-uploads/1/1"]);
    assert!(!log.is_due(log.record(1).unwrap(), 5_000));
    for number in 1..MAX_BACKLOG {
        put(log, &[&number.to_string()]);
    }
    assert_eq!(log.apply(&begin_put(log, "a"), 0), Err(Full));
    assert!(log.is_due(log.record(1).unwrap(), 0));
    remove(log, "7");
    ship(log, 2).unwrap();
    ship(log, 1).unwrap();
    put(log, &["a"]);
}

#[test]
fn a_copy_is_uploaded_if_its_original_meets_a_conflict() {
    let log = &mut new_log();
    put(log, &["a"]);
    log.apply(&claim(log, 1, NODE), 0).unwrap();
    rename(log, &[("a", "b")]);
    log.apply(&shipped(1, None), 0).unwrap();
    assert_eq!(backlog(log), "b -a");
    assert_eq!(log.header().conflicts, 1);
    // So the removal leaves the other program's object alone.
    assert_eq!(log.expected(log.record(3).unwrap()), Expected::Absent);
}

#[test]
fn discarding_a_rename_keeps_the_only_copy_under_its_old_name() {
    let log = &mut new_log();
    let copy = record(log, "b", moved(&content(9), "a", version(9)));
    let removal = NewRecord {
        replaces: version(9),
        ..record(log, "a", Change::Remove)
    };
    commit(log, vec![copy, removal]);
    rename(log, &[("b", "c")]);
    assert_eq!(backlog(log), "b<a -a c<b -b");
    log.apply(&LogOp::Discard(vec![1, 99]), 0).unwrap();
    assert_eq!(backlog(log), "-b");
}

#[test]
fn attributes_change_only_before_shipping_and_follow_a_rename() {
    let log = &mut new_log();
    put(log, &["a"]);
    let amend = |log: &WriteLog, number| LogOp::Amend {
        number,
        revision: log.record(number).unwrap().revision,
        details: "mode".to_owned(),
    };
    log.apply(&amend(log, 1), 0).unwrap();
    rename(log, &[("a", "b")]);
    assert_eq!(log.record(2).unwrap().details, "mode");
    log.apply(&claim(log, 2, NODE), 0).unwrap();
    assert_eq!(log.apply(&amend(log, 2), 0), Err(Outdated));
}

#[test]
fn malformed_records_are_named() {
    let log = &new_log();
    for path in ["", "/a", "a/", "a//b", "../a", "a/./b", "a\0"] {
        assert!(
            begin_put(log, path)
                .validate()
                .unwrap_err()
                .contains("must be relative")
        );
    }
    assert_eq!(begin_put(log, "..a/ü b\n").validate(), Ok(()));
    let error = |damage: fn(&mut Shards)| {
        let mut content = content(1);
        damage(content.shards.as_mut().unwrap());
        let commit = begin(log, vec![record(log, "a", Change::Put(content))]);
        LogOp::Commit(commit).validate().unwrap_err()
    };
    assert!(error(|it| it.nodes[1] = NODE).contains("2 different nodes"));
    assert!(error(|it| it.nodes.push(NODE)).contains("2 different nodes"));
    assert!(error(|it| it.parts.push((u64::MAX, 2))).contains("add up"));
}
