//! Turns errors of the client into Python's own exceptions.

use millpond_client::{ClientError, kind_errno, refusal_errno};
use millpond_proto::ErrorKind;
use millpond_proto::error::error_chain;
use pyo3::PyErr;
use pyo3::exceptions::{PyOSError, PyValueError};

/// A failed operation on a URL. It becomes an `OSError`, of which Python chooses the subclass by the errno.
#[derive(Debug, Clone)]
pub(crate) struct Failure {
    pub(crate) errno: i32,
    message: String,
    url: String,
}

impl Failure {
    pub(crate) fn new(errno: i32, message: impl Into<String>, url: &str) -> Self {
        Self {
            errno,
            message: message.into(),
            url: url.to_owned(),
        }
    }

    /// Returns the failure with the system's text for `errno`, as a local file would have it.
    pub(crate) fn of_errno(errno: i32, url: &str) -> Self {
        let text = std::io::Error::from_raw_os_error(errno).to_string();
        let text = text.split(" (os error").next().unwrap_or_default();
        Self::new(errno, text, url)
    }

    /// Returns the failure of an operation on `url`. The errnos are those of a mount.
    pub(crate) fn of_client(error: &ClientError, url: &str) -> Self {
        match (error, error.refusal()) {
            (ClientError::NotFound { .. }, _) => Self::of_errno(libc::ENOENT, url),
            (_, Some(refusal)) => Self::new(refusal_errno(refusal), error_chain(error), url),
            (_, None) => Self::new(kind_errno(error.kind()), error_chain(error), url),
        }
    }

    /// Returns the failure to reach the cluster or store of `url`.
    pub(crate) fn of_connection(error: &ClientError, url: &str) -> Self {
        let mut failure = Self::of_client(error, url);
        if error.kind() == ErrorKind::Unavailable {
            failure.errno = libc::ECONNREFUSED;
        }
        failure
    }
}

impl From<Failure> for PyErr {
    fn from(failure: Failure) -> Self {
        PyOSError::new_err((failure.errno, failure.message, failure.url))
    }
}

/// Names the URL in the error of a result.
pub(crate) trait AtUrl<T> {
    fn at(self, url: &str) -> Result<T, Failure>;
}

impl<T> AtUrl<T> for Result<T, ClientError> {
    fn at(self, url: &str) -> Result<T, Failure> {
        self.map_err(|error| Failure::of_client(&error, url))
    }
}

/// Returns the `ValueError` for an option with an unusable value.
pub(crate) fn bad_option(name: &str, why: impl std::fmt::Display) -> PyErr {
    PyValueError::new_err(format!("option {name} is not usable: {why}"))
}
