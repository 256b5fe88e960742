//! Tests with clusters of real processes, and of the scenarios of `millpond-bench`.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a test that cannot go on should fail, and one that is skipped says so"
)]

mod bench {
    mod accelerators;
    mod addresses;
    mod check;
    mod checkpoint;
    mod cluster_agreement;
    mod cluster_changes;
    mod cluster_commands;
    mod cluster_faults;
    mod cluster_hung;
    mod cluster_lifecycle;
    mod cluster_memory;
    mod cluster_nodes_only;
    mod cluster_reads;
    mod cluster_replaced;
    mod cluster_writes;
    mod compare;
    mod control_plane;
    mod documented;
    mod epochs;
    mod erasure;
    mod faults;
    mod field;
    mod gateway;
    mod herd;
    mod limits;
    mod memory;
    mod peer;
    mod read;
    mod released;
    mod report;
    mod ring;
    mod scale;
    mod small_files;
    mod stored;
    mod volume;
    mod support {
        pub(super) mod exposition;
        pub(super) mod host;
        pub(super) mod linearizable;
        pub(super) mod mmap;
        pub(super) mod mounted_cluster;
        pub(super) mod network;
        pub(super) mod program;
        pub(super) mod readers;
        pub(super) mod records;
        pub(super) mod tree;
        pub(super) mod unit;
    }
    mod units;
    mod upgrade;
    mod write_back;
}
