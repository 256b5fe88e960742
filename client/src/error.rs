//! The errors of the client.

use std::sync::Arc;
use std::time::Duration;

use millpond_disk::DiskError;
use millpond_net::NetError;
use millpond_proto::{ErrorKind, NodeId, Refusal};
use millpond_ufs::UfsError;

/// A failed call to the client. Cheap to clone, since several readers may wait for one fetch.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ClientError {
    /// A setting is wrong.
    #[error("setting {setting} is not usable: {why}")]
    Config {
        /// The setting.
        setting: &'static str,
        /// The problem.
        why: String,
    },
    /// The text is not a path of the namespace.
    #[error("path {path:?} is not usable: {why}")]
    BadPath {
        /// The text.
        path: String,
        /// The problem.
        why: &'static str,
    },
    /// The path does not exist.
    #[error("{path} does not exist")]
    NotFound {
        /// The path.
        path: String,
    },
    /// A file or link was used as a directory.
    #[error("{path} is not a directory")]
    NotADirectory {
        /// The path.
        path: String,
    },
    /// Something other than a file was used as a file.
    #[error("{path} is not a file")]
    NotAFile {
        /// The path.
        path: String,
    },
    /// The object was replaced or removed after it was opened.
    #[error("{path} changed in its store since it was opened; open it again")]
    Stale {
        /// The path.
        path: String,
    },
    /// The file does not match the hash that its version names. The caches have dropped it.
    #[error("{path} did not match its hash and was dropped; read it again from its beginning")]
    WrongHash {
        /// The path.
        path: String,
    },
    /// The call did not end within its deadline.
    #[error("{action} {path} did not end within {after:?}")]
    Timeout {
        /// The action, as in "reading".
        action: &'static str,
        /// Its object.
        path: String,
        /// The deadline.
        after: Duration,
    },
    /// One of the client's own files could not be read or written.
    #[error("cannot {action} {path}")]
    State {
        /// The action, as in "write a note in".
        action: &'static str,
        /// The client's file or directory.
        path: String,
        /// The cause.
        source: Arc<std::io::Error>,
    },
    /// The store failed.
    #[error(transparent)]
    Ufs(#[from] UfsError),
    /// A node or a coordinator failed.
    #[error(transparent)]
    Net(Arc<NetError>),
    /// No cache node is in service, and one is needed.
    #[error("there is no cache node to load {path} into: start one, or wait until it has joined")]
    NoNodes {
        /// The file.
        path: String,
    },
    /// The local disk tier could not be opened.
    #[error(transparent)]
    Disk(Arc<DiskError>),
    /// These bytes of a file being written were uploaded and removed from the staging directory. The store returns them
    /// when the file is closed.
    #[error(
        "these bytes of {path} were uploaded and removed from the staging directory, which is full; they can be read when the file is closed"
    )]
    Sent {
        /// The file.
        path: String,
    },
    /// The file being written is incomplete, so it is not sent.
    #[error(
        "{path} is not stored, because {why}; its store keeps the version that it has, so write it again"
    )]
    Unfinished {
        /// The file.
        path: String,
        /// The reason.
        why: String,
    },
    /// The change is refused.
    #[error("cannot {action} {path}: {refusal}")]
    Refused {
        /// The action, as in "rename".
        action: &'static str,
        /// Its object.
        path: String,
        /// The reason.
        refusal: Refusal,
    },
    /// The store would have to copy more files than the limit allows.
    #[error(
        "cannot rename the directory {path}: its store has to copy each file, and it has more \
         than {limit} (see --rename-limit)"
    )]
    TooManyToRename {
        /// The directory.
        path: String,
        /// The limit.
        limit: u64,
    },
    /// A rename is still copying files to the directory, or has ended before the last one.
    #[error(
        "{path} lacks files, because its rename is unfinished: wait for the host that renames it, \
         mount again there, or remove {path}"
    )]
    UnfinishedRename {
        /// The directory.
        path: String,
    },
    /// New content would not reach the other names of a file in a local directory.
    #[error(
        "cannot write {path}: its other hard links would keep the old content; remove it first, or \
         rename a new file over it"
    )]
    WouldSplitLinks {
        /// The file.
        path: String,
    },
    /// The client was shut down.
    #[error("the client is shut down")]
    ShutDown,
    /// A failure that callers tell from others only by its kind.
    #[error("{1}")]
    Other(ErrorKind, String),
}

impl ClientError {
    /// Reports whether a read is worth repeating until its deadline. A damaged object stays damaged.
    pub(crate) fn may_end_with_time(&self) -> bool {
        self.kind().try_next_source() && self.kind() != ErrorKind::Corrupt
    }

    /// Returns the error for a change that is refused. `action` is a verb, as in "rename".
    pub(crate) fn refused(action: &'static str, path: &str, refusal: Refusal) -> Self {
        Self::Refused {
            action,
            path: path.to_owned(),
            refusal,
        }
    }

    /// Returns [`Self::NotFound`] for `path`.
    pub(crate) fn not_found(path: &str) -> Self {
        let path = path.to_owned();
        Self::NotFound { path }
    }

    /// Returns [`Self::NotAFile`] for `path`.
    pub(crate) fn not_a_file(path: &str) -> Self {
        let path = path.to_owned();
        Self::NotAFile { path }
    }

    /// Returns [`Self::Stale`] for `path`.
    pub(crate) fn stale(path: &str) -> Self {
        let path = path.to_owned();
        Self::Stale { path }
    }

    /// Returns the error for a call that makes no sense, as `message` says.
    pub(crate) const fn invalid(message: String) -> Self {
        Self::Other(ErrorKind::Invalid, message)
    }

    /// Returns the error for a node that the current view lacks.
    pub(crate) fn no_such_node(node: NodeId) -> Self {
        let why = format!("{node} is no member of this cluster");
        Self::Other(ErrorKind::NotFound, why)
    }

    /// Converts the store's error for the open file `path`: if its object is gone or replaced, the file is stale.
    pub(crate) fn of_ufs(error: UfsError, path: &str) -> Self {
        match error.kind() {
            ErrorKind::Stale | ErrorKind::NotFound => Self::stale(path),
            _ => error.into(),
        }
    }

    /// Returns the reason if the error is the refusal of a change; `None` for other failures.
    /// [`ClientError::NotADirectory`] and [`ClientError::TooManyToRename`] count as refusals too.
    pub fn refusal(&self) -> Option<Refusal> {
        match self {
            Self::Refused { refusal, .. } => Some(*refusal),
            Self::NotADirectory { .. } => Some(Refusal::NotADirectory),
            // Programs that move files then copy and remove them instead.
            Self::TooManyToRename { .. } => Some(Refusal::OtherMount),
            Self::UnfinishedRename { .. } => Some(Refusal::InUse),
            Self::WouldSplitLinks { .. } => Some(Refusal::NotPermitted),
            Self::Ufs(source) => source.refusal(),
            _ => None,
        }
    }

    /// Returns the kind of the error, which tells the caller how to react.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Config { .. }
            | Self::BadPath { .. }
            | Self::NotADirectory { .. }
            | Self::NotAFile { .. }
            | Self::TooManyToRename { .. } => ErrorKind::Invalid,
            Self::Refused { refusal, .. } => refusal.kind(),
            Self::WouldSplitLinks { .. } => Refusal::NotPermitted.kind(),
            // Callers neither repeat this, nor take it for a missing file.
            Self::UnfinishedRename { .. } => ErrorKind::Internal,
            Self::NotFound { .. } => ErrorKind::NotFound,
            Self::Stale { .. } => ErrorKind::Stale,
            Self::WrongHash { .. } => ErrorKind::Corrupt,
            Self::Timeout { .. } => ErrorKind::Timeout,
            Self::State { .. } | Self::Unfinished { .. } => ErrorKind::Internal,
            Self::Other(kind, _) => *kind,
            Self::Ufs(source) => source.kind(),
            Self::Net(source) => source.kind(),
            Self::Sent { .. } => ErrorKind::Busy,
            Self::Disk(source) => source.kind(),
            Self::NoNodes { .. } | Self::ShutDown => ErrorKind::Unavailable,
        }
    }
}

impl From<NetError> for ClientError {
    fn from(error: NetError) -> Self {
        Self::Net(Arc::new(error))
    }
}
