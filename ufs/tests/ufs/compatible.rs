//! Tests of stores that use S3's protocol in their own way.

use std::sync::Arc;

use axum::response::Response;
use bytes::Bytes;
use futures::TryStreamExt;
use millpond_proto::{ErrorKind, Refusal};
use millpond_s3_fixture::{FixtureConfig, ListRequest, S3Fixture};
use millpond_ufs::{Attributes, Condition, RemoveMode, Ufs, UfsContext, open};

use super::loopback::Loopback;
use super::support::{mount_anonymously, text_map};

#[tokio::test]
async fn empty_pages_do_not_end_a_listing() {
    let (s3, ufs) = mount().await;
    s3.put("lake", "dir/f", "hello");
    s3.put("lake", "empty/", "");
    s3.faults().set_empty_pages(true);
    assert!(ufs.stat("dir").await.unwrap().is_directory());
    assert_eq!(ufs.stat("dir/f").await.unwrap().size, 5);
    let entries = ufs.list("dir").try_concat().await.unwrap();
    assert_eq!(entries[0].name, "f");
    let full = ufs.remove_dir("dir").await.unwrap_err();
    assert_eq!(full.refusal(), Some(Refusal::NotEmpty));
    ufs.remove_dir("empty").await.unwrap();
    ufs.remove("dir/f", RemoveMode::Any).await.unwrap();
    assert!(ufs.stat("dir").await.unwrap().is_directory());
}

#[tokio::test]
async fn a_store_is_tested_before_a_name_with_a_backslash_is_written() {
    for is_slash in [false, true] {
        let (s3, ufs) = mount().await;
        s3.put("lake", "dir/f", "precious");
        s3.faults().set_backslash_is_slash(is_slash);
        let (data, none) = (Bytes::from_static(b"other"), Attributes::default());
        let checked = ufs.check_name("dir\\f").await;
        let put = ufs.put("dir\\f", data, &none, &Condition::Any).await;
        assert_eq!(checked.is_err(), is_slash);
        assert_eq!(
            put.err().map(|error| error.kind()),
            is_slash.then_some(ErrorKind::Invalid)
        );
        assert_eq!(s3.object("lake", "dir/f").unwrap().content.len(), 8);
        let entries = ufs.list("").try_concat().await.unwrap();
        assert_eq!(entries.len(), if is_slash { 1 } else { 2 }, "{entries:?}");
    }
}

#[tokio::test]
async fn the_target_of_a_copy_is_asked_for_unless_the_store_checks_it() {
    for is_blind in [false, true] {
        let (s3, ufs) = mount().await;
        s3.put("lake", "dir/f", "new");
        s3.put("lake", "dir/taken", "precious");
        s3.faults().set_ignore_preconditions(is_blind);
        let seen = ufs.stat("dir/f").await.unwrap();
        let copy = async |to: &str| ufs.copy("dir/f", Some(&seen), to, &Condition::Absent).await;
        for _ in 0..10 {
            let refused = copy("dir/taken").await.unwrap_err();
            assert_eq!(refused.refusal(), Some(Refusal::Exists));
        }
        s3.reset_counters();
        copy("dir/free").await.unwrap();
        assert_eq!(s3.counters().heads, 1 + u64::from(is_blind));
        assert_eq!(s3.object("lake", "dir/taken").unwrap().content.len(), 8);
        let all = ListRequest {
            max_keys: 10,
            ..ListRequest::default()
        };
        assert_eq!(s3.backend().list("lake", &all).unwrap().objects.len(), 3);
    }
}

#[tokio::test]
async fn seaweedfs_is_recognized_by_its_responses() {
    let app = axum::Router::new().fallback(async || {
        let head = Response::builder().header("server", "SeaweedFS 30GB 4.48");
        head.body("<ListBucketResult></ListBucketResult>".to_owned())
            .unwrap()
    });
    let server = Loopback::serve(app).await;
    let ufs = mount_anonymously("s3://lake", &server.endpoint).await;
    let missing = ufs.stat("f").await.unwrap_err();
    assert_eq!(missing.kind(), ErrorKind::NotFound);
    let refused = ufs.stat("dir\\f").await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Invalid, "{refused}");
}

#[tokio::test]
async fn seaweedfs_gets_a_marker_although_it_refuses_the_condition_for_an_empty_prefix() {
    let (sender, mut markers) = tokio::sync::mpsc::channel(4);
    let app = axum::Router::new().fallback(async move |request: axum::extract::Request| {
        let head = Response::builder().header("server", "SeaweedFS 30GB 4.18");
        let (head, body) = match request.method().as_str() {
            "PUT" if request.headers().contains_key("if-none-match") => (
                head.status(412),
                "<Error><Code>PreconditionFailed</Code></Error>",
            ),
            "PUT" => {
                sender.try_send(request.uri().path().to_owned()).unwrap();
                (head.header("etag", "\"1\""), "")
            }
            "HEAD" => (head.status(404), ""),
            _ => (head, "<ListBucketResult></ListBucketResult>"),
        };
        head.body(body.to_owned()).unwrap()
    });
    let server = Loopback::serve(app).await;
    let ufs = mount_anonymously("s3://lake", &server.endpoint).await;
    ufs.create_dir("dir", &Attributes::default()).await.unwrap();
    assert_eq!(markers.try_recv().unwrap(), "/lake/dir/");
}

#[tokio::test]
async fn a_directory_bucket_needs_its_region() {
    let uri = "s3://lake--usw2-az1--x-s3";
    let options = text_map(&[("credentials", "anonymous")]);
    let error = open(uri, &options, UfsContext::detached())
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid);
    assert!(error.to_string().contains("region"), "{error}");
}

async fn mount() -> (S3Fixture, Arc<dyn Ufs>) {
    let config = FixtureConfig {
        anonymous: true,
        ..FixtureConfig::default()
    };
    let s3 = S3Fixture::start_with(config).await;
    s3.create_bucket("lake");
    let ufs = mount_anonymously("s3://lake", &s3.endpoint()).await;
    (s3, ufs)
}
