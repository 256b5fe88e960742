//! The first step of a job: finds its files. Their names stay cached at the owners of their directories.

use std::collections::HashSet;
use std::io;

use futures::future::join_all;
use futures::{StreamExt as _, stream};
use millpond_client::{Attr, BlockNames, ClientError, FindPurpose, WalkStep, WalkedFiles};
use millpond_proto::change::parent;
use millpond_proto::error::error_chain;
use millpond_proto::job::JobKind;
use millpond_proto::store_kind::SNAPSHOT_OBJECT_PREFIX;
use millpond_proto::wire::frame::BlockSource;
use millpond_proto::{ClusterView, ErrorKind, MountPath};

use super::begin_load::ListedPaths;
use super::commits::Commits;
use super::manifest::{Manifest, ManifestFile};
use super::run::JobRun;
use super::tally::PathTally;
use crate::other_paths::OtherPaths;

/// Number of files whose other paths are looked up at a time.
const PARALLEL_LOOKUPS: usize = 32;

impl JobRun {
    /// Adds the files at and below `roots` to `manifest`, and their `commits`. Returns the
    /// paths of a free or unpin that do not exist. Their blocks may still be cached.
    pub(super) async fn list(
        &self,
        roots: Box<dyn Iterator<Item = String> + Send>,
        manifest: &mut Manifest,
        commits: &mut Commits,
        tally: &mut PathTally<'_>,
    ) -> io::Result<Vec<(String, ClientError)>> {
        let purpose = match self.spec.kind {
            JobKind::Load if !self.is_restore => FindPurpose::Load,
            _ => FindPurpose::Survey,
        };
        let refused = self.refuse_misspelled_pins(tally).await;
        let roots = Box::new(roots.filter(move |root| !refused.contains(root)));
        let mut steps = (self.files).find_files(roots, purpose, self.within.clone());
        let mut missing = Vec::new();
        let mut listed = ListedPaths::new(&self.spec.paths);
        if purpose == FindPurpose::Load {
            listed.announce(&self.nodes).await;
        }
        let takes_missing = matches!(self.spec.kind, JobKind::Free | JobKind::Unpin);
        let other_pins = Vec::from_iter(self.other_pins());
        let pins = other_pins.iter().map(|pin| pin.as_str());
        let other_paths = OtherPaths::new(&self.files.view().mounts, pins);
        while let Some(step) = steps.next().await {
            match step {
                WalkStep::Files(found) => {
                    listed.add(&found);
                    self.add_files(&found, &other_pins, &other_paths, manifest, commits, tally)
                        .await?;
                }
                WalkStep::Failed(path, error) => {
                    tally.fail();
                    let is_named = self.spec.paths.iter().any(|named| named.as_str() == path);
                    match takes_missing && is_named && error.kind() == ErrorKind::NotFound {
                        true => missing.push((path, error)),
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
        Ok(missing)
    }

    /// Fails and returns the named paths of a job that pins, which the search would take for others.
    /// Their pins would cover none of its files.
    async fn refuse_misspelled_pins(&self, tally: &mut PathTally<'_>) -> HashSet<String> {
        let mut refused = HashSet::new();
        for path in self.spec.paths.iter().filter(|_| self.spec.pins()) {
            if let Some(meant) = self.files.respelled(path.as_str()).await {
                let reason = format!(
                    "it does not exist, and a pin needs the exact path: write {meant:?}, not {:?}",
                    path.as_str()
                );
                tally.fail();
                self.progress.fail(path.as_str(), &reason);
                refused.insert(path.to_string());
            }
        }
        refused
    }

    /// Counts the files of `found`, and adds those with blocks to `manifest`, unless one of
    /// `other_pins` keeps them.
    async fn add_files(
        &self,
        found: &WalkedFiles,
        other_pins: &[&MountPath],
        other_paths: &OtherPaths,
        manifest: &mut Manifest,
        commits: &mut Commits,
        tally: &mut PathTally<'_>,
    ) -> io::Result<()> {
        let view = self.files.view();
        let searches = found.files().map(|entry| async move {
            let path = found.path_of(entry);
            let pin = self.pin_elsewhere(other_paths, &path, &entry.attr).await;
            (entry, path, pin)
        });
        let mut files = stream::iter(Vec::from_iter(searches)).buffered(PARALLEL_LOOKUPS);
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
                    match pin {
                        Ok(pin) => self.leave_to_pin(&path, bytes, pin),
                        Err(error) => self.progress.fail(&path, &error_chain(&error)),
                    }
                    continue;
                }
                let names = self.files.block_names(&path, &entry.attr).await;
                match names.and_then(|names| manifest_file(&view, &path, &entry.attr, names)) {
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
        Ok(())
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

    /// Returns a pin that covers the file at `path`, in the version of `attr`, at another path.
    ///
    /// # Errors
    /// None was found, and a path that may have the file cannot be looked up now.
    async fn pin_elsewhere<'a>(
        &self,
        other_paths: &'a OtherPaths,
        path: &str,
        attr: &Attr,
    ) -> Result<Option<&'a str>, ClientError> {
        if let Some(pin) = other_paths.pin_of_list(path) {
            return Ok(Some(pin));
        }
        let mut failure = None;
        for other in other_paths.of_path(path) {
            let path = other.mount.path.join(&other.below);
            match Box::pin(self.files.look_up(&path)).await {
                Ok(found) if (found.attr.as_ref()).is_some_and(|it| it.file_id == attr.file_id) => {
                    return Ok(Some(other.pin));
                }
                Err(error) if error.kind().is_transient() => failure = Some(error),
                Ok(_) | Err(_) => {}
            }
        }
        failure.map_or(Ok(None), Err)
    }

    /// Counts the file at `path` of `size` bytes, which `pin` covers at another path. An unpin is
    /// done with it, and a free fails. The own object of a snapshot is spared without a word.
    fn leave_to_pin(&self, path: &str, size: u64, pin: &str) {
        let name = path.rsplit('/').next().unwrap_or_default();
        if self.spec.kind != JobKind::Unpin && !name.starts_with(SNAPSHOT_OBJECT_PREFIX) {
            return self.fail_as_pinned(path, pin);
        }
        self.progress.update(|progress| {
            progress.done_files += 1;
            progress.done_bytes += size;
        });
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
