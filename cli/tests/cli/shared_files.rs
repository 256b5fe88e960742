//! Files that several cluster mounts show: their pins, their counts and their quotas.

use millpond_net::control::ControlClient;
use millpond_proto::MountPath;
use millpond_proto::job::{JobKind, JobSpec};
use serde_json::{Value, json};

use super::support::lake::{Lake, NODES};
use super::support::mount_fixture::wait_for;

const FILES: u64 = 8;
const SIZE: u64 = 1000;
const BYTES: u64 = FILES * SIZE;

/// Starts a cluster whose store has the files of `/data/set`.
fn start(nodes: usize) -> Lake {
    let lake = Lake::start(1, nodes, &["cache_restore=false"]);
    lake.put_files("set", FILES, SIZE);
    lake
}

/// Runs a command that needs the options of the store.
fn on_store(lake: &Lake, args: &[&str]) {
    let flags = lake.store_flags();
    let flags = Vec::from_iter(flags.iter().map(String::as_str));
    lake.run(&[args, &flags].concat());
}

/// Shows the files at `path` too, with one more `option`. No restore hides a fault there.
fn add_mount(lake: &Lake, path: &str, option: &str) {
    let options = ["--option", option, "--option=cache_restore=false"];
    on_store(
        lake,
        &[&["mounts", "add", path, "s3://lake/set"], &options[..]].concat(),
    );
}

fn add_snapshot(lake: &Lake, name: &str) {
    on_store(lake, &["snapshot", "create", "s3://lake/set", name]);
    add_mount(lake, &format!("/{name}"), &format!("snapshot={name}"));
}

/// Waits until the pinned loads have these paths and states.
fn wait_for_loads(lake: &Lake, expected: &[(&str, &str)]) {
    wait_for(&format!("the loads {expected:?}"), || {
        let status = lake.json(&["status"]);
        let loads = status["pinned_loads"].as_array().unwrap().iter();
        let loads = loads.map(|it| (it["path"].as_str().unwrap(), it["state"].as_str().unwrap()));
        loads.eq(expected.iter().copied())
    });
}

/// Waits until all nodes have applied the changes so far: they then count a later load.
fn settle(lake: &Lake) {
    lake.put_files("later", 1, 1);
    lake.run(&["load", "/data/later", "--pin", "--wait"]);
    wait_for("a count", || {
        let status = lake.json(&["status"]);
        let mut loads = status["pinned_loads"].as_array().unwrap().iter();
        loads.any(|it| it["path"] == "/data/later" && it["state"] == "complete")
    });
    lake.run(&["unpin", "/data/later"]);
}

fn wait_for_quotas(lake: &Lake, expected: &Value) {
    wait_for(&format!("the quotas {expected}"), || {
        lake.json(&["status"])["quotas"] == *expected
    });
}

#[test]
fn each_order_counts_a_shared_file_and_keeps_it_until_the_last_ends() {
    let mut lake = start(1);
    for name in ["v1", "v2"] {
        add_snapshot(&lake, name);
        lake.run(&["load", &format!("/{name}"), "--pin", "--wait"]);
    }
    // The new node gets each block with only one of its paths.
    lake.node(NODES[1], 0);
    wait_for_loads(&lake, &[("/v1", "complete"), ("/v2", "complete")]);
    lake.run(&["mounts", "rm", "/v1"]);
    settle(&lake);
    wait_for_loads(&lake, &[("/v2", "complete")]);
    assert_eq!(lake.cached("/v2")["pinned_bytes"], BYTES);
    lake.run(&["unpin", "/v2"]);
    lake.wait_for_cached("/v2", "pinned_bytes", 0);
}

#[test]
fn a_file_that_only_a_snapshot_still_has_is_a_lack_of_the_live_mount() {
    let lake = start(1);
    add_snapshot(&lake, "v1");
    for path in ["/data/set", "/v1"] {
        lake.run(&["load", path, "--pin", "--wait"]);
    }
    wait_for_loads(&lake, &[("/data/set", "complete"), ("/v1", "complete")]);
    lake.write("/data/set/00000", b"other");
    lake.run(&["fs", "mv", "/data/set/00001", "/data/renamed"]);
    wait_for_loads(&lake, &[("/data/set", "restore_off"), ("/v1", "complete")]);
    assert_eq!(lake.cached("/v1")["pinned_bytes"], BYTES);
}

#[test]
fn a_pin_covers_the_files_that_another_mount_reads_and_frees() {
    let lake = start(2);
    add_mount(&lake, "/other", "metadata_ttl=1m");
    lake.run(&["pin", "/other"]);
    lake.read("/data/set/*");
    lake.wait_for_cached("/other", "pinned_bytes", BYTES);
    lake.run(&["unpin", "/data/set"]);
    let failed = lake.json(&["free", "/data/set"]).to_string();
    assert!(failed.contains("unpin /other first"), "{failed}");
    assert_eq!(lake.cached("/other")["pinned_bytes"], BYTES);
}

#[test]
fn a_free_of_the_live_mount_spares_the_list_of_a_pinned_snapshot() {
    let lake = start(1);
    add_snapshot(&lake, "v1");
    on_store(&lake, &["snapshot", "create", "s3://lake/set", "v2"]);
    lake.run(&["load", "/v1", "--pin", "--wait"]);
    let freed = lake.json(&["free", "/data/set"]);
    assert_eq!(
        freed["progress"]["done_files"], 2,
        "only the two lists: {freed}"
    );
    assert_eq!(freed["progress"]["changed_bytes"], 0, "{freed}");
    lake.store.faults().fail_all(500);
    assert_eq!(lake.read("/v1/00000").len() as u64, SIZE);
}

#[test]
fn a_node_that_has_missed_the_end_of_a_snapshot_keeps_the_pins_of_the_live_mount() {
    let mut lake = start(1);
    add_snapshot(&lake, "v1");
    lake.run(&["load", "/v1", "--pin", "--wait"]);
    lake.run(&["pin", "/data/set"]);
    let node = lake.process_mut(NODES[0]);
    (node.stop_if_running(millpond_test_cluster::STOPS_WITHIN)).unwrap();
    lake.run(&["mounts", "rm", "/v1"]);
    lake.node(NODES[0], 0);
    settle(&lake);
    assert_eq!(lake.cached("/data/set/0*")["pinned_bytes"], BYTES);
}

#[test]
fn a_mount_takes_its_pins_and_its_running_load_along() {
    let lake = start(1);
    add_mount(&lake, "/other", "metadata_ttl=1m");
    let job = lake.json(&["load", "/other", "--pin", "--max-rate=100"]);
    lake.run(&["mounts", "rm", "/other"]);
    let job = lake.json(&["job", "show", &job["id"].to_string()]);
    assert_eq!(job["state"], "cancelled");
    add_mount(&lake, "/other", "metadata_ttl=1m");
    lake.run(&["load", "/other", "--wait"]);
    settle(&lake);
    assert_eq!(lake.cached("/other")["pinned_bytes"], 0);
}

#[test]
fn a_pinned_block_takes_the_largest_quota_among_its_pins() {
    let lake = start(1);
    add_mount(&lake, "/large", "cache_quota=20000");
    add_mount(&lake, "/small", "cache_quota=10000");
    let quotas = |large: u64, small: u64| {
        json!([
            {"mount": "/large", "quota_bytes": 20_000, "used_bytes": large},
            {"mount": "/small", "quota_bytes": 10_000, "used_bytes": small},
        ])
    };
    lake.run(&["load", "/small", "--pin", "--wait"]);
    wait_for_quotas(&lake, &quotas(0, BYTES));
    lake.run(&["load", "/large", "--pin", "--wait"]);
    lake.read("/small/*");
    wait_for_quotas(&lake, &quotas(BYTES, 0));
    assert!(lake.run(&["status"]).contains("used (40 %)"));
    lake.run(&["unpin", "/large"]);
    wait_for_quotas(&lake, &quotas(0, BYTES));
}

#[test]
fn the_snapshots_of_a_base_share_its_quota() {
    let lake = start(1);
    lake.store.backend().keep_versions("lake").unwrap();
    lake.set_option("cache_quota=12000");
    let load = |name: &str| {
        lake.run(&["snapshot", "create", "/data/set", name]);
        let (path, option) = (format!("/{name}"), format!("--option=snapshot={name}"));
        lake.run(&["mounts", "add", &path, "/data/set", &option]);
        lake.json(&["load", &path, "--pin", "--wait"]);
    };
    load("v1");
    for number in 0..FILES {
        let key = format!("set/{number:05}");
        lake.store.put_generated("lake", &key, SIZE, 100 + number);
    }
    load("v2");
    let cached = |path| lake.cached(path)["cached_bytes"].as_u64().unwrap();
    assert!((BYTES..=12_000).contains(&(cached("/v1") + cached("/v2"))));
    assert_eq!(
        lake.json(&["status"])["quotas"].as_array().unwrap().len(),
        1
    );
}

#[test]
fn status_and_doctor_name_a_snapshot_that_is_gone() {
    let lake = start(1);
    add_snapshot(&lake, "v1");
    lake.run(&["load", "/v1", "--pin", "--wait"]);
    wait_for_loads(&lake, &[("/v1", "complete")]);
    assert!(
        lake.store
            .delete("lake", "set/.millpond-snapshots-v1.csv.zst")
    );
    wait_for_loads(&lake, &[("/v1", "snapshot_gone")]);
    for command in ["status", "doctor"] {
        let printed = String::from_utf8(lake.command(&[command]).stdout).unwrap();
        assert!(printed.contains("snapshot of /v1 is gone"), "{printed}");
    }
    lake.run(&["mounts", "rm", "/v1"]);
    assert_eq!(lake.json(&["status"])["gone_snapshots"], json!([]));
}

#[test]
fn a_pin_names_the_path_that_its_job_loads() {
    let lake = start(1);
    lake.put_files("spaced ", 1, 7);
    lake.run(&["load", "/data/set ", "/data/spaced ", "--pin", "--wait"]);
    wait_for_loads(
        &lake,
        &[("/data/set", "complete"), ("/data/spaced ", "complete")],
    );
    lake.run(&["unpin", "/data/set ", "/data/spaced "]);
    wait_for_loads(&lake, &[]);

    // The dashboard sends the path as it was typed.
    let spec = JobSpec {
        pin: true,
        ..JobSpec::new(JobKind::Load, vec![MountPath::parse("/data/set ").unwrap()])
    };
    let job = tokio::runtime::Runtime::new().unwrap().block_on(async {
        let control = ControlClient::new(lake.addrs.clone()).unwrap();
        control.submit_job(&spec, &[]).await.unwrap()
    });
    let ended = lake.json(&["job", "show", &job.id.to_string(), "--wait"]);
    let reason = &ended["progress"]["failures"][0]["reason"];
    assert!(reason.as_str().unwrap().contains("exact path"), "{ended}");
    wait_for_loads(&lake, &[]);
}
