//! The one way in which a test of the workspace says that it cannot run here.

use std::fmt::Display;
use std::io::Write as _;

/// Prints `SKIPPED`, the name of the running test, and `why`. `.ci/run` fails for each such line that
/// `.ci/allowed-skips` does not have.
pub fn skip(why: impl Display) {
    let thread = std::thread::current();
    let line = format!("SKIPPED: {}: {why}\n", thread.name().unwrap_or("a test"));
    // Not `eprintln!`, whose output the test harness hides for tests that pass.
    let _ = std::io::stderr().write_all(line.as_bytes());
}

/// Reports whether `right`, the result of a check for the right to mount, is good. Otherwise it [skips](skip).
///
/// # Panics
/// Instead of skipping, if `MILLPOND_REQUIRE_FUSE=1` is set.
pub fn mount_or_skip<T>(right: Result<T, impl Display>) -> bool {
    let Err(why) = right else {
        return true;
    };
    let is_required = std::env::var_os("MILLPOND_REQUIRE_FUSE").is_some_and(|value| value == "1");
    assert!(!is_required, "MILLPOND_REQUIRE_FUSE=1, but: {why}");
    skip(why);
    false
}
