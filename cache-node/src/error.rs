//! The errors of a node.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use millpond_net::{NetError, io_kind};
use millpond_proto::ErrorKind;

/// The reason why a node cannot start or go on.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NodeError {
    /// The data directory or a setting cannot be used. The message says what to do.
    #[error("{0}")]
    Unusable(String),
    /// A file or directory cannot be used.
    #[error("cannot {doing} {path}", path = .path.display())]
    Io {
        /// The failed action, as part of the message.
        doing: &'static str,
        /// Path of the file or directory.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
    /// The address for block requests cannot be bound.
    #[error(
        "cannot listen on {addr} (UDP and TCP) for block requests; if another process has the port, \
         stop it, or choose another with --listen ADDR:PORT"
    )]
    Listen {
        /// The address.
        addr: SocketAddr,
        /// Error of the network layer.
        source: NetError,
    },
    /// The cluster refuses this node.
    #[error("the cluster refuses this node with data directory {path}", path = .path.display())]
    Refused {
        /// The data directory.
        path: PathBuf,
        /// Answer of the coordinator.
        source: NetError,
    },
    /// No address to advertise was found.
    #[error(
        "cannot find the address at which others reach this node; name it with --advertise HOST:PORT"
    )]
    NoAddress {
        /// Error of the last name look-up.
        source: io::Error,
    },
    /// The network layer failed.
    #[error(transparent)]
    Net(#[from] NetError),
    /// The block store could not be opened.
    #[error(transparent)]
    Store(#[from] millpond_store::DiskError),
}

impl NodeError {
    /// Returns the conversion of a failure to do something with `path`.
    pub(crate) fn io(path: &Path, doing: &'static str) -> impl Fn(io::Error) -> Self {
        move |source| Self::Io {
            doing,
            path: path.to_owned(),
            source,
        }
    }

    /// Returns the error's kind, which tells the caller what to do.
    pub(crate) fn kind(&self) -> ErrorKind {
        match self {
            Self::Unusable(_) => ErrorKind::Invalid,
            Self::Io { source, .. } => io_kind(source),
            Self::NoAddress { source } => io_kind(source),
            Self::Listen { source, .. } | Self::Refused { source, .. } | Self::Net(source) => {
                source.kind()
            }
            Self::Store(source) => source.kind(),
        }
    }
}
