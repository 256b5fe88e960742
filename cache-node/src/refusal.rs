//! The reasons for which a node does not serve a request.

use millpond_net::NetError;
use millpond_proto::ErrorKind;
use millpond_proto::wire::frame::FrameError;

/// Other nodes recognise this text, so it must not change.
const WARMING_UP: &str = "it has just started, and is still scanning its disks";

/// The answer to a request that is not served. The kind tells the caller what to do.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct RequestRefusal {
    pub(crate) kind: ErrorKind,
    pub(crate) message: String,
}

impl RequestRefusal {
    pub(crate) fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
        }
    }

    /// Returns the refusal of a request that did not get memory for its data or its answer in time.
    pub(crate) fn out_of_memory() -> Self {
        Self::new(
            ErrorKind::Busy,
            "no memory for the request: too many bytes in flight",
        )
    }

    /// Returns the refusal after which other nodes ask again for as long as the warm-up takes.
    pub(crate) fn warming_up() -> Self {
        Self::new(ErrorKind::Busy, WARMING_UP)
    }
}

impl From<FrameError> for RequestRefusal {
    /// Refuses a request whose answer cannot be encoded.
    fn from(error: FrameError) -> Self {
        Self::new(ErrorKind::Internal, error.to_string())
    }
}

/// Reports whether `error` is the refusal [`RequestRefusal::warming_up`].
pub(crate) fn is_warming_up(error: &NetError) -> bool {
    matches!(error, NetError::Refused { message, .. } if message == WARMING_UP)
}
