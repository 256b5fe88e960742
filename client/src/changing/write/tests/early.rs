//! Files that are uploaded while they are written.

use millpond_s3_fixture::{S3Fixture, S3Op};

use super::*;
use crate::tests::{standalone_with, wait_for};

/// Starts a client with memory for four parts, of the new bucket `lake`.
async fn client(s3: &S3Fixture) -> FileSystem {
    s3.create_bucket("lake");
    let config = ClientConfig {
        memory: 128 * MIB,
        ..small()
    };
    standalone_with("s3://lake", s3.options(), config).await
}

/// Writes the bytes `range` of `data` to the file, a MiB at a time.
async fn write(writer: &Writer, data: &[u8], range: std::ops::Range<u64>) {
    for at in range.clone().step_by(MIB as usize) {
        let end = range.end.min(at + MIB);
        let piece = Bytes::copy_from_slice(&data[at as usize..end as usize]);
        writer.write(at, piece).await.unwrap();
    }
}

/// Closes the file, and checks that the store has `data`.
async fn check_close(s3: S3Fixture, writer: Writer, data: &[u8]) {
    writer.close().await.unwrap();
    let object = s3.object("lake", "f").unwrap();
    assert!(object.content.read(0, object.content.len() as usize) == data);
    assert_eq!(s3.backend().open_uploads("lake"), Ok(0));
    s3.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_does_not_wait_for_the_store() {
    let s3 = S3Fixture::start().await;
    let fs = client(&s3).await;
    let data = pattern(1, 20 * MIB);
    let writer = create(&fs, "/f").await;
    let gate = s3.faults().hold(Some(S3Op::Write));
    write(&writer, &data, 0..20 * MIB).await;
    wait_for("the request for an upload", || gate.waiting() == 1).await;
    gate.release();
    check_close(s3, writer, &data).await;
    fs.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_close_sends_the_last_part_beside_the_others() {
    let s3 = S3Fixture::start().await;
    let fs = client(&s3).await;
    let data = pattern(2, 25 * MIB);
    let writer = create(&fs, "/f").await;
    write(&writer, &data, 0..9 * MIB).await;
    let begun = || s3.counters().writes == 2;
    wait_for("the upload and its first part", begun).await;
    let gate = s3.faults().hold(Some(S3Op::Write));
    write(&writer, &data, 9 * MIB..25 * MIB).await;
    let arrival = async {
        wait_for("the other three parts", || gate.waiting() == 3).await;
        gate.release();
    };
    let (flushed, ()) = tokio::join!(writer.flush(), arrival);
    flushed.unwrap();
    check_close(s3, writer, &data).await;
    fs.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mode_that_follows_the_first_part_is_stored_or_fails_the_flush() {
    let s3 = S3Fixture::start().await;
    s3.create_bucket("lake");
    let mut options = s3.options();
    options.insert("posix_attributes".into(), "full".into());
    let fs = standalone_with("s3://lake", options, small()).await;
    let data = pattern(3, 9 * MIB);
    let private = millpond_ufs::AttributeChange {
        mode: Some(0o600),
        ..Default::default()
    };
    for (path, is_refused) in [("/kept", false), ("/refused", true)] {
        let writer = create(&fs, path).await;
        write(&writer, &data, 0..9 * MIB).await;
        wait_for("the upload", || s3.backend().open_uploads("lake") == Ok(1)).await;
        fs.set_attributes(path, &private).await.unwrap();
        // The copy that sets the mode begins with a HEAD.
        if is_refused {
            s3.faults().fail_next_of(S3Op::Head, u64::MAX, 400);
        }
        assert_eq!(writer.flush().await.is_err(), is_refused, "{path}");
        s3.faults().clear();
        let stored = fs.stat(path).await.unwrap();
        assert_eq!(stored.size, 9 * MIB);
        assert_eq!(stored.mode == Some(0o600), !is_refused, "{path}");
        writer.close().await.unwrap();
    }
    fs.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_could_not_be_completed_can_still_grow() {
    let (store, uri) = fresh_store();
    let config = ClientConfig {
        staging_size: 24 * MIB,
        if_match: true,
        ..small()
    };
    let fs = standalone(&uri, config).await;
    let (end, gap) = (40 * MIB + 5, 3 * MIB);
    let mut data = pattern(3, end);
    for grow in [Grow::ByWrite, Grow::ByTruncate] {
        let writer = create(&fs, "/f").await;
        write(&writer, &data, 0..end).await;
        // Its beginning was released, so the upload has to go on after this.
        store.put("f", "of another client");
        let refused = writer.flush().await;
        assert_eq!(refused.unwrap_err().kind(), ErrorKind::Stale, "{grow:?}");
        store.delete("f");
        data.resize((end + gap) as usize, 0);
        match grow {
            Grow::ByTruncate => writer.truncate(end + gap).await.unwrap(),
            Grow::ByWrite => {
                let more = Bytes::from_static(b"more");
                writer.write(end + gap, more).await.unwrap();
                data.extend_from_slice(b"more");
            }
        }
        writer.close().await.unwrap();
        assert!(store.get("f").unwrap() == data, "{grow:?}");
        store.delete("f");
        fs.refresh("/f", false).await.unwrap();
        data.truncate(end as usize);
    }
    fs.shutdown().await;
}

/// The ways in which a file gets zeros at its end.
#[derive(Debug, Clone, Copy)]
enum Grow {
    ByWrite,
    ByTruncate,
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_to_the_disk_match_those_that_wait() {
    let s3 = S3Fixture::start().await;
    let fs = client(&s3).await;
    let mut data = pattern(4, 30 * MIB);
    let writer = create(&fs, "/f").await;
    assert_eq!(
        writer.try_write_to_disk(0, &data[..10]),
        None,
        "no file yet"
    );
    write(&writer, &data, 0..2 * MIB).await;
    let mut at_once = 0;
    for at in (2 * MIB..30 * MIB).step_by(MIB as usize) {
        let piece = &data[at as usize..(at + MIB) as usize];
        match writer.try_write_to_disk(at, piece) {
            Some(()) => at_once += 1,
            None => write(&writer, &data, at..at + MIB).await,
        }
    }
    assert_eq!(at_once, 28, "writes at the end of a file wait for nothing");
    let hole = writer.try_write_to_disk(31 * MIB, b"x");
    assert_eq!(hole, None, "a hole");
    // A part that was sent is sent again.
    if writer.try_write_to_disk(5, b"changed").is_none() {
        writer
            .write(5, Bytes::from_static(b"changed"))
            .await
            .unwrap();
    }
    data[5..12].copy_from_slice(b"changed");
    assert!(content(&writer).await == data);
    check_close(s3, writer, &data).await;
    fs.shutdown().await;
}
