//! `millpond-bench small-files`, run as a program.

use std::path::Path;
use std::process::Output;

use millpond_bench::cluster::fuse_or_skip;
use serde_json::Value;

use super::support::program::{assert_goals_have_figures, bench, figures, successful_record};

fn run(args: &[&str]) -> Output {
    let brief = ["--quick", "--json", "--duration", "20ms", "--runs", "1"];
    bench("small-files", &[args, &brief].concat())
}

fn tree(dir: &Path) {
    for sub in ["a", "b"] {
        std::fs::create_dir(dir.join(sub)).unwrap();
        for file in 0..5 {
            std::fs::write(dir.join(sub).join(file.to_string()), vec![1; 1000]).unwrap();
        }
    }
}

#[test]
fn a_directory_is_listed_and_read_beside_local_files() {
    let dir = tempfile::tempdir().unwrap();
    tree(dir.path());
    let output = run(&["--dir", dir.path().to_str().unwrap(), "--workers", "1,3"]);
    let record: Value = successful_record(&output);
    let rows = figures(&record);
    let expected = [
        "dir/ls-l/rate",
        "dir/stat/rate",
        "dir/warm/in-order-1worker/rate",
        "dir/warm/in-order-3workers/rate",
        "dir/warm/shuffled-1worker/rate",
        "dir/warm/shuffled-3workers/rate",
    ];
    assert_eq!(
        rows.keys().map(String::as_str).collect::<Vec<_>>(),
        expected
    );
    for row in rows.values() {
        assert!(row["ratio"]["median"].as_f64().unwrap() > 0.0, "{row}");
        assert_eq!(row["detail"]["errors"], 0, "{row}");
        let bytes = row["detail"]["bytes"].as_u64().unwrap();
        let reads = row["case"].as_str().unwrap().contains("/warm/");
        assert_eq!(
            bytes,
            if reads {
                row["detail"]["ops"].as_u64().unwrap() * 1000
            } else {
                0
            }
        );
    }
}

#[test]
fn the_standard_cases_are_measured_verified_and_proved() {
    if !fuse_or_skip() {
        return;
    }
    let args = [
        "--files",
        "40",
        "--dirs",
        "2",
        "--size",
        "5000B",
        "--workers",
        "1,8",
    ];
    let output = run(&args);
    let record: Value = successful_record(&output);
    let rows = figures(&record);
    for id in [
        "fuse/stat-cached/rate",
        "fuse/ls-l-cached/rate",
        "fuse/warm/in-order-1worker/rate",
        "fuse/warm/shuffled-1worker/rate",
        "fuse/warm/shuffled-8workers/rate",
        "fuse/cold/ufs-requests/requests-per-file",
        "fuse/cold/in-order-32workers/rate",
    ] {
        let row = rows[id];
        assert_eq!(row["status"], "measured", "{row}");
        assert_eq!(row["detail"]["errors"], 0, "{row}");
        assert_eq!(row["proof"]["verified_bytes"], 40 * 5000, "{row}");
        assert_eq!(row["proof"]["mismatches"], 0, "{row}");
        if id.starts_with("fuse/warm/") || id.starts_with("fuse/stat") {
            assert_eq!(row["proof"]["ufs_requests"], 0, "{row}");
        }
    }
    assert_goals_have_figures("small-files", rows.keys());
    let requests = rows["fuse/cold/ufs-requests/requests-per-file"];
    let value = requests["value"]["median"].as_f64().unwrap();
    assert!(
        value >= 1.0,
        "a file cannot be read without a request: {requests}"
    );
}

#[test]
fn the_files_of_a_cluster_are_read_through_its_nodes() {
    if !fuse_or_skip() {
        return;
    }
    let args = [
        "--nodes",
        "2",
        "--files",
        "20",
        "--size",
        "5000B",
        "--workers",
        "8",
    ];
    let output = run(&[&args[..], &["--case", "cluster/warm/shuffled-8workers"]].concat());
    let record: Value = successful_record(&output);
    let rows = figures(&record);
    let row = rows["cluster/warm/shuffled-8workers/rate"];
    assert_eq!(rows.len(), 1);
    assert_eq!(row["proof"]["mismatches"], 0, "{row}");
    assert_eq!(row["proof"]["ufs_bytes"], 0, "{row}");
}

#[test]
fn wrong_usage_ends_with_2() {
    let dir = tempfile::tempdir().unwrap();
    let at = dir.path().to_str().unwrap();
    let table: [(&[&str], &str); 7] = [
        (&["--dir", "/nowhere"], "/nowhere"),
        (&["--dir", at], "no file"),
        (&["--dir", at, "--files", "3"], "--files"),
        (&["--files", "0"], "--files"),
        (&["--size", "0"], "--size"),
        (&["--dirs", "0"], "--dirs"),
        (&["--workers", "8,0"], "--workers"),
    ];
    for (args, message) in table {
        let output = run(args);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{args:?}: {stderr}");
        assert!(stderr.contains(message), "{args:?}: {stderr}");
    }
}
