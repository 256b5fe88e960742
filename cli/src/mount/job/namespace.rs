//! The private namespace of a job's mount. Other jobs do not see the mount, and it ends with the
//! job's last process, however that dies.

use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, bail};
use millpond_fuse::preflight;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, CpuSet, sched_setaffinity, setns, unshare};
use nix::sys::signal::{SigSet, Signal};
use nix::unistd::{Pid, getegid, geteuid};
use rustix::thread::{
    CapabilitySet, capabilities, configure_capability_in_ambient_set, set_capabilities,
};

/// The links to a process's namespaces, in the order in which they are entered.
const NAMESPACES: [&str; 2] = ["/proc/self/ns/user", "/proc/self/ns/mnt"];

/// Starts the command of `keeper` in a new namespace, in which it may mount at `dir`. If the host
/// allows none, starts it in this one. The caller must have one thread.
pub(super) fn spawn_in_new(
    dir: &Path,
    keeper: impl Fn() -> io::Result<Command>,
) -> anyhow::Result<()> {
    let spawn = |is_private: bool| {
        let (mut keeper, dir) = (keeper()?, dir.to_owned());
        let prepare = move || {
            detach_from_rank()?;
            match is_private {
                true => make_private(&dir),
                false => Ok(()),
            }
        };
        #[allow(unsafe_code, reason = "a new process cannot be prepared otherwise")]
        // SAFETY: the parent has one thread, so its child may allocate and use files.
        unsafe {
            keeper.pre_exec(prepare)
        };
        keeper.spawn().map(drop)
    };
    // A second attempt needs a new process: some hosts grant a namespace, but no rights in it.
    let Err(refusal) = spawn(true) else {
        return Ok(());
    };
    if preflight::check_right().is_err() {
        bail!(
            "no right to mount: this host refuses you a user namespace ({refusal}), and has no \
             fusermount3. Ask its administrators to allow unprivileged user namespaces, or to \
             install the package fuse3"
        );
    }
    spawn(false).context("cannot start the mount")
}

/// Keeps the rank's signals and its binding to CPUs from this process and its children.
fn detach_from_rank() -> io::Result<()> {
    nix::unistd::setsid()?;
    // Some sites signal every process of a job, and the command may save a file after that.
    let mut signals = SigSet::all();
    signals.remove(Signal::SIGCHLD);
    signals.thread_set_mask()?;
    let mut cpus = CpuSet::new();
    (0..CpuSet::count()).try_for_each(|cpu| cpus.set(cpu))?;
    // The kernel leaves the CPUs of the job's control group.
    let _ = sched_setaffinity(Pid::this(), &cpus);
    Ok(())
}

/// Moves this process into a new namespace, and makes `dir` read-only there.
fn make_private(dir: &Path) -> io::Result<()> {
    // Root needs no user namespace, which would cost it its rights to the files of others.
    if unshare(CloneFlags::CLONE_NEWNS).is_err() {
        let (user, group) = (geteuid(), getegid());
        unshare(CloneFlags::CLONE_NEWUSER | CloneFlags::CLONE_NEWNS)?;
        fs::write("/proc/self/setgroups", "deny")?;
        fs::write("/proc/self/uid_map", format!("{user} {user} 1"))?;
        fs::write("/proc/self/gid_map", format!("{group} {group} 1"))?;
        // Otherwise the next program would lose the right to mount.
        let mut sets = capabilities(None)?;
        sets.inheritable = CapabilitySet::SYS_ADMIN;
        set_capabilities(None, sets)?;
        configure_capability_in_ambient_set(CapabilitySet::SYS_ADMIN, true)?;
    }
    // Later mounts of the host, such as automounted homes, still arrive here.
    let none = None::<&str>;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none)?;
    let source = Some(preflight::PLACEHOLDER);
    Ok(mount(source, dir, Some("tmpfs"), MsFlags::MS_RDONLY, none)?)
}

/// Returns the descriptors with which another process can [`enter`] this one's namespace.
pub(super) fn descriptors() -> Vec<OwnedFd> {
    // A kernel without user namespaces lacks the first.
    let paths = NAMESPACES.into_iter().chain(["/"]);
    paths
        .filter_map(|path| Some(File::open(path).ok()?.into()))
        .collect()
}

/// Enters the namespace of these [`descriptors`], unless this process is in it. That changes its
/// working directory. It must have one thread.
pub(super) fn enter(descriptors: &[OwnedFd]) -> io::Result<()> {
    let (root, namespaces) = descriptors.split_last().ok_or(io::ErrorKind::InvalidData)?;
    let own = NAMESPACES.map(|path| fs::metadata(path).map(|it| it.ino()).ok());
    let mut has_moved = false;
    for namespace in namespaces {
        if !own.contains(&Some(rustix::fs::fstat(namespace)?.st_ino)) {
            setns(namespace, CloneFlags::empty())?;
            has_moved = true;
        }
    }
    if has_moved {
        // The kernel has taken this process out of a changed root.
        rustix::process::fchdir(root)?;
        rustix::process::chroot(".")?;
    }
    Ok(())
}
