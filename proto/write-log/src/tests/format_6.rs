//! Tests of the rules that format 6 brings.

use serde_json::Value;

use super::*;

const OTHER: NodeId = NodeId(2);

fn new_log() -> WriteLog {
    let mut log = super::new_log();
    log.apply(&LogOp::MarkStore(1), 0).unwrap();
    log
}

/// Commits `records` for a writer who began at the head `began`.
fn append(log: &mut WriteLog, began: u64, records: Vec<NewRecord>, steps: &[usize]) {
    let append = Append {
        commit: begin(log, records),
        began,
        steps: steps.to_vec(),
        keeps_old_names: false,
    };
    log.apply(&LogOp::Append(append), 0).unwrap();
}

fn put_beside(log: &mut WriteLog, began: u64, path: &str) {
    let put = Change::Put(content(log.header().head + 1));
    append(log, began, vec![record(log, path, put)], &[]);
}

fn chmod(log: &mut WriteLog, path: &str) {
    let change = record(log, path, Change::SetAttributes);
    append(log, log.header().head, vec![change], &[]);
}

/// Returns the numbers of the records that may be shipped now.
fn turns(log: &WriteLog) -> Vec<u64> {
    let ready = log.pending().filter(|it| log.is_turn_of(it));
    ready.map(|it| it.number).collect()
}

fn give_up(log: &mut WriteLog, number: u64, node: NodeId, now_ms: u64) {
    let op = LogOp::GiveUp {
        number,
        revision: log.record(number).unwrap().revision,
        node,
        cause: Some("denied".to_owned()),
    };
    log.apply(&op, now_ms).unwrap();
}

#[test]
fn an_old_name_is_skipped_only_if_nothing_has_followed_it() {
    let log = &mut new_log();
    put(log, &["step", "latest"]);
    rename(log, &[("step", "archive")]);
    assert_eq!(backlog(log), "step latest archive<step -step");

    let log = &mut new_log();
    put(log, &["model", "model.tmp"]);
    put_beside(log, 0, "beside");
    rename(log, &[("model.tmp", "model")]);
    assert_eq!(backlog(log), "beside model");
}

#[test]
fn a_file_that_is_renamed_by_writing_it_anew_is_uploaded_once() {
    for (paths, left) in [(&["a", "b"][..], "b"), (&["a", "x", "b"], "a x b -a")] {
        let log = &mut new_log();
        put(log, paths);
        let removal = Commit {
            is_rename: true,
            ..begin(log, vec![record(log, "a", Change::Remove)])
        };
        log.apply(&LogOp::Commit(removal), 0).unwrap();
        assert_eq!(backlog(log), left);
    }
}

#[test]
fn a_writer_that_has_seen_a_skipped_version_follows_its_replacement() {
    let log = &mut new_log();
    put(log, &["log", "log", "log"]);
    put_beside(log, 1, "DONE");
    put_beside(log, 0, "beside");
    assert_eq!(
        (backlog(log), turns(log)),
        ("log DONE beside".into(), vec![3, 5])
    );
}

#[test]
fn renames_of_two_writers_and_the_members_of_a_step_are_shipped_together() {
    let log = &mut new_log();
    let rename = |log: &WriteLog, from: &str, size| {
        let copy = moved(&content(size), from, version(size));
        let removal = NewRecord {
            replaces: version(size),
            ..record(log, from, Change::Remove)
        };
        [record(log, &format!("{from}.new"), copy), removal]
    };
    let ([a, no_a], [b, no_b]) = (rename(log, "a", 11), rename(log, "b", 12));
    append(log, 0, vec![a, b, no_a, no_b], &[2, 2]);
    append(log, 0, rename(log, "c", 13).into(), &[]);
    // This one changes the source of a copy.
    put_beside(log, 0, "a");
    assert_eq!(turns(log), [1, 2, 5]);
    ship(log, 5).unwrap();
    ship(log, 2).unwrap();
    assert_eq!(turns(log), [1, 6]);
    ship(log, 1).unwrap();
    assert_eq!(turns(log), [3, 4, 6]);
}

#[test]
fn releases_with_format_5_see_no_change_of_attributes_and_expect_its_version() {
    let log = &mut new_log();
    put(log, &["a"]);
    chmod(log, "a");
    put(log, &["a"]);
    assert_eq!(log.apply(&claim(log, 3, NODE), 0), Err(Outdated));
    ship(log, 1).unwrap();
    ship(log, 2).unwrap();
    let mut sent = serde_json::to_value(&*log).unwrap();
    sent.as_object_mut().unwrap().remove("amendments");
    assert!(!Value::to_string(&sent).contains("set_attributes"));
    let old: WriteLog = serde_json::from_value(sent).unwrap();
    assert_eq!(old.expected(old.record(3).unwrap()), version(2));
}

#[test]
fn a_log_of_format_5_gets_no_new_fields() {
    let log = &mut super::new_log();
    put(log, &["a", "b"]);
    ship(log, 1).unwrap();
    log.apply(&TIDY, HOUR_MS).unwrap();
    let refused = LogOp::Adopt {
        id: WriteId(99),
        place: 0,
        node: NODE,
    };
    assert_eq!(log.apply(&refused, 0), Err(Outdated));
    let stored = serde_json::to_value(&*log).unwrap();
    let fields = |value: &Value| value.as_object().unwrap().len();
    let counts = [&stored, &stored["header"], &stored["records"][0]].map(fields);
    assert_eq!(counts, [3, 11, 10]);
}

#[test]
fn a_node_that_fails_makes_way_at_once_and_is_remembered() {
    let log = &mut new_log();
    put(log, &["a", "b"]);
    log.apply(&claim(log, 1, OTHER), 0).unwrap();
    give_up(log, 1, OTHER, 5);
    assert_eq!(log.header().blocked, Some((1, "denied".to_owned())));
    log.apply(&claim(log, 1, NODE), 6).unwrap();
    log.apply(&shipped(1, Some(version(1))), 6).unwrap();
    assert_eq!(
        (log.failed_at(OTHER, 9), log.failed_at(OTHER, HOUR_MS)),
        (Some(5), None)
    );
    // When all have failed and one succeeds, it was the store.
    give_up(log, 2, NODE, 10);
    ship(log, 2).unwrap();
    assert_eq!(log.failed_at(OTHER, 11), None);
}

#[test]
fn a_conflict_is_noted_and_marks_the_later_saves_of_its_path() {
    let log = &mut new_log();
    put(log, &["a", "b", "a"]);
    for number in [1, 2] {
        log.apply(&claim(log, number, NODE), 0).unwrap();
        log.apply(&shipped(number, None), 0).unwrap();
    }
    put(log, &["a"]);
    assert!(log.latest("a").unwrap().is_contested);
    assert!(log.latest("b").unwrap().is_unknown());
}

#[test]
fn a_save_into_a_directory_that_is_made_anew_replaces_what_a_refused_removal_has_left() {
    let log = &mut new_log();
    for (path, change, replaces) in [
        ("d/model", Change::Remove, version(9)),
        ("d", Change::RemoveDir, Expected::Unversioned),
        ("slow", Change::Put(content(3)), Expected::Absent),
        ("d", Change::MakeDir, Expected::Earlier),
    ] {
        let new = record(log, path, change);
        commit(log, vec![NewRecord { replaces, ..new }]);
    }
    let refuse = |log: &mut WriteLog, number| {
        log.apply(&claim(log, number, NODE), 0).unwrap();
        log.apply(&shipped(number, None), 0).unwrap();
    };
    // The pending directory hides the store, so the writer finds nothing.
    let save_is_contested = |mut log: WriteLog, path: &str| {
        let new = NewRecord {
            replaces: Expected::Absent,
            ..record(&log, path, Change::Put(content(20)))
        };
        commit(&mut log, vec![new]);
        log.latest(path).unwrap().is_contested
    };
    assert!(!save_is_contested(log.clone(), "d/other"));
    refuse(log, 1);
    assert!(save_is_contested(log.clone(), "d/model"));
    refuse(log, 2);
    assert!(save_is_contested(log.clone(), "d/deep/model"));
    assert!(!save_is_contested(log.clone(), "elsewhere"));
}

#[test]
fn times_keep_their_order_when_records_are_released() {
    let log = &mut new_log();
    for (path, now_ms) in [("a", 1_000), ("b", 2_000), ("c", 3_000)] {
        log.apply(&begin_put(log, path), now_ms).unwrap();
    }
    let times = |log: &WriteLog| Vec::from_iter(log.records().filter_map(|it| log.time_us(it)));
    log.apply(&claim(log, 1, NODE), 9_000).unwrap();
    log.apply(&shipped(1, Some(version(1))), 9_000).unwrap();
    assert_eq!(times(log), [1_000_000, 2_000_000, 3_000_000]);
    log.apply(&TIDY, HOUR_MS).unwrap();
    assert_eq!(times(log), [9_000_001, 9_000_002]);
}

#[test]
fn a_full_log_lets_writers_in_at_half_the_pace_of_shipping() {
    let log = &mut new_log();
    let files = (1..=MAX_BACKLOG + 100).map(|it| record(log, &it.to_string(), Change::MakeDir));
    append(log, 0, files.collect(), &[]);
    assert!(log.is_due(log.record(1).unwrap(), 0));
    for shipped in [[1, 2], [3, 4]] {
        for number in shipped {
            assert_eq!(log.apply(&begin_put(log, "late"), 0), Err(Full));
            ship(log, number).unwrap();
        }
        put(log, &["late"]);
    }
}

#[test]
fn the_bytes_of_a_file_that_waits_under_two_names_count_once() {
    let log = &mut new_log();
    put(log, &["a", "b"]);
    rename(log, &[("a", "c")]);
    let mount = millpond_proto::Mount {
        id: millpond_proto::MountId(1),
        path: millpond_proto::MountPath::parse("/ckpt").unwrap(),
        ufs: String::new(),
        options: [].into(),
    };
    assert_eq!(
        log.status(&mount, |_| true, &Default::default(), 0).bytes,
        1 + 2
    );
}
