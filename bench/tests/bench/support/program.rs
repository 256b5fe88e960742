//! Runs `millpond-bench` as a program and reads the record that it prints with `--json`.

use std::collections::{BTreeMap, HashSet};
use std::process::{Command, Output};

use millpond_bench::goals::Goals;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Runs a subcommand of `millpond-bench` to its end.
pub(crate) fn bench(subcommand: &str, args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_millpond-bench"))
        .arg(subcommand)
        .args(args)
        .output()
        .unwrap()
}

/// Returns the record that a run printed, whatever its exit code: a `RunRecord`, or the JSON itself.
pub(crate) fn record<T: DeserializeOwned>(output: &Output) -> T {
    let stderr = String::from_utf8_lossy(&output.stderr);
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {stderr}"))
}

/// Returns the record of a run that must succeed.
pub(crate) fn successful_record<T: DeserializeOwned>(output: &Output) -> T {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");
    record(output)
}

/// Returns the figures of a record by `case/figure`.
pub(crate) fn figures(record: &Value) -> BTreeMap<String, &Value> {
    let figures = record["figures"].as_array().unwrap();
    let id = |row: &Value| {
        let part = |name: &str| row[name].as_str().unwrap();
        format!("{}/{}", part("case"), part("figure"))
    };
    figures.iter().map(|row| (id(row), row)).collect()
}

/// Checks that a run of `scenario` reported a figure for each of its goals in `bench/goals.toml`. `figures` has their
/// names as `case/figure`.
pub(crate) fn assert_goals_have_figures<'a>(
    scenario: &str,
    figures: impl IntoIterator<Item = &'a String>,
) {
    let figures: HashSet<&String> = figures.into_iter().collect();
    let goals = Goals::built_in().unwrap();
    for goal in goals.all().iter().filter(|goal| goal.scenario == scenario) {
        let figure = format!("{}/{}", goal.case, goal.figure);
        assert!(figures.contains(&figure), "{} needs {figure}", goal.id);
    }
}
