//! Cluster mounts of snapshots that follow a live mount, their *base*.
//!
//! The coordinators store only the own options of such a mount. Each view adds those of the base,
//! so credentials, `nodes_only` and the quota are kept in one place, and change for all at once.

use crate::credentials::ANONYMOUS_READ_OPTION;
use crate::metadata::{MODE_OPTION, STALE_OPTION, TTL_OPTION};
use crate::mount::{Mount, MountPath, MountTable};
use crate::schedule::{LOAD_PATH_OPTION, LOAD_SCHEDULE_OPTION};
use crate::store_kind::snapshot_source;

/// Mount option: the path of the base.
pub const SNAPSHOT_OF_OPTION: &str = "snapshot_of";

/// Reports whether a snapshot's mount takes the option `key` from its base.
pub fn is_inherited(key: &str) -> bool {
    const OWN: [&str; 9] = [
        SNAPSHOT_OF_OPTION,
        MODE_OPTION,
        TTL_OPTION,
        STALE_OPTION,
        LOAD_SCHEDULE_OPTION,
        LOAD_PATH_OPTION,
        ANONYMOUS_READ_OPTION,
        "snapshots",
        "write_back",
    ];
    !OWN.contains(&key)
}

impl Mount {
    /// Returns the path of its base, if it names one.
    pub fn snapshot_of(&self) -> Option<&str> {
        self.options.get(SNAPSHOT_OF_OPTION).map(String::as_str)
    }
}

impl MountTable {
    /// Returns the base that `mount` names, if `mount` is a snapshot of that base's files.
    pub fn base_of(&self, mount: &Mount) -> Option<&Mount> {
        let named = mount.snapshot_of()?;
        let path = MountPath::parse(named).ok();
        let base = self.at(&path.filter(|it| it.as_str() == named)?)?;
        let below = snapshot_source(&mount.ufs)?.strip_prefix(base.ufs.trim_end_matches('/'))?;
        let is_within = MountPath::parse(if below.is_empty() { "/" } else { below }).is_ok();
        (is_within && base.snapshot_of().is_none()).then_some(base)
    }

    /// Returns the mounts whose base is at `path`.
    pub fn snapshots_of<'a>(&'a self, path: &'a MountPath) -> impl Iterator<Item = &'a Mount> {
        self.iter()
            .filter(|it| it.snapshot_of() == Some(path.as_str()))
    }

    /// Returns the mount whose `cache_quota` the blocks of `mount` take: its base, or itself.
    pub fn quota_holder<'a>(&'a self, mount: &'a Mount) -> &'a Mount {
        self.base_of(mount).unwrap_or(mount)
    }

    /// Returns `mount` with the options that it inherits; `None` if it names a base that it lacks.
    pub fn completed(&self, mount: &Mount) -> Option<Mount> {
        let mut whole = mount.clone();
        if mount.snapshot_of().is_some() {
            let mut inherited = self.base_of(mount)?.options.clone();
            inherited.retain(|key, _| is_inherited(key));
            whole.options.retain(|key, _| !is_inherited(key));
            whole.options.extend(inherited);
        }
        Some(whole)
    }

    /// Returns the table for a view. A snapshot without its base would have neither quota nor
    /// credentials of its own, and is left out.
    pub fn with_inherited_options(&self) -> Self {
        Self::of(self.iter().filter_map(|it| self.completed(it)))
    }

    /// Returns the table of a view as the coordinators store it.
    pub fn without_inherited_options(&self) -> Self {
        Self::of(self.iter().cloned().map(|mut mount| {
            if mount.snapshot_of().is_some() {
                mount.options.retain(|key, _| !is_inherited(key));
            }
            mount
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MountId;

    fn mount(path: &str, ufs: &str, options: &[(&str, &str)]) -> Mount {
        Mount {
            id: MountId(path.len() as u64),
            path: MountPath::parse(path).unwrap(),
            ufs: ufs.to_owned(),
            options: options.iter().map(|&(k, v)| (k.into(), v.into())).collect(),
        }
    }

    #[test]
    fn only_a_snapshot_within_the_base_inherits_its_options() {
        let options = [("secret_access_key", "hush"), ("anonymous_read", "true")];
        let base = mount("/train", "s3://b/train/", &options);
        for (ufs, inherits) in [
            ("snapshot+s3://b/train@v1", true),
            ("snapshot+s3://b/train/cats@v1", true),
            ("snapshot+s3://b/train2@v1", false),
            ("snapshot+s3://b/train/../other@v1", false),
            ("snapshot+s3://b/train@x/y@v1", false),
            ("snapshot+s3://b@v1", false),
            ("s3://b/train", false),
        ] {
            let own = mount("/v1", ufs, &[(SNAPSHOT_OF_OPTION, "/train")]);
            let stored = MountTable::of([base.clone(), own.clone()]);
            let view = stored.with_inherited_options();
            assert_eq!(view.at(&own.path).is_some(), inherits, "{ufs}");
            if let Some(shown) = view.at(&own.path) {
                assert!(
                    shown
                        .options
                        .keys()
                        .eq(["secret_access_key", "snapshot_of"])
                );
                assert_eq!(view.quota_holder(shown), &base);
                assert_eq!(view.without_inherited_options(), stored);
            }
        }
    }
}
