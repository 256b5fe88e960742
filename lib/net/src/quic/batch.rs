//! Joins packets for one peer into the largest batch that the kernel takes in one call. Pure.
//!
//! quinn passes on at most ten packets at a time. The kernel's work is for each batch, at both ends, so with packets of
//! 1,500 bytes most of it can be saved.

use std::net::{IpAddr, SocketAddr};

use quinn::udp::{EcnCodepoint, Transmit};

/// The most bytes of a batch: it passes the kernel as one IP packet.
pub(super) const MAX_BATCH: usize = 65_000;

/// Packets that wait to be sent together. All have the same length, except that the last one may be shorter.
#[derive(Debug)]
pub(super) struct PacketBatch {
    bytes: Vec<u8>,
    /// `None` while there is no packet.
    shape: Option<BatchShape>,
    /// The most packets of a batch.
    max_packets: usize,
}

/// The properties that the packets of a batch share.
#[derive(Debug, Clone, Copy)]
struct BatchShape {
    route: (SocketAddr, Option<EcnCodepoint>, Option<IpAddr>),
    packet_len: usize,
}

impl PacketBatch {
    /// Returns an empty batch for up to `max_packets` packets.
    pub(super) const fn new(max_packets: usize) -> Self {
        Self {
            bytes: Vec::new(),
            shape: None,
            max_packets,
        }
    }

    /// Adds the packets of `transmit`, and returns true, if they can follow those that wait. Into an empty batch only
    /// if as many again could follow them: others are sent without a copy.
    pub(super) fn add(&mut self, transmit: &Transmit<'_>) -> bool {
        let len = transmit.contents.len();
        let new = BatchShape {
            route: (transmit.destination, transmit.ecn, transmit.src_ip),
            packet_len: transmit.segment_size.unwrap_or(len),
        };
        let is_single = len <= new.packet_len;
        let fits = match self.shape {
            None => !is_single && len.is_multiple_of(new.packet_len) && self.holds(new, 2 * len),
            Some(shape) => {
                shape.route == new.route
                    && self.bytes.len().is_multiple_of(shape.packet_len)
                    && (new.packet_len == shape.packet_len || is_single && len < shape.packet_len)
                    && self.holds(shape, self.bytes.len() + len)
            }
        };
        if fits {
            self.shape.get_or_insert(new);
            self.bytes.extend_from_slice(transmit.contents);
        }
        fits
    }

    /// Reports whether packets wait, and as many again could follow them.
    pub(super) fn is_half_free(&self) -> bool {
        let len = self.bytes.len();
        (self.shape).is_some_and(|it| len.is_multiple_of(it.packet_len) && self.holds(it, 2 * len))
    }

    /// Reports whether a batch of `shape` may have `len` bytes.
    fn holds(&self, shape: BatchShape, len: usize) -> bool {
        len <= MAX_BATCH.min(shape.packet_len * self.max_packets)
    }

    /// Returns the packets that wait; `None` if there are none.
    pub(super) fn waiting(&self) -> Option<Transmit<'_>> {
        let BatchShape { route, packet_len } = self.shape?;
        Some(Transmit {
            destination: route.0,
            ecn: route.1,
            src_ip: route.2,
            contents: &self.bytes,
            segment_size: Some(packet_len),
        })
    }

    /// Forgets the packets, which were sent.
    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.shape = None;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns the port and the bytes of each packet.
    fn packets(transmit: &Transmit<'_>) -> Vec<(u16, Vec<u8>)> {
        let len = transmit.segment_size.unwrap_or(transmit.contents.len());
        let port = transmit.destination.port();
        let each = transmit.contents.chunks(len);
        each.map(|packet| (port, packet.to_vec())).collect()
    }

    fn transmit(port: u16, contents: &[u8], packet_len: usize) -> Transmit<'_> {
        Transmit {
            destination: ([127, 0, 0, 1], port).into(),
            ecn: None,
            contents,
            segment_size: (contents.len() > packet_len).then_some(packet_len),
            src_ip: None,
        }
    }

    proptest! {
        #[test]
        fn the_same_packets_leave_in_the_same_order(
            sends in prop::collection::vec(
                (1u16..3, prop::sample::select(&[100, 1452, 1452, 8952][..]), 1usize..8, prop_oneof![Just(0), 0usize..100]),
                1..30,
            ),
        ) {
            let mut batch = PacketBatch::new(64);
            let (mut given, mut sent) = (Vec::new(), Vec::new());
            for (number, (port, packet_len, count, short)) in sends.into_iter().enumerate() {
                let contents = vec![number as u8; packet_len * count - short];
                let transmit = transmit(port, &contents, packet_len);
                given.extend(packets(&transmit));
                if batch.add(&transmit) {
                    let waiting = batch.waiting().unwrap();
                    prop_assert!(waiting.contents.len() <= MAX_BATCH && packets(&waiting).len() <= 64);
                    continue;
                }
                sent.extend(batch.waiting().iter().flat_map(packets));
                batch.clear();
                if !batch.add(&transmit) {
                    sent.extend(packets(&transmit));
                }
            }
            sent.extend(batch.waiting().iter().flat_map(packets));
            prop_assert!(sent == given);
        }
    }

    #[test]
    fn small_packets_are_joined_and_large_or_single_ones_are_not_copied() {
        let (mut batch, bytes) = (PacketBatch::new(64), [0; MAX_BATCH]);
        assert!(!batch.add(&transmit(1, &bytes[..1452], 1452)));
        assert!(!batch.add(&transmit(1, &bytes[..7 * 8952], 8952)));
        let small = transmit(1, &bytes[..7 * 1452], 1452);
        assert_eq!((0..10).filter(|_| batch.add(&small)).count(), 6);
    }
}
