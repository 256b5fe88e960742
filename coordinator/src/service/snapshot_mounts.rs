//! Rules for the [mounts of snapshots that follow a base](millpond_proto::snapshot_mount). They are
//! the only mounts that a team may add and remove.
//!
//! A team chooses the path, the directory of its base and the snapshot. All that decides where
//! requests go, with which credentials, and how much is cached, stays the operator's.

use millpond_proto::metadata::MODE_OPTION;
use millpond_proto::profile::is_read_only;
use millpond_proto::snapshot_mount::{SNAPSHOT_OF_OPTION, is_inherited};
use millpond_proto::{Mount, MountPath, MountTable};

use super::rights::denied;
use super::teams::JobScope;
use crate::engine::MountChange;
use crate::failure::Failure;

/// Most snapshots of one base to which a team may add. All teams share the mount table.
const MAX_TEAM_SNAPSHOTS: usize = 64;

/// Checks that the caller may add `mount` to `table`, and returns it as views will have it.
pub(super) fn check_addition(
    mount: &Mount,
    table: &MountTable,
    scope: &JobScope,
) -> Result<Mount, Failure> {
    if matches!(scope, JobScope::Team { .. }) {
        check_team_addition(mount, table, scope).map_err(denied)?;
    }
    if let Some(key) = mount.options.keys().find(|key| is_inherited(key)) {
        refuse_own_value(mount, key)?;
    }
    table.completed(mount).ok_or_else(|| {
        Failure::invalid(format!(
            "{} is no snapshot of the cluster mount that {SNAPSHOT_OF_OPTION} names",
            mount.ufs
        ))
    })
}

fn check_team_addition(mount: &Mount, table: &MountTable, scope: &JobScope) -> Result<(), String> {
    let path = &mount.path;
    // One answer for all bases that are not the team's, so that it learns nothing of them.
    let Some(base) = table.base_of(mount).filter(|it| scope.covers(&it.path)) else {
        return Err(
            "a token for the role team may add only snapshots of its own cluster mounts: \
             `millpond mounts add PATH CLUSTER-PATH --option snapshot=NAME`"
                .to_owned(),
        );
    };
    if !scope.covers(path) {
        return Err(format!(
            "{path} is not at or below a path of the team's token; choose one that is"
        ));
    }
    let is_allowed = |key: &&String| [SNAPSHOT_OF_OPTION, MODE_OPTION].contains(&key.as_str());
    if let Some(key) = mount.options.keys().find(|key| !is_allowed(key)) {
        return Err(format!(
            "a team may not set the option {key}: the snapshot has the options of {}",
            base.path
        ));
    }
    // Other teams may read that mount, and would get this team's files in place of its own.
    let may_cover = |outer: &Mount| {
        let is_writable_base = outer.id == base.id && !is_read_only(&base.options);
        outer.path == *path || is_writable_base || !scope.covers(&outer.path)
    };
    if let Some((outer, _)) = table.resolve(path.as_str()).filter(|it| !may_cover(it.0)) {
        return Err(format!(
            "{path} lies in the cluster mount {}, whose files a team may not hide; choose a path \
             beside it",
            outer.path
        ));
    }
    if table.snapshots_of(&base.path).count() >= MAX_TEAM_SNAPSHOTS {
        return Err(format!(
            "{} has {MAX_TEAM_SNAPSHOTS} mounted snapshots; remove one with `millpond mounts rm`",
            base.path
        ));
    }
    Ok(())
}

/// Checks that `change` leaves the base of `mount`, and what it inherits, as they are.
pub(super) fn check_update(mount: &Mount, change: &MountChange) -> Result<(), Failure> {
    for key in change.set.keys().chain(&change.unset) {
        if key == SNAPSHOT_OF_OPTION {
            let message = format!("{key} cannot be changed: remove the mount, and add it again");
            return Err(Failure::invalid(message));
        }
        if is_inherited(key) {
            refuse_own_value(mount, key)?;
        }
    }
    Ok(())
}

/// Fails if `mount` has a base, from which it takes the option `key`.
fn refuse_own_value(mount: &Mount, key: &str) -> Result<(), Failure> {
    mount.snapshot_of().map_or(Ok(()), |base| {
        Err(Failure::invalid(format!(
            "{} takes the option {key} from {base}: change it there, or mount the snapshot by its URI",
            mount.path
        )))
    })
}

/// Checks that the caller may remove the mount at `path`, and that it is no other's base.
pub(super) fn check_removal(
    path: &MountPath,
    table: &MountTable,
    scope: &JobScope,
) -> Result<(), Failure> {
    let base = table.at(path).and_then(|mount| table.base_of(mount));
    let is_own = scope.covers(path) && base.is_some_and(|base| scope.covers(&base.path));
    if matches!(scope, JobScope::Team { .. }) && !is_own {
        return Err(denied(format!(
            "a token for the role team may remove only the snapshots of its own cluster mounts, \
             and {path} is none"
        )));
    }
    let snapshots = Vec::from_iter(table.snapshots_of(path).map(|it| it.path.as_str()));
    if snapshots.is_empty() {
        return Ok(());
    }
    Err(Failure::invalid(format!(
        "mounted snapshots use the options of {path}; remove them first: {}",
        snapshots.join(", ")
    )))
}

#[cfg(test)]
mod tests {
    use millpond_proto::{ErrorKind, MountId};

    use super::*;

    fn path(text: &str) -> MountPath {
        MountPath::parse(text).unwrap()
    }

    fn mount(at: &str, ufs: &str, options: &[(&str, &str)]) -> Mount {
        Mount {
            id: MountId(at.len() as u64),
            path: path(at),
            ufs: ufs.to_owned(),
            options: options.iter().map(|&(k, v)| (k.into(), v.into())).collect(),
        }
    }

    fn snapshot(at: &str, source: &str, base: &str) -> Mount {
        let ufs = format!("snapshot+s3://b/{source}@v1");
        mount(at, &ufs, &[(SNAPSHOT_OF_OPTION, base)])
    }

    fn table() -> MountTable {
        let mut table = MountTable::default();
        for mount in [
            mount("/", "s3://b/root", &[]),
            mount("/a/train", "s3://b/train", &[("cache_quota", "1GiB")]),
            mount("/common", "s3://b/common", &[("read_only", "true")]),
            mount("/other", "s3://b/other", &[]),
            snapshot("/a/gift", "other", "/other"),
            snapshot("/a/v0", "train", "/a/train"),
            snapshot("/published", "train", "/a/train"),
        ] {
            table.add(mount).unwrap();
        }
        table
    }

    fn team() -> JobScope {
        JobScope::Team {
            token: "7ea3".to_owned(),
            mounts: vec![path("/a"), path("/common")],
        }
    }

    #[test]
    fn a_team_adds_only_snapshots_of_its_own_files_at_its_own_paths() {
        let add = |mount: &Mount| check_addition(mount, &table(), &team());
        for at in ["/a/v1", "/a/train/v1"] {
            let whole = add(&snapshot(at, "train/cats", "/a/train")).unwrap();
            assert_eq!(whole.options["cache_quota"], "1GiB");
        }
        add(&snapshot("/a/v1", "common", "/common")).unwrap();
        let with_option = |key: &str| {
            let mut mount = snapshot("/a/v1", "train", "/a/train");
            mount.options.insert(key.to_owned(), "x".to_owned());
            mount
        };
        for (mount, cause) in [
            (mount("/a/x", "s3://b/train", &[]), "only snapshots"),
            (
                mount("/a/x", "snapshot+s3://b/train@v1", &[]),
                "only snapshots",
            ),
            (snapshot("/a/x", "other", "/other"), "only snapshots"),
            (snapshot("/a/x", "other", "/a/train"), "only snapshots"),
            (snapshot("/a/x", "other", "/a/gift"), "only snapshots"),
            (snapshot("/a/x", "train2", "/a/train"), "only snapshots"),
            (snapshot("/ab", "train", "/a/train"), "not at or below"),
            (snapshot("/common/x", "train", "/a/train"), "may not hide"),
            (snapshot("/common/x", "common", "/common"), "may not hide"),
            (with_option("endpoint"), "may not set"),
            (with_option("cache_quota"), "may not set"),
            (with_option("nodes_only"), "may not set"),
            (with_option("snapshots"), "may not set"),
            (with_option("anonymous_read"), "may not set"),
        ] {
            let refusal = add(&mount).unwrap_err();
            assert_eq!(refusal.kind(), ErrorKind::Denied, "{mount:?}");
            assert!(refusal.to_string().contains(cause), "{mount:?}: {refusal}");
        }
        // It would not count among the snapshots of its base.
        assert!(add(&snapshot("/a/v1", "train", "/a/train/")).is_err());
    }

    #[test]
    fn a_team_cannot_fill_the_table() {
        let mut table = table();
        let add = |n| {
            let mount = snapshot(&format!("/a/new-{n}"), "train", "/a/train");
            let whole = check_addition(&mount, &table, &team()).ok()?;
            table.add(whole).ok()
        };
        assert_eq!((0..1000).map_while(add).count(), MAX_TEAM_SNAPSHOTS - 2);
    }

    #[test]
    fn a_team_removes_only_its_own_snapshots_and_nobody_their_base() {
        check_removal(&path("/a/v0"), &table(), &team()).unwrap();
        for other in ["/a/train", "/a/gift", "/published", "/other", "/a/none"] {
            let refusal = check_removal(&path(other), &table(), &team()).unwrap_err();
            assert_eq!(refusal.kind(), ErrorKind::Denied, "{other}");
        }
        let refusal = check_removal(&path("/a/train"), &table(), &JobScope::All).unwrap_err();
        assert!(
            refusal.to_string().ends_with("/a/v0, /published"),
            "{refusal}"
        );
    }
}
