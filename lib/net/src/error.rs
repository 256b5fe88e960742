//! The errors of this crate.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use millpond_proto::reachability::UNREACHABLE_REMEDY;
use millpond_proto::wire::BadMessage;
use millpond_proto::wire::frame::FrameError;
use millpond_proto::{BlockId, Epoch, ErrorKind, NodeId};

/// An error of the network layer. [`kind`](Self::kind) says what to do about it.
#[derive(Debug, thiserror::Error)]
pub enum NetError {
    /// A setting, a certificate or the content of a file cannot be used.
    #[error("{0}")]
    Invalid(String),
    /// A file could not be read or written.
    #[error("cannot {doing} {path}", path = path.display())]
    File {
        /// The failed step: `read` or `write`.
        doing: &'static str,
        /// The file.
        path: PathBuf,
        /// The error of the system.
        source: io::Error,
    },
    /// The process cannot listen on an address.
    #[error("cannot listen on {addr}")]
    Bind {
        /// The address.
        addr: SocketAddr,
        /// The error of the system.
        source: io::Error,
    },
    /// A connection to a peer could not be established.
    #[error("cannot connect to {node} at {addr}: {why}")]
    Connect {
        /// The peer.
        node: NodeId,
        /// Its address, as the cluster view gives it.
        addr: String,
        /// The reason.
        why: Arc<str>,
    },
    /// The peer is paused after recent failures.
    #[error("cannot reach {node} ({why}); if it runs, {UNREACHABLE_REMEDY}")]
    Down {
        /// The peer.
        node: NodeId,
        /// Number of failures in a row.
        failures: u32,
        /// Time until the peer may be tried again.
        retry_in: Duration,
        /// The last failure.
        why: Arc<str>,
    },
    /// The connection broke.
    #[error("connection to {node} lost: {why}")]
    Lost {
        /// The peer.
        node: NodeId,
        /// The library's message.
        why: String,
    },
    /// The peer sent nothing at all, not even acknowledgements.
    #[error("{node} has been silent for {}ms", after.as_millis())]
    Silent {
        /// The peer.
        node: NodeId,
        /// Duration of the silence.
        after: Duration,
    },
    /// The deadline passed.
    #[error("deadline passed while {doing} {node}")]
    Timeout {
        /// The peer.
        node: NodeId,
        /// The step that took too long.
        doing: &'static str,
    },
    /// The peer answered with an error.
    #[error("{node} reports: {}", or_kind(message, *kind))]
    Refused {
        /// The peer.
        node: NodeId,
        /// The kind that the peer gave.
        kind: ErrorKind,
        /// The peer's message.
        message: String,
        /// The epoch of the peer's view.
        epoch: Epoch,
    },
    /// The peer gave up after it had started to send data.
    #[error("{node} stopped in the middle of its answer: {kind}")]
    Reset {
        /// The peer.
        node: NodeId,
        /// The kind that the peer gave.
        kind: ErrorKind,
    },
    /// The peer's response cannot be decoded, or does not fit the request.
    #[error("malformed answer from {node}")]
    Frame {
        /// The peer.
        node: NodeId,
        /// The problem.
        source: FrameError,
    },
    /// Bytes do not match their checksum.
    #[error("page {page} of block {block} from {node} does not match its checksum")]
    Corrupt {
        /// The peer that sent the data.
        node: NodeId,
        /// The block.
        block: BlockId,
        /// The page's number in the block.
        page: u32,
    },
    /// The caller of this node went away, or reads too slowly.
    #[error("answer not delivered: {0}")]
    Undelivered(String),
    /// The request cannot be encoded.
    #[error("request cannot be sent")]
    Encode(#[from] FrameError),
    /// A coordinator answered with an error.
    #[error("cannot {doing} at coordinator {addr}: {}", or_kind(message, *kind))]
    Control {
        /// The purpose of the call, as the words after "cannot".
        doing: &'static str,
        /// Address of the coordinator.
        addr: String,
        /// The kind that the coordinator gave.
        kind: ErrorKind,
        /// The coordinator's message.
        message: String,
    },
    /// No coordinator answered.
    #[error(
        "cannot {doing}: no coordinator answered (tried {tried} for {:.1}s, last: {last}); \
         check the address and that a coordinator runs there",
        after.as_secs_f64()
    )]
    NoCoordinator {
        /// The purpose of the call, as the words after "cannot".
        doing: &'static str,
        /// The addresses that were tried.
        tried: String,
        /// Duration of the attempts.
        after: Duration,
        /// The last failure.
        last: String,
    },
    /// A message of a coordinator cannot be decoded.
    #[error("coordinator sent a malformed message")]
    Message(#[from] BadMessage),
}

/// Returns the `message` of a refusal, or names its `kind` if the other side gave none.
fn or_kind(message: &str, kind: ErrorKind) -> String {
    match message {
        "" => format!("the request failed as \"{kind}\", without a reason"),
        message => message.to_owned(),
    }
}

/// Returns the kind of a failure to use a file or a socket of this host.
pub fn io_kind(error: &io::Error) -> ErrorKind {
    match error.kind() {
        io::ErrorKind::NotFound => ErrorKind::NotFound,
        io::ErrorKind::PermissionDenied => ErrorKind::Denied,
        _ => ErrorKind::Unavailable,
    }
}

impl NetError {
    /// Returns the error for a file whose content cannot be used.
    pub(crate) fn damaged(path: &Path, why: impl ToString) -> Self {
        let (path, why) = (path.display(), why.to_string());
        Self::Invalid(format!(
            "{path} is damaged: {why}; move the file away to start without it"
        ))
    }

    /// Returns the error for a text that is not the address of a coordinator.
    pub(crate) fn address(addr: &str, why: &str) -> Self {
        Self::Invalid(format!(
            "{addr:?} is not a coordinator address, expected HOST:PORT: {why}"
        ))
    }

    /// Returns the kind of the error.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Invalid(_) => ErrorKind::Invalid,
            Self::File { source, .. } | Self::Bind { source, .. } => io_kind(source),
            Self::Connect { .. }
            | Self::Down { .. }
            | Self::Lost { .. }
            | Self::Silent { .. }
            | Self::Undelivered(_)
            | Self::NoCoordinator { .. } => ErrorKind::Unavailable,
            Self::Timeout { .. } => ErrorKind::Timeout,
            Self::Refused { kind, .. } | Self::Reset { kind, .. } | Self::Control { kind, .. } => {
                *kind
            }
            // The peer may run another release, while another source can still answer.
            Self::Frame { .. } => ErrorKind::Unavailable,
            Self::Corrupt { .. } => ErrorKind::Corrupt,
            Self::Encode(source) => source.kind(),
            Self::Message(source) => source.kind(),
        }
    }

    /// Returns the epoch of the peer's view if the peer refused the request; `None` for other errors.
    pub const fn epoch(&self) -> Option<Epoch> {
        match self {
            Self::Refused { epoch, .. } => Some(*epoch),
            _ => None,
        }
    }
}
