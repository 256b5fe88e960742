//! `millpond-bench check` and `all`, run as programs.

use std::process::{Command, Output};

use millpond_bench::record::RunRecord;

use super::support::program::{bench, successful_record};

fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn all_goals_can_be_listed() {
    let output = bench("check", &["--list"]);
    assert!(output.status.success());
    let goals = include_str!("../../goals.toml").matches("[[goal]]");
    assert_eq!(stdout(&output).lines().count(), goals.count());
    let some = stdout(&bench("check", &["--list", "herd"]));
    assert_eq!(some.lines().count(), 3, "{some}");
    assert!(
        some.contains("herd.bytes") && some.contains("<= 1.00"),
        "{some}"
    );
}

#[test]
fn a_goal_that_does_not_exist_is_wrong_usage_and_the_nearest_one_is_named() {
    let output = bench("check", &["herd.byte"]);
    assert_eq!(output.status.code(), Some(2));
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(stderr.contains("herd.bytes"), "{stderr}");
}

#[test]
fn goals_are_measured_judged_and_kept() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("run.json");
    let out = out.to_str().unwrap();
    let output = bench(
        "check",
        &[
            "herd.bytes",
            "--quick",
            "--runs",
            "1",
            "--json",
            "--out",
            out,
        ],
    );
    let stderr = String::from_utf8_lossy(&output.stderr);
    let record: serde_json::Value = serde_json::from_slice(&output.stdout).expect(&stderr);
    let rows = record["rows"].as_array().unwrap();
    assert_eq!(rows.len(), 1, "just the goal that was asked for");
    let row = &rows[0];
    assert_eq!(row["id"], "herd.bytes");
    assert_eq!(row["goal"], "<= 1.00");
    // Clients read the store when a node stalls for the first time, so a busy machine may miss the goal.
    let ratio = row["ratio"].as_f64().unwrap();
    assert!(ratio >= 1.0, "{row}");
    let is_met = ratio <= 1.0;
    assert_eq!(row["met"], is_met);
    assert_eq!(output.status.code(), Some(if is_met { 0 } else { 3 }));
    for key in ["value", "unit", "limit", "note"] {
        assert!(row.get(key).is_some(), "no {key} in {row}");
    }
    assert_eq!(
        std::fs::read_to_string(out).unwrap().trim(),
        stdout(&output).trim()
    );
}

#[test]
fn a_missed_goal_ends_with_3() {
    // No machine meets this goal without Python. A fast one may meet any goal of speed.
    let output = Command::new(env!("CARGO_BIN_EXE_millpond-bench"))
        .args(["check", "python.batches.boto3", "--quick", "--json"])
        .env("PATH", "/nonexistent")
        .output()
        .unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(3), "{errors}");
    let record: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let rows = record["rows"].as_array().unwrap();
    assert_eq!(rows.len(), 1);
    let row = &rows[0];
    assert_eq!(row["met"], false, "{row}");
    assert!(row["note"].as_str().is_some(), "{row}");
}

#[test]
fn skipped_scenarios_leave_neither_figures_nor_goals() {
    let mut skipped = millpond_bench::plan::names();
    skipped.retain(|name| name != "herd");
    let skip = format!("--skip={}", skipped.join(","));
    let output = bench("all", &[&skip, "--quick", "--runs=1", "--json"]);
    let record: RunRecord = successful_record(&output);
    assert!(!record.goals.is_empty());
    assert!(record.goals.iter().all(|it| it.id.starts_with("herd.")));
    assert!(record.figures.iter().all(|it| it.scenario == "herd"));

    let output = bench("all", &["--skip=scales"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("scale, control"));
}
