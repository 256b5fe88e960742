//! Chooses which owner of a block is asked first.
//!
//! That is the first owner on the ring, with two exceptions. If another owner is in the client's own zone, that one is
//! asked first: each zone holds a copy of what is read in it. And if many clients read a block at once, its first owner
//! says that others serve it too; then the client asks the one to which it has the fewest requests in flight.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use millpond_net::block_client::PeerAddr;
use millpond_net::clock;
use millpond_proto::ring::MAX_OWNERS;
use millpond_proto::{BlockId, FileId};
use parking_lot::Mutex;

use crate::cluster::peers::Peers;
use crate::cluster::snapshot::{OWNERS, Snapshot};

/// Files of which several owners serve a block, as the first owner said lately.
// By file and not by block: a reader of a popular file reads each block once, and most likely the next one after it.
#[derive(Debug, Default)]
pub(crate) struct HotFiles {
    files: Mutex<HashMap<FileId, HotFile>>,
    /// True if there may be any such file. Most reads need to look no further.
    any: AtomicBool,
}

/// The number of owners that serve a file, and how long that is believed.
#[derive(Debug, Clone, Copy)]
struct HotFile {
    owners: u8,
    until: Instant,
}

/// Time for which a file is believed to be served by several owners.
// The owner knows how much its blocks are read, so it decides, and nothing has to be agreed on. A wrong count costs a
// few copies.
const BELIEVED: Duration = Duration::from_secs(5);

/// Most files that are remembered.
const KNOWN: usize = 1024;

impl HotFiles {
    /// Records that an answer at `now` named `owners` owners that serve a block of `file`.
    pub(crate) fn record(&self, file: FileId, owners: u8, now: Instant) {
        if owners < 2 {
            return;
        }
        let mut files = self.files.lock();
        if files.len() >= KNOWN && !files.contains_key(&file) {
            files.retain(|_, file| file.until > now);
            if files.len() >= KNOWN {
                return;
            }
        }
        let until = now + BELIEVED;
        files.insert(file, HotFile { owners, until });
        self.any.store(true, Ordering::Relaxed);
    }

    /// Returns how many owners serve the blocks of `file` at `now`.
    fn owners(&self, file: &FileId, now: Instant) -> usize {
        if !self.any.load(Ordering::Relaxed) {
            return 1;
        }
        let mut files = self.files.lock();
        let Some(hot) = files.get(file) else {
            return 1;
        };
        if hot.until > now {
            return usize::from(hot.owners);
        }
        files.remove(file);
        self.any.store(!files.is_empty(), Ordering::Relaxed);
        1
    }
}

/// The nodes to ask for a block, in this order.
#[derive(Debug)]
pub(crate) struct BlockOwners {
    pub(crate) peers: Vec<PeerAddr>,
    /// True if the first node is a replica of a popular file. It does not fill blocks that it lacks: the owner, which
    /// comes next, does. So the store is still asked only once.
    pub(crate) first_is_replica: bool,
}

impl Peers {
    /// Returns the nodes to ask for `block`. `zone` is the client's own, and may be empty. An `isolated` read is not
    /// part of a stream through the file, and goes to the owner.
    pub(crate) fn owners(
        &self,
        snapshot: &Snapshot,
        block: &BlockId,
        zone: &str,
        isolated: bool,
    ) -> BlockOwners {
        let zoned = !zone.is_empty();
        let hot = match isolated {
            // An isolated read of a few bytes is not worth another copy of the block on a further node.
            true => 1,
            false => self.hot.owners(&block.file, clock::now()),
        };
        let mut peers = snapshot.owners(block, if zoned { MAX_OWNERS } else { hot.max(OWNERS) });
        let near = |peer: &PeerAddr| {
            let member = snapshot.view().member(peer.id);
            member.is_some_and(|member| member.zone == zone)
        };
        let mut first_is_replica = false;
        if let Some(near) = peers.iter().position(|owner| zoned && near(owner)) {
            peers[..=near].rotate_right(1);
        } else if hot > 1 {
            // Nodes with equal load are chosen at random.
            let load = |index: &usize| {
                (
                    self.client.reads_in_flight(peers[*index].id),
                    rand::random::<u32>(),
                )
            };
            let first = (0..peers.len().min(hot)).min_by_key(load).unwrap_or(0);
            peers[..=first].rotate_right(1);
            first_is_replica = first > 0;
        }
        peers.truncate(OWNERS);
        BlockOwners {
            peers,
            first_is_replica,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hot_files_are_forgotten_after_a_while_and_their_number_is_bounded() {
        let (hot, now) = (HotFiles::default(), Instant::now());
        let file = |n: u64| FileId((n as u128).to_le_bytes());
        hot.record(file(0), 1, now);
        assert_eq!(hot.owners(&file(0), now), 1);
        hot.record(file(0), 3, now);
        assert_eq!(hot.owners(&file(0), now + BELIEVED / 2), 3);
        assert_eq!(hot.owners(&file(1), now), 1);
        assert_eq!(hot.owners(&file(0), now + BELIEVED), 1);
        assert!(!hot.any.load(Ordering::Relaxed));
        for n in 0..10_000 {
            hot.record(file(n), 2, now);
        }
        assert_eq!(hot.files.lock().len(), KNOWN);
        hot.record(file(20_000), 2, now + 2 * BELIEVED);
        assert_eq!(hot.files.lock().len(), 1);
    }
}
