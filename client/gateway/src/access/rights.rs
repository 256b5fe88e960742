//! The paths that the sender of a request may read, list and change. Pure.

use millpond_proto::change::is_below;
use millpond_proto::credentials::allows_anonymous_read;
use millpond_proto::{Mount, MountPath, MountTable};
use s3s::{S3Error, S3ErrorCode, S3Result};

/// The rights of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Rights {
    /// The request may use these paths and everything below them, or all if there is no list.
    Key {
        paths: Option<Vec<MountPath>>,
        read_only: bool,
    },
    /// The request may only read the mounts with the option `anonymous_read`, as every request may.
    Anonymous,
}

/// The use that a request makes of a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PathUse {
    Read,
    /// It sees the names of everything below the path.
    List,
    Change,
    /// It only learns that the directory exists.
    Find,
}

impl Rights {
    /// The rights of a request that may do everything.
    pub(crate) const ALL: Self = Self::Key {
        paths: None,
        read_only: false,
    };

    /// Checks that the request may make this use of `path`, in a namespace with `mounts`.
    ///
    /// # Errors
    /// `AccessDenied`.
    pub(crate) fn check(&self, mounts: &MountTable, path: &str, wanted: PathUse) -> S3Result<()> {
        if self.key_allows(path, wanted) || is_public(mounts, path, wanted) {
            return Ok(());
        }
        Err(denied(match self {
            Self::Anonymous => NEEDS_KEY,
            Self::Key {
                read_only: true, ..
            } if wanted == PathUse::Change => "This access key is read-only.",
            Self::Key { .. } => "This access key was made for other buckets or paths.",
        }))
    }

    /// Reports whether the access key itself allows this use of `path`.
    pub(crate) fn key_allows(&self, path: &str, wanted: PathUse) -> bool {
        let Self::Key { paths, read_only } = self else {
            return false;
        };
        let covers = |own: &MountPath| {
            own.strip(path).is_some() || (wanted == PathUse::Find && is_below(own.as_str(), path))
        };
        !(*read_only && wanted == PathUse::Change)
            && paths.as_ref().is_none_or(|paths| paths.iter().any(covers))
    }
}

/// The answer to a request without a key.
pub(crate) const NEEDS_KEY: &str = "This request needs an access key: one of the gateway's --keys, or one from `millpond token create --role s3`. A gateway without keys serves only root and its own user, on the loopback device.";

/// Returns `AccessDenied` with `message`.
pub(crate) fn denied(message: &'static str) -> S3Error {
    S3Error::with_message(S3ErrorCode::AccessDenied, message)
}

/// Reports whether everybody may make this use of `path`.
fn is_public(mounts: &MountTable, path: &str, wanted: PathUse) -> bool {
    let is_open = |mount: &Mount| allows_anonymous_read(&mount.options).unwrap_or(false);
    let holder_is_open = mounts
        .resolve(path)
        .is_some_and(|(mount, _)| is_open(mount));
    let mut nested = mounts
        .iter()
        .filter(|mount| is_below(mount.path.as_str(), path));
    match wanted {
        PathUse::Read | PathUse::Find => holder_is_open,
        PathUse::List => holder_is_open && nested.all(is_open),
        PathUse::Change => false,
    }
}

#[cfg(test)]
mod tests {
    use millpond_proto::MountId;

    use super::PathUse::{Change, Find, List, Read};
    use super::*;

    #[test]
    fn rights_end_at_the_borders_of_paths_and_mounts() {
        let mut mounts = MountTable::default();
        for (id, (path, open)) in (1..).zip([
            ("/open", "true"),
            ("/open/a/secret", "false"),
            ("/data", "false"),
        ]) {
            let options = [("anonymous_read".to_owned(), open.to_owned())].into();
            let path = MountPath::parse(path).unwrap();
            mounts
                .add(Mount {
                    id: MountId(id),
                    path,
                    ufs: format!("s3://b{id}"),
                    options,
                })
                .unwrap();
        }
        let reader = &Rights::Key {
            paths: Some(vec![MountPath::parse("/data/a").unwrap()]),
            read_only: true,
        };
        let nobody = &Rights::Anonymous;
        for (rights, path, allowed) in [
            (reader, "/data/a/x", &[Read, List, Find][..]),
            (reader, "/data/ab", &[]),
            (reader, "/data", &[Find]),
            (nobody, "/data/a/x", &[]),
            (nobody, "/open/b", &[Read, List, Find]),
            (nobody, "/open/a", &[Read, Find]),
            (nobody, "/open/a/secret/x", &[]),
            (&Rights::ALL, "/", &[Read, List, Change, Find]),
        ] {
            for wanted in [Read, List, Change, Find] {
                let is_allowed = rights.check(&mounts, path, wanted).is_ok();
                assert_eq!(
                    is_allowed,
                    allowed.contains(&wanted),
                    "{rights:?} {wanted:?} {path}"
                );
            }
        }
    }
}
