//! The cached entry that a change begins with, so that the store need not be asked for it again.

use millpond_proto::change::parent;
use millpond_ufs::Metadata;

use crate::coherence::reader::Scope;
use crate::metadata::MetadataService;
use crate::metadata::cache::PathState;

/// The state of a path in the cache, before this client began to change it.
#[derive(Debug)]
pub(crate) struct SeenEntry<'a> {
    metadata: &'a MetadataService,
    path: &'a str,
    /// The number of the last known change at that time.
    seq: u64,
    /// `None` if the path did not exist.
    pub(crate) found: Option<Metadata>,
}

impl SeenEntry<'_> {
    /// Reports whether no other change of the path has come first. To be asked in the change's turn.
    pub(crate) fn is_current(&self) -> bool {
        self.metadata.has_other_change(self.path, self.seq) == Some(false)
    }

    /// Returns the entry if it exists and [is current](Self::is_current).
    pub(crate) fn current(&self) -> Option<&Metadata> {
        self.found.as_ref().filter(|_| self.is_current())
    }
}

impl MetadataService {
    /// Returns the cached state of the normalized `path`, for a change that has not begun yet.
    pub(crate) fn seen<'a>(&'a self, path: &'a str) -> Option<SeenEntry<'a>> {
        let seq = self.coherence.seq();
        let found = match self.cached(path)?.known {
            PathState::Present(attr) => Some(attr.metadata.clone()),
            PathState::Absent => None,
        };
        Some(SeenEntry {
            metadata: self,
            path,
            seq,
            found,
        })
    }

    /// Reports whether there are nodes that tell this client of the changes of others.
    pub(crate) fn hears_others(&self) -> bool {
        self.cluster.peers.is_some() && !self.cluster.snapshot().has_no_nodes()
    }

    /// Reports whether `path` has had a change after the number `seq`, apart from the one that this
    /// client is making. Returns `None` if this client may have missed one.
    pub(crate) fn has_other_change(&self, path: &str, seq: u64) -> Option<bool> {
        // A change is logged when it begins.
        let own = usize::from(self.coherence.reader().is_changing(path));
        let dir = Scope::Entries(parent(path).unwrap_or(path));
        match self.coherence.count_changes(seq, path) {
            _ if self.coherence.is_changed_by_others(path) => Some(true),
            Some(count) if count > own => Some(true),
            Some(_) if self.coherence.ticket(dir).is_valid => Some(false),
            _ => None,
        }
    }
}
