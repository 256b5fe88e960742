//! Usage and cost, compared with the counters of the store.

use std::fs;
use std::path::Path;
use std::time::SystemTime;

use millpond_proto::clock::unix_ms;
use serde_json::Value;

use super::support::cluster::Cluster;
use super::support::lake::Lake;
use super::support::mount_fixture::{can_mount, wait_for};

const MIB: u64 = 1 << 20;

/// Returns the row `name` of a table of `millpond top`; null if there is none, or no answer.
fn row(lake: &Lake, table: &str, name: &str) -> Value {
    let tables: Value =
        serde_json::from_slice(&lake.command(&["top", "--json"]).stdout).unwrap_or_default();
    let mut rows = tables[table].as_array().into_iter().flatten();
    rows.find(|row| row["name"] == name)
        .cloned()
        .unwrap_or_default()
}

/// Forgets the requests with which `mounts add` has tried the store. They belong to no cluster mount.
fn forget_trial(lake: &Lake) {
    lake.store.reset_counters();
}

/// Reports whether the rows of mounts, of clients and of prefixes each have all that the store has counted.
fn counts_all(lake: &Lake) -> bool {
    let tables = lake.json(&["top"]);
    let store = lake.store.counters();
    ["mounts", "clients", "prefixes"].into_iter().all(|table| {
        let sum = |counter: &str| -> u64 {
            let rows = tables[table].as_array().unwrap().iter();
            rows.map(|row| row["total"][counter].as_u64().unwrap())
                .sum()
        };
        sum("store_reads") == store.gets + store.heads
            && sum("store_lists") == store.lists
            && sum("store_writes") + sum("store_deletes") == store.writes
            && sum("store_read_bytes") == store.get_bytes
    })
}

#[test]
fn reads_and_their_cost_are_counted_by_mount_client_node_and_prefix() {
    if !can_mount() {
        return;
    }
    let prices = [
        "price_per_1000_reads=1000",
        "price_per_gb=1000",
        "cache_profile=dataset",
    ];
    let mut lake = Lake::start(1, 1, &prices);
    forget_trial(&lake);
    lake.put_files("train/a/deep", 8, MIB / 4);
    let label = r#"job=a"b\<c>"#;
    for (mount, label) in [("first", label), ("second", "job=second")] {
        lake.mount_with(mount, &["--label", label]);
        lake.read_files(mount, "train/a/deep", 8);
    }
    wait_for("the reports", || {
        row(&lake, "mounts", "/data")["total"]["read_bytes"] == 4 * MIB && counts_all(&lake)
    });
    let store = lake.store.counters();
    let cost = row(&lake, "mounts", "/data")["cost"].as_f64().unwrap();
    assert!(
        (cost - (store.gets + store.heads) as f64 - store.get_bytes as f64 / 1e6).abs() < 1e-6,
        "{cost}"
    );
    let (first, second) = (
        row(&lake, "clients", label),
        row(&lake, "clients", "job=second"),
    );
    assert_eq!(first["total"]["missed_bytes"], 2 * MIB, "{first}");
    assert_eq!(second["total"]["missed_bytes"], 0, "{second}");
    // Lookups at the start of a mount may belong to no read.
    assert!(first["cost"].as_f64() > Some(cost / 2.0), "{first}");
    assert_eq!(
        row(&lake, "prefixes", "/data/train/a")["total"]["read_bytes"],
        4 * MIB
    );
    assert_eq!(
        row(&lake, "nodes", "node-1")["total"]["store_read_bytes"],
        store.get_bytes
    );
    let text = lake.run(&["top", "--by", "client", "--sort", "cost"]);
    assert!(text.lines().nth(2).unwrap().contains(label), "{text}");

    let metrics = lake.metrics("coordinator-0");
    assert!(
        metrics
            .contains(r#"millpond_usage_client_read_bytes_total{client="job=a\"b\\<c>"} 2097152"#),
        "{metrics}"
    );
}

#[test]
fn each_request_of_uploads_renames_removals_and_reads_ahead_is_counted() {
    let lake = Lake::start(1, 2, &[]);
    forget_trial(&lake);
    lake.write("/data/saved.tmp", &vec![7; 40 << 20]);
    lake.run(&["fs", "mv", "/data/saved.tmp", "/data/saved"]);
    lake.read("/data/saved");
    lake.run(&["fs", "rm", "/data/saved"]);
    lake.put_files("set", 3, MIB);
    lake.run(&["load", "/data/set", "--wait"]);
    wait_for("the reports", || counts_all(&lake));
    let total = row(&lake, "mounts", "/data")["total"].take();
    assert!(total["store_deletes"].as_u64() >= Some(2), "{total}");
    assert!(total["store_writes"].as_u64() >= Some(5), "{total}");
}

#[test]
fn a_report_has_the_savings_of_three_epochs() {
    let cluster = Cluster::with_flags(1, 20, &["--block-size=1MiB"]);
    let lake = Lake::in_cluster(cluster, 2, &["price_per_1000_reads=1000"]);
    forget_trial(&lake);
    lake.put_files("set/small", 20, MIB / 8);
    lake.put_files("set/large", 2, 5 * MIB / 2);
    let bytes: usize = (0..3).map(|_| lake.read("/data/set/*/*").len()).sum();
    wait_for("the reports", || {
        let total = lake.json(&["report"])["total"].take();
        let store = lake.store.counters();
        total["saved_bytes"] == bytes as u64 - store.get_bytes
            && total["saved_requests"] == 3 * 26 - store.requests as i64
            && total["saved_money"] == (3 * 26 - (store.gets + store.heads) as i64) as f64
    });
    let text = lake.run(&["report", "--by", "hour"]);
    let notes = ["Baseline: a reader", "own prices", "nothing was recorded"];
    for part in notes.into_iter().chain(["lookups", "mounted at /data"]) {
        assert!(text.contains(part), "{text}");
    }
    let csv = lake.run(&["report", "--csv"]);
    let first = csv.lines().nth(1).unwrap();
    assert!(first.starts_with(&format!("/data,{bytes},")), "{csv}");
    for period in [&["--since=soon"][..], &["--since=1d", "--until=2d"]] {
        let refused = lake.command(&[&["report"], period].concat());
        assert_eq!(refused.status.code(), Some(2), "{period:?}");
    }
}

#[test]
fn the_history_outlasts_the_leader_and_a_restart_and_a_team_sees_only_its_own() {
    if !can_mount() {
        return;
    }
    let mut lake = Lake::start(3, 1, &[]);
    lake.put_files("set", 2, MIB);
    lake.put_files("more", 1, MIB);
    lake.mount_with("host", &["--label=job==1+1"]);
    lake.read_files("host", "set", 2);
    let read_bytes = |lake: &Lake| {
        let output = lake.command(&["report", "--json", "--label=job==1+1"]);
        let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        report["total"]["usage"]["read_bytes"].as_u64()
    };
    let wait_until_all_have_the_present = |lake: &Lake, coordinators: &[usize]| {
        let now_ms = unix_ms(SystemTime::now());
        for index in coordinators {
            let dir = lake.coordinators.data_dir(*index).join("usage");
            wait_for("a copy of the history", || history_end(&dir) > Some(now_ms));
        }
    };
    wait_for("the reports", || read_bytes(&lake) == Some(2 * MIB));
    wait_until_all_have_the_present(&lake, &[0, 1, 2]);

    // The mount goes on, and must not tell the new leader its earlier reads again.
    let leader = lake.wait_for_leader();
    lake.kill_coordinator(leader);
    lake.read_files("host", "more", 1);
    let seen = 3 * MIB;
    wait_for("the new reports", || read_bytes(&lake) == Some(seen));
    wait_until_all_have_the_present(&lake, &[lake.wait_for_leader()]);
    (0..3)
        .filter(|it| *it != leader)
        .for_each(|it| lake.kill_coordinator(it));
    lake.start_coordinators();
    wait_for("the history", || read_bytes(&lake) == Some(seen));
    let csv = lake.run(&["report", "--by=job", "--csv"]);
    assert!(csv.contains("\n'=1+1,"), "{csv}");

    let other = tempfile::tempdir().unwrap();
    let other = format!("file://{}", other.path().display());
    lake.run(&["mounts", "add", "/other", &other]);
    for (team, rows) in [("/data", vec!["/data"]), ("/other", vec![])] {
        let token = lake.run(&["token", "create", "--role=team", "--mount", team]);
        fs::write(lake.path("token"), token).unwrap();
        let token = format!("--token-file={}", lake.path("token").display());
        for addr in &lake.addrs {
            let report = lake.json(&["report", "--by=team", &token, "--coordinator", addr]);
            let names = report["rows"]
                .as_array()
                .unwrap()
                .iter()
                .map(|it| it["name"].clone());
            assert_eq!(Vec::from_iter(names), rows, "{report}");
        }
    }
}

/// Returns the time up to which the files in `dir` have the history.
fn history_end(dir: &Path) -> Option<u64> {
    let names = fs::read_dir(dir).ok()?.flatten().map(|it| it.file_name());
    let names = names.filter_map(|it| it.into_string().ok());
    let whole = names.filter(|it| !it.ends_with(".new"));
    whole
        .filter_map(|it| it.split(['-', '.']).nth(1)?.parse().ok())
        .max()
}
