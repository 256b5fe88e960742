//! Names that scripts may use since the first release: flags of `millpond-bench`, and fields of its JSON. The lists are
//! with those of the other programs.

use clap::CommandFactory as _;
use millpond_bench::compare::RunComparison;
use millpond_bench::record::RunRecord;
use serde_json::Value;

use released_names::{has_field, unknown_arguments};

#[path = "../../src/cli.rs"]
#[allow(dead_code, reason = "only the definition of the command line is used")]
mod cli;
#[path = "../../../cli/tests/cli/support/released_names.rs"]
mod released_names;

const NONE: [&str; 0] = [];

/// A released record with every field.
const RECORD: &str = include_str!("../../../cli/tests/released/millpond-bench-record.json");

#[test]
fn released_subcommands_and_flags_are_understood() {
    let released = include_str!("../../../cli/tests/released/millpond-bench-arguments.txt");
    assert_eq!(unknown_arguments(&mut cli::Cli::command(), released), NONE);
}

#[test]
fn records_and_comparisons_have_all_released_fields() {
    let record: RunRecord = serde_json::from_str(RECORD).unwrap();
    let released: Value = serde_json::from_str(RECORD).unwrap();
    let today = serde_json::to_value(&record).unwrap();
    assert!(contains(&today, &released), "{today:#}\n{released:#}");

    let comparison = RunComparison::of(&record, &record, 0.05);
    let comparison = serde_json::to_value(comparison).unwrap();
    let fields = include_str!("../../../cli/tests/released/millpond-bench-comparison.txt");
    let missing = fields
        .lines()
        .filter(|field| !has_field(&comparison, field));
    assert_eq!(missing.collect::<Vec<_>>(), NONE, "{comparison:#}");
}

/// Reports whether `value` has all fields of `released`, with the same values.
fn contains(value: &Value, released: &Value) -> bool {
    match (value, released) {
        (Value::Object(value), Value::Object(released)) => {
            released.iter().all(|(key, released)| {
                let value = value.get(key);
                value.is_some_and(|value| contains(value, released))
            })
        }
        (Value::Array(value), Value::Array(released)) => {
            let mut pairs = value.iter().zip(released);
            value.len() == released.len()
                && pairs.all(|(value, released)| contains(value, released))
        }
        _ => value == released,
    }
}
