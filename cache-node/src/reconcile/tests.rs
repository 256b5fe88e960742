//! Tests of checks that meet a change which is still pending.

use std::fs;

use millpond_proto::wire::manage::Rename;

use super::*;
use crate::catalog::Depth;
use crate::fixture::{MOUNT, PendingChange};

/// Checks all files at once, as after a listing or before a load. Returns the reconciler.
async fn check_all(pending: &PendingChange) -> Reconciler {
    let reconciler = crate::node::cache_tasks::reconciler(&pending.service, &pending.peers);
    let catalog = &pending.service.quotas.catalog;
    let files = catalog.files_at(MOUNT, "", Depth::Tree).collect();
    reconciler.check(files).await;
    reconciler
}

#[tokio::test]
async fn blocks_follow_a_rename_that_a_check_notices_before_it_is_reported() {
    let pending = PendingChange::begin().await;
    let (service, dir) = (&pending.service, pending.store_dir.path());
    fs::rename(dir.join("tmp"), dir.join("kept")).unwrap();
    check_all(&pending).await;
    let rename = Rename {
        from: "tmp".to_owned(),
        to: "kept".to_owned(),
        file: None,
    };
    pending.follow_rename(rename);
    assert!(service.renames.is_moving(pending.block.file));
    assert!(service.store.is_pinned(&pending.block));
}

#[tokio::test]
async fn a_removal_that_a_check_notices_early_ends_the_pin_when_its_change_ends() {
    let pending = PendingChange::begin().await;
    fs::remove_dir_all(pending.store_dir.path().join("tmp")).unwrap();
    let reconciler = check_all(&pending).await;
    pending.end();
    reconciler.check_changed().await;
    assert!(!pending.service.store.is_pinned(&pending.block));
}
