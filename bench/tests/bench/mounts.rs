//! `millpond-bench mounts`, run as a program.

use millpond_bench::cluster::fuse_or_skip;
use millpond_bench::record::RunRecord;

use super::support::program::{assert_goals_have_figures, bench, figures, successful_record};

#[test]
fn all_work_is_measured_on_a_mount_and_its_baseline() {
    if fuse_or_skip() {
        let flags = ["--quick", "--runs=1", "--json", "--case=erasure"];
        let record: RunRecord = successful_record(&bench("mounts", &flags));
        assert_eq!(record.figures.len(), 6);
        for row in &record.figures {
            assert!(row.ratio.as_ref().unwrap().median > 0.0, "{row:?}");
        }
    }
}

#[test]
#[ignore = "long"]
fn no_kind_of_mount_fails_and_each_goal_has_a_figure() {
    if fuse_or_skip() {
        let record = successful_record(&bench("mounts", &["--quick", "--runs=1", "--json"]));
        assert_goals_have_figures("mounts", figures(&record).keys());
    }
}
