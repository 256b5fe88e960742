//! Mounts on directories and files inside a mount, as pods have them.

use std::fs;
use std::path::PathBuf;

use millpond_s3_fixture::{Need, lacks};
use nix::mount::{MntFlags, MsFlags, mount, umount2};

use crate::mount::support::{Rig, S3Server, TTL, memory, wait_for};

/// A bind mount, which ends when this is dropped.
struct InnerMount(PathBuf);

impl InnerMount {
    fn new(source: PathBuf, target: PathBuf) -> Self {
        mount(
            Some(&source),
            &target,
            None::<&str>,
            MsFlags::MS_BIND,
            None::<&str>,
        )
        .unwrap();
        Self(target)
    }
}

impl Drop for InnerMount {
    fn drop(&mut self) {
        let _ = umount2(&self.0, MntFlags::MNT_DETACH);
    }
}

#[test]
fn inner_mounts_outlive_a_failing_store_and_a_refresh() {
    if lacks(&[Need::Admin]) {
        return;
    }
    for kernel_opens in [false, true] {
        let (s3, inner) = (S3Server::start(), tempfile::tempdir().unwrap());
        for key in ["d/scratch/placeholder", "d/config.json", "d/other"] {
            s3.put("data", key, "of the store");
        }
        let Some(rig) = Rig::with("s3://data", s3.options(), |options| {
            options.kernel_opens = kernel_opens
        }) else {
            return;
        };
        fs::write(inner.path().join("mine"), "of the pod").unwrap();
        let _mounts = [
            InnerMount::new(inner.path().to_owned(), rig.path("d/scratch")),
            InnerMount::new(inner.path().join("mine"), rig.path("d/config.json")),
        ];
        let check = || {
            for path in ["d/scratch/mine", "d/config.json"] {
                assert_eq!(fs::read_to_string(rig.path(path)).unwrap(), "of the pod");
            }
        };
        fs::metadata(rig.path("d/other")).unwrap();

        s3.faults().fail_all(403);
        wait_for("the error of the store", || {
            check();
            fs::metadata(rig.path("d/other"))
                .is_err_and(|error| error.raw_os_error() == Some(libc::EACCES))
        });
        std::thread::park_timeout(TTL);
        check();
        s3.faults().clear();

        for (path, recursive) in [("/d/config.json", false), ("/", true)] {
            rig.runtime
                .block_on(rig.fs.refresh(path, recursive))
                .unwrap();
            check();
        }
    }
}

#[test]
fn a_walk_stays_within_the_memory_limit_and_spares_names_in_use() {
    if lacks(&[Need::Admin]) {
        return;
    }
    let ((store, uri), inner) = (memory(), tempfile::NamedTempFile::new().unwrap());
    for n in 0..30_000 {
        store.put(&format!("{}/{n}", n % 100), "of the store");
    }
    let Some(rig) = Rig::with_client(&uri, [].into(), |config| config.memory = 8 << 20, |_| {})
    else {
        return;
    };
    fs::write(&inner, "of the pod").unwrap();
    let _mount = InnerMount::new(inner.path().to_owned(), rig.path("0/0"));
    let open = fs::File::open(rig.path("1/1")).unwrap();

    let entries = (0..100).flat_map(|dir| fs::read_dir(rig.path(&dir.to_string())).unwrap());
    let files = entries.filter(|entry| entry.as_ref().unwrap().metadata().unwrap().is_file());
    assert_eq!(files.count(), 30_000);
    wait_for("forgotten names", || rig.mounted().stats().inodes < 16_000);
    assert!(rig.fs.memory().promised > 0);
    assert_eq!(fs::read_to_string(rig.path("0/0")).unwrap(), "of the pod");
    assert_eq!(std::io::read_to_string(open).unwrap(), "of the store");
}

#[test]
fn files_that_are_read_after_a_walk_count_with_what_their_opens_keep() {
    if lacks(&[Need::Admin]) {
        return;
    }
    let (store, uri) = memory();
    let names: Vec<_> = (0..7000).map(|n| format!("{}/{n}", n % 100)).collect();
    for name in &names {
        store.put(name, "of the store");
    }
    let Some(rig) = Rig::with_client(&uri, [].into(), |config| config.memory = 8 << 20, |_| {})
    else {
        return;
    };
    assert!(names.iter().all(|name| rig.path(name).is_file()));
    assert!(rig.mounted().stats().inodes > 7000, "the names alone fit");
    for name in &names {
        assert_eq!(fs::read_to_string(rig.path(name)).unwrap(), "of the store");
    }
    wait_for("forgotten names", || rig.mounted().stats().inodes < 6000);
}
