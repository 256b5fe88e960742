//! Errors that end a process.

use std::fmt::Display;
use std::io;

/// An error of the user, such as a wrong argument: exit code 2. The text says what is wrong, where, and what to do.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct UsageError(pub String);

impl UsageError {
    /// Returns a usage error with this message.
    pub fn new(message: impl Into<String>) -> Self {
        Self(message.into())
    }

    /// Returns the conversion of a parser's complaint about the value of `--flag`.
    pub fn in_flag<Why: Display>(flag: &str) -> impl Fn(Why) -> Self {
        move |why| Self(format!("--{flag} {why}"))
    }
}

/// An error in starting a part of the process itself.
#[derive(Debug, thiserror::Error)]
pub enum ProcessError {
    /// The port of the admin endpoint cannot be used.
    #[error(
        "cannot listen on {addr} for metrics and health: {source}; choose another address with \
         --admin HOST:PORT, or --admin none"
    )]
    Listen {
        /// The address, as configured.
        addr: String,
        /// The error of the system.
        source: io::Error,
    },
    /// The tokio runtime cannot be started.
    #[error("cannot start the runtime: {0}")]
    Runtime(#[source] io::Error),
}
