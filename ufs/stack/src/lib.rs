//! The one way to open a store of any kind.
//! This package is a part of Millpond's own programs, and is not meant for others.
//!
//! The layers, from the inside: the driver, its limits, write-back, encryption and compression. A
//! formatted volume has no write-back, and lies over the others. A snapshot lies over the driver
//! and its limits alone.

mod cluster_files;

use std::collections::BTreeMap;
use std::sync::Arc;

use millpond_proto::store_kind::is_snapshot;
use millpond_proto::{Mount, StoreKind, compiled_once};
use millpond_snapshot::RangeCache;
use millpond_ufs::{Ufs, UfsContext, UfsError};
use millpond_write_back::Cluster;
use millpond_write_log::WRITE_BACK_OPTION;

pub use self::cluster_files::ClusterFiles;

/// The use for which a store is opened.
#[derive(Debug, Clone, Copy)]
pub enum Role<'a> {
    /// A client or a cache node serves its files.
    Serve {
        /// The mount and its cluster. Without them, the option `write_back` is refused.
        mount: Option<(&'a Mount, &'a Arc<Cluster>)>,
        /// The process changes nothing, whatever the options allow.
        is_read_only: bool,
    },
    /// The store is examined as it is, without the changes that write-back has yet to ship.
    Trial,
}

/// Opens the store, snapshot or formatted volume at `uri`, with the `options` of its driver.
/// A mount of the model hub shares its trees through `cache`, and a snapshot its rows.
///
/// # Errors
/// The errors of [`millpond_ufs::open()`] and [`millpond_volume::Volume::open`].
#[compiled_once]
pub async fn open(
    uri: &str,
    options: &BTreeMap<String, String>,
    context: UfsContext,
    role: Role<'_>,
    cache: Option<&ClusterFiles>,
) -> Result<Arc<dyn Ufs>, UfsError> {
    if StoreKind::of(uri) == StoreKind::Volume {
        return millpond_volume::open(uri, &volume_options(options, role), context).await;
    }
    let files = match role {
        Role::Serve { mount, .. } => mount.zip(cache).map(|((it, _), cache)| cache.of(it.id)),
        Role::Trial => None,
    };
    if is_snapshot(uri) {
        let new_cache = || RangeCache::for_memory(context.memory());
        let ranges = cache.map_or_else(new_cache, |it| it.snapshot_ranges(new_cache));
        let nodes = files.map(|files| files as _);
        return millpond_snapshot::open(uri, options, context, ranges, nodes).await;
    }
    let mut limited = millpond_ufs::open_limited(uri, options, &context).await?;
    if let Role::Serve { mount, .. } = role {
        if let Some(files) = files {
            limited.share_through(files);
        }
        match mount.and_then(|(mount, cluster)| cluster.lay_over(mount, &limited.store)) {
            Some(overlay) => limited.store = overlay,
            None => limited.refuse_write_back()?,
        }
    }
    limited.encode().await
}

fn volume_options(options: &BTreeMap<String, String>, role: Role<'_>) -> BTreeMap<String, String> {
    let mut options = options.clone();
    match role {
        // Otherwise the volume would compact and delete blocks in the background.
        Role::Serve { is_read_only, .. } if is_read_only => {
            options.insert("read_only".to_owned(), "true".to_owned());
        }
        Role::Serve { .. } => {}
        // The coordinators refuse it, and say why.
        Role::Trial => drop(options.remove(WRITE_BACK_OPTION)),
    }
    options
}

#[cfg(test)]
mod tests {
    use millpond_proto::ErrorKind;
    use millpond_volume::FormatOptions;

    use super::*;

    const fn alone(is_read_only: bool) -> Role<'static> {
        Role::Serve {
            mount: None,
            is_read_only,
        }
    }

    fn options(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        let owned = |(name, value): &(&str, &str)| (name.to_string(), value.to_string());
        pairs.iter().map(owned).collect()
    }

    #[tokio::test]
    async fn write_back_needs_a_cluster_except_in_a_trial() {
        let (uri, context) = ("memory:///stack", UfsContext::detached);
        let on = options(&[("write_back", "2"), ("compression", "zstd")]);
        let refused = open(uri, &on, context(), alone(false), None)
            .await
            .unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::Invalid);
        assert!(refused.to_string().contains("needs a cluster"), "{refused}");
        let tried = open(uri, &on, context(), Role::Trial, None).await.unwrap();
        assert!(tried.object_uri("a").starts_with("zstd+"));
        let off = options(&[("write_back", "off")]);
        open(uri, &off, context(), alone(false), None)
            .await
            .unwrap();
    }

    #[tokio::test]
    async fn a_volume_follows_the_role() {
        let (dir, context) = (tempfile::tempdir().unwrap(), UfsContext::detached);
        let uri = format!("volume+file://{}", dir.path().display());
        let (none, write_back) = (options(&[]), options(&[("write_back", "2")]));
        let made = millpond_volume::format(&uri, &none, FormatOptions::default(), context());
        drop(made.await.unwrap());
        for (options, role, writes) in [
            (&none, alone(false), true),
            (&none, alone(true), false),
            (&write_back, Role::Trial, true),
        ] {
            let volume = open(&uri, options, context(), role, None).await.unwrap();
            assert_eq!(volume.abilities().write, writes, "{role:?}");
            volume.inodes().unwrap().close().await;
        }
    }
}
