//! Tests of the way past a file that the store refuses for good.

use super::*;

fn new_log() -> WriteLog {
    let mut log = super::new_log();
    log.apply(&LogOp::MarkStore(1), 0).unwrap();
    log
}

/// Has the store refuse the first pending record.
fn refuse(log: &mut WriteLog) -> Result<(), LogRefusal> {
    let number = log.pending().next().unwrap().number;
    log.apply(&claim(log, number, NODE), 0).unwrap();
    let (node, cause) = (NODE, "denied".to_owned());
    log.apply(
        &LogOp::Refused {
            number,
            node,
            cause,
        },
        0,
    )
}

/// Ships all that can be shipped while the store refuses the paths that end with `bad`.
fn ship_others(log: &mut WriteLog) {
    while log.backlog() > 0 {
        let can_go = |it: &&std::sync::Arc<Record>| log.is_turn_of(it) && !it.path.ends_with("bad");
        let next = log.pending().find(can_go).map(|it| it.number);
        match next {
            Some(number) => ship(log, number).unwrap(),
            None if refuse(log).is_err() => break,
            None => {}
        }
    }
}

#[test]
fn other_directories_pass_a_refused_file_and_all_that_may_rely_on_it() {
    let log = &mut new_log();
    put(log, &["old/model", "job/old"]);
    ship_others(log);
    put(log, &["new/rank/bad", "new/DONE", "latest", "job/model"]);
    remove(log, "old/model");
    remove(log, "job/old");
    let head = log.header().head;
    ship_others(log);
    assert_eq!(backlog(log), "new/rank/bad new/DONE latest -old/model");
    assert!(log.high_water() >= head && !log.has_shipped(head));
    assert!(log.header().blocked.is_some() && log.header().conflicts == 0);

    // Held records pin neither the records nor the shards of the others.
    log.apply(&TIDY, HOUR_MS).unwrap();
    assert_eq!(log.records().len(), 4);
    for number in head + 1..=head + 4 {
        assert_eq!(log.pending().filter(|it| log.is_turn_of(it)).count(), 1);
        ship(log, number).unwrap();
    }
    assert!(log.has_shipped(head) && log.header().blocked.is_none());
}

#[test]
fn a_rename_takes_the_wait_to_another_directory() {
    let log = &mut new_log();
    put(log, &["a/bad", "a/DONE", "c/first"]);
    rename(log, &[("a/DONE", "b/DONE")]);
    put(log, &["b/later", "c/second"]);
    ship_others(log);
    assert_eq!(backlog(log), "a/bad a/DONE b/DONE<a/DONE -a/DONE b/later");
}

#[test]
fn two_refused_files_do_not_pass_each_other_for_ever() {
    let log = &mut new_log();
    for round in ["c/1", "c/2"] {
        put(
            log,
            &["a/bad", "a/DONE", "b/bad", "b/DONE", "latest", round],
        );
        ship_others(log);
        assert!(!log.latest(round).unwrap().is_pending());
    }
    assert_eq!(log.backlog(), 10);
}

#[test]
fn the_markers_of_a_refused_checkpoint_go_with_it_when_it_is_removed() {
    let log = &mut new_log();
    put(log, &["1/bad", "1/DONE", "latest", "2/model", "latest"]);
    remove(log, "1/DONE");
    remove(log, "1/bad");
    refuse(log).unwrap();
    assert_eq!(backlog(log), "2/model latest -1/DONE -1/bad");
    assert_eq!(log.header().conflicts, 1);
}

/// Returns a log in which `run/1` is stored, `run/2` waits, and the removal of `run/1` behind it.
fn rotated() -> WriteLog {
    let mut log = new_log();
    put(&mut log, &["run/1"]);
    ship_others(&mut log);
    put(&mut log, &["run/2"]);
    remove(&mut log, "run/1");
    log
}

#[test]
fn a_file_that_is_given_up_takes_along_the_removals_that_were_made_for_it() {
    let log = &mut rotated();
    put(log, &["run/logs/tmp", "run/3"]);
    remove(log, "run/logs/tmp");
    remove(log, "run/2");
    put(log, &["run/4"]);
    refuse(log).unwrap();
    assert_eq!(
        backlog(log),
        "run/logs/tmp run/3 -run/logs/tmp -run/2 run/4"
    );
    assert!(log.latest("run/1").unwrap().content().is_some());
}

#[test]
fn a_save_that_is_removed_with_the_last_checkpoint_does_not_free_its_removal() {
    let log = &mut new_log();
    put(log, &["1/model"]);
    ship_others(log);
    put(log, &["2/bad", "1/score"]);
    remove(log, "1/model");
    remove(log, "1/score");
    ship_others(log);
    assert_eq!(backlog(log), "2/bad -1/model -1/score");
}

#[test]
fn a_discard_keeps_a_file_that_was_renamed_before_its_removal() {
    let log = &mut new_log();
    put(log, &["run/1"]);
    ship_others(log);
    put(log, &["run/2"]);
    rename(log, &[("run/1", "run/trash")]);
    remove(log, "run/trash");
    log.apply(&LogOp::Discard(vec![2]), 0).unwrap();
    assert_eq!(backlog(log), "run/trash<run/1 -run/1");
}

#[test]
fn entries_of_format_7_are_replayed_with_their_removals() {
    let mut discarded = rotated();
    discarded
        .apply_in_format_7(&LogOp::Discard(vec![2]), 0)
        .unwrap();
    assert_eq!(backlog(&discarded), "-run/1");

    let log = &mut rotated();
    remove(log, "run/2");
    log.apply(&claim(log, 2, NODE), 0).unwrap();
    let refused = LogOp::Refused {
        number: 2,
        node: NODE,
        cause: String::new(),
    };
    log.apply_in_format_7(&refused, 0).unwrap();
    assert_eq!(backlog(log), "-run/1 -run/2");
}
