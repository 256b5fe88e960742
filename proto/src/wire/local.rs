//! The messages between a node's Unix socket and the clients on its host.
//!
//! A client first sends [`NodeOp::Local`](super::frame::NodeOp::Local) over QUIC, where both ends have shown
//! certificates. The node answers with a [`LocalOffer`]: the socket's name, and a secret for this client alone. On the
//! socket both ends prove that they know the secret. Then the client asks for blocks, one at a time. All integers are
//! little-endian.
//!
//! ```text
//! hello      0  magic "ML"        challenge  0  magic "ML"       proof  0  proof, 32 bytes
//!            2  version u8                   2  version u8
//!            3  reserved, 5 bytes            3  reserved, 5 bytes
//!            8  client, 16 bytes             8  proof, 32 bytes
//!           24  nonce, 32 bytes             40  nonce, 32 bytes
//!
//! request    0  magic "ML"        response   0  magic "ML"
//!            2  version u8                   2  version u8
//!            3  flags u8                     3  kind u8 (0 elsewhere, 1 file, 2 bytes, 3 sealed file)
//!            4  1 = opens seals, u32         4  tier u8
//!            8  file id, 16 bytes            5  reserved, 3 bytes
//!           24  block index u64              8  epoch u64
//!           32  offset u32                  16  start u64
//!           36  length u32                  24  length u32
//!                                           28  number of checksums u32
//!                                           32  checksums, then data
//! ```
//!
//! - *file*: the response carries the descriptor of a file that holds the whole block, `length` bytes from `start` on,
//!   and the CRC32C of each of its pages.
//! - *sealed file*: the same with encrypted pages. Their key and their tags stand in place of the checksums.
//! - *bytes*: the checksums of the range's page pieces are followed by the range itself.
//! - *elsewhere*: the client has to ask for the block over the network.

use serde::{Deserialize, Serialize};

use super::frame::{FrameError, Tier, seal_len};
use crate::block::BlockSize;
use crate::checksum::{page_count, piece_count};
use crate::id::{BlockId, Epoch, FileId};

/// The version of all messages on the socket.
pub const VERSION: u8 = 1;

/// Length of a [`Hello`] in bytes.
pub const HELLO_LEN: usize = 56;
/// Length of a [`Challenge`] in bytes.
pub const CHALLENGE_LEN: usize = 72;
/// Length of a [`LocalRequest`] in bytes.
pub const REQUEST_LEN: usize = 40;
/// Length of a [`LocalResponse`] in bytes, without checksums and data.
pub const RESPONSE_LEN: usize = 32;
/// Longest encoded [`LocalOffer`] in bytes.
pub const MAX_OFFER_LEN: u32 = 256;

const MAGIC: [u8; 2] = *b"ML";

/// The request flag for [`LocalRequest::damaged`].
const DAMAGED: u8 = 1;

/// The name of a node's socket and the secret that lets one client use it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
// The kernel tells a node the user at the other end, and nothing more. The secret proves that the client has a
// certificate of the cluster. It also proves to the client that the node listens, and not somebody who took its name
// after it died.
pub struct LocalOffer {
    /// The socket's name in the host's abstract namespace.
    pub name: String,
    /// The id under which the client introduces itself on the socket.
    pub client: [u8; 16],
    /// The secret that both ends have to prove that they know.
    pub secret: [u8; 32],
}

// The secret must not reach any log.
crate::debug_fields!(LocalOffer { name });

/// A client's first message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hello {
    /// The id from the client's [`LocalOffer`].
    pub client: [u8; 16],
    /// A random number for this connection, part of the node's proof.
    pub nonce: [u8; 32],
}

/// The node's answer to a [`Hello`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Challenge {
    /// Proof that the node knows the secret.
    pub proof: [u8; 32],
    /// A random number for this connection, part of the client's proof.
    pub nonce: [u8; 32],
}

/// A client's request for a range of a block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalRequest {
    /// The block.
    pub block: BlockId,
    /// Start of the range in bytes, counted from the start of the block.
    pub offset: u32,
    /// Length of the range in bytes; at least 1.
    pub len: u32,
    /// True if the client found a damaged page in the block's file. The node then verifies the block itself, and
    /// answers with bytes instead of the file.
    pub damaged: bool,
    /// True if a sealed file will do. It will not for a client that maps the file.
    pub opens_seals: bool,
}

/// The fixed part of the answer to a [`LocalRequest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalResponse {
    /// The tier that holds the data.
    pub tier: Tier,
    /// The epoch of the node's view.
    pub epoch: Epoch,
    /// The kind of data that follows.
    pub payload: LocalPayload,
}

/// The data that follow a [`LocalResponse`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LocalPayload {
    /// No data: the client has to ask over the network.
    Elsewhere,
    /// The descriptor of a file with the whole block, and one checksum per page of the block.
    File {
        /// Offset in the file at which the block starts.
        start: u64,
        /// Length of the whole block in bytes.
        len: u32,
        /// True if the pages are encrypted. Their key and tags then replace the checksums.
        is_sealed: bool,
    },
    /// The requested range, after one checksum per page piece of it.
    // For blocks that are only in the node's memory. Copying one into a file in memory first would take memory that no
    // tier accounts for.
    Bytes {
        /// Length of the range in bytes.
        len: u32,
        /// Number of page pieces in the range.
        pieces: u32,
    },
}

impl Hello {
    /// Encodes the message.
    pub fn encode(&self) -> [u8; HELLO_LEN] {
        let mut out = begin(0);
        out[8..24].copy_from_slice(&self.client);
        out[24..].copy_from_slice(&self.nonce);
        out
    }

    /// Decodes the message.
    ///
    /// # Errors
    /// [`FrameError`] if the bytes are not such a message of this version.
    pub fn decode(bytes: &[u8; HELLO_LEN]) -> Result<Self, FrameError> {
        check(bytes)?;
        Ok(Self {
            client: array(bytes, 8),
            nonce: array(bytes, 24),
        })
    }
}

impl Challenge {
    /// Encodes the message.
    pub fn encode(&self) -> [u8; CHALLENGE_LEN] {
        let mut out = begin(0);
        out[8..40].copy_from_slice(&self.proof);
        out[40..].copy_from_slice(&self.nonce);
        out
    }

    /// Decodes the message.
    ///
    /// # Errors
    /// [`FrameError`] if the bytes are not such a message of this version.
    pub fn decode(bytes: &[u8; CHALLENGE_LEN]) -> Result<Self, FrameError> {
        check(bytes)?;
        Ok(Self {
            proof: array(bytes, 8),
            nonce: array(bytes, 40),
        })
    }
}

impl LocalRequest {
    /// Encodes the request.
    pub fn encode(&self) -> [u8; REQUEST_LEN] {
        let mut out = begin(if self.damaged { DAMAGED } else { 0 });
        out[4] = self.opens_seals.into();
        out[8..24].copy_from_slice(&self.block.file.0);
        out[24..32].copy_from_slice(&self.block.index.to_le_bytes());
        out[32..36].copy_from_slice(&self.offset.to_le_bytes());
        out[36..].copy_from_slice(&self.len.to_le_bytes());
        out
    }

    /// Decodes the request and checks that its range fits into the largest possible block.
    ///
    /// # Errors
    /// [`FrameError`] if the bytes are not a request of this version.
    pub fn decode(bytes: &[u8; REQUEST_LEN]) -> Result<Self, FrameError> {
        check(bytes)?;
        if bytes[3] & !DAMAGED != 0 {
            return Err(FrameError::Field("flags"));
        }
        let request = Self {
            block: BlockId::new(
                FileId(array(bytes, 8)),
                u64::from_le_bytes(array(bytes, 24)),
            ),
            offset: u32::from_le_bytes(array(bytes, 32)),
            len: u32::from_le_bytes(array(bytes, 36)),
            damaged: bytes[3] & DAMAGED != 0,
            opens_seals: bytes[4] == 1,
        };
        let end = u64::from(request.offset) + u64::from(request.len);
        if request.len == 0 || end > BlockSize::MAX.bytes() {
            return Err(FrameError::Field("range"));
        }
        Ok(request)
    }
}

impl LocalResponse {
    /// Encodes the response.
    pub fn encode(&self) -> [u8; RESPONSE_LEN] {
        let (kind, start, len, checksums) = match self.payload {
            LocalPayload::Elsewhere => (0, 0, 0, 0),
            LocalPayload::File {
                start,
                len,
                is_sealed,
            } => (if is_sealed { 3 } else { 1 }, start, len, page_count(len)),
            LocalPayload::Bytes { len, pieces } => (2, 0, len, pieces),
        };
        let mut out = begin(kind);
        out[4] = self.tier as u8;
        out[8..16].copy_from_slice(&self.epoch.0.to_le_bytes());
        out[16..24].copy_from_slice(&start.to_le_bytes());
        out[24..28].copy_from_slice(&len.to_le_bytes());
        out[28..].copy_from_slice(&checksums.to_le_bytes());
        out
    }

    /// Decodes the response to `request`. A file must hold the whole requested range, bytes must have exactly the
    /// requested length, and the number of checksums must match.
    ///
    /// # Errors
    /// [`FrameError`] if the bytes are not a response of this version to that request.
    pub fn decode(bytes: &[u8; RESPONSE_LEN], request: &LocalRequest) -> Result<Self, FrameError> {
        check(bytes)?;
        let start = u64::from_le_bytes(array(bytes, 16));
        let len = u32::from_le_bytes(array(bytes, 24));
        let checksums = u32::from_le_bytes(array(bytes, 28));
        // Every length is checked against the request, so that a client never reserves more memory than it asked for.
        let (payload, expected) = match bytes[3] {
            0 if start == 0 && len == 0 => (LocalPayload::Elsewhere, 0),
            kind if kind == 1 || kind == 3 && request.opens_seals => {
                let possible = u64::from(len) <= BlockSize::MAX.bytes();
                let holds = u64::from(request.offset) + u64::from(request.len) <= u64::from(len);
                if !possible || !holds || start.checked_add(u64::from(len)).is_none() {
                    return Err(FrameError::Field("block length"));
                }
                let is_sealed = kind == 3;
                (
                    LocalPayload::File {
                        start,
                        len,
                        is_sealed,
                    },
                    page_count(len),
                )
            }
            2 if start == 0 && len == request.len => {
                let pieces = piece_count(request.offset, request.len);
                (LocalPayload::Bytes { len, pieces }, pieces)
            }
            _ => return Err(FrameError::Field("kind")),
        };
        if checksums != expected {
            return Err(FrameError::Field("checksums"));
        }
        Ok(Self {
            tier: Tier::from_code(bytes[4])?,
            epoch: Epoch(u64::from_le_bytes(array(bytes, 8))),
            payload,
        })
    }

    /// Returns the number of bytes of checksums, or of the key and the tags, that follow.
    pub const fn checksums_len(&self) -> usize {
        match self.payload {
            LocalPayload::Elsewhere => 0,
            LocalPayload::File {
                len,
                is_sealed: true,
                ..
            } => seal_len(len),
            LocalPayload::File { len, .. } => page_count(len) as usize * 4,
            LocalPayload::Bytes { pieces, .. } => pieces as usize * 4,
        }
    }
}

/// Returns an empty message with magic and version. `fourth` is the byte that follows them.
fn begin<const N: usize>(fourth: u8) -> [u8; N] {
    let mut out = [0; N];
    out[..2].copy_from_slice(&MAGIC);
    out[2] = VERSION;
    out[3] = fourth;
    out
}

/// Checks the magic and version of a message.
fn check(bytes: &[u8]) -> Result<(), FrameError> {
    if bytes[..2] != MAGIC {
        return Err(FrameError::Magic);
    }
    if bytes[2] != VERSION {
        return Err(FrameError::Version(bytes[2]));
    }
    Ok(())
}

/// Returns the `N` bytes from offset `at` on.
fn array<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    let mut out = [0; N];
    out.copy_from_slice(&bytes[at..at + N]);
    out
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn requests() -> impl Strategy<Value = LocalRequest> {
        let max = BlockSize::MAX.bytes() as u32;
        (any::<([u8; 16], u64, bool, bool)>(), 0..max)
            .prop_flat_map(move |(rest, offset)| (Just(rest), Just(offset), 1..=max - offset))
            .prop_map(
                |((file, index, damaged, opens_seals), offset, len)| LocalRequest {
                    block: BlockId::new(FileId(file), index),
                    offset,
                    len,
                    damaged,
                    opens_seals,
                },
            )
    }

    fn responses() -> impl Strategy<Value = (LocalRequest, LocalResponse)> {
        let tier = prop_oneof![Just(Tier::Memory), Just(Tier::Disk), Just(Tier::None)];
        (
            requests(),
            tier,
            any::<u64>(),
            0..3,
            any::<u32>(),
            0u32..5 << 20,
        )
            .prop_map(|(request, tier, epoch, kind, start, more)| {
                let payload = match kind {
                    0 => LocalPayload::Elsewhere,
                    1 => LocalPayload::File {
                        start: u64::from(start),
                        is_sealed: request.opens_seals && more % 2 == 0,
                        len: (request.offset + request.len + more)
                            .min(BlockSize::MAX.bytes() as u32),
                    },
                    _ => LocalPayload::Bytes {
                        len: request.len,
                        pieces: piece_count(request.offset, request.len),
                    },
                };
                let epoch = Epoch(epoch);
                (
                    request,
                    LocalResponse {
                        tier,
                        epoch,
                        payload,
                    },
                )
            })
    }

    proptest! {
        #[test]
        fn requests_and_responses_decode_to_what_was_encoded((request, response) in responses()) {
            prop_assert_eq!(LocalRequest::decode(&request.encode()), Ok(request));
            prop_assert_eq!(LocalResponse::decode(&response.encode(), &request), Ok(response));
        }

        #[test]
        fn greetings_decode_to_what_was_encoded(
            a in any::<[u8; 16]>(),
            b in any::<[u8; 32]>(),
            c in any::<[u8; 32]>(),
        ) {
            let hello = Hello { client: a, nonce: b };
            prop_assert_eq!(Hello::decode(&hello.encode()), Ok(hello));
            let challenge = Challenge { proof: b, nonce: c };
            prop_assert_eq!(Challenge::decode(&challenge.encode()), Ok(challenge));
        }

        /// Checks that no response makes a client reserve more than the checksums of the largest block and the bytes
        /// that it requested.
        #[test]
        fn a_response_announces_no_more_than_was_requested(
            request in requests(),
            mut bytes in any::<[u8; RESPONSE_LEN]>(),
            framed in any::<bool>(),
        ) {
            if framed {
                bytes[..3].copy_from_slice(b"ML\x01");
                bytes[3] %= 4;
                bytes[4] %= 5;
            }
            if let Ok(response) = LocalResponse::decode(&bytes, &request) {
                prop_assert!(response.checksums_len() <= 32 + 16 * 1025);
                match response.payload {
                    LocalPayload::Elsewhere => {}
                    LocalPayload::File { len, .. } => prop_assert!(request.offset + request.len <= len),
                    LocalPayload::Bytes { len, .. } => prop_assert_eq!(len, request.len),
                }
            }
        }

        #[test]
        fn a_decoded_request_stays_within_a_block(mut bytes in any::<[u8; REQUEST_LEN]>(), framed in any::<bool>()) {
            if framed {
                bytes[..3].copy_from_slice(b"ML\x01");
                bytes[3] &= 1;
            }
            if let Ok(request) = LocalRequest::decode(&bytes) {
                prop_assert!(request.len > 0);
                prop_assert!(u64::from(request.offset) + u64::from(request.len) <= BlockSize::MAX.bytes());
            }
        }
    }
}
