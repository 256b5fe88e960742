//! The frames of the data plane: requests to cache nodes, and their responses.
//!
//! Each request has a bidirectional QUIC stream of its own, or a TCP connection while it lasts. The protocol is called
//! [`QUIC_ALPN`] or [`TCP_ALPN`]. All integers are little-endian.
//!
//! ```text
//! request   0  magic "MP"         response  0  magic "MP"
//!           2  version u8                   2  version u8
//!           3  op u8                        3  status u8 (0 = ok, else wire::status code)
//!           4  flags u16                    4  tier u8
//!           6  body length u16              5  number of owners that serve the block u8
//!                                           6  flags u8: 1 = the request started a fill
//!                                           7  percent of a fill's time spent at limits u8
//!           8  epoch u64                    8  epoch u64
//!          16  file id, 16 bytes           16  data length u32
//!          32  block index u64             20  trailer length u32
//!          40  offset u32                  24  time at the node, its stall: 2 u32 of µs
//!          44  length u32                  32  data, then trailer
//!          48  file size u64
//!          56  deadline in ms u32
//!          60  retention in seconds u32
//!          64  body: source or query (postcard)
//! ```
//!
//! **Read and Peek.** The data of a successful response are the raw bytes of the block, sent as they become available.
//! The trailer that follows has one CRC32C (u32) for each page piece of the range (see
//! [`checksum::pieces`](crate::checksum::pieces)). A failed response has no data, and its trailer is a message in
//! UTF-8. If the node fails after it began to send data, it resets the stream with the code of the error's kind.
//!
//! A response with data and without a trailer has whole **sealed** pages ([`SEALED_ALPN`]). Between its head and its
//! data are their key of AES-256-GCM, 32 bytes, and the tag of each page, 16 bytes.
//!
//! **Put** transfers a whole block to a node, in two steps. The node first answers with a response head. If its tier is
//! `None`, the node has reserved memory, and the sender sends the block on the same stream, followed by one CRC32C
//! (u32) per page; a second head gives the result. Any other first head ends the request without data: the node has the
//! block already, or refuses it, or does not know the operation. Clients send blocks of files that they wrote, with
//! their source. Draining nodes send what they have cached, with its [`Retention`] instead.
//!
//! **Store** makes the node call a store for a client without credentials. If the request's length is not 0, its data
//! are transferred as for a Put, and the second head is followed by the response.

use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

use crate::error::ErrorKind;
use crate::id::{BlockId, Epoch, FileId, MountId};
use crate::profile::Profile;
use crate::version::FileVersion;
use crate::wire::query::{self, PathQuery};
use crate::wire::status;

/// The application protocol of the TLS handshake over QUIC. The client verifies long ranges, and
/// tells the node about damaged pages.
pub const QUIC_ALPN: &[u8] = b"millpond/1-quic-unverified";

/// The same over TCP, where a client may send a read before it has the last answer.
pub const TCP_ALPN: &[u8] = b"millpond/1-pipelined";

/// The protocol that both ends prefer to [`TCP_ALPN`]. With it, a node may answer a read with
/// sealed pages, which travel between the records of TLS.
pub const SEALED_ALPN: &[u8] = b"millpond/2-sealed";

/// The protocol that both ends prefer to those if they want no encryption. With it, the data of
/// reads may travel between the records of TLS even if they are not sealed.
pub const CLEAR_ALPN: &[u8] = b"millpond/2-clear";

/// The frame version that this release sends and accepts.
pub const VERSION: u8 = 1;

/// Length of a request header in bytes, without the body.
pub const REQUEST_HEADER_LEN: usize = 64;

/// Length of a response header in bytes.
pub const RESPONSE_HEADER_LEN: usize = 32;

/// Longest encoded request body in bytes. An S3 key has at most 1 KiB and a path 4 KiB; the rest is for the attributes
/// of a file.
pub const MAX_BODY_LEN: usize = 48 * 1024;

/// Longest trailer in bytes: a checksum for each page of the largest block, or an error message.
pub const MAX_TRAILER_LEN: u32 = 16 * 1024;

/// Length of the key of sealed pages in bytes.
pub const SEAL_KEY_LEN: usize = 32;

/// Returns the number of bytes that the key and the tags of `len` sealed bytes take.
pub const fn seal_len(len: u32) -> usize {
    SEAL_KEY_LEN + 16 * crate::checksum::page_count(len) as usize
}

const MAGIC: [u8; 2] = *b"MP";

/// The header flag for [`NodeRequest::cached_only`]. The lower bits hold the profile of [`Retention`].
const CACHED_ONLY: u16 = 0x100;

/// The operation that a request asks for, with its code in the header. Nodes and clients of
/// different releases talk to each other, so an operation must keep its code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeOp {
    /// Reads bytes of a block. The node fetches the block from the UFS if it has not cached it.
    Read = 1,
    /// Reads bytes of a block that the node has cached. Fails with `NotFound` otherwise, without fetching it.
    Peek = 2,
    /// Asks in which tier the node has cached the block, without data. Tier `None` means that it has not.
    /// With [`NodeRequest::cached_only`] and a source, it asks the node to fill ahead: one that has room fetches the
    /// block, and answers when the range has arrived.
    Probe = 3,
    /// Returns the node's counters as data: a protobuf `NodeStats`.
    Stats = 4,
    /// Returns the attributes of a path. The bodies of this and the following operations are in
    /// [`query`](mod@super::query).
    Stat = 5,
    /// Returns a page of a directory listing.
    List = 6,
    /// Tells the node that paths changed, so that it drops what it has cached of them.
    Forget = 7,
    /// Waits for changes of paths.
    Watch = 8,
    /// Asks for the node's Unix socket, see [`local`](mod@super::local). The request's file id holds the id of the
    /// client's host. Fails with `NotFound` if the node is on another host, and with `Unsupported` if it has no socket.
    Local = 9,
    /// Transfers a whole block to the node. The response's tier says where the node has stored it; `None` if it has
    /// not.
    Put = 10,
    /// Makes the node call a store on behalf of a client without credentials.
    Store = 11,
    /// Inspects or changes the node's cache, see [`manage`](mod@super::manage).
    Manage = 12,
    /// Reads those of several small files that the node has cached, see [`batch`](mod@super::batch).
    Batch = 13,
}

crate::named_enum! {
    /// The place from which the answering node took the data. Headers and postcard number the
    /// variants by their position, so a new one goes to the end.
    #[derive(Default, Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    pub enum Tier {
        /// The node has no data, or the response is not about data.
        #[default]
        None = "none",
        /// The node's memory.
        Memory = "memory",
        /// The node's disk.
        Disk = "disk",
        /// Another cache node.
        Peer = "peer",
        /// The UFS, read for this request or for another one that this one waited for.
        Ufs = "ufs",
    }
}

/// The length by which a `Probe` that asks for a fill says that its reader wants only a few bytes of the block. The node
/// then fills it only into free room.
pub const SPARSE_FILL_LEN: u32 = 1;

/// The length by which such a `Probe` says that it only keeps the store busy for a stream. The node then fills the block
/// only if its memory can keep it until it is read.
pub const STREAM_FILL_LEN: u32 = 2;

/// A request to a cache node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeRequest {
    /// The operation.
    pub op: NodeOp,
    /// The epoch of the sender's view.
    pub epoch: Epoch,
    /// The block that the request is about.
    pub block: BlockId,
    /// Start of the range in bytes, counted from the start of the block.
    pub offset: u32,
    /// Length of the range in bytes. For `Put` and `Store`, the length of the data that the sender offers.
    pub len: u32,
    /// Size of the whole file in bytes.
    pub file_size: u64,
    /// The time in milliseconds for which the sender will wait, counted from when it sends the request.
    // A duration instead of a time: the clocks of two hosts need not agree.
    pub deadline_ms: u32,
    /// The object that the block is read from. `Read` needs it.
    // The node derives the block's id from the source and refuses the request if it differs. So no peer can put wrong
    // bytes under an id, and a guessed id gives nobody the data of another mount.
    pub source: Option<BlockSource>,
    /// The body of an operation about paths, or of `Store`.
    pub query: Option<PathQuery>,
    /// True if a `Peek` must never make the node fetch the block. Without this, a node that is asked often for a block
    /// it lacks fetches it from the first owner.
    pub cached_only: bool,
    /// The retention of a block that a draining node sends with `Put`.
    pub retention: Retention,
}

/// The priority and lifetime of a cached block. A node derives them from the options of the block's mount. If it gets
/// the block from a draining node, that node sends them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    /// The eviction priority, from the mount's profile.
    pub profile: Profile,
    /// The remaining lifetime of the block in seconds; `None` if it does not expire.
    pub seconds: Option<NonZeroU32>,
}

impl Retention {
    /// The retention of blocks whose mount sets no option for it.
    pub const DEFAULT: Self = Self {
        profile: Profile::Default,
        seconds: None,
    };

    /// Returns the header flags for the profile.
    const fn flags(self) -> u16 {
        match self.profile {
            Profile::Default => 0,
            Profile::Dataset => 1,
            Profile::Pin => 2,
        }
    }

    /// Decodes the header flags and the lifetime in seconds; 0 stands for none.
    fn decode(flags: u16, seconds: u32) -> Result<Self, FrameError> {
        let profile = match flags {
            0 => Profile::Default,
            1 => Profile::Dataset,
            2 => Profile::Pin,
            _ => return Err(FrameError::Field("flags")),
        };
        Ok(Self {
            profile,
            seconds: NonZeroU32::new(seconds),
        })
    }
}

/// The object and version that a block is read from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockSource {
    /// The mount whose UFS holds the object.
    pub mount: MountId,
    /// The object's path, relative to the mount's UFS URI.
    pub path: String,
    /// The version to read. The read fails if the object has changed.
    pub version: FileVersion,
}

/// The fixed part of a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ResponseHead {
    /// `Ok`, or the kind of the error; the trailer is then a message.
    pub outcome: Result<(), ErrorKind>,
    /// The place from which the node took the data.
    pub tier: Tier,
    /// Number of owners that serve the block. More than one means that the block is read so often that clients should
    /// spread their reads; 0 if the node does not say.
    // The first owner decides this, because it alone sees how often the block is read, and nobody has to agree with it.
    pub owners: u8,
    /// The epoch of the answering node's view.
    pub epoch: Epoch,
    /// Bytes of data that follow the head.
    pub data_len: u32,
    /// Bytes of trailer that follow the data; at most [`MAX_TRAILER_LEN`].
    // Checksums come after the data because a node that fills a block sends bytes as they arrive, before it can know
    // their checksums.
    pub trailer_len: u32,
    /// The node's account of the request.
    pub effort: NodeEffort,
}

/// A node's account of one request, from which clients tell where reads spend their time.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct NodeEffort {
    /// Microseconds from the arrival of the request to the head of the response.
    pub busy_us: u32,
    /// Microseconds for which the node's process was not scheduled just before it took the request.
    pub stalled_us: u32,
    /// For data from the store: the share of the store's recent time that calls waited for Millpond's own limits.
    pub limited_percent: u8,
    /// True if this request made the node read the block from the store.
    pub started_fill: bool,
}

/// The error for a frame that cannot be decoded or encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The first bytes are not those of a Millpond frame.
    #[error("not a Millpond frame")]
    Magic,
    /// The frame has another version of the protocol.
    #[error(
        "unsupported frame version {0}; this release uses {VERSION}, so upgrade the older process"
    )]
    Version(u8),
    /// The named field has an invalid value.
    #[error("frame field {0} has an invalid value")]
    Field(&'static str),
    /// The frame has fewer bytes than its header needs.
    #[error("frame is incomplete")]
    Short,
}

impl FrameError {
    /// Returns the kind of the error.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::Version(_) => ErrorKind::Unsupported,
            Self::Magic | Self::Field(_) | Self::Short => ErrorKind::Invalid,
        }
    }
}

impl NodeRequest {
    /// Returns a request about `block` without range, body and deadline.
    pub const fn new(op: NodeOp, epoch: Epoch, block: BlockId) -> Self {
        Self {
            op,
            epoch,
            block,
            offset: 0,
            len: 0,
            file_size: 0,
            deadline_ms: 0,
            source: None,
            query: None,
            cached_only: false,
            retention: Retention::DEFAULT,
        }
    }

    /// Encodes the header and the body into one buffer.
    ///
    /// # Errors
    /// [`FrameError::Field`] if the body is longer than [`MAX_BODY_LEN`], or if the request has both a source and a
    /// query.
    pub fn encode(&self) -> Result<Vec<u8>, FrameError> {
        let body = match (&self.source, &self.query) {
            (Some(source), None) => query::encode(source)?,
            (None, Some(query)) => query::encode(query)?,
            (None, None) => Vec::new(),
            // The body has no tag. The receiver knows from the operation alone which of the two it is.
            (Some(_), Some(_)) => return Err(FrameError::Field("body")),
        };
        if body.len() > MAX_BODY_LEN {
            return Err(FrameError::Field("body length"));
        }
        let mut out = Vec::with_capacity(REQUEST_HEADER_LEN + body.len());
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&[VERSION, self.op as u8]);
        let cached_only = if self.cached_only { CACHED_ONLY } else { 0 };
        let flags = self.retention.flags() | cached_only;
        out.extend_from_slice(&flags.to_le_bytes());
        out.extend_from_slice(&(body.len() as u16).to_le_bytes());
        out.extend_from_slice(&self.epoch.0.to_le_bytes());
        out.extend_from_slice(&self.block.file.0);
        out.extend_from_slice(&self.block.index.to_le_bytes());
        out.extend_from_slice(&self.offset.to_le_bytes());
        out.extend_from_slice(&self.len.to_le_bytes());
        out.extend_from_slice(&self.file_size.to_le_bytes());
        out.extend_from_slice(&self.deadline_ms.to_le_bytes());
        let seconds = self.retention.seconds.map_or(0, NonZeroU32::get);
        out.extend_from_slice(&seconds.to_le_bytes());
        out.extend_from_slice(&body);
        Ok(out)
    }

    /// Decodes a header. Returns the request without its body, and the length of the body that follows.
    ///
    /// # Errors
    /// [`FrameError`] if the bytes are not a request of this version.
    pub fn decode_header(bytes: &[u8]) -> Result<(Self, usize), FrameError> {
        let fields = Fields::of(bytes, REQUEST_HEADER_LEN)?;
        let body_len = fields.u16(6) as usize;
        if body_len > MAX_BODY_LEN {
            return Err(FrameError::Field("body length"));
        }
        let request = Self {
            op: NodeOp::from_code(bytes[3])?,
            epoch: Epoch(fields.u64(8)),
            block: BlockId::new(FileId(fields.array(16)), fields.u64(32)),
            offset: fields.u32(40),
            len: fields.u32(44),
            file_size: fields.u64(48),
            deadline_ms: fields.u32(56),
            source: None,
            query: None,
            cached_only: fields.u16(4) & CACHED_ONLY != 0,
            retention: Retention::decode(fields.u16(4) & !CACHED_ONLY, fields.u32(60))?,
        };
        Ok((request, body_len))
    }

    /// Decodes the body that follows a header, as a source or a query depending on the operation. An empty body is
    /// allowed.
    ///
    /// # Errors
    /// [`FrameError::Field`] if the bytes are neither.
    pub fn decode_body(&mut self, bytes: &[u8]) -> Result<(), FrameError> {
        if bytes.is_empty() {
            return Ok(());
        }
        if self.op.is_about_paths() {
            self.query = Some(query::decode(bytes)?);
        } else {
            self.source = Some(query::decode(bytes)?);
        }
        Ok(())
    }
}

impl ResponseHead {
    /// Encodes the head.
    pub fn encode(&self) -> [u8; RESPONSE_HEADER_LEN] {
        let mut out = [0; RESPONSE_HEADER_LEN];
        out[..2].copy_from_slice(&MAGIC);
        out[2] = VERSION;
        out[3] = match self.outcome {
            Ok(()) => 0,
            Err(kind) => status::to_code(kind),
        };
        out[4] = self.tier as u8;
        out[5] = self.owners;
        out[6] = self.effort.started_fill.into();
        out[7] = self.effort.limited_percent;
        out[24..28].copy_from_slice(&self.effort.busy_us.to_le_bytes());
        out[28..32].copy_from_slice(&self.effort.stalled_us.to_le_bytes());
        out[8..16].copy_from_slice(&self.epoch.0.to_le_bytes());
        out[16..20].copy_from_slice(&self.data_len.to_le_bytes());
        out[20..24].copy_from_slice(&self.trailer_len.to_le_bytes());
        out
    }

    /// Decodes a head.
    ///
    /// # Errors
    /// [`FrameError`] if the bytes are not a response of this version.
    pub fn decode(bytes: &[u8]) -> Result<Self, FrameError> {
        // The trailer's length is checked first: nobody reserves memory for a length that only the peer claims.
        let fields = Fields::of(bytes, RESPONSE_HEADER_LEN)?;
        let trailer_len = fields.u32(20);
        if trailer_len > MAX_TRAILER_LEN {
            return Err(FrameError::Field("trailer length"));
        }
        Ok(Self {
            outcome: match bytes[3] {
                0 => Ok(()),
                code => Err(status::from_code(u64::from(code))),
            },
            tier: Tier::from_code(bytes[4])?,
            owners: bytes[5],
            epoch: Epoch(fields.u64(8)),
            data_len: fields.u32(16),
            trailer_len,
            effort: NodeEffort {
                busy_us: fields.u32(24),
                stalled_us: fields.u32(28),
                limited_percent: bytes[7].min(100),
                started_fill: bytes[6] & 1 != 0,
            },
        })
    }
}

impl NodeOp {
    /// Reports whether the request's body is a [`PathQuery`] instead of a [`BlockSource`].
    pub(crate) const fn is_about_paths(self) -> bool {
        match self {
            Self::Stat
            | Self::List
            | Self::Forget
            | Self::Watch
            | Self::Store
            | Self::Manage
            | Self::Batch => true,
            Self::Read | Self::Peek | Self::Probe | Self::Stats | Self::Local | Self::Put => false,
        }
    }

    /// Returns the operation with this code.
    const fn from_code(code: u8) -> Result<Self, FrameError> {
        match code {
            1 => Ok(Self::Read),
            2 => Ok(Self::Peek),
            3 => Ok(Self::Probe),
            4 => Ok(Self::Stats),
            5 => Ok(Self::Stat),
            6 => Ok(Self::List),
            7 => Ok(Self::Forget),
            8 => Ok(Self::Watch),
            9 => Ok(Self::Local),
            10 => Ok(Self::Put),
            11 => Ok(Self::Store),
            12 => Ok(Self::Manage),
            13 => Ok(Self::Batch),
            _ => Err(FrameError::Field("op")),
        }
    }
}

impl Tier {
    /// Returns the tier with this code.
    pub(super) fn from_code(code: u8) -> Result<Self, FrameError> {
        let tier = Self::ALL.get(usize::from(code));
        tier.copied().ok_or(FrameError::Field("tier"))
    }
}

/// Reads fields at fixed offsets of a header whose length, magic and version were checked.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    /// Checks that `bytes` begin with a header of `len` bytes, with the magic and version of this release.
    fn of(bytes: &'a [u8], len: usize) -> Result<Self, FrameError> {
        if bytes.len() < len {
            return Err(FrameError::Short);
        }
        if bytes[..2] != MAGIC {
            return Err(FrameError::Magic);
        }
        if bytes[2] != VERSION {
            return Err(FrameError::Version(bytes[2]));
        }
        Ok(Self(bytes))
    }

    fn array<const N: usize>(&self, at: usize) -> [u8; N] {
        let mut out = [0; N];
        out.copy_from_slice(&self.0[at..at + N]);
        out
    }

    fn u16(&self, at: usize) -> u16 {
        u16::from_le_bytes(self.array(at))
    }

    fn u32(&self, at: usize) -> u32 {
        u32::from_le_bytes(self.array(at))
    }

    fn u64(&self, at: usize) -> u64 {
        u64::from_le_bytes(self.array(at))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn requests() -> impl Strategy<Value = NodeRequest> {
        let source =
            (any::<u64>(), ".{0,80}", any::<i64>()).prop_map(|(mount, path, mtime)| BlockSource {
                mount: MountId(mount),
                path,
                version: FileVersion::Modified(mtime),
            });
        let op = prop_oneof![
            Just(NodeOp::Read),
            Just(NodeOp::Peek),
            Just(NodeOp::Probe),
            Just(NodeOp::Stats),
            Just(NodeOp::Put)
        ];
        let numbers = any::<(u64, [u8; 16], u64, u32, u32, u64, u32)>();
        let profile = prop_oneof![
            Just(Profile::Default),
            Just(Profile::Dataset),
            Just(Profile::Pin)
        ];
        let retention = (profile, any::<u32>()).prop_map(|(profile, seconds)| Retention {
            profile,
            seconds: NonZeroU32::new(seconds),
        });
        let source = proptest::option::of(source);
        (op, numbers, source, retention).prop_map(|(op, n, source, retention)| NodeRequest {
            op,
            epoch: Epoch(n.0),
            block: BlockId::new(FileId(n.1), n.2),
            offset: n.3,
            len: n.4,
            file_size: n.5,
            deadline_ms: n.6,
            source,
            query: None,
            cached_only: n.5 % 2 == 0,
            retention,
        })
    }

    proptest! {
        #[test]
        fn a_request_decodes_to_what_was_encoded(request in requests()) {
            let bytes = request.encode().unwrap();
            let (mut back, body_len) = NodeRequest::decode_header(&bytes).unwrap();
            prop_assert_eq!(bytes.len(), REQUEST_HEADER_LEN + body_len);
            back.decode_body(&bytes[REQUEST_HEADER_LEN..]).unwrap();
            prop_assert_eq!(back, request);
        }

        #[test]
        fn decoders_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let mut framed = b"MP\x01".to_vec();
            framed.extend_from_slice(&bytes);
            for input in [&bytes, &framed] {
                if let Ok((mut request, _)) = NodeRequest::decode_header(input) {
                    let _ = request.decode_body(input);
                }
                let _ = ResponseHead::decode(input);
            }
        }
    }

    #[test]
    fn a_query_decodes_to_what_was_encoded() {
        let query = PathQuery::Forget {
            changes: vec![crate::PathChange::everything()],
            origin: 7,
            publish: true,
        };
        let request = NodeRequest {
            deadline_ms: 5,
            query: Some(query),
            ..NodeRequest::new(NodeOp::Forget, Epoch(1), BlockId::new(FileId([0; 16]), 0))
        };
        let bytes = request.encode().unwrap();
        let (mut back, len) = NodeRequest::decode_header(&bytes).unwrap();
        assert_eq!(bytes.len(), REQUEST_HEADER_LEN + len);
        back.decode_body(&bytes[REQUEST_HEADER_LEN..]).unwrap();
        assert_eq!(back, request);
    }

    #[test]
    fn a_response_head_decodes_to_what_was_encoded() {
        let outcomes = ErrorKind::ALL.into_iter().map(Err).chain([Ok(())]);
        for outcome in outcomes {
            let head = ResponseHead {
                outcome,
                tier: Tier::Ufs,
                owners: 3,
                epoch: Epoch(u64::MAX),
                data_len: 1 << 26,
                trailer_len: MAX_TRAILER_LEN,
                effort: NodeEffort {
                    busy_us: 1,
                    stalled_us: 2,
                    limited_percent: 3,
                    started_fill: true,
                },
            };
            assert_eq!(ResponseHead::decode(&head.encode()), Ok(head));
        }
    }

    #[test]
    fn the_error_names_an_unsupported_version() {
        let head = ResponseHead {
            outcome: Ok(()),
            tier: Tier::None,
            owners: 0,
            epoch: Epoch(0),
            data_len: 0,
            trailer_len: 0,
            effort: NodeEffort::default(),
        };
        let mut bytes = head.encode();
        bytes[2] = 9;
        let error = ResponseHead::decode(&bytes).unwrap_err();
        assert_eq!(error, FrameError::Version(9));
        assert_eq!(error.kind(), ErrorKind::Unsupported);
    }
}
