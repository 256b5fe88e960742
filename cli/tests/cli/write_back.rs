//! Mounts with the option `write_back`, in clusters of real processes.

mod commands;
mod conformance;
mod files;
mod fixture;
mod front_ends;
mod kills;
mod losses;
mod model;
mod shared_dir;
mod store;

/// Returns the number in the variable `MILLPOND_TEST_<name>`, or `default`.
fn setting(name: &str, default: u64) -> u64 {
    std::env::var_os(format!("MILLPOND_TEST_{name}"))
        .map_or(default, |text| text.to_str().unwrap().parse().unwrap())
}
