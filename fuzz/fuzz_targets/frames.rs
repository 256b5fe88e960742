//! Messages from peers: no decoder panics, and a request that is accepted can be sent on unchanged.
#![no_main]

#[path = "../../proto/tests/proto/hostile/decoders.rs"]
mod decoders;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    decoders::decode_as_everything(bytes);
    if let Some(request) = decoders::read_request(bytes) {
        let again = request.encode().unwrap();
        assert_eq!(decoders::read_request(&again), Some(request));
    }
});
