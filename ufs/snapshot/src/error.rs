//! The errors of the commands for snapshots.

use millpond_ufs::UfsError;

/// The reason why a snapshot could not be made or examined.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// A request to a store has failed.
    #[error(transparent)]
    Store(#[from] UfsError),
    /// The user's list or name cannot be used. The text has the cause and the remedy.
    #[error("{0}")]
    Input(String),
    /// A temporary file cannot be written or read.
    #[error("cannot use a temporary file: {0}; TMPDIR chooses their directory")]
    TemporaryFile(#[from] std::io::Error),
}
