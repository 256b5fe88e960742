//! Tests of the scenarios of `millpond-bench`, and those of clusters that check linearizability.
//! The other tests of whole clusters are in `cli/tests/cli/cluster`.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a test that cannot go on should fail, and one that is skipped says so"
)]

mod bench {
    mod accelerators;
    mod check;
    mod checkpoint;
    mod compare;
    mod control_plane;
    mod epochs;
    mod faults;
    mod gateway;
    mod herd;
    mod linearizable_files;
    mod mounts;
    mod read;
    mod report;
    mod scale;
    mod small_files;
    mod support;
}
