//! `millpond-bench erasure`, run as a program.

use millpond_bench::record::RunRecord;

use super::support::program::{bench, successful_record};

#[test]
#[ignore = "long"]
fn writes_and_reads_are_measured_beside_plain_files() {
    let flags = "--quick --runs 1 --duration 20ms --json --case write --case read";
    let record: RunRecord = successful_record(&bench("erasure", &Vec::from_iter(flags.split(' '))));
    let cases: Vec<_> = record.figures.iter().map(|row| &row.case).collect();
    assert_eq!(cases, ["write", "read/whole", "read/degraded"]);
    assert!(record.figures.iter().all(|row| row.ratio.is_some()));
}
