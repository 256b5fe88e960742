//! Formatted volumes through the program: real programs on a mount, and kills of its process.

mod deployed;
mod hosts;
mod locks;
mod outage;
mod power_failure;
mod same_names;

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use millpond_s3_fixture::{DATABASE_PASSWORD, Need, PostgresFixture, S3Fixture, lacks, pattern};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::Value;
use tokio::runtime::Runtime;

use super::support::cluster::Cluster;
use super::support::mount_fixture::{MILLPOND, MountFixture, millpond, succeeds, wait_for};
use super::support::supervised::SupervisedMount;

/// A new volume in a local directory or in S3.
struct TestVolume {
    fixture: MountFixture,
    uri: String,
    flags: Vec<String>,
    s3: Option<(S3Fixture, Runtime)>,
}

/// Settings with which the workers are busy, and yet no session ends by a stall of its host.
const STEADY: &[&str] = &["--lease=6s", "--retention=0s"];

/// A mount without a cluster. Its process is killed when this is dropped.
struct Host {
    fixture: MountFixture,
    process: Child,
}

impl Drop for Host {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl TestVolume {
    fn format(in_s3: bool) -> Option<Self> {
        Self::with_database(in_s3, None)
    }

    fn with_database(in_s3: bool, url: Option<String>) -> Option<Self> {
        // So the workers are busy, and are killed too.
        Self::with_settings(in_s3, url, &["--lease=2s", "--retention=0s"])
    }

    /// Returns a volume for many hosts, with these `settings` of `format`.
    fn shared(settings: &[&str]) -> Option<Self> {
        let url = PostgresFixture::shared()?.new_database().unwrap();
        Self::with_settings(false, Some(url), settings)
    }

    fn with_settings(in_s3: bool, url: Option<String>, settings: &[&str]) -> Option<Self> {
        let fixture = MountFixture::new()?;
        let (mut uri, mut flags) = (format!("volume+{}/vol", fixture.uri()), Vec::new());
        let s3 = in_s3.then(|| {
            let runtime = Runtime::new().unwrap();
            let s3 = runtime.block_on(S3Fixture::start());
            s3.create_bucket("data");
            uri = "volume+s3://data/vol".to_owned();
            flags.extend(
                s3.options()
                    .iter()
                    .map(|(key, value)| format!("--option={key}={value}")),
            );
            (s3, runtime)
        });
        flags.push(format!("--option=database_password={DATABASE_PASSWORD}"));
        let database = url.unwrap_or_else(|| format!("{}/db", fixture.root().display()));
        let volume = Self {
            fixture,
            uri,
            flags,
            s3,
        };
        volume.run(&[&["format", "--database", &database], settings].concat());
        Some(volume)
    }

    fn run(&self, args: &[&str]) -> Value {
        let mut command = Command::new(MILLPOND);
        command
            .args(args)
            .args([&self.uri, "--json"])
            .args(&self.flags);
        serde_json::from_str(&succeeds(&command.output().unwrap())).unwrap()
    }

    fn mount(&self) -> Child {
        let flags = [&self.flags[..], &["--log-level=warn".to_owned()]].concat();
        self.fixture
            .foreground(Command::new(MILLPOND), &self.uri, &flags)
    }

    /// Mounts the volume on another host, with further `flags`.
    fn host(&self, flags: &[&str]) -> Host {
        let fixture = MountFixture::new().unwrap();
        let own = flags
            .iter()
            .chain(&["--log-level=warn"])
            .map(ToString::to_string);
        let flags: Vec<_> = self.flags.iter().cloned().chain(own).collect();
        let process = fixture.foreground(Command::new(MILLPOND), &self.uri, &flags);
        Host { fixture, process }
    }

    /// Starts a cluster with one node, which has the volume at /data with this `option`.
    fn cluster(&self, option: &str) -> Cluster {
        let mut cluster = Cluster::start(1, 10);
        cluster.node("node", 0);
        let mut add = vec!["mounts", "add", "/data", &self.uri, "--option", option];
        add.extend(self.flags.iter().map(String::as_str));
        succeeds(&cluster.command(&add));
        cluster
    }

    fn unmount(&self, mut mount: Child) {
        succeeds(&millpond(&["umount", "--lazy"], &self.fixture.dir()));
        mount.wait().unwrap();
    }

    fn shell(&self, script: &str) {
        let mut shell = Command::new("bash");
        shell
            .args(["-euxc", script])
            .current_dir(self.fixture.dir());
        succeeds(&shell.output().unwrap());
    }

    /// Checks the mounted volume, and that no block outlives its files.
    fn check_and_empty(&self) {
        self.run(&["volume", "compact"]);
        self.run(&["volume", "gc"]);
        self.run(&["fsck", "--read-data"]);
        self.shell("rm -rf ./*");
        wait_for("the deletion of all blocks", || {
            self.run(&["volume", "gc"]);
            self.run(&["volume", "status"])["stored_bytes"] == 0
        });
        assert_eq!(
            self.run(&["fsck"])["unknown_objects"],
            Value::Array(Vec::new())
        );
        self.shell("test -z \"$(find ../store -path '*/blocks/*' -type f)\"");
    }
}

/// Changes one file at random, and knows what was acknowledged.
struct Writer {
    path: PathBuf,
    random: StdRng,
    acknowledged: Vec<u8>,
    /// The content if the last change has taken place.
    attempted: Vec<u8>,
}

impl Writer {
    fn three(dir: &Path) -> [Self; 3] {
        [0, 1, 2].map(|seed| {
            let path = dir.join(seed.to_string());
            fs::write(&path, "").unwrap();
            Self {
                path,
                random: StdRng::seed_from_u64(seed),
                acknowledged: Vec::new(),
                attempted: Vec::new(),
            }
        })
    }

    fn change(&mut self) -> io::Result<()> {
        let (random, content) = (&mut self.random, &mut self.attempted);
        let longest = if random.random_ratio(1, 25) {
            12 << 20
        } else {
            50_000
        };
        let data = pattern(random.random(), 0, random.random_range(1..longest));
        let at = random.random_range(0..content.len() + 10_000);
        let open = || File::options().write(true).open(&self.path);
        match random.random_range(0..8) {
            0 => {
                let aside = self.path.with_extension("new");
                let file = File::create(&aside)?;
                file.write_all_at(&data, 0)?;
                nix::unistd::close(file)?;
                *content = data.into();
                fs::rename(aside, &self.path)?;
            }
            1 => {
                content.resize(at, 0);
                let file = open()?;
                file.set_len(at as u64)?;
                file.sync_all()?;
            }
            _ => {
                content.resize(content.len().max(at + data.len()), 0);
                content[at..][..data.len()].copy_from_slice(&data);
                let file = open()?;
                file.write_all_at(&data, at as u64)?;
                nix::unistd::close(file)?;
            }
        }
        self.acknowledged.clone_from(content);
        Ok(())
    }

    /// Checks that the file is as acknowledged, but for a beginning of the last change.
    fn verify(&mut self) {
        let (found, old) = (fs::read(&self.path).unwrap(), &self.acknowledged);
        if found != self.attempted && found != *old {
            let done = found
                .iter()
                .zip(&self.attempted)
                .take_while(|(a, b)| a == b)
                .count();
            assert!(
                found[done..] == old[done.min(old.len())..],
                "{:?} at {done}",
                self.path
            );
        }
        (self.acknowledged, self.attempted) = (found.clone(), found);
    }
}

/// Runs `writers`, and calls `kill` at a moment that `random` chooses. Returns their errors.
fn write_until(writers: &mut [Writer], random: &mut StdRng, kill: impl FnOnce()) -> Vec<io::Error> {
    let (changes, stop) = (&AtomicU64::new(0), &AtomicBool::new(false));
    std::thread::scope(|scope| {
        let threads = writers.iter_mut().map(|writer| {
            scope.spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    writer.change()?;
                    changes.fetch_add(1, Ordering::Relaxed);
                }
                Ok(())
            })
        });
        let (threads, wanted): (Vec<_>, _) = (threads.collect(), random.random_range(1..30));
        wait_for("changes", || changes.load(Ordering::Relaxed) >= wanted);
        // Some mounts live long enough for their workers to begin.
        let longest = if random.random_ratio(1, 16) {
            4_000_000
        } else {
            20_000
        };
        std::thread::park_timeout(Duration::from_micros(random.random_range(0..longest)));
        let failed_early = threads.iter().any(|thread| thread.is_finished());
        kill();
        stop.store(true, Ordering::Relaxed);
        let errors = threads
            .into_iter()
            .filter_map(|it| it.join().unwrap().err())
            .collect();
        assert!(!failed_early, "{errors:?}");
        errors
    })
}

fn kills(default: u32) -> u32 {
    let wanted = std::env::var_os("MILLPOND_TEST_KILLS");
    wanted.map_or(default, |it| it.to_str().unwrap().parse().unwrap())
}

fn kills_lose_nothing_acknowledged(in_s3: bool, kills: u32) {
    let Some(volume) = TestVolume::format(in_s3) else {
        return;
    };
    let (mut mount, mut random) = (volume.mount(), StdRng::seed_from_u64(60));
    let mut writers = Writer::three(&volume.fixture.dir());
    for _ in 0..kills {
        write_until(&mut writers, &mut random, || mount.kill().unwrap());
        volume.unmount(mount);
        mount = volume.mount();
        writers.iter_mut().for_each(Writer::verify);
    }
    volume.check_and_empty();
    volume.unmount(mount);
}

#[test]
fn kills_lose_nothing_acknowledged_in_a_local_directory() {
    kills_lose_nothing_acknowledged(false, kills(10));
}

#[test]
#[ignore = "long"]
fn many_kills_lose_nothing_acknowledged_in_a_local_directory_and_in_s3() {
    for in_s3 in [false, true] {
        kills_lose_nothing_acknowledged(in_s3, kills(50));
    }
}

#[test]
fn takeovers_fail_no_call_and_keep_a_removed_file_readable() {
    let Some(volume) = TestVolume::with_settings(false, None, STEADY) else {
        return;
    };
    let mount = SupervisedMount::start(&volume.fixture, &volume.uri, &["--page-cache=never"]);
    let path = mount.dir().join("removed");
    fs::write(&path, "still here").unwrap();
    let removed = File::open(&path).unwrap();
    fs::remove_file(&path).unwrap();
    let (mut writers, mut random) = (Writer::three(&mount.dir()), StdRng::seed_from_u64(61));
    for _ in 0..kills(5) {
        let errors = write_until(&mut writers, &mut random, || mount.kill_process());
        assert!(errors.is_empty(), "{errors:?}");
        writers.iter_mut().for_each(Writer::verify);
    }
    volume.run(&["volume", "gc"]);
    assert_eq!(io::read_to_string(removed).unwrap(), "still here");
    mount.assert_nothing_staged();
    volume.check_and_empty();
}

#[test]
fn an_unmount_leaves_a_backup_and_no_session_and_the_store_can_then_move() {
    let Some(mut volume) = TestVolume::format(false) else {
        return;
    };
    let mut mount = volume.mount();
    fs::write(volume.fixture.dir().join("f"), pattern(1, 0, 100_000)).unwrap();
    // A child of another test may have the closed file for a moment.
    wait_for("the unmount", || {
        millpond(&["umount"], &volume.fixture.dir())
            .status
            .success()
    });
    let store = volume.fixture.store();
    assert_eq!(fs::read_dir(store.join("vol/backups")).unwrap().count(), 1);
    let mut copy = Command::new("cp");
    copy.args(["-a", "vol", "moved"]).current_dir(store);
    succeeds(&copy.output().unwrap());
    volume.uri = format!("volume+{}/moved", volume.fixture.uri());
    assert_eq!(volume.run(&["volume", "adopt"])["files"], 1);
    volume.run(&["fsck", "--read-data"]);
    mount.wait().unwrap();
}

#[test]
fn files_can_be_removed_when_the_disk_of_blocks_and_database_is_full() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    if lacks(&[Need::Admin]) {
        return;
    }
    let script = r#"mount -t tmpfs -o size=24M small store
        trap '$0 umount --lazy mnt && wait; umount --lazy store' EXIT
        $0 format $PWD/store --lease=1s
        $0 mount volume+file://$PWD/store mnt --state-dir $PWD/state &
        timeout 60 sh -c 'until mountpoint -q mnt; do sleep 0.05; done'
        for size in 1M 64K 4K; do
            while dd if=/dev/urandom of=mnt/$((++n)) bs=$size count=1 status=none; do :; done
        done
        rm mnt/*
        $0 volume gc $PWD/store
        head -c 4M /dev/urandom | dd of=mnt/new bs=64K"#;
    let mut shell = Command::new("bash");
    shell.args(["-ec", script, MILLPOND]);
    succeeds(&shell.current_dir(fixture.root()).output().unwrap());
}

#[test]
#[ignore = "long"]
fn git_sqlite_and_pip_work_in_a_local_directory_and_in_s3() {
    for volume in [false, true].into_iter().filter_map(TestVolume::format) {
        let mount = volume.mount();
        volume.shell(
            r#"python3 -m venv env
            env/bin/pip install -q --no-input six
            git init -q repo && cp -a env/lib/*/site-packages/pip/_internal repo && git -C repo add .
            git -C repo -c user.name=test -c user.email=test@localhost commit -qm first
            git clone -q repo clone && git -C repo gc -q
            for mode in delete wal; do
                sqlite3 $mode.db "pragma journal_mode = $mode; create table t (x)"
                seq 100 | xargs -P4 -I{} sqlite3 -cmd '.timeout 60000' $mode.db \
                    'insert into t values (randomblob(20000))'
            done"#,
        );
        volume.unmount(mount);
        let mount = volume.mount();
        volume.shell(
            r#"env/bin/python -c 'import six'
            git -C repo fsck --full && git -C clone fsck --full
            git -C clone diff-files --exit-code
            for db in *.db; do
                test "$(sqlite3 $db 'pragma integrity_check; select count(*) from t')" = $'ok\n100'
            done"#,
        );
        volume.check_and_empty();
        volume.unmount(mount);
    }
}
