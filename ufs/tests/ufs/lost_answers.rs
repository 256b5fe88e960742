//! Conditional writes that are repeated after an error of the store. Only the writer whose object
//! is there may succeed, even if all have the same bytes.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::Method;
use axum::response::Response;
use bytes::Bytes;
use millpond_proto::Refusal;
use millpond_s3_fixture::{FailurePoint, FixtureConfig, S3Fixture};
use millpond_ufs::object_call::{ObjectCall, ObjectHeaders, ObjectInfo};
use millpond_ufs::{AttributeChange, Attributes, Condition, Ufs, UfsError};
use parking_lot::Mutex;

use super::loopback::Loopback;
use super::support::{mount, mount_anonymously, text_map};

/// The ways to create a name that must be free.
#[derive(Debug, Clone, Copy)]
enum Creation {
    EmptyFile,
    Link,
    Directory,
    Parts,
    Copy,
}

impl Creation {
    const ALL: [Self; 5] = [
        Self::EmptyFile,
        Self::Link,
        Self::Directory,
        Self::Parts,
        Self::Copy,
    ];

    /// Creates `path`, each time with the same bytes.
    async fn make(self, ufs: &dyn Ufs, path: &str) -> Result<(), UfsError> {
        let (none, absent) = (&Attributes::default(), &Condition::Absent);
        match self {
            Self::EmptyFile => ufs.put(path, Bytes::new(), none, absent).await.map(drop),
            Self::Link => ufs.symlink(path, "target", none).await,
            Self::Directory => ufs.create_dir(path, none).await,
            Self::Parts => {
                let upload = ufs.upload(path, none, true).await?;
                upload.part(0, 0, "text".into()).await?;
                upload.complete(4, absent).await.map(drop)
            }
            Self::Copy => {
                ufs.put("source", "text".into(), none, &Condition::Any)
                    .await?;
                ufs.copy("source", None, path, absent).await.map(drop)
            }
        }
    }
}

/// Mounts a bucket at S3 or, with the scheme `gs`, at Google.
async fn start(scheme: &str) -> (S3Fixture, Arc<dyn Ufs>) {
    let config = FixtureConfig {
        anonymous: true,
        google: scheme == "gs",
        ..FixtureConfig::default()
    };
    let server = S3Fixture::start_with(config).await;
    server.create_bucket("lake");
    let endpoint = server.endpoint();
    let options = [
        ("endpoint", endpoint.as_str()),
        ("credentials", "anonymous"),
        ("posix_attributes", "full"),
    ];
    let ufs = mount(&format!("{scheme}://lake"), &options).await;
    (server, ufs)
}

/// Runs `make` with new paths, and fails its first request at `point`, then its second, and so on.
async fn fail_each_request(
    server: &S3Fixture,
    point: FailurePoint,
    make: impl AsyncFn(&str, &dyn Fn()),
) {
    for request in 0.. {
        let plan_failure = || server.faults().fail_at(request, 1, point, 500);
        make(&format!("lock-{request}"), &plan_failure).await;
        let was_last = server.faults().request_count() <= request + 1;
        server.faults().clear();
        if was_last {
            break;
        }
    }
}

#[tokio::test]
async fn a_name_belongs_to_its_creator_whichever_request_fails() {
    let check = async |scheme, creation: Creation| {
        let (server, ufs) = start(scheme).await;
        fail_each_request(&server, FailurePoint::After, async |path, plan_failure| {
            plan_failure();
            let made = creation.make(&*ufs, path).await;
            assert!(made.is_ok(), "{scheme} {creation:?} {path}: {made:?}");
        })
        .await;
        fail_each_request(&server, FailurePoint::Before, async |path, plan_failure| {
            let path = &format!("taken-{path}");
            creation.make(&*ufs, path).await.unwrap();
            plan_failure();
            let refusal = creation
                .make(&*ufs, path)
                .await
                .map_err(|error| error.refusal());
            assert_eq!(
                refusal,
                Err(Some(Refusal::Exists)),
                "{scheme} {creation:?} {path}"
            );
        })
        .await;
    };
    let cases = ["s3", "gs"].map(|scheme| Creation::ALL.map(|creation| check(scheme, creation)));
    futures::future::join_all(cases.into_iter().flatten()).await;
}

#[tokio::test]
async fn an_equal_object_of_another_program_is_not_taken_for_ones_own() {
    let (server, ufs) = start("s3").await;
    server.put("lake", "lock", "");
    server.faults().fail_at(0, 1, FailurePoint::Before, 500);
    let made = Creation::EmptyFile.make(&*ufs, "lock").await;
    assert_eq!(made.unwrap_err().refusal(), Some(Refusal::Exists));
}

#[tokio::test]
async fn of_two_equal_replacements_of_one_version_only_the_first_succeeds() {
    let (server, ufs) = start("s3").await;
    server.put("lake", "counter", "1");
    let first = Condition::Version(ufs.stat("counter").await.unwrap().version.unwrap());
    let none = Attributes::default();
    for (point, succeeds) in [(FailurePoint::After, true), (FailurePoint::Before, false)] {
        server.faults().fail_at(0, 1, point, 500);
        let put = ufs.put("counter", "2".into(), &none, &first).await;
        assert_eq!(put.is_ok(), succeeds, "{put:?}");
    }
}

#[tokio::test]
async fn the_nonce_is_hidden_takes_no_room_and_ends_with_its_version() {
    const NONCE: &str = "millpond-nonce";
    let (server, ufs) = start("s3").await;
    let has_nonce = |path| {
        server
            .object("lake", path)
            .unwrap()
            .metadata
            .contains_key(NONCE)
    };
    for path in ["rewritten", "changed"] {
        Creation::EmptyFile.make(&*ufs, path).await.unwrap();
        assert!(has_nonce(path));
        let described = ufs.object_call(path, &ObjectCall::Describe(None)).await;
        let info = ObjectInfo::try_from(described.unwrap()).unwrap();
        assert!(!info.headers.user.contains_key(NONCE));
    }
    let over = Attributes {
        replaces: true,
        ..Attributes::default()
    };
    ufs.put("rewritten", "new".into(), &over, &Condition::Any)
        .await
        .unwrap();
    let private = AttributeChange {
        mode: Some(0o600),
        ..AttributeChange::default()
    };
    ufs.set_attributes("changed", None, &private).await.unwrap();
    let full = Attributes {
        headers: Some(Box::new(ObjectHeaders {
            user: text_map(&[("long", "x".repeat(1960).as_str())]),
            ..ObjectHeaders::default()
        })),
        ..Attributes::default()
    };
    server.faults().fail_at(0, 1, FailurePoint::After, 500);
    ufs.put("full", Bytes::new(), &full, &Condition::Absent)
        .await
        .unwrap();
    assert_eq!(["rewritten", "changed", "full"].map(has_nonce), [false; 3]);
}

/// Serves empty objects without metadata. Each conditional write that is made gets an error.
async fn serve_without_metadata(
    State(keys): State<Arc<Mutex<BTreeSet<String>>>>,
    request: Request,
) -> Response {
    let (key, mut keys) = (request.uri().path().to_owned(), keys.lock());
    let is_conditional = request.headers().contains_key("if-none-match");
    let status = match *request.method() {
        Method::PUT => match (is_conditional, keys.insert(key)) {
            (true, true) => 500,
            (true, false) => 412,
            (false, _) => 200,
        },
        Method::DELETE if keys.remove(&key) => 204,
        Method::HEAD if keys.contains(&key) => 200,
        _ => 404,
    };
    let md5_of_nothing = "\"d41d8cd98f00b204e9800998ecf8427e\"";
    let response = Response::builder()
        .status(status)
        .header("etag", md5_of_nothing);
    response
        .header("content-length", 0)
        .body(Body::empty())
        .unwrap()
}

#[tokio::test]
async fn a_store_that_drops_metadata_leaves_a_name_to_its_creator() {
    let keys = Arc::new(Mutex::new(BTreeSet::new()));
    let app = axum::Router::new().fallback(serve_without_metadata);
    let server = Loopback::serve(app.with_state(Arc::clone(&keys))).await;
    let ufs = mount_anonymously("s3://b", &server.endpoint).await;
    Creation::EmptyFile.make(&*ufs, "lock").await.unwrap();
    assert_eq!(*keys.lock(), BTreeSet::from(["/b/lock".to_owned()]));
}
