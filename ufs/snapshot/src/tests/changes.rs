//! A snapshot gives the same bytes or an error, whatever happens in its bucket.

use millpond_proto::ErrorKind;

use super::*;
use crate::FileChange;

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

        let mut changes = Vec::new();
        let report = |file: crate::ChangedFile| {
            changes.push((file.path, file.change, file.is_readable));
            Ok::<_, SnapshotError>(())
        };
        let (data_set, progress) = (lake.data_set().await, Progress::default());
        let found = Box::pin(data_set.verify("v1", &progress, report))
            .await
            .unwrap();
        assert_eq!(
            (found.changed, found.lost == 0, found.added),
            (2, keeps_versions, 1)
        );
        let deleted = ("d/deleted".into(), FileChange::Deleted, keeps_versions);
        let replaced = ("d/replaced".into(), FileChange::Replaced, keeps_versions);
        assert_eq!(changes, [deleted, replaced]);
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
        // Without an answer about versions, the first attempt succeeds.
        match created {
            Ok(_) if failing > 1 => break,
            Ok(_) => lake.data_set().await.remove("v1").await.unwrap(),
            Err(_) => {}
        }
    }
}
