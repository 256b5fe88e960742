//! The client library from outside: faults of stores, and the death of its process.

#![allow(
    clippy::unwrap_used,
    reason = "a test that cannot go on should fail, and one that is skipped says so"
)]

mod client {
    mod faulty;
    mod killed;
}
