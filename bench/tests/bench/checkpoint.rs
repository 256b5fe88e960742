//! `millpond-bench checkpoint`, run as a program.

use std::process::{Command, Stdio};

use millpond_bench::cluster::fuse_or_skip;
use millpond_bench::record::{Row, RunRecord, Status};

#[test]
#[ignore = "long"]
fn what_is_written_is_measured_and_compared() {
    if !fuse_or_skip() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("run.json");
    let status = Command::new(env!("CARGO_BIN_EXE_millpond-bench"))
        .args(["checkpoint", "--quick", "--runs", "1", "--size", "20MiB"])
        .args(["--files", "20", "--out"])
        .arg(&out)
        .stdout(Stdio::null())
        .status();
    assert!(status.unwrap().success());
    let rows = RunRecord::load(&out).unwrap().figures;
    let ids: Vec<String> = rows.iter().map(Row::id).collect();
    assert_eq!(
        ids,
        [
            "checkpoint/seq/throughput",
            "checkpoint/seq/cpu",
            "checkpoint/small/rate",
            "checkpoint/small/cpu",
            "checkpoint/read-back/ufs-bytes"
        ]
    );
    for row in &rows {
        assert_eq!(row.status, Status::Measured, "{row:?}");
        assert_eq!(row.proof.mismatches, Some(0), "{row:?}");
    }
    // The writes of both arms are compared, and the bytes that the other mount reads.
    assert_eq!(rows[0].proof.verified_bytes, Some(40 << 20));
    assert_eq!(rows[4].proof.verified_bytes, Some(40 << 20));
}
