//! Directories that a mount presumes during an epoch, although another program has removed them.

use std::fs;
use std::time::Instant;

use millpond_client::ClientConfig;

use crate::mount::support::{Rig, S3Server, errno};

#[test]
fn a_removed_directory_cannot_be_listed_and_a_file_in_its_place_is_read() {
    let s3 = S3Server::start();
    let Some(rig) = Rig::with("s3://data", s3.options(), |_| {}) else {
        return;
    };
    let files = ["a", "b", "c", "gone", "replaced"].map(|dir| format!("set/{dir}/file"));
    for file in &files {
        s3.put("data", file, "x");
    }
    for file in &files {
        fs::read(rig.path(file)).unwrap();
    }
    for file in &files[3..] {
        s3.delete("data", file);
    }
    s3.put("data", "set/replaced", "a file");

    let removed_at = Instant::now();
    while removed_at.elapsed() < 3 * ClientConfig::default().metadata_ttl {
        for file in &files[..3] {
            fs::read(rig.path(file)).unwrap();
        }
    }
    assert_eq!(errno(fs::read_dir(rig.path("set/gone"))), libc::ENOENT);
    assert_eq!(fs::read(rig.path("set/replaced")).unwrap(), b"a file");
}
