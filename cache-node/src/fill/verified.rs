//! The results that clients have got by comparing whole files with their hashes.

use std::collections::HashMap;
use std::time::Instant;

use millpond_net::clock::{self, Age as _};
use millpond_proto::FileId;
use millpond_proto::wire::manage::Verification;
use parking_lot::Mutex;

/// Most files that are remembered. Forgotten ones are verified again.
const MAX_FILES: usize = 1 << 17;

/// The files that were verified. A restart forgets them.
#[derive(Debug, Default)]
pub(crate) struct VerifiedFiles(Mutex<HashMap<FileId, Results>>);

#[derive(Debug, Default, Clone, Copy)]
struct Results {
    is_intact: bool,
    last_wrong: Option<Instant>,
}

impl VerifiedFiles {
    /// Records the result of a client.
    pub(crate) fn record(&self, file: FileId, is_intact: bool) {
        let mut files = self.0.lock();
        if files.len() >= MAX_FILES {
            files.clear();
        }
        let results = files.entry(file).or_default();
        results.is_intact = is_intact;
        if !is_intact {
            results.last_wrong = Some(clock::now());
        }
    }

    /// Records that a block of `file` is fetched, whose bytes nobody has verified.
    pub(super) fn note_fill(&self, file: FileId) {
        if let Some(results) = self.0.lock().get_mut(&file) {
            results.is_intact = false;
        }
    }

    /// Returns the results for `file`.
    pub(crate) fn get(&self, file: FileId) -> Verification {
        let results = self.0.lock().get(&file).copied().unwrap_or_default();
        Verification {
            is_intact: results.is_intact,
            wrong_ago: results.last_wrong.map(|at| at.age()),
        }
    }
}
