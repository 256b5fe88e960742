//! The private namespace of a job's mount. Other jobs do not see the mount, and it ends with the
//! job's last process, however that dies.
//!
//! Each mount has a mount namespace of its own, but the keepers of a job share their user namespace.
//! Linux refuses `process_vm_readv`, which MPI uses for long messages, between two of those.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::fd::{OwnedFd, RawFd};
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
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::thread::{
    CapabilitySet, capabilities, configure_capability_in_ambient_set, set_capabilities,
};

use super::marks;

/// The links to a process's namespaces, in the order in which they are entered.
const NAMESPACES: [&str; 2] = ["/proc/self/ns/user", "/proc/self/ns/mnt"];

/// Starts the command of `keeper` in a new namespace, in which it may mount at `dir`. If the host
/// allows none, starts it in this one. The caller must have one thread.
pub(super) fn spawn_in_new(
    dir: &Path,
    keeper: impl Fn() -> io::Result<Command>,
) -> anyhow::Result<()> {
    // A second attempt needs a new process: some hosts grant a namespace, but no rights in it.
    let Err(refusal) = spawn(&keeper, Some(dir)) else {
        return Ok(());
    };
    if preflight::check_right().is_err() {
        bail!(
            "no right to mount: this host refuses you a user namespace ({refusal}), and has no \
             fusermount3. Ask its administrators to allow unprivileged user namespaces, or to \
             install the package fuse3"
        );
    }
    spawn_in_this(keeper)
}

/// Starts the command of `keeper` in this namespace. The caller must have one thread.
pub(super) fn spawn_in_this(keeper: impl Fn() -> io::Result<Command>) -> anyhow::Result<()> {
    spawn(&keeper, None).context("cannot start the mount")
}

/// Starts the command of `keeper`, in a new namespace if that is to have a `private_dir`.
fn spawn(keeper: &impl Fn() -> io::Result<Command>, private_dir: Option<&Path>) -> io::Result<()> {
    let mut keeper = keeper()?;
    let badge = marks::name(BADGE, marks::of_user_namespace());
    keeper.stdout(memfd_create(&badge, MemfdFlags::CLOEXEC)?);
    let private_dir = private_dir.map(Path::to_owned);
    let prepare = move || {
        detach_from_rank()?;
        leave_descriptors()?;
        (private_dir.as_ref()).map_or(Ok(()), |dir| make_private(dir, &badge))
    };
    #[allow(unsafe_code, reason = "a new process cannot be prepared otherwise")]
    // SAFETY: the parent has one thread, so its child may allocate and use files.
    unsafe {
        keeper.pre_exec(prepare)
    };
    keeper.spawn().map(drop)
}

/// The purpose in the name of a keeper's *badge*: an empty file that is its stdout. `/proc` shows
/// that before the keeper's program has started, unlike its arguments.
const BADGE: &str = "keeper";

/// Returns the name of the badge of the process in the directory `process`, and some text after it.
fn badge_of(process: &Path) -> Option<String> {
    let stdout = fs::read_link(process.join("fd/1")).ok()?;
    Some(stdout.to_str()?.strip_prefix("/memfd:")?.to_owned())
}

/// Reports whether the process `pid` is a keeper.
pub(super) fn is_keeper(pid: Pid) -> bool {
    let badge = badge_of(Path::new(&format!("/proc/{pid}")));
    badge.is_some_and(|it| it.starts_with(&format!("millpond/{BADGE}/")))
}

/// Has `exec` close the rank's descriptors. A launcher learns of a failed rank when its socket
/// closes. Those stay that an argument or a variable names, as in `--token-file /dev/fd/3`.
#[allow(unsafe_code, reason = "an inherited descriptor has only a number")]
#[allow(clippy::disallowed_methods, reason = "any variable may name a file")]
fn leave_descriptors() -> io::Result<()> {
    let named = |text: OsString| text.to_str()?.rsplit_once("/fd/")?.1.parse().ok();
    let texts = std::env::args_os().chain(std::env::vars_os().map(|(_, value)| value));
    let needed: Vec<RawFd> = texts.filter_map(named).chain(0..=2).collect();
    for entry in fs::read_dir("/proc/self/fd")? {
        let number = entry?.file_name().to_str().and_then(|it| it.parse().ok());
        if let Some(number) = number.filter(|it| !needed.contains(it)) {
            // SAFETY: the call uses no memory, and the descriptor stays open in this program.
            unsafe { libc::fcntl(number, libc::F_SETFD, libc::FD_CLOEXEC) };
        }
    }
    Ok(())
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
fn make_private(dir: &Path, badge: &str) -> io::Result<()> {
    // Root needs no user namespace, which would cost it its rights to the files of others.
    if unshare(CloneFlags::CLONE_NEWNS).is_err() {
        if !join_user_namespace(badge) {
            let (user, group) = (geteuid(), getegid());
            unshare(CloneFlags::CLONE_NEWUSER)?;
            fs::write("/proc/self/setgroups", "deny")?;
            fs::write("/proc/self/uid_map", format!("{user} {user} 1"))?;
            fs::write("/proc/self/gid_map", format!("{group} {group} 1"))?;
        }
        unshare(CloneFlags::CLONE_NEWNS)?;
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

/// Enters the user namespace of another keeper with this `badge`. Reports whether there is one.
fn join_user_namespace(badge: &str) -> bool {
    // A process in a sandbox could wear the badge too, and would get rights over this one.
    let sandbox =
        |process: &Path| ["ns/pid", "ns/net"].map(|it| fs::read_link(process.join(it)).ok());
    let own = sandbox(Path::new("/proc/self"));
    let join = |process: &Path| {
        badge_of(process).is_some_and(|it| it.starts_with(badge))
            && sandbox(process) == own
            // The kernel refuses the namespace that this process is in, and those of other users.
            && File::open(process.join("ns/user"))
                .is_ok_and(|namespace| setns(namespace, CloneFlags::CLONE_NEWUSER).is_ok())
    };
    let mut processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    processes.any(|process| join(&process.path()))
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
