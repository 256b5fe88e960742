//! Links in a bucket, with which Lance and zarr publish their files.

use std::fs;
use std::io::Write as _;

use crate::mount::support::{Rig, S3Server, errno};

fn mount(s3: &S3Server, copies: bool) -> Option<Rig> {
    let mut options = s3.options();
    options.insert("copy_on_link".to_owned(), copies.to_string());
    Rig::with("s3://data", options, |options| options.read_only = false)
}

#[test]
fn a_link_publishes_a_new_file_once_and_no_other_file() {
    let s3 = S3Server::start();
    s3.put("data", "old", "x");
    let (Some(first), Some(second)) = (mount(&s3, true), mount(&s3, true)) else {
        return;
    };
    // Lance links a file that it has not closed.
    let mut open = fs::File::create(first.path("1.a")).unwrap();
    open.write_all(b"first").unwrap();
    fs::write(second.path("1.b"), "second").unwrap();
    // The second host believes that the name is free, so only the store can refuse it.
    assert!(!second.path("1").exists());
    fs::hard_link(first.path("1.a"), first.path("1")).unwrap();
    let late = fs::hard_link(second.path("1.b"), second.path("1"));
    assert_eq!(errno(late), libc::EEXIST);
    drop(open);
    fs::remove_file(first.path("1.a")).unwrap();
    for rig in [&first, &second] {
        assert_eq!(fs::read(rig.path("1")).unwrap(), b"first");
    }

    // Lance renames the file of a tag before it links it.
    fs::write(first.path("2#1"), "tag").unwrap();
    fs::rename(first.path("2#1"), first.path("2.a")).unwrap();
    fs::hard_link(first.path("2.a"), first.path("2")).unwrap();

    let of_old = fs::hard_link(first.path("old"), first.path("new"));
    assert_eq!(errno(of_old), libc::EPERM);
}

#[test]
fn a_link_is_refused_without_the_option_and_in_a_store_that_ignores_conditions() {
    for copies in [false, true] {
        let s3 = S3Server::start();
        s3.faults().set_ignore_preconditions(copies);
        let Some(rig) = mount(&s3, copies) else {
            return;
        };
        fs::write(rig.path("a"), "x").unwrap();
        let linked = fs::hard_link(rig.path("a"), rig.path("b"));
        assert_eq!(errno(linked), libc::EPERM);
        assert!(s3.object("data", "b").is_none());
    }
}
