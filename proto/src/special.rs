//! Files without bytes of their own: pipes, sockets and devices.

use derive_more::Display;
use serde::{Deserialize, Serialize};

/// A name that is neither a file, a directory nor a link. Stores keep the name alone; the kernel gives it its function,
/// and Millpond never opens one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, Display)]
pub enum SpecialFile {
    /// A named pipe.
    #[display("pipe")]
    Pipe,
    /// A Unix socket that a process has bound.
    #[display("socket")]
    Socket,
    /// A block device with its number, as in `st_rdev`.
    #[display("block device")]
    BlockDevice(u64),
    /// A character device with its number, as in `st_rdev`.
    #[display("character device")]
    CharDevice(u64),
}

impl SpecialFile {
    /// Returns the device number; 0 for pipes and sockets.
    pub const fn device(self) -> u64 {
        match self {
            Self::Pipe | Self::Socket => 0,
            Self::BlockDevice(number) | Self::CharDevice(number) => number,
        }
    }
}
