//! Tests of the differences between Google and other object stores.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use futures::TryStreamExt as _;
use futures::future::join_all;
use millpond_proto::{ErrorKind, Refusal};
use millpond_s3_fixture::{CUT, FailurePoint, FixtureConfig, S3Fixture, S3Op};
use millpond_ufs::remote::{CallCarrier, CallServer, CarriedCall, RemoteCall, RemoteUfs};
use millpond_ufs::{Attributes, Condition, Ufs, UfsError, Upload, read_to_bytes};

use super::loopback::Loopback;
use super::support::{mount, mount_anonymously};

const DATE: &str = "Sun, 06 Nov 1994 08:49:37 GMT";
/// Content of the object, in the form in which it is stored.
const PACKED: &str = "packed";

/// Answers as Google does for an object with `Content-Encoding: gzip`
/// (<https://cloud.google.com/storage/docs/transcoding>).
// For clients that do not accept gzip, Google decompresses the object. It then has another length,
// and ranges are ignored.
async fn serve(request: Request) -> Response {
    let accepts = request.headers().contains_key("accept-encoding");
    let head = Response::builder()
        .header("etag", "\"1\"")
        .header("last-modified", DATE)
        .header("x-goog-stored-content-encoding", "gzip");
    if request.uri().path() != "/b/log" {
        assert!(!accepts, "a listing is read as text");
        return Response::new(Body::from(format!(
            "<ListBucketResult><Contents><Key>log</Key><Size>{}</Size><ETag>\"1\"</ETag>\
             <LastModified>2026-01-01T00:00:00Z</LastModified></Contents></ListBucketResult>",
            PACKED.len()
        )));
    }
    if !accepts {
        return head.body(Body::from("all of it unpacked")).unwrap();
    }
    let range = format!("bytes 0-{}/{}", PACKED.len() - 1, PACKED.len());
    let head = head.status(206).header("content-range", range);
    let head = head.header("content-encoding", "gzip");
    head.body(Body::from(PACKED)).unwrap()
}

#[tokio::test]
async fn compressed_objects_are_read_as_they_are_stored() {
    let server = Loopback::serve(axum::Router::new().fallback(serve)).await;
    let ufs = mount_anonymously("gs://b", &server.endpoint).await;
    let metadata = ufs.stat("log").await.unwrap();
    assert_eq!(metadata.size, PACKED.len() as u64);
    let version = metadata.version.unwrap();
    let read = read_to_bytes(&*ufs, "log", &version, 0..metadata.size).await;
    assert_eq!(read.unwrap(), PACKED);
}

async fn start_bucket(google: bool) -> S3Fixture {
    let config = FixtureConfig {
        anonymous: true,
        google,
        ..FixtureConfig::default()
    };
    let server = S3Fixture::start_with(config).await;
    server.create_bucket("lake");
    server.backend().take_history("lake").unwrap();
    server
}

async fn start_google() -> (S3Fixture, Arc<dyn Ufs>) {
    let server = start_bucket(true).await;
    let ufs = mount_anonymously("gs://lake", &server.endpoint()).await;
    (server, ufs)
}

/// Begins a conditional upload of `d/log`, and sends `text` as its only part.
async fn upload_of(ufs: &dyn Ufs, text: &str) -> Box<dyn Upload> {
    begin(ufs, "d/log", text, true).await
}

async fn begin(ufs: &dyn Ufs, path: &str, text: &str, is_conditional: bool) -> Box<dyn Upload> {
    let none = Attributes::default();
    let upload = ufs.upload(path, &none, is_conditional).await.unwrap();
    let data = Bytes::from(text.to_owned());
    upload.part(0, 0, data).await.unwrap();
    upload
}

fn stored_log(server: &S3Fixture) -> Bytes {
    server.object("lake", "d/log").unwrap().content.read(0, 99)
}

/// Returns the keys that were written since the last call and still have an object.
fn new_keys(server: &S3Fixture) -> Vec<String> {
    let history = server.backend().take_history("lake").unwrap().into_iter();
    let mut keys: Vec<_> = history.map(|(key, _)| key).collect();
    keys.retain(|key| server.object("lake", key).is_some());
    keys.sort();
    keys.dedup();
    keys
}

fn assert_only_log_is_left(server: &S3Fixture) {
    assert_eq!(new_keys(server), ["d/log"]);
    assert_eq!(server.backend().open_uploads("lake").unwrap(), 0);
}

fn is_unmet(error: &UfsError) -> bool {
    error.kind() == ErrorKind::Stale || error.refusal() == Some(Refusal::Exists)
}

/// Runs the calls of a [`RemoteUfs`] in this process.
#[derive(Debug)]
struct Node(Arc<dyn Ufs>, CallServer);

#[async_trait]
impl CallCarrier for Node {
    async fn carry(
        &self,
        _: Option<u64>,
        call: &RemoteCall,
        data: Bytes,
    ) -> Result<CarriedCall, (ErrorKind, String)> {
        let ufs = Arc::clone(&self.0);
        let (answer, data) = self.1.carry_out(ufs, call.clone(), data, Vec::new()).await;
        Ok(CarriedCall {
            by: 1,
            answer,
            data,
        })
    }
}

#[tokio::test]
async fn only_a_conditional_upload_makes_a_hidden_object() {
    let (server, direct) = start_google().await;
    let node = Arc::new(Node(Arc::clone(&direct), CallServer::default()));
    let remote = Arc::new(RemoteUfs::open(node, "gs://lake").await.unwrap());
    let endpoint = server.endpoint();
    let options = [
        ("endpoint", &*endpoint),
        ("credentials", "anonymous"),
        ("compression", "zstd"),
        ("encryption", "none"),
    ];
    let compressed = mount("gs://lake", &options).await;
    for ufs in [direct, remote, compressed] {
        for is_conditional in [false, true] {
            let upload = begin(&*ufs, "d/log", "one", is_conditional).await;
            upload.complete(3, &Condition::Any).await.unwrap();
            let history = server.backend().take_history("lake").unwrap();
            let has_hidden = history.iter().any(|(key, _)| key.contains("unfinished"));
            assert_eq!(has_hidden, is_conditional, "{ufs:?}");
        }
    }
}

#[tokio::test]
async fn an_upload_without_a_hidden_object_checks_its_condition_before_its_end() {
    let (_server, ufs) = start_google().await;
    // The second key leaves no room for a hidden name.
    let long = format!("{}f", "directory/".repeat(101));
    for (path, is_conditional) in [("d/log", false), (&*long, true)] {
        let first = begin(&*ufs, path, "one", is_conditional).await;
        let second = begin(&*ufs, path, "two", is_conditional).await;
        first.complete(3, &Condition::Absent).await.unwrap();
        let refused = second.complete(3, &Condition::Absent).await;
        assert!(refused.as_ref().is_err_and(is_unmet), "{refused:?}");
    }
}

#[tokio::test]
async fn of_two_uploads_under_one_condition_only_one_is_stored() {
    let (server, ufs) = start_google().await;
    let mut condition = Condition::Absent;
    for texts in [["one", "two"], ["six", "ten"]] {
        let uploads = join_all(texts.map(|text| upload_of(&*ufs, text))).await;
        // Both have seen that the condition holds before either changes anything.
        let hold = server.faults().hold(Some(S3Op::Write));
        let release = async move {
            while hold.waiting() < 2 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let ends = join_all(uploads.iter().map(|it| it.complete(3, &condition)));
        let (ends, ()) = tokio::join!(ends, release);
        let winner = ends.iter().position(Result::is_ok).unwrap();
        assert!(ends[1 - winner].as_ref().is_err_and(is_unmet), "{ends:?}");
        uploads[1 - winner].abort().await.unwrap();
        assert_eq!(stored_log(&server), texts[winner]);
        assert_only_log_is_left(&server);
        condition = Condition::Version(ends[winner].clone().unwrap().version.unwrap());
    }
}

#[tokio::test]
async fn a_conditional_upload_survives_the_loss_of_any_answer() {
    for lost in 0.. {
        let (server, ufs) = start_google().await;
        let upload = upload_of(&*ufs, "one").await;
        server.faults().fail_at(lost, 1, FailurePoint::After, CUT);
        upload.complete(3, &Condition::Absent).await.unwrap();
        assert_eq!(stored_log(&server), "one");
        assert_eq!(new_keys(&server), ["d/log"], "answer {lost}");
        if server.faults().request_count() <= lost {
            break;
        }
    }
}

#[tokio::test]
async fn whatever_an_interrupted_upload_leaves_is_listed_and_removed() {
    for first_failure in 0.. {
        let server = start_bucket(true).await;
        let endpoint = server.endpoint();
        let options = [
            ("endpoint", &*endpoint),
            ("credentials", "anonymous"),
            ("max_retries", "0"),
        ];
        let ufs = mount("gs://lake", &options).await;
        let upload = upload_of(&*ufs, "one").await;
        (server.faults()).fail_at(first_failure, u64::MAX, FailurePoint::Before, 500);
        let ended = upload.complete(3, &Condition::Absent).await;
        let is_undisturbed = server.faults().request_count() <= first_failure;
        server.faults().clear();
        for left in ufs.unfinished_uploads("d").try_concat().await.unwrap() {
            assert_eq!(left.path, "d/log");
            ufs.abort_upload(&left.path, &left.id).await.unwrap();
        }
        assert_eq!(new_keys(&server), Vec::from_iter(ended.map(|_| "d/log")));
        assert_eq!(server.backend().open_uploads("lake").unwrap(), 0);
        if is_undisturbed {
            break;
        }
    }
}

/// Appends `line` to the log as a mount does, until no other writer has come in between.
async fn append(ufs: &dyn Ufs, line: &str, in_parts: bool) {
    loop {
        let old = ufs.stat("d/log").await.unwrap();
        let version = old.version.unwrap();
        let appended = async {
            let old = read_to_bytes(ufs, "d/log", &version, 0..old.size).await?;
            let text = format!("{}{line}", str::from_utf8(&old).unwrap());
            let condition = Condition::Version(version.clone());
            if in_parts {
                let upload = upload_of(ufs, &text).await;
                return upload.complete(text.len() as u64, &condition).await;
            }
            let none = Attributes::default();
            ufs.put("d/log", text.into(), &none, &condition).await
        };
        match appended.await {
            Ok(_) => return,
            Err(error) => assert!(is_unmet(&error), "{error}"),
        }
    }
}

/// Google and Cloudflare R2 take one write a second for a name.
#[tokio::test]
async fn writes_that_come_too_fast_for_a_name_wait_and_lose_no_line() {
    let run = async |(uri, in_parts): (&str, bool)| {
        let server = start_bucket(uri.starts_with("gs:")).await;
        let ufs = mount_anonymously(uri, &server.endpoint()).await;
        server.put("lake", "d/log", "-");
        server.faults().set_write_interval(Duration::from_secs(1));
        join_all(["a", "b", "c"].map(|line| append(&*ufs, line, in_parts))).await;
        let mut lines = stored_log(&server).to_vec();
        lines.sort_unstable();
        assert_eq!(lines, b"-abc", "{uri} {in_parts}");
        assert!(server.counters().errors_injected > 0);
    };
    let uris = ["gs://lake", "s3://lake"].into_iter();
    join_all(uris.flat_map(|uri| [(uri, false), (uri, true)]).map(run)).await;
}
