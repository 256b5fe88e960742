//! `syncfs` and `sync`, where the kernel passes them on.

use std::fs::{self, File};
use std::io::Write as _;
use std::process::Command;

use millpond_fuse::kernel::parse_release;
use millpond_s3_fixture::{Need, S3Fixture, S3Op, lacks, skip};
use nix::mount::{MntFlags, umount2};
use rustix::io::Errno;
use tokio::runtime::Runtime;

use super::support::map::Map;
use super::support::mount_fixture::{MountFixture, succeeds};
use super::support::process::{Process, with_preloaded};

/// A mount that gets these calls.
struct SyncedMount {
    fixture: MountFixture,
    _process: Process,
}

impl SyncedMount {
    /// Mounts `uri`, or else the fixture's directory. Returns `None` where that cannot be done.
    fn start(uri: Option<&str>, flags: &[String]) -> Option<Self> {
        let fixture = MountFixture::new()?;
        if lacks(&[Need::Admin, Need::Tool("cc"), Need::Tool("losetup")]) {
            return None;
        }
        let release = parse_release(&rustix::system::uname().release().to_string_lossy());
        if release < Some((6, 18)) || !fs::exists("/dev/loop-control").unwrap() {
            skip("syncfs needs Linux 6.18, and loop devices");
            return None;
        }
        let image = fixture.root().join("image");
        fs::write(&image, [0; 4096]).unwrap();
        let losetup =
            |args: &[&str]| succeeds(&Command::new("losetup").args(args).output().unwrap());
        let device = losetup(&["--find", "--show", image.to_str().unwrap()]);
        let mut command = with_preloaded("as_fuseblk.c", &fixture.root().join("as_fuseblk.so"));
        command.env("BLOCK_DEVICE", device.trim());
        let process = Process(fixture.foreground(command, uri.unwrap_or(&fixture.uri()), flags));
        // It goes when the mount has ended.
        losetup(&["--detach", device.trim()]);
        Some(Self {
            fixture,
            _process: process,
        })
    }

    fn syncfs(&self) -> Result<(), Errno> {
        rustix::fs::syncfs(File::open(self.fixture.dir()).unwrap())
    }
}

impl Drop for SyncedMount {
    fn drop(&mut self) {
        let _ = umount2(&self.fixture.dir(), MntFlags::MNT_DETACH);
    }
}

/// One test, because `sync` reaches every mount of the host.
#[test]
fn these_calls_work_or_fail() {
    syncfs_stores_open_files_and_the_hosts_sync_replaces_none();
    syncfs_waits_for_mapped_writes_and_fails_for_a_file_that_is_not_stored();
}

fn syncfs_stores_open_files_and_the_hosts_sync_replaces_none() {
    let Some(mount) = SyncedMount::start(None, &[]) else {
        return;
    };
    let stored = |name| fs::read(mount.fixture.store().join(name)).unwrap();
    let _open = ["d/07", "new"].map(|name| {
        let mut file = File::create(mount.fixture.dir().join(name)).unwrap();
        file.write_all(b"half").unwrap();
        file
    });
    rustix::fs::sync();
    assert!(stored("d/07") == [7; 10_000]);
    assert_eq!(mount.syncfs(), Ok(()));
    assert_eq!([stored("d/07"), stored("new")], [b"half"; 2]);
}

fn syncfs_waits_for_mapped_writes_and_fails_for_a_file_that_is_not_stored() {
    let runtime = Runtime::new().unwrap();
    let store = runtime.block_on(S3Fixture::start());
    store.create_bucket("lake");
    let options = store.options().into_iter();
    let flags = Vec::from_iter(options.map(|(key, value)| format!("--option={key}={value}")));
    let Some(mount) = SyncedMount::start(Some("s3://lake"), &flags) else {
        return;
    };
    let map = |name| {
        let file = File::create_new(mount.fixture.dir().join(name)).unwrap();
        file.set_len(4).unwrap();
        Map::of(&file, 4)
    };
    let (mut stored, mut refused) = (map("stored"), map("refused"));
    let mut open = File::create(mount.fixture.dir().join("open")).unwrap();
    store
        .faults()
        .set_latency(std::time::Duration::from_millis(100));
    stored.bytes().copy_from_slice(b"late");
    drop(stored);
    assert_eq!(mount.syncfs(), Ok(()));
    assert_eq!(
        store.object("lake", "stored").unwrap().content.read(0, 4),
        b"late"[..]
    );

    store.faults().fail_next_of(S3Op::Write, u64::MAX, 403);
    refused.bytes().copy_from_slice(b"late");
    drop(refused);
    assert!(mount.syncfs().is_err());
    open.write_all(b"more").unwrap();
    assert!(mount.syncfs().is_err());
    store.faults().clear();
    assert_eq!(mount.syncfs(), Ok(()), "a loss is reported once");
    assert_eq!(
        store.object("lake", "open").unwrap().content.read(0, 4),
        b"more"[..]
    );
}
