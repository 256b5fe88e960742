//! Small files that are opened after their listing has expired.

use std::fs;
use std::time::Instant;

use millpond_client::ClientConfig;

use crate::mount::support::{Rig, S3Server, errno, sorted_names, wait_for};

#[test]
fn their_reads_replace_their_look_ups_and_find_what_has_changed() {
    const FILES: u64 = 40;
    let s3 = S3Server::start();
    let ttl = ClientConfig::default().metadata_ttl;
    let usual = |config: &mut ClientConfig| config.metadata_ttl = ttl;
    let Some(rig) = Rig::with_client("s3://data", s3.options(), usual, |_| {}) else {
        return;
    };
    for dir in 0..FILES + 2 {
        s3.put("data", &format!("{dir}/f"), "old");
        assert_eq!(sorted_names(&rig.path(&dir.to_string())), ["f"]);
    }
    let [replaced, removed] = [FILES, FILES + 1].map(|dir| format!("{dir}/f"));
    s3.put("data", &replaced, "new");
    s3.put("data", &format!("{}/other", FILES + 1), "");
    s3.delete("data", &removed);
    let changed_at = Instant::now();
    wait_for("the listings to expire", || changed_at.elapsed() > 2 * ttl);

    s3.reset_counters();
    for dir in 0..FILES {
        assert_eq!(fs::read(rig.path(&format!("{dir}/f"))).unwrap(), b"old");
    }
    // The first file has a HEAD, and so has one whose attributes expire again before its `open`.
    let counters = s3.counters();
    assert_eq!(counters.gets, FILES);
    assert!(counters.heads < FILES / 4, "{counters:?}");
    assert_eq!(fs::read(rig.path(&replaced)).unwrap(), b"new");
    assert_eq!(errno(fs::read(rig.path(&removed))), libc::ENOENT);
}
