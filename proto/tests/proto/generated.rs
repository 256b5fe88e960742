//! Checks that the generated gRPC code matches the `.proto` files.

use std::path::Path;

use prost::Message as _;
use tonic_prost_build::{Builder, configure};

const PACKAGE: &str = env!("CARGO_MANIFEST_DIR");

#[test]
fn the_generated_code_matches_control_proto() {
    let (code, _) = generate(configure(), "control.proto", "millpond.v1.rs");
    compare("control.generated.rs", &code);
}

#[test]
fn the_generated_code_matches_objects_proto() {
    let (code, descriptors) = generate(
        configure().bytes("."),
        "objects.proto",
        "millpond.objects.v1.rs",
    );
    compare("objects.generated.rs", &code);
    compare("objects.descriptors", &descriptors);
}

/// Compiles `source`. Returns the generated file `output`, and the encoded descriptors.
fn generate(builder: Builder, source: &str, output: &str) -> (Vec<u8>, Vec<u8>) {
    let out = tempfile::tempdir().unwrap();
    let descriptors = protox::compile([Path::new(PACKAGE).join(source)], [PACKAGE]).unwrap();
    let encoded = descriptors.encode_to_vec();
    let builder = builder.btree_map(".").emit_rerun_if_changed(false);
    builder
        .out_dir(out.path())
        .compile_fds(descriptors)
        .unwrap();
    (std::fs::read(out.path().join(output)).unwrap(), encoded)
}

/// Compares the file `name` in `src/wire` with `expected`.
fn compare(name: &str, expected: &[u8]) {
    let path = Path::new(PACKAGE).join("src/wire").join(name);
    if std::env::var_os("MILLPOND_TEST_WRITE").is_some() {
        std::fs::write(&path, expected).unwrap();
    }
    assert!(
        std::fs::read(&path).unwrap() == expected,
        "{name} is outdated: run MILLPOND_TEST_WRITE=1 .ci/try proto generated"
    );
}
