//! Requests that the kernel sends for common work. Each costs a program two changes of the thread.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write as _;

use crate::mount::control::stats;
use crate::mount::support::{Rig, local, pattern, wait_for};

/// Returns the number of requests of each kind so far.
fn requests(rig: &Rig) -> BTreeMap<String, u64> {
    let operations = stats(rig).operations.into_iter();
    operations
        .map(|(kind, stats)| (kind, stats.requests))
        .collect()
}

#[test]
fn a_small_new_file_takes_seven_requests() {
    count_requests_of_new_files(true);
}

#[test]
fn without_extended_attributes_it_takes_six() {
    count_requests_of_new_files(false);
}

/// Writes small files on a mount with or without extended attributes, and checks the number of requests.
fn count_requests_of_new_files(xattr: bool) {
    const FILES: u64 = 100;
    let (_dir, uri) = local();
    // Nothing expires, however long the files take.
    let lasting = [("metadata_ttl".to_owned(), "1h".to_owned())].into();
    let rig = Rig::with(&uri, lasting, |options| {
        options.read_only = false;
        options.xattr = xattr;
    });
    let Some(rig) = rig else {
        return;
    };
    let content = pattern(1, 64 << 10);
    fs::create_dir(rig.path("d")).unwrap();
    let before = requests(&rig);
    for number in 0..FILES {
        let mut file = File::create(rig.path(&format!("d/{number}"))).unwrap();
        file.write_all(&content).unwrap();
    }
    let since = |kind: &str| {
        let now = requests(&rig).get(kind).copied().unwrap_or(0);
        now - before.get(kind).copied().unwrap_or(0)
    };
    // The kernel does not wait for the answer.
    wait_for("the last release", || since("release") >= FILES);
    for (kind, most) in [
        ("lookup", FILES),
        ("open", FILES),
        // Before the first write, whether the file has capabilities.
        ("xattr", if xattr { FILES } else { 0 }),
        // The directory, whose attributes the kernel forgets with each new file, and the root.
        ("getattr", FILES + 1),
        // The content, and `close`.
        ("write", 2 * FILES),
        ("release", FILES),
    ] {
        let count = since(kind);
        // A process that another test starts inherits the open file for a moment, and closes it, too.
        assert!(count <= most + FILES / 2, "{kind}: {count}");
    }
}
