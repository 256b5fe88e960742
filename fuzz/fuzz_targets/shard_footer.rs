//! The footers of the shards of `ec://`.
#![no_main]

libfuzzer_sys::fuzz_target!(
    |bytes: &[u8]| millpond_ufs::erasure::fuzzing::check_shard_footer(bytes)
);
