//! Uploads whose parts are moved, because their store has no room for a copy.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use millpond_proto::{ErrorKind, Refusal};
use millpond_ufs::erasure::CheckMode;
use millpond_ufs::object_call::ObjectHeaders;
use millpond_ufs::shared_upload::{SharedUpload, StoredPart, UploadPlan};
use millpond_ufs::{Attributes, Condition, Ufs, UfsContext, UfsError, UfsOp, open};

use super::erasure::disks::{Disks, assert_has, content, files_below, put};

const ENDS: [usize; 4] = [0, 300_001, 400_000, 1_000_000];

fn plan() -> UploadPlan {
    UploadPlan {
        path: "f".to_owned(),
        headers: ObjectHeaders::default(),
        note: String::new(),
    }
}

async fn parts_of(upload: &SharedUpload) -> Vec<StoredPart> {
    upload.parts().await.unwrap().into_values().collect()
}

/// Moves the parts of an upload of `data`, and fails in the last step. Returns the upload's id.
async fn interrupt_join(ufs: Arc<dyn Ufs>, data: &Bytes) -> String {
    let (plan, old) = (plan(), content(2, 10));
    let upload = SharedUpload::begin(Arc::clone(&ufs), &plan).await.unwrap();
    for (number, ends) in (1..).zip(ENDS.windows(2)) {
        let (path, part) = (upload.part_path(number, "x"), data.slice(ends[0]..ends[1]));
        put(&*ufs, &path, &part).await.unwrap();
    }
    put(&*ufs, "f", &old).await.unwrap();
    let parts = parts_of(&upload).await;
    let full = UfsError::refused(Refusal::NoSpace, UfsOp::Upload, "f", "it is full");
    let joined = upload.join_by_moving(full, &plan, &parts, &Condition::Absent);
    assert_eq!(joined.await.unwrap_err().refusal(), Some(Refusal::Exists));
    for part in &parts {
        let gone = ufs.stat(&part.path).await.unwrap_err();
        assert_eq!(gone.kind(), ErrorKind::NotFound);
    }
    assert_eq!(parts_of(&upload).await, parts);
    assert_has(&*ufs, "f", &old).await;
    upload.id().to_owned()
}

/// Completes the upload `id` with its parts from `first` on. Reports whether that has succeeded.
async fn resume(ufs: Arc<dyn Ufs>, id: &str, first: usize) -> bool {
    let (upload, plan) = (SharedUpload::with_id(ufs, id).unwrap(), plan());
    let parts = parts_of(&upload).await;
    let gone = UfsError::new(ErrorKind::NotFound, UfsOp::Upload, "f", "a part is gone");
    let joined = upload.join_by_moving(gone, &plan, &parts[first..], &Condition::Any);
    joined.await.is_ok()
}

/// Checks that two processes can go on with an interrupted join, and that an abort ends another.
async fn check_joins(open: impl AsyncFn() -> Arc<dyn Ufs>, between: impl AsyncFn()) {
    let data = content(1, ENDS[3]);
    let aborted = interrupt_join(open().await, &data).await;
    let id = interrupt_join(open().await, &data).await;
    between().await;
    let (one, other) = (open().await, open().await);
    assert!(!resume(Arc::clone(&one), &id, 1).await, "other parts");
    let joined = tokio::join!(resume(Arc::clone(&one), &id, 0), resume(other, &id, 0));
    assert!(joined.0 || joined.1);
    for id in [id, aborted] {
        let upload = SharedUpload::with_id(Arc::clone(&one), &id).unwrap();
        upload.remove().await.unwrap();
    }
    assert_has(&*one, "f", &data).await;
}

pub(super) async fn open_as_gateway(dir: &Path) -> Arc<dyn Ufs> {
    let (context, options) = (UfsContext::detached(), BTreeMap::new());
    (context.serves_objects).store(true, std::sync::atomic::Ordering::Relaxed);
    let uri = format!("file://{}", dir.display());
    open(&uri, &options, context).await.unwrap()
}

#[tokio::test]
async fn moved_parts_in_a_directory_outlive_their_process() {
    let dir = tempfile::tempdir().unwrap();
    check_joins(async || open_as_gateway(dir.path()).await, async || ()).await;
    assert_eq!(files_below(dir.path()), [dir.path().join("f")]);
}

#[tokio::test]
async fn moved_parts_on_several_disks_outlive_their_process_a_repair_and_a_disk() {
    let disks = Disks::formatted(2, 1).await;
    let between = async || {
        disks.check(CheckMode::Repair).await;
        disks.unmount(0);
    };
    check_joins(async || disks.ufs().await, between).await;
    disks.restore().await;
    // The returning disk spares its staged files until it has learned that their lists are gone.
    disks.check(CheckMode::Repair).await;
    for place in 0..3 {
        let mut files = files_below(&disks.paths[place]);
        files.retain(|file| file.to_str().unwrap().contains("/staging/"));
        assert!(files.is_empty(), "{files:?}");
        assert_eq!(disks.shards(place).len(), 1);
    }
}

#[tokio::test]
async fn a_file_brings_along_no_more_directories_than_it_may() {
    let dir = tempfile::tempdir().unwrap();
    let ufs = open_as_gateway(dir.path()).await;
    let below_bucket = Attributes {
        max_new_dirs: Some(1),
        ..Attributes::default()
    };
    let put = async || (ufs.put("b/d/f", Bytes::new(), &below_bucket, &Condition::Any)).await;
    assert_eq!(put().await.unwrap_err().kind(), ErrorKind::NotFound);
    std::fs::create_dir(dir.path().join("b")).unwrap();
    let upload = ufs.upload("b/d/f", &below_bucket, false).await.unwrap();
    std::fs::remove_dir(dir.path().join("b")).unwrap();
    let refused = upload.complete(0, &Condition::Any).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::NotFound);
    std::fs::create_dir(dir.path().join("b")).unwrap();
    put().await.unwrap();
}
