//! The first step of a job: finds its files. Their names stay cached at the owners of their directories.

use std::io;

use futures::StreamExt as _;
use futures::future::join_all;
use millpond_client::{Attr, BlockNames, ClientError, FindPurpose, WalkStep, WalkedFiles};
use millpond_proto::change::parent;
use millpond_proto::error::error_chain;
use millpond_proto::job::JobKind;
use millpond_proto::wire::frame::BlockSource;
use millpond_proto::{ClusterView, ErrorKind, MountPath};

use super::begin_load::ListedPaths;
use super::manifest::{Manifest, ManifestFile};
use super::run::JobRun;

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
