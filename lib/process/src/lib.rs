//! The start and end of every Millpond process: configuration, logs, metrics, signals and exit codes.
//! This package is a part of Millpond's own programs, and is not meant for others. Its default
//! feature `allocator` sets the global allocator.
//!
//! | module | contains |
//! |---|---|
//! | [`crypto`] | the TLS provider of the process |
//! | [`limits`] | the limit on open files, and the default memory |
//! | [`logging`] | log flags and log output |
//! | [`config`] | configuration from defaults, TOML file, environment and flags; [`Size`]; data directories |
//! | [`memory`] | the allocator, memory limits, and caches that shrink when memory is short |
//! | [`metrics`] | the shared registry of metrics |
//! | [`admin`] | `/metrics`, `/healthz` and `/readyz` |
//! | [`telemetry`] | traces and metrics for an OpenTelemetry collector |
//! | [`shutdown`] | SIGINT, SIGTERM and SIGHUP |
//! | [`run`] | the runtime, error output and exit codes |
//! | [`ready`] | the line on stdout that reports a process as ready |

pub mod admin;
pub mod config;
pub mod crypto;
pub mod error;
mod exposition;
pub mod limits;
pub mod logging;
pub mod memory;
pub mod metrics;
pub mod ready;
pub mod run;
pub mod shutdown;
pub mod telemetry;

pub use admin::{AdminServer, Readiness, admin_address};
pub use config::{Size, default_data_dir};
pub use crypto::init_crypto;
pub use error::{ProcessError, UsageError};
pub use exposition::Exposition;
pub use metrics::{SharedRegistry, shared_registry};
pub use ready::announce_ready;
