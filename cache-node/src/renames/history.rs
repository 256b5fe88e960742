//! Finds the present name of a file that a client has opened under an earlier one.
//!
//! The renames only suggest places. The store has to confirm that one of them has the same content.
//! A change of attributes that makes a new version counts as a rename to the same path.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use millpond_proto::wire::manage::Rename;
use millpond_proto::{ErrorKind, FileVersion, MountId};
use millpond_ufs::{Ufs, UfsError, read_to_bytes};

use super::{KnownRename, MAX_BYTES, Renames};
use crate::metadata::{NodeMetadata, ResolvedPath};
use crate::view::CurrentView;

/// Most places at which one file is looked for.
const MAX_PLACES: usize = 64;

/// The latest renames in their order. They do not expire, since a file may stay mapped for weeks.
#[derive(Debug, Default)]
pub(super) struct History {
    renames: VecDeque<(MountId, Arc<KnownRename>)>,
    bytes: u64,
}

/// A place that a file may have reached.
#[derive(Debug)]
struct Place {
    path: String,
    /// The last version that is known.
    version: FileVersion,
    /// The last rename of the file itself, if it did not name the new version.
    unnamed: Option<Arc<KnownRename>>,
}

/// The file that the store has at a [`Place`].
enum Found {
    /// The same content, in this version.
    Same(FileVersion),
    /// It may differ only by attributes whose change is still to be reported.
    Alike,
    Other,
}

impl History {
    pub(super) fn push(&mut self, mount: MountId, known: Arc<KnownRename>) {
        self.bytes += u64::from(known.weight());
        self.renames.push_back((mount, known));
        while self.bytes > MAX_BYTES
            && let Some((_, oldest)) = self.renames.pop_front()
        {
            self.bytes -= u64::from(oldest.weight());
        }
    }

    /// Returns the places of the file that was `at` a path in `version`, beginning with that one.
    fn places(&self, at: &ResolvedPath, version: &FileVersion, size: u64) -> Vec<Place> {
        let mut places = vec![Place {
            path: at.below.clone(),
            version: version.clone(),
            unnamed: None,
        }];
        for (_, known) in self.renames.iter().filter(|(mount, _)| *mount == at.mount) {
            // The earlier place stays, since the rename may be one of an earlier file of that name.
            let mut next: Vec<_> = places
                .iter()
                .filter_map(|place| place.after(known, size))
                .collect();
            next.dedup_by(|a, b| a.path == b.path && a.version == b.version);
            places.extend(next);
            while places.len() > MAX_PLACES {
                places.remove(MAX_PLACES / 2);
            }
        }
        places
    }
}

impl Place {
    /// Returns the place to which `known` takes a file of `size` bytes from here, if it concerns it.
    fn after(&self, known: &Arc<KnownRename>, size: u64) -> Option<Self> {
        let Rename { from, to, file } = &known.rename;
        let rest = self.path.strip_prefix(from)?;
        let Some(file) = file else {
            let is_later = matches!(&self.version, FileVersion::Local { ctime_ns, .. }
                if UNIX_EPOCH + Duration::from_nanos(ctime_ns.unsigned_abs()) > known.heard_at);
            return (!is_later && (rest.is_empty() || rest.starts_with('/'))).then(|| Self {
                path: format!("{to}{rest}"),
                version: self.version.clone(),
                unnamed: self.unnamed.clone(),
            });
        };
        (rest.is_empty() && file.size == size && self.has(&file.old, size)).then(|| Self {
            path: to.clone(),
            version: file.new.as_ref().unwrap_or(&file.old).clone(),
            unnamed: file.new.is_none().then(|| Arc::clone(known)),
        })
    }

    /// Reports whether `version` is the one that the file has here.
    fn has(&self, version: &FileVersion, size: u64) -> bool {
        match &self.unnamed {
            Some(known) => known.made(version, size),
            None => self.version == *version,
        }
    }

    /// Asks `ufs` whether it has the file here.
    async fn confirm(
        &self,
        ufs: &dyn Ufs,
        size: u64,
        writes_back: bool,
    ) -> Result<Found, UfsError> {
        let found = ufs.stat(&self.path).await?;
        let Some(version) = found.version.filter(|_| found.size == size) else {
            return Ok(Found::Other);
        };
        if self.has(&version, size) || (writes_back && is_same_local_file(&self.version, &version))
        {
            return Ok(Found::Same(version));
        }
        if !writes_back {
            let is_alike = !matches!(version, FileVersion::Local { .. })
                || is_same_local_file(&self.version, &version);
            return Ok(if is_alike { Found::Alike } else { Found::Other });
        }
        // A content that was saved through the log can be read by its id under each of its names.
        read_to_bytes(ufs, &self.path, &self.version, 0..1).await?;
        Ok(Found::Same(self.version.clone()))
    }
}

/// Reports whether two versions differ only in their ctime, which shipping a rename sets at any later time.
fn is_same_local_file(old: &FileVersion, new: &FileVersion) -> bool {
    let content = |version: &FileVersion| match version {
        FileVersion::Local { mtime_ns, ino, .. } => Some((*mtime_ns, *ino)),
        _ => None,
    };
    content(old).is_some() && content(old) == content(new)
}

impl Renames {
    /// Answers [`FindRenamed`](millpond_names::calls::trees::FindRenamed).
    pub(crate) async fn find_renamed(
        &self,
        view: &CurrentView,
        metadata: &NodeMetadata,
        at: &ResolvedPath,
        version: &FileVersion,
        size: u64,
    ) -> (Option<(String, FileVersion)>, bool) {
        let find_places = || self.0.history.lock().places(at, version, size);
        let places = find_places();
        let writes_back = view.writes_back(at.mount);
        let is_changing = |path: &str| metadata.is_changing(view, at.mount, path);
        let mut is_unsettled = false;
        for (index, place) in places.iter().enumerate().rev() {
            // The client has just been at the first place.
            if index == 0 && !is_changing(&place.path) {
                break;
            }
            match place.confirm(&*at.ufs, size, writes_back).await {
                Ok(Found::Same(version)) => return (Some((place.path.clone(), version)), false),
                Ok(Found::Alike) => is_unsettled |= is_changing(&place.path),
                Ok(Found::Other) => {}
                // A rename is reported after the old name has gone, and before it ends.
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    is_unsettled |= is_changing(&place.path);
                }
                Err(error) => is_unsettled |= error.kind().is_transient(),
            }
        }
        (None, is_unsettled || find_places().len() != places.len())
    }
}
