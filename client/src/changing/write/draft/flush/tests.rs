//! Long files that are written to stores that differ from AWS.

mod google;

use bytes::Bytes;
use millpond_s3_fixture::{Object, ObjectHeaders, Precondition, Quirk, S3Fixture};
use millpond_ufs::Attributes;

use crate::FileSystem;
use crate::tests::{MIB, pattern, small, standalone_with};

const LEN: u64 = 20 * MIB;

/// Starts a client of the new bucket `lake`.
async fn client(s3: &S3Fixture) -> FileSystem {
    s3.create_bucket("lake");
    standalone_with("s3://lake", s3.options(), small()).await
}

fn bytes_of(s3: &S3Fixture, key: &str) -> Vec<u8> {
    let object = s3.object("lake", key).unwrap();
    object
        .content
        .read(0, object.content.len() as usize)
        .to_vec()
}

/// Writes `data` at `at` of an existing file, and closes it.
async fn write(fs: &FileSystem, path: &str, at: u64, data: &[u8]) {
    let writer = fs.open_for_writing(path, false).await.unwrap();
    writer
        .write(at, Bytes::copy_from_slice(data))
        .await
        .unwrap();
    writer.close().await.unwrap();
}

// The second round runs when the client knows the store's rules.
#[tokio::test(flavor = "multi_thread")]
async fn a_long_file_can_be_changed_in_stores_with_other_rules_for_parts() {
    for quirks in [
        &[][..],
        &[Quirk::CopiesNeedSums],
        &[Quirk::NoCopies],
        &[Quirk::EqualParts],
        &[Quirk::EqualParts, Quirk::NoCopies, Quirk::NoSums],
    ] {
        let s3 = S3Fixture::start().await;
        let fs = client(&s3).await;
        for quirk in quirks {
            s3.quirks().add(*quirk);
        }
        let mut expected = pattern(1, LEN);
        s3.put("lake", "f", expected.clone());
        for round in 0..2_u8 {
            let (middle, end) = (9 * MIB + u64::from(round), expected.len() as u64);
            write(&fs, "/f", middle, b"middle").await;
            expected[middle as usize..][..6].copy_from_slice(b"middle");
            write(&fs, "/f", end, b"end").await;
            expected.extend_from_slice(b"end");
            assert!(bytes_of(&s3, "f") == expected, "{quirks:?}, round {round}");
        }
        assert_eq!(s3.backend().open_uploads("lake"), Ok(0), "{quirks:?}");
        fs.shutdown().await;
        s3.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_file_is_sent_again_after_a_conflict() {
    let s3 = S3Fixture::start().await;
    let fs = client(&s3).await;
    s3.quirks().add(Quirk::ConflictOnce);
    let expected = pattern(2, LEN);
    let writer = fs.create("/f", Attributes::default(), true).await.unwrap();
    for (index, data) in (0..).zip(expected.chunks(MIB as usize)) {
        let data = Bytes::copy_from_slice(data);
        writer.write(index * MIB, data).await.unwrap();
    }
    writer.close().await.unwrap();
    assert!(bytes_of(&s3, "f") == expected);
    fs.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_changed_file_keeps_its_headers() {
    let s3 = S3Fixture::start().await;
    let fs = client(&s3).await;
    let headers = ObjectHeaders {
        cache_control: Some("max-age=60".into()),
        storage_class: Some("STANDARD_IA".into()),
        tagging: Some("team=vision".into()),
        ..ObjectHeaders::default()
    };
    for len in [10, LEN] {
        let user = [("team".to_owned(), "vision".to_owned())].into();
        let object = Object::new(pattern(3, len).into(), user)
            .with_content_type(Some("text/x-own".into()))
            .with_headers(headers.clone());
        let put = s3.backend().put("lake", "f", object, &Precondition::Always);
        put.unwrap();
        let check = |what: &str| {
            let object = s3.object("lake", "f").unwrap();
            assert_eq!(object.headers, headers, "{what} of {len} bytes");
            assert_eq!(object.content_type.as_deref(), Some("text/x-own"));
            assert_eq!(object.metadata["team"], "vision");
        };
        fs.refresh("/f", false).await.unwrap();
        write(&fs, "/f", len, b"appended").await;
        check("appending to a file");
        write(&fs, "/f", 1, b"x").await;
        check("changing a file");
        let writer = fs.open_for_writing("/f", false).await.unwrap();
        writer.truncate(5).await.unwrap();
        writer.close().await.unwrap();
        check("cutting a file");
        let writer = fs.open_for_writing("/f", true).await.unwrap();
        let data = Bytes::from(pattern(4, len));
        writer.write(0, data).await.unwrap();
        writer.close().await.unwrap();
        check("writing a file anew");
    }
    fs.shutdown().await;
}
