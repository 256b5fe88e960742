//! The services of the client import one another in one direction only.

use std::fs;
use std::path::{Path, PathBuf};

/// The modules of the services, lowest first, with one below and two above them.
const ORDER: [&str; 8] = [
    "coherence",
    "cluster",
    "metadata",
    "data",
    "reading",
    "changing",
    "services",
    "filesystem",
];

/// Returns `path` and the files below it, without tests.
fn sources(path: &Path) -> Vec<PathBuf> {
    if path.file_stem().is_some_and(|name| name == "tests") {
        return Vec::new();
    }
    match fs::read_dir(path) {
        Ok(entries) => entries
            .flat_map(|entry| sources(&entry.unwrap().path()))
            .collect(),
        Err(_) => vec![path.to_owned()],
    }
}

#[test]
fn no_service_imports_a_higher_one() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    for (at, module) in ORDER.iter().enumerate() {
        let mut files = sources(&root.join(module));
        files.push(root.join(module).with_extension("rs"));
        for file in files.iter().filter(|file| file.is_file()) {
            let text = fs::read_to_string(file).unwrap();
            for higher in &ORDER[at + 1..] {
                let import = format!("use crate::{higher}::");
                assert!(!text.contains(&import), "{}: {import}", file.display());
            }
        }
    }
}
