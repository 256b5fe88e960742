//! A gateway over a cluster in this process, whose store is an S3 server for tests.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test that cannot go on should fail"
)]

mod gateway {
    mod access;
    mod cluster;
    mod grpc;
    mod hub;
    mod like_s3;
    mod listings;
    mod object_store_client;
    mod own_disks;
    mod reads;
    mod writes;
}
