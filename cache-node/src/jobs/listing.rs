//! The first step of a job: finds its files. Their names stay cached at the owners of their directories.

use std::io;

use futures::future::join_all;
use futures::{StreamExt as _, stream};
use millpond_client::{Attr, BlockNames, ClientError, FindPurpose, WalkStep, WalkedFiles};
use millpond_proto::change::parent;
use millpond_proto::error::error_chain;
use millpond_proto::job::JobKind;
use millpond_proto::wire::frame::BlockSource;
use millpond_proto::{ClusterView, ErrorKind, MountPath};

use super::begin_load::ListedPaths;
use super::commits::Commits;
use super::manifest::{Manifest, ManifestFile};
use super::run::JobRun;
use super::snapshot_pins::SnapshotPins;
use super::tally::PathTally;
use crate::hub_pins::HubPins;

/// Number of files whose paths in other mounts are looked up at a time.
const PARALLEL_LOOKUPS: usize = 32;

/// The files that a free or unpin has left out of its manifest.
#[derive(Default)]
pub(super) struct LeftOut {
    /// The roots that do not exist. Their blocks may still be cached.
    pub(super) missing: Vec<(String, ClientError)>,
    /// True if another mount may pin a file. Nodes may still know it by its path in this one.
    pub(super) has_shared_files: bool,
}

impl JobRun {
    /// Adds the files at and below `roots` to `manifest`, and their `commits`.
    pub(super) async fn list(
        &self,
        roots: Box<dyn Iterator<Item = String> + Send>,
        manifest: &mut Manifest,
        commits: &mut Commits,
        tally: &mut PathTally<'_>,
    ) -> io::Result<LeftOut> {
        let purpose = match self.spec.kind {
            JobKind::Load if !self.is_restore => FindPurpose::Load,
            _ => FindPurpose::Survey,
        };
        let mut steps = (self.files).find_files(roots, purpose, self.within.clone());
        let mut left_out = LeftOut::default();
        let mut listed = ListedPaths::new(&self.spec.paths);
        if purpose == FindPurpose::Load {
            listed.announce(&self.nodes).await;
        }
        let takes_missing = matches!(self.spec.kind, JobKind::Free | JobKind::Unpin);
        let other_pins: Vec<_> = self.other_pins().cloned().collect();
        while let Some(step) = steps.next().await {
            match step {
                WalkStep::Files(found) => {
                    listed.add(&found);
                    left_out.has_shared_files |= self
                        .add_files(&found, &other_pins, manifest, commits, tally)
                        .await?;
                }
                WalkStep::Failed(path, error) => {
                    tally.fail();
                    let is_named = self.spec.paths.iter().any(|named| named.as_str() == path);
                    match takes_missing && is_named && error.kind() == ErrorKind::NotFound {
                        true => left_out.missing.push((path, error)),
                        false => self.progress.fail(&path, &error_chain(&error)),
                    }
                }
            }
        }
        manifest.flush().await?;
        if purpose == FindPurpose::Load {
            listed.begin_load(&self.nodes).await;
            // The kernel looks up each directory on the way to a file. The answers stay at their owners.
            let above =
                self.spec.paths.iter().flat_map(|path| {
                    std::iter::successors(parent(path.as_str()), |dir| parent(dir))
                });
            let above: std::collections::BTreeSet<&str> = above.collect();
            join_all(above.into_iter().map(|dir| self.files.look_up(dir))).await;
        }
        Ok(left_out)
    }

    /// Counts the files of `found`, and adds those with blocks to `manifest`. Returns true if it has
    /// left out one that another mount may pin.
    async fn add_files(
        &self,
        found: &WalkedFiles,
        other_pins: &[MountPath],
        manifest: &mut Manifest,
        commits: &mut Commits,
        tally: &mut PathTally<'_>,
    ) -> io::Result<bool> {
        let view = self.files.view();
        let hub_pins = HubPins::new(&view.mounts, other_pins.iter().map(MountPath::as_str));
        let snapshot_pins = &SnapshotPins::new(&view.mounts, other_pins);
        let searches = found.files().map(|entry| async move {
            let path = found.path_of(entry);
            let pin = snapshot_pins.find(&self.files, &path, &entry.attr).await;
            (entry, path, pin)
        });
        let mut files = stream::iter(Vec::from_iter(searches)).buffered(PARALLEL_LOOKUPS);
        let mut has_shared_files = false;
        while let Some((entry, path, pin_elsewhere)) = files.next().await {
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
                if let Some(pin) = other_pins.iter().find(|pin| self.is_in_the_way(pin, &path)) {
                    self.fail_as_pinned(&path, pin.as_str());
                    continue;
                }
                if let Some(pin) = pin_elsewhere.transpose() {
                    has_shared_files = true;
                    match pin {
                        Ok(pin) => self.leave_to_pin(&path, bytes, pin.as_str()),
                        Err(error) => self.progress.fail(&path, &error_chain(&error)),
                    }
                    continue;
                }
                let names = self.files.block_names(&path, &entry.attr).await;
                match names.and_then(|names| manifest_file(&view, &path, &entry.attr, names)) {
                    Some(file) if self.is_kept_for_revision(&hub_pins, &view, &file).await => {}
                    Some(file) => {
                        commits.add(&view, &file.source);
                        tally.add(&view, &file);
                        manifest.add(file).await?;
                    }
                    None => self.progress.fail(
                        &path,
                        "its mount was removed, or its store gives it no version",
                    ),
                }
            }
        }
        Ok(has_shared_files)
    }

    /// Returns the pins that this job has to respect and does not name, if it frees or unpins.
    fn other_pins(&self) -> impl Iterator<Item = &MountPath> {
        let takes_away = matches!(self.spec.kind, JobKind::Free | JobKind::Unpin);
        let is_named = |pin: &MountPath| self.spec.paths.iter().any(|it| it.covers(pin.as_str()));
        let pins = self.pins.iter();
        pins.filter(move |pin| takes_away && !self.spec.force && !is_named(pin))
    }

    /// Reports whether `pin` keeps this job from freeing or unpinning `path`. Coordinators check
    /// only the named paths, and not those behind links, patterns and lists.
    fn is_in_the_way(&self, pin: &MountPath, path: &str) -> bool {
        pin.covers(path) && !self.spec.paths.iter().any(|named| named.covers(path))
    }

    /// Reports whether `file` of the model hub is left alone, and counts it: one of `pins` covers it
    /// in another revision.
    async fn is_kept_for_revision(
        &self,
        pins: &HubPins,
        view: &ClusterView,
        file: &ManifestFile,
    ) -> bool {
        let BlockSource {
            mount,
            path,
            version,
        } = &file.source;
        let Some(mount) = view
            .mounts
            .by_id(*mount)
            .filter(|it| pins.may_cover(it, path))
        else {
            return false;
        };
        let id = file.names.get(view.block_size, 0).id.file;
        match Box::pin(pins.find(&self.host.ufs, mount, path, id, version)).await {
            Ok(None) => return false,
            Ok(Some(place)) => self.leave_to_pin(&file.path, file.size, place.pin),
            Err(error) => self.progress.fail(&file.path, &error_chain(&error)),
        }
        true
    }

    /// Counts the file at `path` of `size` bytes, which `pin` covers at another path. An unpin is
    /// done with it, and a free fails.
    fn leave_to_pin(&self, path: &str, size: u64, pin: &str) {
        match self.spec.kind {
            JobKind::Unpin => self.progress.update(|progress| {
                progress.done_files += 1;
                progress.done_bytes += size;
            }),
            _ => self.fail_as_pinned(path, pin),
        }
    }

    fn fail_as_pinned(&self, path: &str, pin: &str) {
        let reason = format!("it is pinned as a part of {pin}: unpin {pin} first");
        self.progress.fail(path, &reason);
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
        number: 0,
        path: path.to_owned(),
        source,
        size: attr.size,
        names,
    })
}
