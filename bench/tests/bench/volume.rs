//! `millpond-bench volume`, run as a program.

use millpond_bench::cluster::fuse_or_skip;
use millpond_s3_fixture::PostgresFixture;

use super::support::program::bench;

#[test]
fn a_small_new_file_takes_three_round_trips_through_a_mount() {
    if fuse_or_skip() && PostgresFixture::shared().is_some() {
        let output = bench("check", &["volume.round_trips", "--quick"]);
        assert!(output.status.success(), "{output:?}");
    }
}
