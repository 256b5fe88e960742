//! Versions of files that stay readable after their names are gone, because their files are open.

use std::any::Any;
use std::collections::HashMap;
use std::fmt;
use std::hash::Hash;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// Keeps one version of a file readable until it is dropped. See [`Ufs::hold`](crate::Ufs::hold).
#[derive(Debug, Clone)]
pub struct HeldVersion {
    _files: Arc<dyn Any + Send + Sync>,
}

/// The open files `F` of the versions that are held in one store.
pub(crate) struct HeldVersions<K, F>(Mutex<HashMap<K, Weak<F>>>);

impl<K: Eq + Hash, F: Send + Sync + 'static> HeldVersions<K, F> {
    /// Holds `version`, whose open files are `files`. Holders of one version share their files.
    pub(crate) fn hold(&self, version: K, files: F) -> HeldVersion {
        let mut all = self.0.lock();
        // Only before the table grows, so that a hold costs constant time on average.
        if all.len() == all.capacity() {
            all.retain(|_, files| files.strong_count() > 0);
        }
        let entry = all.entry(version).or_default();
        let files = entry.upgrade().unwrap_or_else(|| Arc::new(files));
        *entry = Arc::downgrade(&files);
        HeldVersion { _files: files }
    }

    /// Returns the files of `version`, if it is held.
    pub(crate) fn get(&self, version: &K) -> Option<Arc<F>> {
        self.0.lock().get(version)?.upgrade()
    }
}

impl<K, F> Default for HeldVersions<K, F> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K, F> fmt::Debug for HeldVersions<K, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("HeldVersions").finish_non_exhaustive()
    }
}
