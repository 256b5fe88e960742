//! Directories that a mount presumes to exist, during an epoch or a walk.

use std::fs;
use std::time::Instant;

use millpond_client::ClientConfig;

use crate::mount::support::{Rig, S3Server, errno, wait_for};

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

#[test]
fn presumed_directories_that_are_empty_or_large_are_listed_whole() {
    const LARGE: usize = 2_500;
    let s3 = S3Server::start();
    let Some(rig) = Rig::with("s3://data", s3.options(), |_| {}) else {
        return;
    };
    let files = ["a", "b", "c", "emptied", "large"].map(|dir| format!("set/{dir}/0"));
    for file in &files {
        s3.put("data", file, "x");
    }
    s3.put("data", "set/emptied/", "");
    for file in 1..LARGE {
        s3.put("data", &format!("set/large/{file}"), "x");
    }
    for file in &files {
        fs::read(rig.path(file)).unwrap();
    }
    s3.delete("data", "set/emptied/0");

    let emptied_at = Instant::now();
    while emptied_at.elapsed() < 3 * ClientConfig::default().metadata_ttl {
        for file in &files[..3] {
            fs::read(rig.path(file)).unwrap();
        }
    }
    let count = |dir: &str| fs::read_dir(rig.path(dir)).unwrap().flatten().count();
    assert_eq!(count("set/emptied"), 0);
    assert_eq!(count("set/large"), LARGE);
}

#[test]
fn a_walk_does_not_pay_twice_for_each_presumed_directory() {
    // With few directories, the mount would list their parent again and presume nothing.
    const DIRECTORIES: u64 = 10_000;
    const VISITS: u64 = 24;
    let s3 = S3Server::start();
    // On a busy host, the rig's short TTL would end within a single visit.
    let usual =
        |config: &mut ClientConfig| config.metadata_ttl = ClientConfig::default().metadata_ttl;
    let Some(rig) = Rig::with_client("s3://data", s3.options(), usual, |_| {}) else {
        return;
    };
    for dir in 0..DIRECTORIES {
        s3.put("data", &format!("set/{dir}/file"), "x");
    }
    let found = fs::read_dir(rig.path("set")).unwrap().count();
    assert_eq!(found as u64, DIRECTORIES);
    // In a long walk, the listing that has shown the directories expires before they are visited.
    let listed_at = Instant::now();
    wait_for("the listing to expire", || {
        listed_at.elapsed() > 2 * ClientConfig::default().metadata_ttl
    });

    s3.reset_counters();
    // `find` visits a large directory in the order of inode numbers, which listing ahead cannot follow.
    for step in 0..VISITS {
        let dir = rig.path(&format!("set/{}", step * 3_571 % DIRECTORIES));
        assert_eq!(fs::read_dir(dir).unwrap().count(), 1);
    }
    // Only the first directories are looked up too, until their listings have earned the presumption.
    let lists = s3.counters().lists;
    assert!(lists < 2 * VISITS, "{lists} LIST requests");
}
