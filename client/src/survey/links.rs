//! Resolves symbolic links within the namespace, as the kernel does on a mount.

use std::sync::Arc;

use millpond_proto::change::{is_below, parent};
use millpond_proto::path::join;
use millpond_proto::{ErrorKind, MountPath};
use millpond_ufs::EntryKind;

use super::refresh::Refresher;
use crate::attr::Attr;
use crate::changing::ChangeService;
use crate::error::ClientError;

/// Most links that one path may lead through, as in Linux.
const MAX_LINKS: usize = 40;

/// Finds the real paths behind links.
pub(super) struct LinkResolver {
    pub(super) files: Arc<ChangeService>,
    /// Present for a load, which must not trust cached metadata.
    pub(super) refresher: Option<Refresher>,
    /// The paths that a team's job must not leave.
    pub(super) within: Option<Vec<MountPath>>,
}

impl LinkResolver {
    /// Returns the path without links for which `path` stands, and its attributes.
    pub(super) async fn resolve(&self, path: &str) -> Result<(String, Attr), ClientError> {
        self.check_within(path, path)?;
        // A local store looks through links by itself, but readers use the blocks of the real path.
        let abilities = self.files.reading.cluster.abilities(path).await;
        if abilities.is_ok_and(|it| it.local_files)
            && let Some(link) = self.link_above(path).await
        {
            return self.follow(path, link).await;
        }
        let link = match self.files.stat(path).await {
            Ok(attr) if attr.kind != EntryKind::Symlink => return Ok((path.to_owned(), attr)),
            Ok(_) => path,
            Err(error) if error.kind().is_transient() => return Err(error),
            Err(error) => self.link_above(path).await.ok_or(error)?,
        };
        self.follow(path, link).await
    }

    /// Checks that `real`, to which `path` leads, may be visited. The error names only `path`.
    pub(super) fn check_within(&self, path: &str, real: &str) -> Result<(), ClientError> {
        match &self.within {
            Some(allowed) if !allowed.iter().any(|it| it.covers(real)) => {
                Err(ClientError::BadPath {
                    path: path.to_owned(),
                    why: "it leads out of the cluster mounts of the job's token",
                })
            }
            _ => Ok(()),
        }
    }

    /// Returns the first link among the directories of `path`.
    async fn link_above<'a>(&self, path: &'a str) -> Option<&'a str> {
        for (end, _) in path.match_indices('/').skip(1) {
            if self.files.stat(&path[..end]).await.ok()?.kind == EntryKind::Symlink {
                return Some(&path[..end]);
            }
        }
        None
    }

    /// Resolves `path` name by name, from its first `link` on.
    async fn follow(&self, path: &str, link: &str) -> Result<(String, Attr), ClientError> {
        let dir = parent(link).unwrap_or("/");
        let unusable = |why| ClientError::BadPath {
            path: path.to_owned(),
            why,
        };
        let (mut real, mut ahead, mut links) =
            (dir.to_owned(), reversed_names(&path[dir.len()..]), 0);
        while let Some(name) = ahead.pop() {
            if name == ".." {
                real = parent(&real)
                    .ok_or_else(|| unusable("a link leads out of the namespace"))?
                    .to_owned();
                continue;
            }
            let next = join(&real, &name);
            // A link from one allowed path to another passes the directories above them.
            let mut allowed = self.within.iter().flatten();
            if !allowed.any(|it| is_below(it.as_str(), &next)) {
                self.check_within(path, &next)?;
            }
            self.refresh(&next, true).await?;
            if self.files.stat(&next).await?.kind != EntryKind::Symlink {
                real = next;
                continue;
            }
            links += 1;
            if links > MAX_LINKS {
                return Err(unusable("its links form a loop"));
            }
            let target = self.files.reading.read_link(&next).await?;
            if target.starts_with('/') {
                return Err(unusable(
                    "a link has an absolute target, which differs from host to host; make it relative",
                ));
            }
            ahead.extend(reversed_names(&target));
        }
        self.check_within(path, &real)?;
        self.refresh(&real, false).await?;
        let attr = self.files.stat(&real).await?;
        Ok((real, attr))
    }

    async fn refresh(&self, path: &str, is_passed: bool) -> Result<(), ClientError> {
        match &self.refresher {
            Some(refresher) => Box::pin(refresher.refresh_linked(path, is_passed)).await,
            None => Ok(()),
        }
    }
}

/// Reports whether `error` says that a path leads to nothing.
pub(super) fn is_dead_end(error: &ClientError) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Invalid)
}

/// Returns the names in `path`, the last one first.
fn reversed_names(path: &str) -> Vec<String> {
    path.rsplit('/')
        .filter(|name| !matches!(*name, "" | "."))
        .map(str::to_owned)
        .collect()
}
