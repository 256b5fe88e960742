//! The memory use of mount processes.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use millpond_s3_fixture::S3Fixture;
use serde_json::Value;

use super::support::cluster::Cluster;
use super::support::mount_fixture::{MILLPOND, MountFixture, can_mount, millpond, succeeds};

const MIB: u64 = 1 << 20;

/// A control group with a limit, as a container has.
struct Container {
    dir: PathBuf,
}

impl Container {
    /// Creates a control group. Returns `None` if this user is not allowed to.
    fn new(name: &str, limit: u64) -> Option<Self> {
        let name = format!("millpond-{name}-{}", std::process::id());
        let versions = [
            ("/sys/fs/cgroup/memory", "memory.limit_in_bytes"),
            ("/sys/fs/cgroup", "memory.max"),
        ];
        versions.iter().find_map(|(root, file)| {
            let dir = Path::new(root).join(&name);
            fs::create_dir(&dir).ok()?;
            let limited = File::options().write(true).open(dir.join(file));
            match limited.and_then(|mut file| file.write_all(limit.to_string().as_bytes())) {
                Ok(()) => Some(Self { dir }),
                Err(_) => {
                    let _ = fs::remove_dir(&dir);
                    None
                }
            }
        })
    }

    /// Returns a shell command that enters the control group and runs `script`.
    fn shell(&self, script: &str) -> Command {
        let mut shell = Command::new("sh");
        let enter = "echo $$ >\"$0/cgroup.procs\" || exit 1;";
        shell
            .arg("-ec")
            .arg(format!("{enter} {script}"))
            .arg(&self.dir);
        shell
    }

    /// Returns the number of processes that the kernel killed because the group had no memory left.
    fn killed(&self) -> u64 {
        let files = ["memory.oom_control", "memory.events"];
        let texts = files.map(|file| fs::read_to_string(self.dir.join(file)).unwrap_or_default());
        let lines = texts.iter().flat_map(|text| text.lines());
        let kills = lines.filter_map(|line| line.strip_prefix("oom_kill "));
        kills
            .map(|count| count.trim().parse::<u64>().unwrap())
            .sum()
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        let deadline = Instant::now() + Duration::from_secs(10);
        while fs::remove_dir(&self.dir).is_err() && Instant::now() < deadline {
            std::thread::park_timeout(Duration::from_millis(20));
        }
    }
}

/// Mounts with default settings in a control group of 256 MiB, and writes and reads a longer file there.
// The kernel's pages of that file count for the group, too.
fn survives(fixture: &MountFixture, source: &str, options: &[String]) {
    let Some(container) =
        Container::new(std::thread::current().name().unwrap_or("test"), 256 * MIB)
    else {
        millpond_s3_fixture::skip("this user cannot make control groups");
        return;
    };
    let script = "
        program=$1 dir=$2; shift 2
        content() { seq 1 99999999 | head -c 300000000; }
        $program mount \"$@\" --background
        content | dd bs=1M iflag=fullblock of=\"$dir/long\" 2>/dev/null
        content | cmp - \"$dir/long\"
        $program status \"$dir\"
        $program umount \"$dir\"";
    let mut shell = container.shell(script);
    shell
        .arg(MILLPOND)
        .arg(fixture.dir())
        .arg(source)
        .arg(fixture.dir());
    shell
        .arg("--state-dir")
        .arg(fixture.root().join("state"))
        .args(options);
    let text = succeeds(&shell.output().unwrap());
    assert_eq!(container.killed(), 0, "{text}");
    assert!(text.contains("limit 64.0 MiB"), "{text}");
}

#[test]
#[ignore = "long"]
fn a_default_mount_of_a_local_store_survives_in_a_small_container() {
    if let Some(fixture) = MountFixture::new() {
        survives(&fixture, &fixture.uri(), &[]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn a_default_mount_of_an_object_store_survives_in_a_small_container() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let s3 = S3Fixture::start().await;
    s3.create_bucket("bucket");
    let options = s3.options().into_iter();
    let options: Vec<String> = options
        .flat_map(|(key, value)| ["--option".to_owned(), format!("{key}={value}")])
        .collect();
    survives(&fixture, "s3://bucket", &options);
    s3.shutdown().await;
}

/// Returns a field of `/proc/PID/status`, in bytes.
fn memory_of(pid: u32, field: &str) -> u64 {
    let text = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let value = text
        .lines()
        .find_map(|line| line.strip_prefix(field))
        .unwrap();
    value.trim().trim_end_matches(" kB").parse::<u64>().unwrap() << 10
}

#[test]
fn a_busy_mount_stays_below_its_limit_and_status_shows_its_use_of_memory() {
    const LIMIT: u64 = 96 * MIB;
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let flags = [format!("--memory-limit={LIMIT}")];
    let mut mount = fixture.foreground(Command::new(MILLPOND), &fixture.uri(), &flags);
    let end = Instant::now() + Duration::from_secs(2);
    std::thread::scope(|scope| {
        for writer in 0..8_u64 {
            let dir = fixture.dir();
            scope.spawn(move || {
                let data = vec![writer as u8; MIB as usize];
                let mut random = writer + 1;
                let mut below = |most: u64| {
                    random = random
                        .wrapping_mul(6_364_136_223_846_793_005)
                        .wrapping_add(1);
                    (random >> 33) % most
                };
                while Instant::now() < end {
                    let path = dir.join(format!("w{writer}-{}", below(8)));
                    let file = File::options()
                        .read(true)
                        .write(true)
                        .create(true)
                        .truncate(false)
                        .open(path)
                        .unwrap();
                    for _ in 0..below(10) {
                        let (at, len) = (below(16 * MIB), below(MIB) as usize);
                        file.write_all_at(&data[..len], at).unwrap();
                        let mut found = vec![0; len];
                        let read = file.read_at(&mut found, below(16 * MIB)).unwrap();
                        assert!(
                            found[..read]
                                .iter()
                                .all(|byte| [0, writer as u8].contains(byte))
                        );
                    }
                }
            });
        }
    });
    // The code of a debug program alone takes more than the 64 MiB by which a mount may exceed its limit.
    let peak = memory_of(mount.id(), "VmHWM:") - memory_of(mount.id(), "RssFile:");
    let limit = LIMIT + 16 * MIB;
    assert!(peak <= limit, "{} MiB of {} MiB", peak / MIB, limit / MIB);
    let status = Command::new(MILLPOND)
        .args(["status", "-o", "json"])
        .arg(fixture.dir())
        .output();
    let status: Value = serde_json::from_str(&succeeds(&status.unwrap())).unwrap();
    let part = |name: &str| status["memory_use"][name].as_u64().unwrap();
    let parts = [
        "cached", "reading", "writing", "metadata", "other", "freed", "program",
    ];
    let sum: u64 = parts.iter().map(|name| part(name)).sum();
    assert!(part("cached") > 0 && part("resident") > 0, "{status}");
    assert!(
        sum.abs_diff(part("resident")) < part("resident") / 8,
        "{status}"
    );
    succeeds(&millpond(&["umount"], &fixture.dir()));
    assert!(mount.wait().unwrap().success());
}

/// Returns the number of page faults of the process `pid` that needed no disk.
fn page_faults(pid: u32) -> u64 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    let mut fields = stat.rsplit_once(')').unwrap().1.split_ascii_whitespace();
    fields.nth(7).unwrap().parse().unwrap()
}

/// Returns the program, for which each new page of 4 KiB is a fault.
#[allow(unsafe_code, reason = "the setting is made between fork and exec")]
fn without_huge_pages() -> Command {
    let mut command = Command::new(MILLPOND);
    // SAFETY: it makes one system call, and allocates nothing.
    unsafe { command.pre_exec(|| Ok(nix::sys::prctl::set_thp_disable(true)?)) };
    command
}

#[test]
fn a_mount_and_its_node_take_no_new_memory_for_a_further_stream() {
    const LEN: u64 = 512 * MIB;
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start(1, 10);
    fs::create_dir(cluster.path("store")).unwrap();
    let store = format!("file://{}", cluster.path("store").display());
    succeeds(&cluster.command(&["mounts", "add", "/data", &store]));
    let flags = [
        "--listen=127.0.0.1:0",
        "--disk-capacity=2GiB",
        "--local-socket=off",
    ];
    cluster.node_by("node", 0, without_huge_pages(), &flags);
    let flags = ["--memory-limit=128MiB", "--transport=tcp"];
    cluster.mount_path("one", "/data", without_huge_pages(), &flags);
    let faults = || ["one", "node"].map(|name| page_faults(cluster.process(name).pid()));
    let [before, after] = ["first", "second"].map(|name| {
        let stored = File::create(cluster.path("store").join(name)).unwrap();
        stored.set_len(LEN).unwrap();
        let file = File::open(cluster.path("one").join(name)).unwrap();
        let mut piece = vec![0; MIB as usize];
        for offset in (0..LEN).step_by(piece.len()) {
            file.read_exact_at(&mut piece, offset).unwrap();
        }
        faults()
    });
    for (before, after) in before.into_iter().zip(after) {
        // Its requests may overlap more than those of the first one.
        let taken = (after - before) * 4096;
        assert!(taken < LEN / 4, "{} MiB of new memory", taken / MIB);
    }
}
