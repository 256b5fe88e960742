//! The first step of a job: finds its files. A load also gives their attributes to the nodes that own them.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use millpond_client::{
    Attr, BlockNames, ClientError, FileKind, FindPurpose, WalkStep, WalkedFiles,
};
use millpond_proto::change::parent;
use millpond_proto::error::error_chain;
use millpond_proto::job::JobKind;
use millpond_proto::wire::frame::BlockSource;
use millpond_proto::wire::manage::{CacheCall, split_for_calls};
use millpond_proto::wire::query::{PathAttr, PathInMount, PathKind};
use millpond_proto::{ClusterView, ErrorKind, MountId, MountPath, NodeId};

use super::begin_load::ListedPaths;
use super::manifest::{Manifest, ManifestFile};
use super::run::JobRun;

/// Shortest lifetime of attributes for which it pays to give them to their owners.
const WORTH_REMEMBERING: Duration = Duration::from_secs(10);
/// Longest wait for a node to take attributes.
const REMEMBER_PATIENCE: Duration = Duration::from_secs(5);

/// Paths below a mount with their attributes.
type Attributes = Vec<(String, PathAttr)>;

impl JobRun {
    /// Adds the files at and below `roots` to `manifest`. Returns the roots of a free or unpin that do not exist: their
    /// blocks may still be cached.
    pub(super) async fn list(
        &self,
        roots: Box<dyn Iterator<Item = String> + Send>,
        manifest: &mut Manifest,
    ) -> io::Result<Vec<(String, ClientError)>> {
        let purpose = match self.spec.kind {
            JobKind::Load => FindPurpose::Load,
            _ => FindPurpose::Survey,
        };
        let (mut steps, mut missing) = (self.files.find_files(roots, purpose), Vec::new());
        let mut listed = ListedPaths::new(&self.spec.paths);
        let takes_missing = matches!(self.spec.kind, JobKind::Free | JobKind::Unpin);
        while let Some(step) = steps.next().await {
            match step {
                WalkStep::Files(found) => {
                    listed.add(&found);
                    self.add_files(&found, manifest).await?;
                }
                WalkStep::Failed(path, error) => {
                    let is_named = self.spec.paths.iter().any(|named| named.as_str() == path);
                    match takes_missing && is_named && error.kind() == ErrorKind::NotFound {
                        true => missing.push((path, error)),
                        false => self.progress.fail(&path, &error_chain(&error)),
                    }
                }
            }
        }
        manifest.flush().await?;
        if self.spec.kind == JobKind::Load {
            listed.begin_load(&self.nodes).await;
            // The kernel looks up each directory on the way to a file. The answers stay at their owners.
            let above =
                self.spec.paths.iter().flat_map(|path| {
                    std::iter::successors(parent(path.as_str()), |dir| parent(dir))
                });
            let above: std::collections::BTreeSet<&str> = above.collect();
            join_all(above.into_iter().map(|dir| self.files.look_up(dir))).await;
        }
        Ok(missing)
    }

    /// Counts the files of `found`, and adds those with blocks to `manifest`.
    async fn add_files(&self, found: &WalkedFiles, manifest: &mut Manifest) -> io::Result<()> {
        let view = self.files.view();
        if self.spec.kind == JobKind::Load {
            self.share_attributes(&view, found).await;
        }
        for entry in found.files() {
            let bytes = if self.spec.metadata_only {
                0
            } else {
                entry.attr.size
            };
            self.progress.update(|progress| {
                progress.total_files += 1;
                progress.total_bytes += bytes;
                progress.done_files += u64::from(bytes == 0);
            });
            if bytes > 0 {
                let path = found.path_of(entry);
                if let Some(pin) = self.pin_in_the_way(&path) {
                    self.progress.fail(
                        &path,
                        &format!("it is pinned as a part of {pin}: unpin {pin} first"),
                    );
                    continue;
                }
                let names = self.files.block_names(&path, &entry.attr).await;
                match names.and_then(|names| manifest_file(&view, &path, &entry.attr, names)) {
                    Some(file) => manifest.add(file).await?,
                    None => self.progress.fail(
                        &path,
                        "its mount was removed, or its store gives it no version",
                    ),
                }
            }
        }
        Ok(())
    }

    /// Returns the pin that keeps this job from freeing or unpinning `path`. Coordinators check only
    /// the named paths, and not those behind links, patterns and lists.
    fn pin_in_the_way(&self, path: &str) -> Option<&MountPath> {
        if self.spec.force || !matches!(self.spec.kind, JobKind::Free | JobKind::Unpin) {
            return None;
        }
        let is_named = || self.spec.paths.iter().any(|named| named.covers(path));
        self.pins.iter().find(|pin| pin.covers(path) && !is_named())
    }

    /// Gives the attributes in a listing to the nodes that own their paths. Otherwise a program that opens files without
    /// listing them would cause a request to the store for each.
    async fn share_attributes(&self, view: &ClusterView, found: &WalkedFiles) {
        let Some(listed_at) = found.listed_at() else {
            return;
        };
        let placement = self.nodes.view.load();
        let mut by_owner: BTreeMap<(NodeId, MountId), Attributes> = BTreeMap::new();
        for entry in found.entries() {
            let path = found.path_of(entry);
            let Some((mount, below)) = view
                .mounts
                .resolve(&path)
                .filter(|(_, below)| !below.is_empty())
            else {
                continue;
            };
            if self.files.trust(&path).presence() < WORTH_REMEMBERING {
                return;
            }
            let at = PathInMount {
                mount: mount.id,
                below: below.to_owned(),
            };
            if let Some(owner) = placement.ring().owner(&at.ring_key(&mount.ufs)) {
                by_owner
                    .entry((owner, mount.id))
                    .or_default()
                    .push((at.below, path_attr(&entry.attr)));
            }
        }
        let sent = by_owner
            .into_iter()
            .map(|((node, mount), entries)| async move {
                for entries in split_for_calls(entries) {
                    let call = CacheCall::Remember {
                        mount,
                        age_ms: listed_at.elapsed().as_millis() as u64,
                        entries,
                    };
                    // Not repeated: the node could not tell any more whether the paths have changed meanwhile.
                    if let Err(error) = self
                        .nodes
                        .call_once::<()>(node, &call, REMEMBER_PATIENCE)
                        .await
                    {
                        tracing::debug!(%node, %error, "a node did not take attributes");
                        break;
                    }
                }
            });
        join_all(sent).await;
    }
}

/// Returns the entry of the manifest for the file at `path`.
fn manifest_file(
    view: &ClusterView,
    path: &str,
    attr: &Attr,
    names: BlockNames,
) -> Option<ManifestFile> {
    let mount = view.mounts.by_id(attr.mount?)?;
    let source = BlockSource {
        mount: mount.id,
        path: mount.path.strip(path)?.to_owned(),
        version: attr.version.clone()?,
    };
    Some(ManifestFile {
        path: path.to_owned(),
        source,
        size: attr.size,
        names,
    })
}

/// Returns attributes in the form that nodes keep.
fn path_attr(attr: &Attr) -> PathAttr {
    PathAttr {
        kind: match attr.kind {
            FileKind::File => PathKind::File,
            FileKind::Directory => PathKind::Directory,
            FileKind::Symlink => PathKind::Symlink,
            FileKind::Special(special) => PathKind::Special(special),
        },
        size: attr.size,
        version: attr.version.clone(),
        mtime: attr.mtime.map(PathAttr::pack_time),
        mode: attr.mode,
        uid: attr.uid,
        gid: attr.gid,
        nlink: attr.nlink,
    }
}
