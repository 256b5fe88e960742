//! `millpond-bench accelerators`, run as a program.

use std::process::Output;

use millpond_bench::cluster::fuse_or_skip;
use millpond_bench::record::{KernelCache, Row, RunRecord, Status};

use super::support::program::{bench, successful_record};

fn run(flags: &[&str]) -> Output {
    let brief = [
        "--quick",
        "--json",
        "--size",
        "8MiB",
        "--runs",
        "1",
        "--duration",
        "200ms",
    ];
    bench("accelerators", &[&brief, flags].concat())
}

fn rows(flags: &[&str]) -> Vec<Row> {
    successful_record::<RunRecord>(&run(flags)).figures
}

fn check(row: &Row) {
    assert_eq!(row.status, Status::Measured, "{:?}", row.note);
    assert_eq!(row.detail.errors, 0, "{:?}", row.detail.first_error);
    assert!(row.value.as_ref().unwrap().median > 0.0);
    assert!(row.limit.as_ref().unwrap().value.median > 0.0);
    assert!(row.proof.verified_bytes.unwrap() > 4 << 20);
    assert_eq!(row.proof.mismatches, Some(0));
    // Readers may spend their hedge budget, also what they have saved up while the nodes were warmed.
    let allowed = (1 << 20) + row.detail.bytes / 50;
    let from_store = row.proof.ufs_bytes.unwrap();
    assert!(from_store < allowed, "the tier lacked {from_store} bytes");
}

#[test]
fn a_mount_and_the_local_disk_feed_accelerators() {
    if !fuse_or_skip() {
        return;
    }
    let rows = rows(&["--case", "resnet50"]);
    assert_eq!(rows.len(), 1);
    assert_eq!(rows[0].id(), "accelerators/resnet50/accelerators");
    check(&rows[0]);
    assert!(matches!(
        rows[0].proof.kernel_cache,
        Some(KernelCache::Dropped { .. })
    ));
}

#[test]
#[ignore = "long"]
fn the_library_feeds_accelerators_without_a_mount() {
    let rows = rows(&["--case", "cosmoflow", "--library", "--accelerator", "a100"]);
    assert_eq!(rows.len(), 1);
    check(&rows[0]);
    assert!(rows[0].note.as_ref().unwrap().contains("client library"));
}

#[test]
fn flags_without_sense_are_refused() {
    for flags in [
        ["--slowdown", "0"],
        ["--slowdown", "-1"],
        ["--size", "1MiB"],
    ] {
        let output = run(&flags);
        assert_eq!(output.status.code(), Some(2), "{output:?}");
    }
}
