//! Our TLS records beside those of rustls.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| millpond_net::tcp::compare_with_rustls(bytes));
