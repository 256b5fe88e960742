//! The example configurations in `deploy/`, as the processes read them.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::support::mount_fixture::{MILLPOND, succeeds};

/// Returns the path of an example.
fn example(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../deploy")
        .join(name)
}

/// Returns the output of `command --config deploy/FILE --print-config`.
fn printed(command: &[&str], file: &str) -> String {
    let output = Command::new(MILLPOND)
        .args(command)
        .arg("--config")
        .arg(example(file))
        .arg("--print-config")
        .env_clear()
        .output();
    succeeds(&output.unwrap())
}

#[test]
fn the_coordinator_example_loads() {
    let settings = printed(&["dev-coordinator"], "coordinator.toml");
    assert!(
        settings.contains("admin = \"127.0.0.1:7001\""),
        "{settings}"
    );
    assert!(settings.contains("block_size = \"4MiB\""), "{settings}");
}

#[test]
fn the_cache_node_example_loads() {
    let settings = printed(&["dev-node"], "cache-node.toml");
    assert!(
        settings.contains("admin = \"127.0.0.1:7101\""),
        "{settings}"
    );
    assert!(settings.contains("scrub_rate = \"16MiB\""), "{settings}");
}

#[test]
fn the_mount_example_loads() {
    let settings = printed(&["mount", "/mnt/data"], "mount.toml");
    assert!(settings.contains("allow_other = true"), "{settings}");
    assert!(settings.contains("cache_size = \"10GiB\""), "{settings}");
}

#[test]
fn the_examples_show_every_key() {
    for (command, file) in [
        (&["dev-coordinator"][..], "coordinator.toml"),
        (&["dev-node"], "cache-node.toml"),
        (&["mount", "/mnt/data"], "mount.toml"),
    ] {
        let example = std::fs::read_to_string(example(file)).unwrap();
        for line in printed(command, file).lines() {
            let line = line.trim_start_matches("# ");
            let Some(key) = line.split([' ', '=']).next().filter(|key| !key.is_empty()) else {
                continue;
            };
            let shown = example
                .lines()
                .any(|l| l.trim_start_matches("# ").starts_with(key));
            assert!(shown, "{file} does not show {key}");
        }
    }
}
