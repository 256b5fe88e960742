//! Tests of stores that use S3's protocol and differ from AWS: every write must still succeed.

use millpond_proto::Refusal;
use millpond_s3_fixture::{CUT, FailurePoint, Object, ObjectHeaders, Precondition, Quirk};

use super::*;

const PART: u64 = 5 << 20;

fn over() -> Attributes {
    Attributes {
        replaces: true,
        ..Attributes::default()
    }
}

fn headers() -> ObjectHeaders {
    ObjectHeaders {
        cache_control: Some("max-age=60".into()),
        content_disposition: Some("inline".into()),
        content_encoding: Some("identity".into()),
        content_language: Some("de".into()),
        expires: None,
        storage_class: Some("STANDARD_IA".into()),
        tagging: Some("team=a%20b".into()),
    }
}

/// Stores an object with all headers that an object can have.
fn put_described(s3: &S3Fixture, key: &str, size: u64) {
    let user = [("team".to_owned(), "vision".to_owned())].into();
    let object = Object::new(vec![1_u8; size as usize].into(), user)
        .with_content_type(Some("text/x-own".into()))
        .with_headers(headers());
    let put = s3.backend().put("lake", key, object, &Precondition::Always);
    put.unwrap();
}

fn assert_described(s3: &S3Fixture, key: &str) {
    let object = s3.object("lake", key).unwrap();
    assert_eq!(object.headers, headers(), "{key}");
    assert_eq!(object.content_type.as_deref(), Some("text/x-own"), "{key}");
    assert_eq!(object.metadata["team"], "vision", "{key}");
}

#[tokio::test]
async fn a_replaced_object_keeps_its_headers() {
    for mode in ["off", "read", "full"] {
        let (s3, ufs) = mount(&[("posix_attributes", mode)]).await;
        put_described(&s3, "f", 9);
        let data = Bytes::from_static(b"new");
        ufs.put("f", data.clone(), &over(), &Condition::Any)
            .await
            .unwrap();
        assert_described(&s3, "f");
        let upload = ufs.upload("f", &over(), false).await.unwrap();
        upload.part(0, 0, data).await.unwrap();
        upload.complete(3, &Condition::Any).await.unwrap();
        assert_described(&s3, "f");
        ufs.rename("f", "g", RenameMode::Replace).await.unwrap();
        ufs.copy("g", None, "h", &Condition::Absent).await.unwrap();
        assert_described(&s3, "g");
        assert_described(&s3, "h");
        if mode == "full" {
            let change = millpond_ufs::AttributeChange {
                mode: Some(0o600),
                ..Default::default()
            };
            ufs.set_attributes("g", None, &change).await.unwrap();
            assert_described(&s3, "g");
        }
    }
}

#[tokio::test]
async fn a_new_object_has_the_type_of_its_extension() {
    for (option, expected) in [("extension", Some("text/html")), ("none", None)] {
        let (s3, ufs) = mount(&[("content_type", option)]).await;
        let type_of = |key: &str| s3.object("lake", key).unwrap().content_type.clone();
        let none = Attributes::default();
        ufs.put("a.html", Bytes::new(), &none, &Condition::Any)
            .await
            .unwrap();
        assert_eq!(type_of("a.html").as_deref(), expected);
        ufs.put("b.html.tmp", Bytes::new(), &none, &Condition::Any)
            .await
            .unwrap();
        ufs.rename("b.html.tmp", "b.html", RenameMode::Replace)
            .await
            .unwrap();
        assert_eq!(type_of("b.html").as_deref(), expected);
    }
}

/// MinIO refuses to copy parts into an upload with checksums, so the next upload has none.
#[tokio::test]
async fn minio_copies_parts_into_uploads_without_checksums() {
    let (s3, ufs) = mount(&[]).await;
    s3.quirks().add(Quirk::CopiesNeedSums);
    s3.put_generated("lake", "big", 2 * PART, 7);
    let version = version_of(&*ufs, "big").await;
    let none = Attributes::default();
    let upload = ufs.upload("f", &none, false).await.unwrap();
    let refused = upload.copy_part(0, 0, "big", &version, 0..PART).await;
    assert_eq!(refused.unwrap_err().kind(), ErrorKind::Unsupported);
    upload.abort().await.unwrap();
    let upload = ufs.upload("f", &none, false).await.unwrap();
    upload
        .copy_part(0, 0, "big", &version, 0..PART)
        .await
        .unwrap();
    upload
        .part(1, PART, Bytes::from_static(b"end"))
        .await
        .unwrap();
    upload.complete(PART + 3, &Condition::Any).await.unwrap();
    assert_eq!(s3.object("lake", "f").unwrap().content.len(), PART + 3);
}

#[tokio::test]
async fn missing_features_of_a_store_are_remembered() {
    let (s3, ufs) = mount(&[]).await;
    s3.quirks().add(Quirk::NoCopies);
    s3.quirks().add(Quirk::EqualParts);
    s3.put_generated("lake", "big", 2 * PART, 7);
    let version = version_of(&*ufs, "big").await;
    let none = Attributes::default();
    for _ in 0..2 {
        let upload = ufs.upload("f", &none, false).await.unwrap();
        let refused = upload.copy_part(0, 0, "big", &version, 0..PART).await;
        assert_eq!(refused.unwrap_err().kind(), ErrorKind::Unsupported);
        upload.abort().await.unwrap();
    }
    let upload = ufs.upload("f", &none, false).await.unwrap();
    let data = Bytes::from(vec![0; PART as usize + 1]);
    upload
        .part(0, 0, data.slice(..PART as usize))
        .await
        .unwrap();
    upload.part(1, PART, data).await.unwrap();
    let refused = upload.complete(2 * PART + 1, &Condition::Any).await;
    assert_eq!(refused.unwrap_err().kind(), ErrorKind::Unsupported);
    upload.abort().await.unwrap();
    let abilities = ufs.abilities();
    assert!(!abilities.copy_parts && abilities.parts.equal);
}

/// Backblaze B2 refuses checksums in headers, and conditions.
#[tokio::test]
async fn a_store_without_checksums_and_conditions_is_written() {
    let (s3, ufs) = mount(&[]).await;
    s3.quirks().add(Quirk::NoSums);
    s3.quirks().add(Quirk::NoConditions);
    let none = Attributes::default();
    let data = || Bytes::from_static(b"data");
    ufs.put("f", data(), &none, &Condition::Absent)
        .await
        .unwrap();
    let twice = ufs.put("f", data(), &none, &Condition::Absent).await;
    assert_eq!(twice.unwrap_err().refusal(), Some(Refusal::Exists));
    assert!(!ufs.abilities().if_absent);
    ufs.create_dir("d", &none).await.unwrap();
    let upload = ufs.upload("g", &none, false).await.unwrap();
    upload.part(0, 0, data()).await.unwrap();
    upload.complete(4, &Condition::Absent).await.unwrap();
    ufs.copy("f", None, "h", &Condition::Absent).await.unwrap();
    assert_eq!(s3.object("lake", "h").unwrap().content.read(0, 9), "data");
    s3.reset_counters();
    ufs.put("i", data(), &none, &Condition::Any).await.unwrap();
    assert_eq!(s3.counters().requests, 1, "it is remembered");
}

/// With SSE-KMS the ETag does not show whether an object is the one whose answer was lost.
#[tokio::test]
async fn a_write_with_a_lost_response_is_recognized_without_its_md5() {
    let (s3, ufs) = mount(&[]).await;
    s3.backend().set_random_etags(true);
    let none = Attributes::default();
    let data = || Bytes::from_static(b"data");
    s3.faults().fail_at(0, 1, FailurePoint::After, CUT);
    ufs.put("lock", data(), &none, &Condition::Absent)
        .await
        .unwrap();
    let other = Bytes::from_static(b"more");
    let taken = ufs.put("lock", other, &none, &Condition::Absent).await;
    assert_eq!(taken.unwrap_err().refusal(), Some(Refusal::Exists));

    let upload = ufs.upload("long", &none, false).await.unwrap();
    upload.part(0, 0, data()).await.unwrap();
    s3.faults().fail_at(0, 1, FailurePoint::After, CUT);
    upload.complete(4, &Condition::Absent).await.unwrap();
    s3.faults().fail_at(u64::MAX, 0, FailurePoint::Before, 500);
    assert_eq!(stat_size(&*ufs, "long").await, 4);

    let copy = ufs.copy("lock", None, "copy", &Condition::Absent);
    copy.await.unwrap();
}

#[tokio::test]
async fn a_conflict_at_the_end_asks_for_a_new_upload() {
    let (s3, ufs) = mount(&[]).await;
    s3.quirks().add(Quirk::ConflictOnce);
    let none = Attributes::default();
    for expected in [Some(Refusal::InUse), None] {
        let upload = ufs.upload("f", &none, false).await.unwrap();
        upload.part(0, 0, Bytes::from_static(b"x")).await.unwrap();
        let ended = upload.complete(1, &Condition::Absent).await;
        assert_eq!(ended.err().and_then(|error| error.refusal()), expected);
    }
}

#[tokio::test]
async fn a_write_is_retried_after_temporary_errors() {
    let none = &Attributes::default();
    let errors = [
        (400, "RequestTimeout"),
        (400, "BadDigest"),
        (400, "XAmzContentSHA256Mismatch"),
        (500, "InternalError"),
        (502, "BadGateway"),
    ];
    // Each error has a store of its own, so that the pauses between the tries overlap.
    let retried = errors.map(|(status, code)| async move {
        let (s3, ufs) = mount(&[]).await;
        s3.faults().set_code(code);
        s3.faults().fail_next(5, status);
        let put = ufs.put("f", Bytes::from_static(b"x"), none, &Condition::Any);
        assert!(put.await.is_ok(), "{status} {code}");
    });
    futures::future::join_all(retried).await;
    let (s3, ufs) = mount(&[]).await;
    s3.faults().set_code("SlowDown");
    s3.faults().fail_next(1, 503);
    let started = Instant::now();
    let put = ufs.put("f", Bytes::from_static(b"x"), none, &Condition::Any);
    put.await.unwrap();
    assert!(started.elapsed() > Duration::from_millis(600));
}

#[tokio::test]
async fn an_archived_object_is_reported_without_retries() {
    let (s3, ufs) = mount(&[]).await;
    s3.put("lake", "f", "bytes");
    let version = version_of(&*ufs, "f").await;
    s3.faults().set_code("InvalidObjectState");
    s3.faults().fail_all(403);
    let error = read(&*ufs, "f", &version, 5).await.unwrap_err();
    assert_eq!(error.refusal(), Some(Refusal::Archived));
    let text = error.to_string();
    assert!(
        text.contains("archived") && text.contains("restore"),
        "{text}"
    );
    assert!(!text.contains("access_key_id"), "{text}");
}

async fn stat_size(ufs: &dyn Ufs, path: &str) -> u64 {
    ufs.stat(path).await.unwrap().size
}
