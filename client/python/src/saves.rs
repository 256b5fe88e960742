//! The files that a process has open for writing. Of two saves of one file, the one that began last stays.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use millpond_client::{Draft, FileSystem};
use parking_lot::Mutex;

use crate::location::Location;

/// A file that is open for writing, and is no log.
#[derive(Debug)]
pub(crate) struct Save {
    client: FileSystem,
    draft: Arc<Draft>,
    is_overtaken: AtomicBool,
}

impl Save {
    /// Reports whether a save that began later has replaced the file.
    pub(crate) fn is_overtaken(&self) -> bool {
        self.is_overtaken.load(Ordering::Relaxed)
    }

    /// Reports whether this is a save of the file at `at`. It follows its file through renames.
    fn is_at(&self, at: &Location) -> bool {
        let is_same_cluster = || {
            !at.client.config().coordinators.is_empty()
                && at.client.view().cluster == self.client.view().cluster
        };
        self.draft.path().is_some_and(|path| path == at.path)
            && (at.client.is_same(&self.client) || is_same_cluster())
    }
}

/// The saves of all clients of a process.
#[derive(Debug, Default)]
pub(crate) struct OpenSaves(Mutex<Vec<Weak<Save>>>);

impl OpenSaves {
    /// Counts `draft` as open until the result is dropped.
    pub(crate) fn add(&self, client: FileSystem, draft: Arc<Draft>) -> Arc<Save> {
        let save = Arc::new(Save {
            client,
            draft,
            is_overtaken: AtomicBool::new(false),
        });
        let mut saves = self.0.lock();
        saves.retain(|save| save.strong_count() > 0);
        saves.push(Arc::downgrade(&save));
        save
    }

    /// Returns the saves that are open on the file at `at`, with any options.
    pub(crate) fn of_file(&self, at: &Location) -> EarlierSaves {
        let mut saves = self.0.lock().clone();
        saves.retain(|save| save.upgrade().is_some_and(|save| save.is_at(at)));
        EarlierSaves(saves)
    }
}

/// The saves of a file that were open when another one began.
#[derive(Debug, Default)]
pub(crate) struct EarlierSaves(Vec<Weak<Save>>);

impl EarlierSaves {
    /// Records that the later save is stored.
    pub(crate) fn overtake(&self) {
        for save in self.0.iter().filter_map(Weak::upgrade) {
            save.is_overtaken.store(true, Ordering::Relaxed);
        }
    }
}
