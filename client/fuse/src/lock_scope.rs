//! Decides for which files the coordinators keep the locks, and what that costs an open file.
//!
//! With `--locks cluster` they keep all locks. Otherwise they keep those in cluster mounts with the
//! option `shared`, if there was one when the mount was made: only then can the kernel be asked to
//! send lock requests.

use millpond_client::FileSystem;
use millpond_proto::MemberState;
use millpond_proto::profile::SHARED_OPTION;

use crate::mount_state::MountState;

/// The beginning of the caveat about a shared cluster mount whose locks a mount does not share.
pub(crate) const NOT_SHARED: &str = "locks hold on this host only, despite";

/// The demands of locks on a handle that is being opened.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OpenNeeds {
    /// True if the kernel must report each `close`, which ends the caller's `fcntl` locks.
    /// Otherwise they end with the handle.
    pub(crate) reports_close: bool,
    /// False if a lock may have to move the handle to another version.
    pub(crate) allows_passthrough: bool,
}

/// Reports whether the coordinators keep new locks of the object `path`.
pub(crate) fn is_cluster_wide(mount: &MountState, path: &str) -> bool {
    mount.open.locks_everywhere() || (mount.open.has_shared_locks() && mount.fs.is_shared(path))
}

/// Returns the demands of locks on a new handle of `ino`.
pub(crate) fn needs_of_open(mount: &MountState, ino: u64) -> OpenNeeds {
    if !mount.open.has_shared_locks() {
        return OpenNeeds {
            reports_close: mount.open.gets_locks,
            allows_passthrough: true,
        };
    }
    let locks = &mount.open.locks;
    let path = mount.inodes.lock().path(ino);
    let shared = path.filter(|path| mount.fs.is_shared(path));
    OpenNeeds {
        reports_close: shared.is_some() || mount.volumes.is_used() || locks.keeper(ino).is_some(),
        allows_passthrough: shared.is_none_or(|path| !locks.may_have_locked(&path)),
    }
}

/// Lets a program that has just got a lock see what other hosts changed before they released theirs.
pub(crate) async fn see_changes_of_others(mount: &MountState) {
    if mount.open.locks_everywhere() {
        return mount.fs.forget_everything();
    }
    // The nodes have told this mount and its kernel of each change before it returned.
    if has_active_node(&mount.fs) {
        return;
    }
    for path in shared_mounts(mount) {
        // It fails only for a malformed path.
        let _ = mount.fs.refresh(&path, true).await;
    }
}

fn has_active_node(fs: &FileSystem) -> bool {
    let view = fs.view();
    view.members
        .iter()
        .any(|it| it.state == MemberState::Active)
}

fn shared_mounts(mount: &MountState) -> Vec<String> {
    mount.fs.shared_mounts(&mount.control.options.subtree)
}

/// Returns the scope as `.millpond/config` shows it.
pub(crate) fn name(mount: &MountState) -> &'static str {
    if mount.open.locks_everywhere() {
        "cluster"
    } else if mount.open.cluster_locks.is_some() && !shared_mounts(mount).is_empty() {
        "shared"
    } else {
        "local"
    }
}

/// Returns the path of each shared cluster mount whose locks this mount does not share, with a
/// sentence about it.
pub(crate) fn caveats(mount: &MountState) -> Vec<(String, String)> {
    if mount.open.cluster_locks.is_some() {
        return Vec::new();
    }
    let why = match mount.fs.config().coordinators.is_empty() {
        true => "this mount has no cluster",
        false => "this mount was made before the option was set, or with --locks local",
    };
    let caveat = |path| (path, format!("{NOT_SHARED} {SHARED_OPTION}=true: {why}"));
    shared_mounts(mount).into_iter().map(caveat).collect()
}

/// Logs the [`caveats`] that are not `logged` yet.
pub(crate) fn log_new_caveats(mount: &MountState, logged: &mut Vec<(String, String)>) {
    let present = caveats(mount);
    for (path, text) in present.iter().filter(|it| !logged.contains(it)) {
        tracing::warn!(path, "{text}");
    }
    *logged = present;
}
