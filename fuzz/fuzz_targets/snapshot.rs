//! The root, pages, frames and rows of a snapshot.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| millpond_snapshot::check_untrusted(bytes));
