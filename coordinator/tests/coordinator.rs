//! Integration tests: single coordinators and groups, over real connections.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stderr,
    clippy::print_stdout,
    reason = "a test that cannot go on should fail, and one that is skipped says so"
)]

mod coordinator {
    mod common;
    mod control;
    mod group;
    mod lost_disks;
    mod process;
    mod watchers;
    mod write_back;
}
