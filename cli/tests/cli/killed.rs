//! Mounts whose processes are killed: restarts by the supervisor, and removal of dead mounts.

use std::fs;
use std::ops::Deref;
use std::os::unix::fs::symlink;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use millpond_fuse::mountinfo;
use nix::errno::Errno;
use nix::mount::{MntFlags, umount2};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

use super::support::mount_fixture::{MILLPOND, MountFixture, millpond, succeeds, wait_for};

/// A mount fixture that kills its mount processes at the end of the test.
pub(super) struct MountProcessFixture(MountFixture);

impl MountProcessFixture {
    /// Creates the files. Returns `None` where nothing can be mounted.
    pub(super) fn new() -> Option<Self> {
        MountFixture::new().map(Self)
    }

    /// Mounts the store in the foreground.
    pub(super) fn mount_in_foreground(&self) -> Child {
        self.foreground(Command::new(MILLPOND), &self.uri(), &[])
    }

    /// Starts a mount of the store and kills it, which leaves a dead mount behind.
    fn kill_one(&self) {
        self.kill_one_of(&self.uri());
    }

    /// Does the same with a mount of `uri`.
    fn kill_one_of(&self, uri: &str) {
        let mut child = self.foreground(Command::new(MILLPOND), uri, &[]);
        child.kill().unwrap();
        wait_for("the killed mount to end", || {
            child.try_wait().unwrap().is_some()
        });
        self.assert_dead();
    }

    /// Checks that the mount is there and its process is not.
    fn assert_dead(&self) {
        assert!(self.is_mounted());
        let error = fs::metadata(self.dir().join("d")).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(libc::ENOTCONN), "{error}");
    }

    /// Reports whether a file of the store can be read through the mount.
    fn can_read(&self) -> bool {
        fs::read(self.dir().join("d/07")).is_ok_and(|content| content == vec![7; 10_000])
    }

    /// Returns the mount processes of this fixture that were started with `flag`.
    pub(super) fn processes(&self, flag: &str) -> Vec<Pid> {
        let dir = self.root().to_str().unwrap().to_owned();
        let mut found = Vec::new();
        for entry in fs::read_dir("/proc").unwrap().flatten() {
            let Some(pid) = entry
                .file_name()
                .to_str()
                .and_then(|name| name.parse().ok())
            else {
                continue;
            };
            let line = fs::read(entry.path().join("cmdline")).unwrap_or_default();
            let line = String::from_utf8_lossy(&line);
            if line.contains(&dir) && line.split('\0').any(|argument| argument.starts_with(flag)) {
                found.push(Pid::from_raw(pid));
            }
        }
        found
    }

    /// Returns the only mount process that was started with `flag`.
    pub(super) fn the_process(&self, flag: &str) -> Pid {
        let found = self.processes(flag);
        assert_eq!(found.len(), 1, "{flag}: {found:?}");
        found[0]
    }

    /// Waits until another process than `ended` is to serve the mount, and returns it.
    fn wait_for_process_after(&self, ended: Pid) -> Pid {
        let mut next = ended;
        wait_for("the next process", || {
            if let [only] = self.processes("--supervised")[..] {
                next = only;
            }
            next != ended
        });
        next
    }

    /// Returns the device number of the mount, if there is one.
    fn device(&self) -> Option<(u32, u32)> {
        Some(mountinfo::mount_at(&self.dir()).unwrap()?.device)
    }

    /// Waits until all mount processes have ended.
    pub(super) fn wait_for_the_end(&self) {
        wait_for("all processes to end", || {
            self.processes("mount").is_empty()
        });
    }
}

impl Deref for MountProcessFixture {
    type Target = MountFixture;

    fn deref(&self) -> &MountFixture {
        &self.0
    }
}

impl Drop for MountProcessFixture {
    fn drop(&mut self) {
        // Supervisors first: they would restart the mounts.
        for flag in ["--detached", "mount"] {
            for process in self.processes(flag) {
                let _ = kill(process, Signal::SIGKILL);
            }
        }
    }
}

#[test]
fn a_killed_background_mount_is_restarted() {
    let Some(fixture) = MountProcessFixture::new() else {
        return;
    };
    succeeds(&fixture.mount(&fixture.options("")));
    for signal in [Signal::SIGKILL, Signal::SIGABRT] {
        let before = fixture.the_process("--supervised");
        kill(before, signal).unwrap();
        wait_for("the mount to be restarted", || {
            let is_another =
                matches!(fixture.processes("--supervised")[..], [now] if now != before);
            // The kernel may still have the file in its page cache. A directory is always opened by the mount.
            is_another && fs::read_dir(fixture.dir()).is_ok() && fixture.can_read()
        });
    }
    succeeds(&millpond(&["umount"], &fixture.dir()));
    fixture.wait_for_the_end();
    assert!(!fixture.is_mounted());
}

#[test]
fn a_mount_that_is_unmounted_without_a_process_is_not_restarted() {
    let Some(fixture) = MountProcessFixture::new() else {
        return;
    };
    succeeds(&fixture.mount(&fixture.options("")));
    let supervisor = fixture.the_process("--detached");
    kill(supervisor, Signal::SIGSTOP).unwrap();
    kill(fixture.the_process("--supervised"), Signal::SIGKILL).unwrap();
    succeeds(&millpond(&["umount", "--lazy"], &fixture.dir()));
    kill(supervisor, Signal::SIGCONT).unwrap();
    fixture.wait_for_the_end();
    assert!(!fixture.is_mounted());
}

/// Unmounts a background mount, and lets a mount of `later_uri` die at its directory before the first
/// supervisor goes on. Checks that this supervisor ends without mounting again.
fn assert_later_dead_mount_stays(fixture: &MountProcessFixture, later_uri: &str) {
    // An open directory keeps the first mount alive until after the later one has died.
    for is_in_use in [false, true] {
        succeeds(&fixture.mount(&fixture.options("")));
        let supervisor = fixture.the_process("--detached");
        let in_use = is_in_use.then(|| fs::File::open(fixture.dir()).unwrap());
        kill(supervisor, Signal::SIGSTOP).unwrap();
        succeeds(&millpond(&["umount", "--lazy"], &fixture.dir()));
        fixture.kill_one_of(later_uri);
        drop(in_use);
        kill(supervisor, Signal::SIGCONT).unwrap();
        wait_for("the supervisor to end or to mount again", || {
            fixture.processes("--detached").is_empty() || fixture.can_read()
        });
        fixture.assert_dead();
    }
}

#[test]
fn a_supervisor_leaves_a_later_dead_mount_of_another_store_alone() {
    let Some(fixture) = MountProcessFixture::new() else {
        return;
    };
    assert_later_dead_mount_stays(&fixture, &format!("{}/d", fixture.uri()));
}

#[test]
fn a_supervisor_leaves_a_later_dead_mount_of_its_store_alone() {
    let Some(fixture) = MountProcessFixture::new() else {
        return;
    };
    let unique_id = StatxFlags::from_bits_retain(libc::STATX_MNT_ID_UNIQUE);
    let root = statx(CWD, "/", AtFlags::empty(), unique_id).unwrap();
    if root.stx_mask & unique_id.bits() == 0 {
        return millpond_s3_fixture::skip("unique mount IDs need Linux 6.8");
    }
    assert_later_dead_mount_stays(&fixture, &fixture.uri());
}

#[test]
fn a_background_mount_whose_connection_is_aborted_is_mounted_anew() {
    let Some(fixture) = MountProcessFixture::new() else {
        return;
    };
    succeeds(&fixture.mount(&fixture.options("")));
    for kills_the_replacement in [false, true] {
        let mut ended = fixture.the_process("--supervised");
        let device = fixture.device();
        // `umount -f` aborts the connection, and then fails because the mount is in use.
        let _in_use = fs::File::open(fixture.dir()).unwrap();
        match umount2(&fixture.dir(), MntFlags::MNT_FORCE) {
            Err(Errno::EPERM) => return millpond_s3_fixture::skip("`umount -f` needs root"),
            result => assert_eq!(result, Err(Errno::EBUSY)),
        }
        if kills_the_replacement {
            ended = fixture.wait_for_process_after(ended);
            // Without pauses, so that it mostly dies before it has reported its mount.
            let deadline = Instant::now() + Duration::from_secs(60);
            while fixture.device().is_none_or(|now| Some(now) == device) {
                assert!(Instant::now() < deadline, "nothing was mounted");
            }
            kill(ended, Signal::SIGKILL).unwrap();
        }
        fixture.wait_for_process_after(ended);
        wait_for("a new mount", || {
            fs::read_dir(fixture.dir()).is_ok() && fixture.can_read()
        });
    }
    succeeds(&millpond(&["umount"], &fixture.dir()));
    fixture.wait_for_the_end();
}

#[test]
fn signals_to_the_supervisor_end_the_mount() {
    let Some(fixture) = MountProcessFixture::new() else {
        return;
    };
    succeeds(&fixture.mount(&fixture.options("")));
    kill(fixture.the_process("--detached"), Signal::SIGTERM).unwrap();
    fixture.wait_for_the_end();
    assert!(!fixture.is_mounted());
}

#[test]
fn a_mount_works_without_its_supervisor_and_can_be_unmounted() {
    let Some(fixture) = MountProcessFixture::new() else {
        return;
    };
    succeeds(&fixture.mount(&fixture.options("")));
    kill(fixture.the_process("--detached"), Signal::SIGKILL).unwrap();
    wait_for("the supervisor to end", || {
        fixture.processes("--detached").is_empty()
    });
    assert!(fixture.can_read());
    succeeds(&millpond(&["umount"], &fixture.dir()));
    fixture.wait_for_the_end();
}

#[test]
fn a_new_mount_replaces_a_dead_one() {
    let Some(fixture) = MountProcessFixture::new() else {
        return;
    };
    // By a mount in the foreground, and by the mount(8) helper.
    fixture.kill_one();
    fixture.kill_one();
    succeeds(&fixture.mount(&fixture.options("")));
    assert!(fixture.can_read());
    succeeds(&millpond(&["umount"], &fixture.dir()));
    assert!(!fixture.is_mounted(), "there was one mount, not several");

    // The mount point is named by a symbolic link.
    fixture.kill_one();
    let link = fixture.root().join("link");
    symlink(fixture.dir(), &link).unwrap();
    let state = fixture.root().join("state");
    let state = state.to_str().unwrap();
    let uri = fixture.uri();
    let args = ["mount", "--background", "--state-dir", state, &uri];
    succeeds(&millpond(&args, &link));
    assert!(fixture.can_read());
    succeeds(&millpond(&["umount"], &link));
    assert!(!fixture.is_mounted());
}

#[test]
fn umount_removes_a_dead_mount() {
    let Some(fixture) = MountProcessFixture::new() else {
        return;
    };
    for how in [
        &["umount"][..],
        &["umount", "--lazy"],
        &["umount", "--force"],
    ] {
        fixture.kill_one();
        succeeds(&millpond(how, &fixture.dir()));
        assert!(!fixture.is_mounted());
        assert_eq!(fs::read_dir(fixture.dir()).unwrap().count(), 0);
    }
}

#[test]
fn a_second_mount_at_the_same_directory_is_refused() {
    let Some(fixture) = MountProcessFixture::new() else {
        return;
    };
    let mut first = fixture.mount_in_foreground();
    let uri = fixture.uri();
    for flags in [&[][..], &["--background"]] {
        let args = [&["mount"][..], flags, &[&uri]].concat();
        let output = millpond(&args, &fixture.dir());
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{stderr}");
        assert!(stderr.contains("is a mount point already"), "{stderr}");
    }
    assert!(fixture.can_read());
    kill(Pid::from_raw(first.id() as i32), Signal::SIGTERM).unwrap();
    assert!(first.wait().unwrap().success());
}

#[test]
fn signals_end_a_mount_in_order() {
    let Some(fixture) = MountProcessFixture::new() else {
        return;
    };
    for signal in [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP] {
        if signal == Signal::SIGHUP && ignores_hangup() {
            millpond_s3_fixture::skip(
                "SIGHUP is ignored here, as by nohup, and then by mounts as well",
            );
            continue;
        }
        let mut child = fixture.mount_in_foreground();
        assert!(fixture.can_read());
        kill(Pid::from_raw(child.id() as i32), signal).unwrap();
        let status = child.wait().unwrap();
        assert!(status.success(), "{signal}: {status}");
        assert!(!fixture.is_mounted(), "{signal}");
    }
}

/// Reports whether this process ignores SIGHUP, which its children inherit.
fn ignores_hangup() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    u64::from_str_radix(ignored.unwrap().trim(), 16).unwrap() & 1 == 1
}

#[test]
fn an_unreachable_cluster_is_named_and_nothing_is_mounted() {
    let Some(fixture) = MountProcessFixture::new() else {
        return;
    };
    let options = fixture.options("");
    let mut helper = Command::new(fixture.helper());
    helper.arg("127.0.0.1:1/data").arg(fixture.dir());
    let output = helper.args(["-o", &options]).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    assert!(stderr.contains("127.0.0.1:1"), "{stderr}");
    assert!(!fixture.is_mounted());
    assert!(fixture.processes("mount").is_empty());
}
