//! `millpond-bench gateway`, run as a program.

use millpond_bench::record::RunRecord;

use super::support::program::{assert_goals_have_figures, bench, successful_record};

#[test]
#[ignore = "long"]
fn a_gateway_is_measured_beside_a_bare_server_and_the_store() {
    let flags = ["--quick", "--runs", "1", "--duration", "20ms", "--json"];
    let record: RunRecord = successful_record(&bench("gateway", &flags));
    let figures: Vec<_> = record
        .figures
        .iter()
        .map(|row| row.id().replacen("gateway/", "", 1))
        .collect();
    assert_goals_have_figures("gateway", &figures);
    assert!(
        record
            .figures
            .iter()
            .all(|row| row.ratio.as_ref().unwrap().median > 0.0)
    );
    assert_eq!(record.figures[0].proof.ufs_requests, Some(0));
}
