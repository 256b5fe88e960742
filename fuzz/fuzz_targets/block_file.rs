//! The files of cached blocks, with their footers.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| millpond_store::disk::fuzzing::check_block_file(bytes));
