//! A snapshot gives the same bytes or an error, whatever happens in its bucket.

use millpond_proto::ErrorKind;

use millpond_s3_fixture::S3Op;

use super::*;
use crate::{ChangedFile, Comparison, FileChange, Tried};

async fn verify(data_set: &DataSet, tried: Tried) -> (Comparison, Vec<ChangedFile>) {
    let mut files = Vec::new();
    let report = |file| {
        files.push(file);
        Ok::<_, SnapshotError>(())
    };
    let progress = Progress::default();
    let found = Box::pin(data_set.verify("v1", tried, &progress, report)).await;
    (found.unwrap(), files)
}

#[tokio::test]
async fn a_file_that_is_listed_but_cannot_be_read_is_lost() {
    let lake = Lake::start().await;
    lake.keep_versions();
    for path in ["hidden", "replaced", "same"] {
        lake.put(path, path);
    }
    lake.create("v1", RowSource::Listing).await.unwrap();
    lake.put("replaced", "new");
    lake.put("hidden/below", "");
    // It keeps the snapshot in memory, so only the files are read again.
    let data_set = lake.data_set().await;
    let (found, _) = verify(&data_set, Tried::All).await;
    assert_eq!((found.changed, found.lost, found.added), (1, 0, 1));

    lake.s3.faults().set_code("InvalidObjectState");
    lake.s3.faults().fail_next_of(S3Op::Get, 100, 403);
    for (tried, expected) in [
        (Tried::All, &["hidden", "replaced", "same"][..]),
        (Tried::Changed, &["hidden", "replaced"]),
    ] {
        let (found, mut files) = verify(&data_set, tried).await;
        files.retain(|it| {
            it.loss
                .as_ref()
                .is_some_and(|it| it.contains("InvalidObjectState"))
        });
        assert_eq!(Vec::from_iter(files.iter().map(|it| &*it.path)), expected);
        assert_eq!((found.changed, found.lost), (1, expected.len() as u64));
    }
}

#[tokio::test]
async fn a_refusal_is_an_absence_only_if_a_listing_says_so() {
    let lake = Lake::start().await;
    lake.keep_versions();
    lake.put("deleted", "old");
    lake.put("present", "old");
    lake.create("v1", RowSource::Listing).await.unwrap();
    lake.delete("deleted");
    let data_set = lake.data_set().await;
    for (name, is_free) in [("v2", true), ("v1", false)] {
        lake.s3.faults().fail_next_of(S3Op::Head, 1, 403);
        assert_eq!(data_set.check_new_name(name).await.is_ok(), is_free);
    }
    let snapshot = lake.open("v1").await;
    snapshot.stat("deleted").await.unwrap();
    for (path, expected) in [("deleted", Ok("old")), ("present", Err(ErrorKind::Denied))] {
        lake.s3.faults().fail_next_of(S3Op::Get, 1, 403);
        let read = read(&*snapshot, path).await;
        assert_eq!(read.as_deref().map_err(UfsError::kind), expected);
    }
}

#[tokio::test]
async fn changed_files_are_read_from_old_versions_or_are_stale() {
    for keeps_versions in [false, true] {
        let lake = Lake::start().await;
        if keeps_versions {
            lake.keep_versions();
        }
        for path in ["d/deleted", "d/replaced", "d/replaced2", "d/same"] {
            lake.put(path, path);
        }
        let created = lake.create("v1", RowSource::Listing).await.unwrap();
        assert_eq!(created.info.keeps_versions, keeps_versions);
        lake.delete("d/deleted");
        lake.put("d/added", "");
        // More versions than one page has.
        for n in 0..250 {
            lake.put("d/replaced", &format!("{n:010}"));
        }

        let snapshot = lake.open("v1").await;
        lake.s3.reset_counters();
        for path in ["d/deleted", "d/replaced", "d/same"].repeat(3) {
            match read(&*snapshot, path).await {
                Ok(content) => assert_eq!(content, path),
                Err(error) => assert_eq!((error.kind(), keeps_versions), (ErrorKind::Stale, false)),
            }
        }
        let counters = lake.s3.counters();
        assert_eq!(
            (counters.heads, counters.lists),
            (1, 2 + u64::from(keeps_versions))
        );
        assert_eq!(walk(&*snapshot).await.unwrap().len(), 5);

        let (found, files) = verify(&lake.data_set().await, Tried::All).await;
        let changes = files
            .into_iter()
            .map(|it| (it.path, it.change, it.loss.is_none()));
        assert_eq!(
            (found.changed, found.lost == 0, found.added),
            (2, keeps_versions, 1)
        );
        let deleted = ("d/deleted".into(), FileChange::Deleted, keeps_versions);
        let replaced = ("d/replaced".into(), FileChange::Replaced, keeps_versions);
        let added = ("d/added".into(), FileChange::Added, true);
        assert_eq!(Vec::from_iter(changes), [added, deleted, replaced]);
    }
}

#[tokio::test]
async fn another_snapshot_under_the_same_name_is_never_shown() {
    let lake = Lake::start().await;
    lake.put("file", "one");
    let first = lake.create("v1", RowSource::Listing).await.unwrap().info;
    let pinned = lake.open(&format!("v1.{}", first.id)).await;
    lake.data_set().await.remove("v1").await.unwrap();
    let kind_of = async |path| pinned.stat(path).await.unwrap_err().kind();
    assert_eq!(kind_of("file").await, ErrorKind::Corrupt);

    lake.put("other", "");
    lake.create("v1", RowSource::Listing).await.unwrap();
    assert_eq!(kind_of("other").await, ErrorKind::Corrupt);

    lake.data_set().await.remove("v1").await.unwrap();
    lake.delete("other");
    lake.create("v1", RowSource::Listing).await.unwrap();
    assert_eq!(read(&*pinned, "file").await.unwrap(), "one");
}

#[tokio::test]
async fn a_failed_create_leaves_no_snapshot() {
    let mut lake = Lake::start().await;
    lake.put("file", "one");
    lake.options.insert("max_retries".into(), "0".into());
    for failing in 0.. {
        let faults = lake.s3.faults();
        faults.fail_at(failing, 1, millpond_s3_fixture::FailurePoint::Before, 403);
        let created = lake.create("v1", RowSource::Listing).await;
        faults.clear();
        let listed = lake.data_set().await.list().await.unwrap();
        assert_eq!(
            listed.len(),
            usize::from(created.is_ok()),
            "request {failing}"
        );
        // It also succeeds without an answer about versions, and with a listing in place of a HEAD.
        match created {
            Ok(_) if failing > 3 => break,
            Ok(_) => lake.data_set().await.remove("v1").await.unwrap(),
            Err(_) => {}
        }
    }
}
