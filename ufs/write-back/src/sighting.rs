//! An answer of the store, in the short form in which a node compares it with its last listings.

use std::collections::BTreeSet;

use millpond_proto::FileVersion;
use millpond_proto::checksum::crc32c;
use millpond_ufs::Metadata;
use serde::{Deserialize, Serialize};

/// The entries that the store has shown of one directory.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Sighting {
    pub(crate) dir: String,
    /// The name that was looked up; `None` for a whole listing.
    pub(crate) name: Option<String>,
    /// The revision of the log before the store was asked.
    pub(crate) revision: u64,
    /// The names that do not count, because they were being shipped.
    pub(crate) skipped: BTreeSet<String>,
    /// The sum of the checksums of the other entries.
    pub(crate) digest: u64,
}

impl Sighting {
    /// Counts the entry `name`, which the store has shown with `metadata`.
    pub(crate) fn add(&mut self, name: &str, metadata: &Metadata) {
        self.digest += self.checksum(name, metadata);
    }

    /// Returns the share of an entry in the digest. New attributes of a local file do not count.
    pub(crate) fn checksum(&self, name: &str, metadata: &Metadata) -> u64 {
        let state = match &metadata.version {
            _ if self.skipped.contains(name) => return 0,
            _ if metadata.is_directory() => name.to_owned(),
            Some(FileVersion::Local { mtime_ns, .. }) => format!("{name}/{mtime_ns}"),
            version => format!("{name}/{}/{version:?}", metadata.size),
        };
        crc32c(state.as_bytes()).into()
    }
}
