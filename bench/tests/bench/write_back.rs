//! `millpond-bench write-back`, run as a program.

use millpond_bench::cluster::fuse_or_skip;

use super::support::program::{assert_goals_have_figures, bench, figures, successful_record};

#[test]
#[ignore = "long"]
fn all_goals_are_measured_and_a_renamed_file_is_sent_once() {
    if fuse_or_skip() {
        let record = successful_record(&bench("write-back", &["--quick", "--runs=1", "--json"]));
        assert_goals_have_figures("write-back", figures(&record).keys());
        let output = bench("check", &["write_back.rename", "--quick"]);
        assert!(output.status.success(), "{output:?}");
    }
}
