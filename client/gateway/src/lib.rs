//! An endpoint for the files of a Millpond namespace that speaks S3, gRPC and plain HTTP.
//! This package is a part of Millpond's own programs, and is not meant for others.
//!
//! Programs that speak S3 read through the cache by changing their endpoint. [`GatewayServer`] answers their requests
//! through the client library, so a gateway shares its planning, caches, invalidation and limits.
//!
//! | module | holds |
//! |---|---|
//! | `server` | [`GatewayServer`]: the socket, its connections, and the way of a request to its API |
//! | `access` | keys and rights |
//! | `s3`, `files_api`, `grpc_api`, `hub_api` | the APIs |
//! | `objects`, `listing` | reads, changes and listings, which the APIs share |
//! | `served`, `buckets` | the state that the APIs share; [`Buckets`] |
//! | `error` | failures, in the form of S3's responses |
//!
//! # Invariants
//! - A response contains bytes of one content of the object, or its connection breaks.
//! - No object is held in memory as a whole, except for small ones and those of POST forms.
//! - Bytes that wait for a client take memory of a pool (`server::memory`).
//! - An operation or parameter without an effect here is refused, never ignored.
//! - An object is stored when it is complete and its checksums match.
//! - No request depends on an earlier one having reached the same gateway.

mod access;
mod buckets;
mod error;
mod files_api;
#[cfg(fuzzing)]
pub mod fuzzing;
mod grpc_api;
mod hub_api;
mod listing;
mod locks;
mod objects;
mod s3;
mod served;
mod server;

pub use access::key_file::AccessKeys;
pub use buckets::{Bucket, Buckets};
pub use server::tls::CertificateFiles;
pub use server::web::WebOptions;
pub use server::{GatewayOptions, GatewayServer};
