//! Mounting and unmounting, in normal order and not.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::time::{Duration, Instant};

use millpond_fuse::unmount::{Force, UnmountError, unmount};
use millpond_fuse::{MountError, MountOptions, MountedFs, Unmounted, mountinfo};
use millpond_s3_fixture::{Need, lacks};

use crate::mount::support::{Rig, errno, local, memory, wait_for};

fn is_mounted(dir: &Path) -> bool {
    mountinfo::mount_at(dir).unwrap().is_some()
}

/// Mounts a store that has the file `f`.
fn rig() -> Option<Rig> {
    let (store, uri) = memory();
    store.put("f", "content");
    Rig::new(&uri)
}

#[test]
fn unmount_leaves_an_empty_directory() {
    let Some(mut rig) = rig() else { return };
    assert!(is_mounted(rig.dir()));
    assert_eq!(std::fs::read(rig.path("f")).unwrap(), b"content");
    let mounted = rig.mounted.take().unwrap();
    let how = rig.runtime.block_on(mounted.unmount()).unwrap();
    assert_eq!(how, Unmounted::Clean);
    assert!(!is_mounted(rig.dir()));
    assert_eq!(std::fs::read_dir(rig.dir()).unwrap().count(), 0);
}

#[test]
fn drop_unmounts() {
    let Some(mut rig) = rig() else { return };
    drop(rig.mounted.take());
    wait_for("the mount to go", || !is_mounted(rig.dir()));
}

#[test]
fn a_busy_mount_is_detached_and_its_readers_continue() {
    let Some(mut rig) = rig() else { return };
    let mut file = File::open(rig.path("f")).unwrap();
    let mounted = rig.mounted.take().unwrap();
    let error = unmount(rig.dir(), Force::Clean).unwrap_err();
    assert!(matches!(error, UnmountError::Busy { .. }), "{error}");
    assert!(error.to_string().contains("--lazy"), "{error}");
    let how = rig.runtime.block_on(mounted.unmount()).unwrap();
    assert_eq!(how, Unmounted::Lazy);
    assert!(!is_mounted(rig.dir()));
    let mut content = String::new();
    file.read_to_string(&mut content).unwrap();
    assert_eq!(content, "content");
}

#[test]
fn a_mount_that_somebody_else_unmounts_ends() {
    let Some(mut rig) = rig() else { return };
    let deadline = Instant::now() + Duration::from_secs(10);
    // Requests from the start of the mount may keep it busy for a moment.
    while let Err(error) = unmount(rig.dir(), Force::Clean) {
        let busy = matches!(error, UnmountError::Busy { .. });
        assert!(busy && Instant::now() < deadline, "{error}");
        std::thread::yield_now();
    }
    let mounted = rig.mounted.take().unwrap();
    rig.runtime.block_on(async {
        let ended = tokio::time::timeout(Duration::from_secs(10), mounted.ended());
        ended.await.unwrap();
        assert_eq!(mounted.unmount().await.unwrap(), Unmounted::Before);
    });
    let error = unmount(rig.dir(), Force::Clean).unwrap_err();
    assert!(matches!(error, UnmountError::NotMounted { .. }), "{error}");
}

/// Somebody unmounts the directory and mounts something else there, before the process of the old
/// mount notices. The kernel gives the new mount the device number of the old one.
#[test]
fn an_unmount_leaves_a_later_mount_at_the_same_directory() {
    let Some(mut rig) = rig() else { return };
    for is_used in [false, true] {
        let used = is_used.then(|| File::open(rig.path("f")).unwrap());
        let old = rig.mounted.take().unwrap();
        let force = if is_used { Force::Lazy } else { Force::Clean };
        wait_for("the old mount to go", || unmount(rig.dir(), force).is_ok());
        let handle = rig.runtime.handle().clone();
        let new = MountedFs::mount(rig.fs.clone(), handle, rig.dir(), &MountOptions::default());
        rig.mounted = Some(new.unwrap());
        drop(used);
        match is_used {
            true => drop(old),
            false => {
                let how = rig.runtime.block_on(old.unmount()).unwrap();
                assert_eq!(how, Unmounted::Before);
            }
        }
        assert!(is_mounted(rig.dir()));
        assert_eq!(std::fs::read(rig.path("f")).unwrap(), b"content");
    }
}

#[test]
fn force_ends_a_mount_in_use() {
    let Some(rig) = rig() else { return };
    let file = File::open(rig.path("f")).unwrap();
    unmount(rig.dir(), Force::Abort).unwrap();
    assert!(!is_mounted(rig.dir()));
    if is_mounted(Path::new("/sys/fs/fuse/connections")) || !lacks(&[Need::Admin]) {
        assert_ne!(errno(file.metadata()), 0);
    }
}

#[test]
fn a_mount_point_in_use_is_refused_and_stays() {
    let Some(rig) = rig() else { return };
    let handle = rig.runtime.handle().clone();
    let options = MountOptions::default();
    let error = MountedFs::mount(rig.fs.clone(), handle, rig.dir(), &options).unwrap_err();
    let message = error.to_string();
    assert!(
        matches!(error, MountError::AlreadyMounted { .. }),
        "{message}"
    );
    assert!(message.contains("millpond:test"), "{message}");
    assert_eq!(std::fs::read(rig.path("f")).unwrap(), b"content");
}

#[test]
fn invalid_options_are_refused() {
    let Some(rig) = rig() else { return };
    let options = MountOptions {
        file_mode: 0o100_644,
        ..MountOptions::default()
    };
    let handle = rig.runtime.handle().clone();
    let error = MountedFs::mount(rig.fs.clone(), handle, rig.dir(), &options).unwrap_err();
    assert!(error.to_string().contains("file mode"), "{error}");
}

#[test]
fn readahead_is_raised_where_permitted() {
    let (_store, uri) = local();
    let Some(rig) = Rig::with(&uri, Default::default(), |mount| mount.read_ahead_kb = 2048) else {
        return;
    };
    let entry = mountinfo::mount_at(rig.dir()).unwrap().unwrap();
    let (major, minor) = entry.device;
    let file = format!("/sys/class/bdi/{major}:{minor}/read_ahead_kb");
    match std::fs::OpenOptions::new().write(true).open(&file) {
        Ok(_) => assert_eq!(std::fs::read_to_string(&file).unwrap().trim(), "2048"),
        Err(error) => crate::mount::support::skip(format!("{file}: {error}")),
    }
}

#[test]
fn a_further_mount_of_this_process_uploads_no_file_that_it_is_writing() {
    // Only then does a mount open its pipes.
    if lacks(&[Need::Admin]) {
        return;
    }
    let (store, uri) = local();
    let mount = || Rig::with(&uri, Default::default(), |mount| mount.read_only = false);
    let Some(first) = mount() else {
        return;
    };
    let _unfinished = File::create(first.path("f")).unwrap();
    let further = mount().unwrap();
    // The pipe has a reader once the mount has opened it.
    drop(File::create(further.path(".millpond/refresh")).unwrap());
    assert!(!store.path().join("f").exists());
}
