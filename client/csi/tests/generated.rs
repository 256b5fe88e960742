//! Checks that the generated gRPC code matches `csi.proto`.

use std::path::Path;

const PACKAGE: &str = env!("CARGO_MANIFEST_DIR");

#[test]
fn the_generated_code_matches_csi_proto() {
    let out = tempfile::tempdir().unwrap();
    let source = Path::new(PACKAGE).join("csi.proto");
    let mut descriptors = protox::compile([source], [PACKAGE]).unwrap();
    // The comments of the specification stay in `csi.proto`: rustdoc would run their indented parts as tests.
    for file in &mut descriptors.file {
        file.source_code_info = None;
    }
    // A request with secrets gets no `Debug`, so that no log line can show them.
    let specification = descriptors.file.last().unwrap();
    let with_secrets: Vec<String> = (specification.message_type.iter())
        .filter(|message| message.field.iter().any(|field| field.name() == "secrets"))
        .map(|message| format!(".csi.v1.{}", message.name()))
        .collect();
    assert!(with_secrets.contains(&".csi.v1.NodeStageVolumeRequest".to_owned()));
    tonic_prost_build::configure()
        .btree_map(".")
        .skip_debug(with_secrets)
        .generate_default_stubs(true)
        .emit_rerun_if_changed(false)
        .out_dir(out.path())
        .compile_fds(descriptors)
        .unwrap();
    let expected = std::fs::read(out.path().join("csi.v1.rs")).unwrap();
    let path = Path::new(PACKAGE).join("src/csi.generated.rs");
    if std::env::var_os("MILLPOND_TEST_WRITE").is_some() {
        std::fs::write(&path, &expected).unwrap();
    }
    assert!(
        std::fs::read(&path).unwrap() == expected,
        "csi.generated.rs is outdated: run MILLPOND_TEST_WRITE=1 .ci/try generated"
    );
}
