//! Mounts on directories and files inside a mount, as pods have them.

use std::fs;
use std::path::PathBuf;

use nix::mount::{MntFlags, MsFlags, mount, umount2};

use crate::mount::support::{Rig, S3Server, TTL, wait_for};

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
    if !nix::unistd::geteuid().is_root() {
        return millpond_s3_fixture::skip("only root can mount inside a mount");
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
