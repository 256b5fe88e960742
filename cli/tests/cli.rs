//! Tests that run the `millpond` program.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stderr,
    clippy::print_stdout,
    reason = "a test that cannot go on should fail, and one that is skipped says so"
)]

mod cli {
    mod access_log;
    mod arguments;
    mod backup;
    mod cluster;
    mod coherence;
    mod competing_writers;
    mod coordinators;
    mod crash;
    mod csi;
    mod debug;
    mod deploy;
    mod dev;
    mod doctor;
    mod documented_flags;
    mod erasure;
    mod explain;
    mod files;
    mod fleet;
    mod full_disk;
    mod gateway;
    mod hidden_keys;
    mod hub;
    mod jobs;
    mod killed;
    mod leaving_hosts;
    mod limits;
    mod load_paths;
    mod lock_scope;
    mod locked_appends;
    mod locks;
    mod look_ups;
    mod lost_writes;
    mod mapped;
    mod memory;
    mod model_pages;
    mod mounted;
    mod mounts_file;
    mod ninety_days;
    mod prefetch;
    mod released;
    mod replaced_files;
    mod retention;
    mod run;
    mod s3_server;
    mod same_file;
    mod shared_files;
    mod shared_hosts;
    mod small_changes;
    mod small_reads;
    mod snapshots;
    mod sqlite_wal;
    mod stopped;
    mod takeover;
    mod teams;
    mod telemetry;
    mod turnover;
    mod unfinished;
    mod unreachable;
    mod upgrade;
    mod usage;
    mod volume;
    mod works_or_fails;
    mod write_back;
    mod support {
        pub(super) mod block_files;
        pub(super) mod cluster;
        pub(super) mod collector;
        pub(super) mod exposition;
        pub(super) mod front_ends;
        pub(super) mod host;
        pub(super) mod kubelet;
        pub(super) mod lake;
        pub(super) mod locker;
        pub(super) mod map;
        pub(super) mod mount_fixture;
        pub(super) mod mounted_cluster;
        #[expect(dead_code, reason = "the tests of `millpond-bench` use the rest")]
        pub(super) mod network;
        pub(super) mod ordinary_user;
        pub(super) mod process;
        pub(super) mod python;
        pub(super) mod readers;
        pub(super) mod released_names;
        pub(super) mod slow;
        pub(super) mod supervised;
        pub(super) mod tree;
        pub(super) mod unit;
        pub(super) mod workloads;
    }
    mod transfer;
}
