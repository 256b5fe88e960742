//! Renames during which another host saves a file under the old name, or that the store refuses.

use millpond_s3_fixture::{FailurePoint, S3Fixture};

use super::*;

/// Renames `from` to `to` in a bucket that has `run/last`, and saves that file anew before the
/// rename's request number `step`. Returns the contents that the two names have afterwards, or
/// `None` if the rename has fewer requests.
async fn rename_with_save([from, to, moved]: [&str; 3], step: usize) -> Option<Vec<Bytes>> {
    let server = S3Fixture::start().await;
    server.create_bucket("bucket");
    server.put("bucket", "run/last", "old");
    server.put("bucket", "run/other", "other");
    let fs = standalone_with("s3://bucket", server.options(), small()).await;
    let mut hold = server.faults().hold(None);
    let mut rename = fs.rename(from, to, RenameMode::Replace);
    for request in 0..=step {
        tokio::select! {
            renamed = &mut rename => return renamed.map(|()| None).unwrap(),
            () = wait_for("a request", || hold.waiting() > 0) => {}
        }
        if request < step {
            hold.release();
            hold = server.faults().hold(None);
        }
    }
    server.put("bucket", "run/last", "new");
    hold.release();
    if let Err(error) = rename.await {
        assert_eq!(from, "/run", "the rename of a file goes on: {error}");
        // The store refuses to copy a version that is gone.
        assert_eq!(error.kind(), ErrorKind::Stale, "{error}");
    }
    let mut contents = Vec::new();
    for path in ["/run/last", moved] {
        if let Ok(file) = fs.open(path).await {
            contents.push(file.read(0, 3).await.unwrap());
        }
    }
    Some(contents)
}

#[tokio::test]
async fn a_file_that_is_saved_at_any_step_of_a_rename_has_exactly_one_name() {
    for names in [
        ["/run/last", "/run/best", "/run/best"],
        ["/run", "/done", "/done/last"],
    ] {
        let mut step = 0;
        while let Some(contents) = rename_with_save(names, step).await {
            let new = contents.iter().filter(|content| *content == "new");
            assert_eq!(new.count(), 1, "{names:?}, step {step}: {contents:?}");
            step += 1;
        }
        assert!(step > 3, "only {step} steps were tried");
    }
}

#[tokio::test]
async fn a_rename_that_is_refused_at_any_step_adds_and_removes_no_name() {
    for is_taken in [false, true] {
        for step in 0.. {
            let server = S3Fixture::start().await;
            server.create_bucket("bucket");
            server.put("bucket", "old", "rows");
            if is_taken {
                server.put("bucket", "new", "other");
            }
            let fs = standalone_with("s3://bucket", server.options(), small()).await;
            server.faults().fail_at(step, 1, FailurePoint::Before, 403);
            let renamed = fs.rename("/old", "/new", RenameMode::Replace).await;
            let has = |key| server.object("bucket", key).is_some();
            assert_eq!(has("old"), renamed.is_err(), "step {step}");
            assert_eq!(has("new"), renamed.is_ok() || is_taken, "step {step}");
            if server.faults().request_count() <= step {
                break;
            }
        }
    }
}
