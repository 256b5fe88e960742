//! Both ends of every protocol over loopback, with real certificates.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stderr,
    reason = "a test that cannot go on should fail; one prints a measurement"
)]

mod net {
    mod auto;
    mod blocks;
    mod clear;
    mod control;
    mod faults;
    mod killed;
    mod limits;
    mod local;
    mod pipeline;
    mod support;
    mod tcp;
}
