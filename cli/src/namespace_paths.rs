//! Turns the paths that users type into paths of the namespace: those on a mount of this host, too.

use std::path::{Path, PathBuf};

use anyhow::bail;
use millpond_fuse::control::Config;
use millpond_process::UsageError;
use millpond_proto::{MountPath, MountTable};
use millpond_ufs::hub::HUB_URI;

use crate::connect::{ClusterArgs, namespace_path};
use crate::local_mount::LocalMount;

/// Resolves paths, and remembers the mount of this host that they are on.
#[derive(Debug, Default)]
pub(crate) struct PathResolver {
    mount: Option<(PathBuf, Config)>,
}

impl PathResolver {
    /// Returns `path` in the namespace. A path on a Millpond mount of this host stands for the same file in its cluster.
    pub(crate) fn resolve(&mut self, path: &Path) -> anyhow::Result<MountPath> {
        if path.to_string_lossy().contains("://") {
            let message = format!(
                "{} is a URI: name the path at which its store is mounted, as `millpond mounts ls` shows it",
                path.display()
            );
            return Err(UsageError(message).into());
        }
        // The file need not exist any more, and a link stands for its target.
        let found = match LocalMount::find_for_pattern(path)? {
            None => LocalMount::find_for_name(path)?,
            found => found,
        };
        let Some((mount, below)) = found else {
            return parse(path);
        };
        let config = mount.config()?;
        if config.cluster.is_none() {
            bail!(
                "the mount at {} has no cluster; `millpond fs prefetch` fills its own cache",
                mount.dir().display()
            );
        }
        if self
            .mount
            .as_ref()
            .is_some_and(|(_, known)| known.cluster != config.cluster)
        {
            bail!("the paths are on mounts of different clusters");
        }
        let resolved = parse(&Path::new(&config.subtree).join(below))?;
        self.mount = Some((mount.dir().to_owned(), config));
        Ok(resolved)
    }

    /// Does the same as [`resolve`](Self::resolve), and also takes a URI of the model hub that
    /// `cluster` has mounted.
    pub(crate) async fn resolve_with_hub(
        &mut self,
        path: &Path,
        cluster: &ClusterArgs,
    ) -> anyhow::Result<MountPath> {
        match path.to_str().filter(|text| text.starts_with(HUB_URI)) {
            Some(uri) => path_of_uri(&cluster.control()?.status().await?.view.mounts, uri),
            None => self.resolve(path),
        }
    }

    /// Does the same as [`resolve`](Self::resolve) by the text alone, for paths on the mount that the last one was on.
    pub(crate) fn resolve_like_last(&self, path: &Path) -> anyhow::Result<MountPath> {
        match self
            .mount
            .as_ref()
            .and_then(|(dir, config)| Some((path.strip_prefix(dir).ok()?, config)))
        {
            Some((below, config)) => parse(&Path::new(&config.subtree).join(below)),
            None => parse(path),
        }
    }

    /// Returns the flags for the cluster of the resolved paths: that of their mount, or else `named`.
    pub(crate) fn cluster(&self, named: &ClusterArgs) -> ClusterArgs {
        match &self.mount {
            Some((_, config)) => ClusterArgs {
                coordinator: config.coordinators.clone(),
                mount_state_dir: config.state_dir.as_ref().map(PathBuf::from),
                ..named.clone()
            },
            None => named.clone(),
        }
    }
}

/// Returns `path` as a path of the namespace.
fn parse(path: &Path) -> anyhow::Result<MountPath> {
    Ok(MountPath::parse(&namespace_path(path)?).map_err(|error| UsageError(error.to_string()))?)
}

/// Returns the path at which `uri` of the model hub is mounted. The narrowest mount counts.
fn path_of_uri(mounts: &MountTable, uri: &str) -> anyhow::Result<MountPath> {
    let places = mounts.iter().filter_map(|mount| {
        let below = uri.strip_prefix(mount.ufs.trim_end_matches('/'))?;
        (below.is_empty() || below.starts_with('/')).then_some((below, &mount.path))
    });
    let Some((below, root)) = places.min_by_key(|(below, _)| below.len()) else {
        let message = format!("{uri} is in no mount: run `millpond mounts add /hub {HUB_URI}`");
        return Err(UsageError(message).into());
    };
    let path = format!(
        "{}/{}",
        root.as_str().trim_end_matches('/'),
        below.trim_matches('/')
    );
    Ok(MountPath::parse(&path).map_err(|error| UsageError(error.to_string()))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_uri_of_the_hub_stands_for_its_path_in_the_narrowest_mount() {
        let mut mounts = MountTable::default();
        assert!(path_of_uri(&mounts, "hf://org/m").is_err());
        for (id, path, uri) in [(1, "/hub", "hf://"), (2, "/m", "hf://org/m")] {
            let mount = millpond_proto::Mount {
                id: millpond_proto::MountId(id),
                path: MountPath::parse(path).unwrap(),
                ufs: uri.to_owned(),
                options: Default::default(),
            };
            mounts.add(mount).unwrap();
        }
        for (uri, path) in [("hf://org/m", "/m"), ("hf://org/m@v1/a", "/hub/org/m@v1/a")] {
            assert_eq!(path_of_uri(&mounts, uri).unwrap().as_str(), path);
        }
    }
}
