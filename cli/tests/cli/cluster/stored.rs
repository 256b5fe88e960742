//! Data that releases have stored is opened whole. The scripts in `tests/released` made it.

use std::path::Path;
use std::time::Duration;

use millpond_test_cluster::wait_for;

use crate::cli::support::host::{Host, READY, wait_ready};
use crate::cli::support::mount_fixture::can_mount;
use crate::cli::support::network::Networks;

/// An archive of `/var/lib/millpond`, as a coordinator, a node and a killed mount of e8db777 left it.
const STORED: &[u8] = include_bytes!("../../released/stored.tar.gz");
/// Another one, of a node of 0.6.0 (a51714ee) with two disks.
const NODE: &[u8] = include_bytes!("../../released/node.tar.gz");
/// Gives the host the boot id of the one that was writing files. After another boot, a file that was being closed is not
/// sent, because some of its bytes may not have reached the disk.
const SAME_BOOT: &str = r#"
sed -nE 's/.*"boot":"([^"]+)".*/\1/p' /var/lib/millpond/staging/*.note | sort -u >/run/boot
test "$(wc -l </run/boot)" = 1 && mount --bind /run/boot /proc/sys/kernel/random/boot_id
"#;
/// Time limit for the store to print its counters.
const COUNTED: Duration = Duration::from_secs(20);

/// Starts `script` on `host`, and waits until it is ready. `name` names its log in `home`.
fn start(host: &mut Host, home: &Path, name: &str, script: &str) {
    let log = home.join(name);
    host.spawn(script, &log);
    wait_ready(&log).unwrap();
}

/// Returns how many objects the store has sent since it last printed its counters.
fn gets(host: &Host, home: &Path) -> u64 {
    counter(host, home, "gets=")
}

/// Has the store print and reset its counters, and returns the one that begins with `name`.
fn counter(host: &Host, home: &Path, name: &str) -> u64 {
    let lines = || std::fs::read_to_string(home.join("store")).unwrap();
    let before = lines().lines().count();
    host.succeeds("pkill -USR1 millpond-s3-fix");
    let line = wait_for(COUNTED, || lines().lines().nth(before).map(str::to_owned)).unwrap();
    let count = line.split(' ').find_map(|word| word.strip_prefix(name));
    count.unwrap().parse().unwrap()
}

#[test]
fn data_of_the_first_release_is_opened_whole() {
    if !can_mount() {
        return;
    }
    let Some(networks) = Networks::new(1) else {
        return;
    };
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let mut host = Host::start(&networks.namespace(0), home);
    std::fs::write(home.join("stored"), STORED).unwrap();
    host.succeeds("tar -C /var/lib/millpond -xzf stored && mkdir /mnt/data");
    host.succeeds(SAME_BOOT);
    start(&mut host, home, "store", "millpond-s3-fixture 9000");

    // The coordinator has the mount, with the credentials that it had sealed.
    let coordinator = "coordinator --data-dir /var/lib/millpond/coordinator";
    start(&mut host, home, "coordinator", coordinator);
    for name in ["first", "second"] {
        host.succeeds(&format!(
            "yes {name} | head -c 100000 | millpond fs write /data/{name}.txt"
        ));
    }

    // The node has its number, its weight and its blocks. An object with the same content has the same version.
    let node = "cache-node --join localhost --data-dir /var/lib/millpond/cache-node \
                --disk /var/lib/millpond/blocks --disk-capacity 256MiB --memory 64MiB";
    start(&mut host, home, "node", node);
    let nodes = host.succeeds("millpond node ls");
    assert!(
        nodes.contains("node-1") && nodes.contains(" 50 "),
        "{nodes}"
    );
    gets(&host, home);
    for name in ["first", "second"] {
        let read = host.succeeds(&format!("millpond fs cat /data/{name}.txt"));
        assert_eq!(read.len(), 100_000);
        assert!(read.lines().all(|line| name.starts_with(line)), "{name}");
    }
    assert_eq!(gets(&host, home), 0, "the node has lost its blocks");

    // The mount has its cached files, sends the file that was being closed, and keeps the one that was still open.
    host.succeeds("pkill -x cache-node; while pgrep -x cache-node; do sleep 0.1; done");
    let mount = "millpond mount localhost:7000/data /mnt/data --cache-dir /var/lib/millpond/cache \
                 --cache-size 64MiB --staging-dir /var/lib/millpond/staging \
                 --state-dir /var/lib/millpond/mount";
    start(&mut host, home, "mount", mount);
    gets(&host, home);
    let read = host.succeeds("cat /mnt/data/first.txt /mnt/data/second.txt");
    assert_eq!(read.len(), 200_000);
    assert_eq!(gets(&host, home), 0, "the mount has lost its cached files");
    let closed = host.succeeds("sort -u /mnt/data/closed.txt; stat -c %s /mnt/data/closed.txt");
    assert_eq!(closed, "closed\n7000000\n");
    host.succeeds("test ! -e /mnt/data/open.txt");
    let status = host.succeeds("millpond status /mnt/data");
    assert!(status.contains("open.txt"), "{status}");
}

#[test]
fn the_disks_of_release_0_6_open_with_all_blocks_and_pins() {
    let Some(networks) = Networks::new(1) else {
        return;
    };
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let mut host = Host::start(&networks.namespace(0), home);
    std::fs::write(home.join("stored"), NODE).unwrap();
    host.succeeds("tar -C /var/lib/millpond -xzf stored");
    start(&mut host, home, "store", "millpond-s3-fixture 9000");
    let coordinator = "coordinator --data-dir /var/lib/millpond/coordinator";
    start(&mut host, home, "coordinator", coordinator);
    host.succeeds("millpond fs cp -r file:///var/lib/millpond/files /data/files");
    host.succeeds("millpond mounts update /data --option metadata_ttl=1h");
    gets(&host, home);
    let node = "cd /var/lib/millpond && cache-node --join localhost --data-dir cache-node \
                --disk first --disk second --disk-capacity 256MiB --memory 64MiB";
    start(&mut host, home, "node", node);

    for (dir, pinned_bytes) in [("pinned", 5_000_691), ("loaded", 0)] {
        let report = wait_for(READY, || {
            let output = host.run(&format!("millpond du --cached --json /data/files/{dir}"));
            let report: serde_json::Value = serde_json::from_slice(&output.stdout).ok()?;
            (report[0]["cached_files"] == 71).then_some(report)
        });
        let report = report.expect("the node has lost blocks");
        assert_eq!(report[0]["pinned_bytes"], pinned_bytes, "{report}");
    }
    host.succeeds("millpond load /data/files --metadata-only --wait");
    let fetched = counter(&host, home, "get_bytes=");
    assert_eq!(fetched, 0, "the node has fetched blocks again");
    // A reader also asks the store when a node is late, so only a read without one shows what the node has.
    host.succeeds("pkill millpond-s3-fix; while pgrep millpond-s3-fix; do sleep 0.1; done");
    host.succeeds("millpond fs cp -r /data/files ./read && diff -r read /var/lib/millpond/files");
}
