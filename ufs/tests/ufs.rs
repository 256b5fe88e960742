//! Tests of all stores through their common trait, against real servers of each kind.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stderr,
    reason = "a test that cannot go on should fail, and one that is skipped says so"
)]

mod ufs {
    mod azure;
    mod compatible;
    mod conformance;
    mod credentials;
    mod documented;
    mod encoded;
    mod erasure;
    mod gcs;
    mod http;
    mod hub;
    mod joining;
    mod local;
    mod loopback;
    mod lost_answers;
    mod providers;
    mod s3;
    mod support;
}
