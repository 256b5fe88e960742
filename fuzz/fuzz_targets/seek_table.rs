//! The seek tables at the end of compressed objects.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| millpond_ufs::fuzzing::check_seek_table(bytes));
