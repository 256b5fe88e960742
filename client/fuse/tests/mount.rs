//! Tests on real mounts, over local directories, the memory store and an S3 server in this process.
//!
//! Where `/dev/fuse` cannot be used they are skipped with a message, unless
//! `MILLPOND_REQUIRE_FUSE=1` is set.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should fail")]
#![allow(clippy::panic, reason = "a test that cannot go on should fail")]

mod mount {
    mod attributes;
    mod caching;
    mod control;
    mod elsewhere;
    mod ending;
    mod errors;
    mod exported;
    mod fio;
    mod fsx;
    mod hard_links;
    mod hidden_keys;
    mod inner_mounts;
    mod lifecycle;
    mod link_by_copy;
    mod listing;
    mod metadata;
    mod model;
    mod overtaken;
    mod page_cache;
    mod passthrough;
    mod posix;
    mod presumed_directories;
    mod privileges;
    mod read_only;
    mod readers;
    mod reading;
    mod refresh;
    mod requests;
    mod s3fs;
    mod saves;
    mod small_files;
    mod special;
    mod support;
    mod volume;
    mod writing;
}
