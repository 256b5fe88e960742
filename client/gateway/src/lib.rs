//! An endpoint for the files of a Millpond namespace that speaks S3, gRPC and plain HTTP.
//!
//! Programs that speak S3 read through the cache by changing their endpoint. [`GatewayServer`] answers their requests
//! through the client library, so a gateway shares its planning, caches, invalidation and limits.
//!
//! | module | holds |
//! |---|---|
//! | `server`, `tls` | [`GatewayServer`]: the socket, its certificate, its connections and their orderly end |
//! | `router`, `web` | the choice of the API for a request; [`WebOptions`]: virtual hosts and CORS |
//! | `access`, `cluster_keys`, `file_watch` | [`AccessKeys`] of a file; those of the cluster; changes of files |
//! | `admission`, `rights` | the identity of a request's sender; the paths that it may use |
//! | `served`, `buckets`, `key_path` | the state that all APIs share; [`Buckets`]; the paths of keys |
//! | `gateway`, `corrections` | the operations of S3, each in a few lines; differences between S3 and the libraries |
//! | `plain_reads`, `signature` | the most frequent requests, parsed without the S3 library |
//! | `files_api`, `grpc_api` | `/v1/files`; the gRPC object API |
//! | `read_requests`, `body`, `conditions` | reads of objects, their bytes, and the conditions of requests |
//! | `list_requests`, `listing`, `versions` | the requests for listings; the keys of a bucket, page by page; old versions |
//! | `write_requests`, `delete_requests`, `file_changes` | the requests that change objects; the changes of files that follow |
//! | `part_requests`, `part_listings`, `part_checksums` | uploads in parts |
//! | `request_body`, `incoming`, `forms`, `unsigned_chunks`, `checksums`, `source` | objects on their way from the client to the store |
//! | `headers`, `unsupported` | metadata and tags; parameters that are refused |
//! | `object`, `error` | facts about objects and failures, in the form of S3's responses |
//!
//! # Invariants
//! - A response contains bytes of one version of the object, or its connection breaks.
//! - No object is held in memory as a whole, except for small ones and those of POST forms.
//! - An operation or parameter without an effect here is refused, never ignored.
//! - An object is stored when it is complete and its checksums match.
//! - No request depends on an earlier one having reached the same gateway.

mod access;
mod admission;
mod body;
mod buckets;
mod checksums;
mod cluster_keys;
mod conditions;
mod corrections;
mod delete_requests;
mod error;
mod file_changes;
mod file_watch;
mod files_api;
mod forms;
mod gateway;
mod grpc_api;
mod headers;
mod incoming;
mod key_path;
mod list_requests;
mod listing;
mod object;
mod part_checksums;
mod part_listings;
mod part_requests;
mod plain_reads;
mod read_requests;
mod request_body;
mod rights;
mod router;
mod served;
mod server;
mod signature;
mod source;
mod tls;
mod unsigned_chunks;
mod unsupported;
mod versions;
mod web;
mod write_requests;

pub use access::{AccessKeys, KeysError};
pub use buckets::{Bucket, BucketError, Buckets};
pub use server::{GatewayError, GatewayOptions, GatewayServer};
pub use tls::{CertificateFiles, TlsError};
pub use web::{WebError, WebOptions};
