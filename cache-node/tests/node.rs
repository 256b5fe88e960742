//! Tests of cache nodes, inside this process and as programs.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test that cannot go on should fail, and one that is skipped says so"
)]

mod node {
    mod calls;
    mod clear;
    mod local;
    mod one_node;
    mod process;
    mod restart;
    mod sealed;
    mod service;
    mod support;
}
