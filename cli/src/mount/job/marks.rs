//! Tells which `run`s belong together. Those with equal *marks* share a mount, or a user namespace.

#![allow(clippy::disallowed_methods, reason = "these variables are no settings")]

use std::env::var_os;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::fd::BorrowedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use md5::{Digest as _, Md5};
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use nix::unistd::{getegid, geteuid, getppid};
use rustix::process::{Resource, getrlimit};

/// Beginnings of the names of the variables that can change which store a mount shows, or how.
const MOUNT_VARIABLES: [&str; 5] = ["MILLPOND_", "AWS_", "AZURE_", "GOOGLE_", "HF_"];

/// Returns what the ranks of one job have in common, if their command `line` asks for the same
/// mount. Call it before this process opens a socket.
///
/// Different jobs must not share one: a batch system kills the keeper with the job that started it.
pub(super) fn of_mount(line: &[OsString]) -> Vec<OsString> {
    let mut marks = slurm_step().unwrap_or_else(|| {
        let launcher = mpi_launcher().unwrap_or_else(|| vec![starter().into()]);
        [launcher, control_group()].concat()
    });
    marks.push(geteuid().to_string().into());
    marks.extend(["ns/mnt", "ns/pid", "root", "cwd"].map(own_link));
    marks.extend_from_slice(&line[1..]);
    let counts = |name: &OsStr| {
        let begins = |start: &&str| name.as_bytes().starts_with(start.as_bytes());
        MOUNT_VARIABLES.iter().any(begins)
    };
    let mut variables = Vec::from_iter(std::env::vars_os().filter(|(name, _)| counts(name)));
    variables.sort_unstable();
    marks.extend(variables.into_iter().flat_map(<[OsString; 2]>::from));
    marks
}

/// Returns what the `run`s of one user namespace have in common.
///
/// A namespace outlives its maker, so unrelated commands may share it. But it keeps some of its
/// maker's resource limits, which therefore have to be the same.
pub(super) fn of_user_namespace() -> Vec<OsString> {
    let mut marks = slurm_step().unwrap_or_else(control_group);
    marks.push(format!("{}:{}", geteuid(), getegid()).into());
    marks.push(own_link("ns/user"));
    let kept_limits = [
        Resource::Nproc,
        Resource::Sigpending,
        Resource::Msgqueue,
        Resource::Memlock,
    ];
    marks.push(format!("{:?}", kept_limits.map(|limit| getrlimit(limit).current)).into());
    marks
}

/// Returns a name for this `purpose` and these `marks`.
pub(super) fn name(purpose: &str, marks: impl IntoIterator<Item: AsRef<OsStr>>) -> String {
    let mut digest = Md5::new();
    for mark in marks {
        digest.update(mark.as_ref().as_bytes());
        digest.update([0]);
    }
    format!("millpond/{purpose}/{}", hex::encode(digest.finalize()))
}

fn slurm_step() -> Option<Vec<OsString>> {
    Some(vec![var_os("SLURM_JOB_ID")?, var_os("SLURM_STEP_ID")?])
}

fn control_group() -> Vec<OsString> {
    let groups = fs::read_to_string("/proc/self/cgroup");
    vec![groups.unwrap_or_default().into()]
}

fn own_link(name: &str) -> OsString {
    let target = fs::read_link(Path::new("/proc/self").join(name));
    target.unwrap_or_default().into()
}

/// Names the launcher by what MPI itself uses to reach it, which also passes through scripts: PMIx
/// for Open MPI, and PMI for MPICH and its relatives. Returns `None` outside an MPI job.
fn mpi_launcher() -> Option<Vec<OsString>> {
    let marks = [var_os("PMIX_NAMESPACE"), var_os("PMI_PORT"), pmi_peer()];
    (marks.iter().any(Option::is_some)).then(|| marks.map(Option::unwrap_or_default).into())
}

/// Returns the ID of the process that has made the socket in `PMI_FD`.
#[allow(unsafe_code, reason = "an inherited descriptor has only a number")]
fn pmi_peer() -> Option<OsString> {
    let number: u32 = var_os("PMI_FD")?.to_str()?.parse().ok()?;
    fs::read_link(format!("/proc/self/fd/{number}")).ok()?;
    // SAFETY: the descriptor is open, and this process has no other thread that could close it.
    let socket = unsafe { BorrowedFd::borrow_raw(number.cast_signed()) };
    let peer = getsockopt(&socket, PeerCredentials).ok()?.pid();
    (peer > 0).then(|| peer.to_string().into())
}

/// Returns the ID of the process that has started this `run`, or the outermost of nested ones.
fn starter() -> String {
    let field = |pid: &str, name: &str| {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let value = status.lines().find_map(|line| line.strip_prefix(name))?;
        Some(value.trim().to_owned())
    };
    let program = field("self", "Name:");
    let mut pid = getppid().to_string();
    while field(&pid, "Name:") == program
        && let Some(parent) = field(&pid, "PPid:")
    {
        pid = parent;
    }
    pid
}
