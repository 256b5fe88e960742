//! Fetches small files ahead with one request to each node. A file that its node does not send is fetched by itself,
//! from any source.

use std::collections::HashMap;
use std::sync::Arc;

use millpond_net::block_client::PeerAddr;
use millpond_proto::NodeId;
use millpond_proto::wire::batch::{HeldFile, MAX_FILE_LEN, MAX_FILES, WantedFile};
use millpond_proto::wire::frame::Tier;
use tokio::time::Instant;

use super::in_flight::{FetchPurpose, FetchTicket};
use super::{FetchMode, OpenFile, cache};
use crate::cluster::peers::Peers;
use crate::data::DataService;
use crate::data::memory::{FetchReason, TierReservation};
use crate::pieces::{Piece, PieceRange};
use crate::sources::Origin;

/// The files of a batch are fetched whole, because those before them were opened.
const BATCH: FetchMode = FetchMode {
    isolated: false,
    holder: None,
    reason: FetchReason::Guess,
};

/// A file of a batch.
struct BatchEntry {
    file: Arc<OpenFile>,
    piece: Piece,
    ticket: FetchTicket,
    room: TierReservation,
}

impl DataService {
    /// Starts to fetch those of `files` that are small, and share their node with another one.
    pub(crate) fn fetch_in_batches<'a>(
        self: &Arc<Self>,
        files: impl Iterator<Item = &'a Arc<OpenFile>>,
    ) {
        let Some(peers) = &self.cluster.peers else {
            return;
        };
        let mut by_node: HashMap<NodeId, (PeerAddr, Vec<_>)> = HashMap::new();
        for file in files {
            if let Some((peer, piece)) = self.batch_owner(peers, file) {
                let (_, files) = by_node.entry(peer.id).or_insert((peer, Vec::new()));
                files.push((file, piece));
            }
        }
        for (peer, files) in by_node.into_values() {
            if peers.client.is_suspect(peer.id)
                || peers.bypassed_nodes().contains(&peer.id)
                || !peers.client.prefers_batches(&peer)
            {
                continue;
            }
            for files in files.chunks(MAX_FILES).filter(|files| files.len() > 1) {
                let entries = files
                    .iter()
                    .filter_map(|(file, piece)| self.batch_entry(file, *piece));
                let entries: Vec<_> = entries.collect();
                if !entries.is_empty() {
                    let fetching = Arc::clone(self).fetch_batch(peer.clone(), entries);
                    self.cluster.tasks.start(fetching);
                }
            }
        }
    }

    /// Returns the node to ask for `file`, and its only piece; `None` if it is not to be part of a batch.
    fn batch_owner(&self, peers: &Peers, file: &OpenFile) -> Option<(PeerAddr, Piece)> {
        let largest = self.layout.piece_len().min(MAX_FILE_LEN.into());
        let is_on_disk = self.disk.as_ref().is_some_and(|disk| disk.knows(file.id));
        if !(1..=largest).contains(&file.size) || is_on_disk {
            return None;
        }
        let piece = self.layout.piece_at(file.id, file.size, 0);
        let (snapshot, zone) = (self.cluster.snapshot(), &self.cluster.config.zone);
        let owners = peers.owners(&snapshot, &piece.id.block, zone, false);
        Some((owners.peers.into_iter().next()?, piece))
    }

    /// Reserves memory for `file` and announces its fetch; `None` if memory or funds lack, or some of it is here or in flight.
    fn batch_entry(&self, file: &Arc<OpenFile>, piece: Piece) -> Option<BatchEntry> {
        let by = FetchPurpose {
            holder: None,
            ahead: true,
        };
        let look = || self.memory.find_gaps(&piece.id, 0..piece.len);
        let ticket = self.fetches.plan(piece.id, by, look).tickets.pop();
        let ticket = ticket.filter(|ticket| ticket.range() == (0..piece.len))?;
        // For the file, and for its part of the answer.
        let mut room = self.memory.reserve(2 * file.size)?;
        self.admit_ahead(file, BATCH.reason, file.size)
            .then_some(())?;
        room.prepare(room.bytes());
        Some(BatchEntry {
            file: Arc::clone(file),
            piece,
            ticket,
            room,
        })
    }

    /// Asks `peer` for the files of `entries`, and starts a fetch for each that it does not send.
    async fn fetch_batch(self: Arc<Self>, peer: PeerAddr, entries: Vec<BatchEntry>) {
        let started = Instant::now();
        let mut held = self.ask_for_batch(&peer, &entries).await.into_iter();
        // The answer to a batch has no account of the node.
        self.cluster
            .hops
            .blame(peer.id, Tier::None, started.elapsed());
        let metrics = &self.cluster.metrics;
        for BatchEntry {
            file,
            piece,
            ticket,
            mut room,
        } in entries
        {
            let Some(HeldFile { tier, data, .. }) = held.next().flatten() else {
                room.give_back(file.size);
                let range = ticket.range();
                self.start_ahead(&file, PieceRange { piece, range }, ticket, BATCH, room);
                continue;
            };
            let (range, origin) = (0..piece.len, Origin::of_node(tier));
            self.count_from_node(&file, file.size);
            metrics.observe_fetch(origin, started.elapsed());
            drop(room);
            let part = PieceRange { piece, range };
            ticket.finish(Ok(cache(&self, &file, &part, data, origin, BATCH)));
        }
    }

    /// Returns the answer of `peer` for each of `entries`; none if the request fails.
    async fn ask_for_batch(
        &self,
        peer: &PeerAddr,
        entries: &[BatchEntry],
    ) -> Vec<Option<HeldFile>> {
        let Some(peers) = &self.cluster.peers else {
            return Vec::new();
        };
        let wish = |entry: &BatchEntry| WantedFile {
            id: entry.file.id,
            len: entry.piece.len,
            source: entry.file.source(&entry.file.version),
        };
        let wanted = (
            entries.iter().map(wish).collect(),
            self.cluster.snapshot().view().epoch,
        );
        let answer = peers.client.fetch_batch(
            peer,
            wanted,
            Instant::now() + peers.client.timeouts().batch(),
        );
        answer.await.unwrap_or_else(|error| {
            tracing::debug!(node = %peer.id, %error, "a batch failed; its files are fetched one by one");
            Vec::new()
        })
    }
}
