//! Tests of the memory tier, the disk tier and the store, in real directories.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test that cannot go on should fail"
)]

mod store {
    mod conformance;
    mod crash;
    mod directory;
    mod encryption;
    mod faults;
    mod faulty_disk;
    mod losses;
    mod model;
    mod page_cache;
    mod scrub;
    mod sharing;
    mod start;
    mod support;
    mod tier;
}
