//! Lists directories ahead of a program that walks through a tree, as `find`, `ls -R` and data loaders do: such a
//! program waits for one directory after the other.

use std::sync::Arc;

use millpond_proto::MetadataMode;

use super::siblings::Advice;
use crate::attr::FileKind;
use crate::metadata::listing::{self, FileNames};
use crate::reading::ReadService;

/// Most directories that are listed ahead of a program.
const MOST_AHEAD: u32 = 16;

impl ReadService {
    /// Records that a program lists the directory at the normalized `path`, or opens a first file there. If it visits the
    /// directories beside it in order, lists the next ones into the cache.
    pub(crate) fn note_visit(self: &Arc<Self>, path: &str) {
        let Some((parent, name)) = path.rsplit_once('/').filter(|(_, name)| !name.is_empty())
        else {
            return;
        };
        let trust = self.metadata.trust_of(path);
        if trust.mode == MetadataMode::Strict || trust.presence().is_zero() {
            // Listings are not cached.
            return;
        }
        let predictor = &self.prefetch.subdirectories;
        if !predictor.lock().knows(parent) {
            self.learn_subdirectories(parent);
        }
        let advice = predictor.lock().opened(parent, name, MOST_AHEAD);
        let paths = match advice {
            Advice::Nothing => return,
            Advice::List if parent.is_empty() => vec!["/".to_owned()],
            Advice::List => vec![parent.to_owned()],
            Advice::Fetch(names) => names
                .iter()
                .map(|name| format!("{parent}/{name}"))
                .collect(),
        };
        for path in paths {
            if self.metadata.cached_directory(&path).is_some() {
                continue;
            }
            // If no slot is free, the program is faster than the store.
            let Ok(turn) = Arc::clone(&self.prefetch.gate).try_acquire_owned() else {
                return;
            };
            let metadata = Arc::clone(&self.metadata);
            self.cluster.tasks.start(async move {
                listing::list_ahead(&metadata, &path).await;
                drop(turn);
            });
        }
    }

    /// Remembers the names of the directories in `parent`, if its listing is cached. The root is "" here.
    fn learn_subdirectories(&self, parent: &str) {
        let path = if parent.is_empty() { "/" } else { parent };
        let Some(directory) = self.metadata.cached_directory(path) else {
            return;
        };
        let mut names = FileNames::default();
        for entry in directory.entries() {
            if entry.attr.kind == FileKind::Directory {
                names.push(&entry.name);
            }
        }
        self.prefetch.subdirectories.lock().learn(parent, names);
    }
}
