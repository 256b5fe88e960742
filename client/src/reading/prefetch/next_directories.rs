//! Lists directories ahead of a program that walks through a tree, as `find`, `ls -R` and data loaders do: such a
//! program waits for one directory after the other.

use std::sync::Arc;
use std::time::Duration;

use millpond_names::NamesPage;
use millpond_net::clock::Age as _;
use millpond_proto::MetadataMode;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::siblings::{Advice, SiblingPredictor};
use crate::data::readahead::name_streams::NameLimits;
use crate::metadata::MetadataService;
use crate::metadata::listing::{FileNames, ListingCause, PAGES_AHEAD, list_ahead};
use crate::reading::ReadService;

/// Most directories that are listed ahead of a program.
const MOST_AHEAD: u32 = 16;

/// Number of walks that are followed at a time.
const WALKS: usize = 8;

/// Most pages of a directory in which subdirectories are looked for.
const MAX_PARENT_PAGES: usize = 20;

/// A directory that is listed within this time after its parent belongs to a walk through the tree. People are slower.
const WALK_PAUSE: Duration = Duration::from_millis(500);

/// The order in which programs visit directories.
#[derive(Debug)]
pub(super) struct NextDirectories {
    predictor: Mutex<SiblingPredictor>,
    /// Limits the listings ahead of all programs.
    slots: Arc<Semaphore>,
}

impl NextDirectories {
    pub(super) fn new() -> Self {
        Self {
            predictor: Mutex::new(SiblingPredictor::new(WALKS)),
            slots: Arc::new(Semaphore::new(2 * MOST_AHEAD as usize)),
        }
    }

    /// Forgets the subdirectories of `dir`, which was listed anew.
    pub(super) fn forget(&self, dir: &str) {
        self.predictor.lock().forget(dir.trim_end_matches('/'));
    }

    /// Records a visit of the directory at the normalized `path`: a listing, or a first open in it. If that continues a walk
    /// through the directories beside it, lists the next ones into the cache. A listing begins one if its parent was just listed.
    pub(super) fn note_visit(&self, service: &ReadService, path: &str, cause: ListingCause) {
        let metadata = &service.metadata;
        let Some((parent, name)) = path.rsplit_once('/').filter(|(_, name)| !name.is_empty())
        else {
            return;
        };
        let trust = metadata.trust_of(path);
        if trust.mode == MetadataMode::Strict || trust.presence().is_zero() {
            // Listings are not cached.
            return;
        }
        let predictor = &self.predictor;
        let is_known = predictor.lock().knows(parent);
        let age = (!is_known)
            .then(|| self.learn_subdirectories(metadata, parent))
            .flatten();
        let limits = NameLimits {
            window: MOST_AHEAD,
            more: MOST_AHEAD,
            // A walk is fast, and a directory is listed ahead only once.
            lifetime: Duration::MAX,
            is_announced: cause == ListingCause::AheadOfWalk
                && age.is_some_and(|age| age < WALK_PAUSE),
        };
        let advice = predictor.lock().opened(parent, name, limits);
        let paths = match advice {
            Advice::Nothing => return,
            Advice::List if parent.is_empty() => vec!["/".to_owned()],
            Advice::List => vec![parent.to_owned()],
            Advice::Fetch { names, .. } => names
                .iter()
                .map(|name| format!("{parent}/{name}"))
                .collect(),
        };
        for path in paths {
            if metadata.cached_listing(&path).is_some() {
                continue;
            }
            // If no slot is free, the program is faster than the store.
            let Ok(turn) = Arc::clone(&self.slots).try_acquire_owned() else {
                return;
            };
            let metadata = Arc::clone(metadata);
            service.cluster.tasks.start(async move {
                list_ahead(&metadata, &path, cause, PAGES_AHEAD).await;
                drop(turn);
            });
        }
    }

    /// Remembers the names of the directories in `parent`, if its listing is cached, and returns the age of that. The root
    /// is "" here.
    fn learn_subdirectories(&self, metadata: &MetadataService, parent: &str) -> Option<Duration> {
        let path = if parent.is_empty() { "/" } else { parent };
        let listing = metadata.cached_listing(path)?;
        let mut names = FileNames::default();
        for entry in listing
            .pages
            .iter()
            .take(MAX_PARENT_PAGES)
            .flat_map(NamesPage::entries)
        {
            if entry.metadata.is_directory() {
                names.push(&entry.name);
            }
        }
        self.predictor.lock().learn(parent, names);
        Some(listing.asked_at.age())
    }
}
