//! Habits of providers that a user meets on the first day: regions, policies, keys and conditions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use futures::TryStreamExt as _;
use millpond_proto::{ErrorKind, FileVersion, Refusal};
use millpond_ufs::object_call::ObjectCall;
use millpond_ufs::trial::try_out;
use millpond_ufs::{Attributes, Condition, RenameMode, Ufs, UfsContext, UfsError, open};
use parking_lot::Mutex;

use super::loopback::Loopback;
use super::support::{mount_anonymously, text_map};

/// A request as the store has got it.
#[derive(Debug, Clone)]
struct Seen {
    method: String,
    path: String,
    query: BTreeMap<String, String>,
    headers: BTreeMap<String, String>,
}

impl Seen {
    fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }

    fn prefix(&self) -> Option<&str> {
        let prefix = self.query.get("prefix").map_or("", String::as_str);
        self.query.contains_key("list-type").then_some(prefix)
    }
}

type Answer = Response<String>;

/// A store whose answers come from a function.
struct Store {
    server: Loopback,
    seen: Arc<Mutex<Vec<Seen>>>,
}

impl Store {
    async fn start(answer: impl Fn(&Seen) -> Answer + Clone + Send + Sync + 'static) -> Self {
        let seen = Arc::<Mutex<Vec<Seen>>>::default();
        let log = Arc::clone(&seen);
        let app = axum::Router::new().fallback(async move |request: Request| {
            let query = request.uri().query().unwrap_or_default().as_bytes();
            let headers = request.headers().iter();
            let request = Seen {
                method: request.method().to_string(),
                path: request.uri().path().to_owned(),
                query: url::form_urlencoded::parse(query).into_owned().collect(),
                headers: headers
                    .map(|(name, value)| (name.to_string(), value.to_str().unwrap().to_owned()))
                    .collect(),
            };
            log.lock().push(request.clone());
            answer(&request)
        });
        let server = Loopback::serve(app).await;
        Self { server, seen }
    }

    async fn mount(&self, bucket: &str, options: &[(&str, &str)]) -> Arc<dyn Ufs> {
        let given = [
            ("endpoint", &*self.server.endpoint),
            ("access_key_id", "key"),
            ("secret_access_key", "secret"),
            ("max_retries", "0"),
        ];
        let options = text_map(&[&given, options].concat());
        let uri = format!("s3://{bucket}");
        open(&uri, &options, UfsContext::detached()).await.unwrap()
    }

    fn take_seen(&self) -> Vec<Seen> {
        std::mem::take(&mut self.seen.lock())
    }
}

fn answer(status: u16, headers: &[(&str, &str)], body: &str) -> Answer {
    let head = Response::builder().status(status);
    let head = headers
        .iter()
        .fold(head, |head, (name, value)| head.header(*name, *value));
    head.body(body.to_owned()).unwrap()
}

fn refusal(status: u16, code: &str, headers: &[(&str, &str)]) -> Answer {
    answer(
        status,
        headers,
        &format!("<Error><Code>{code}</Code></Error>"),
    )
}

/// Returns a page with `keys`, of which those with a slash at the end are directories.
fn page(keys: &[&str], end: &str) -> Answer {
    let element = |key: &&str| match key.ends_with('/') {
        true => format!("<CommonPrefixes><Prefix>{key}</Prefix></CommonPrefixes>"),
        false => format!(
            "<Contents><Key>{key}</Key><Size>1</Size><ETag>\"1\"</ETag>\
             <LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
        ),
    };
    let elements: String = keys.iter().map(element).collect();
    answer(
        200,
        &[],
        &format!("<ListBucketResult>{elements}{end}</ListBucketResult>"),
    )
}

/// Answers as a store with the one object `f`, which has the further `headers`.
fn usual(request: &Seen, headers: &[(&str, &str)]) -> Answer {
    let own = [
        ("etag", "\"1\""),
        ("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT"),
    ];
    match (request.prefix(), &*request.method) {
        (Some("" | "f"), _) => page(&["f"], ""),
        (Some(_), _) => page(&[], ""),
        (_, "HEAD" | "GET") if !request.path.ends_with("/f") => refusal(404, "NoSuchKey", &[]),
        _ => answer(200, &[&own, headers].concat(), "x"),
    }
}

async fn put(ufs: &dyn Ufs, path: &str, condition: Condition) -> Result<(), UfsError> {
    let attributes = Attributes::default();
    let put = ufs.put(path, Bytes::from_static(b"x"), &attributes, &condition);
    put.await.map(drop)
}

async fn names(ufs: &dyn Ufs, dir: &str) -> Result<Vec<String>, UfsError> {
    let entries = ufs.list(dir).try_concat().await?;
    Ok(entries.into_iter().map(|entry| entry.name).collect())
}

#[tokio::test]
async fn the_region_of_a_bucket_is_followed_once_unless_an_option_names_another() {
    let store = Store::start(|request| match request.header("authorization") {
        signed if signed.contains("/ap-south-2/s3/") => usual(request, &[]),
        _ => refusal(
            301,
            "PermanentRedirect",
            &[("x-amz-bucket-region", "ap-south-2")],
        ),
    })
    .await;
    let ufs = store.mount("b", &[]).await;
    assert_eq!(names(&*ufs, "").await.unwrap(), ["f"]);
    put(&*ufs, "g", Condition::Absent).await.unwrap();
    assert_eq!(ufs.stat("f").await.unwrap().size, 1);
    assert_eq!(store.take_seen().len(), 4);

    let ufs = store.mount("b", &[("region", "eu-west-1")]).await;
    let error = names(&*ufs, "").await.unwrap_err().to_string();
    assert!(error.contains("region=ap-south-2"), "{error}");
}

#[tokio::test]
async fn a_store_that_wants_the_bucket_in_the_host_name_is_answered_with_the_option() {
    let store = Store::start(|_| refusal(403, "SecondLevelDomainForbidden", &[])).await;
    let error = names(&*store.mount("b", &[]).await, "").await.unwrap_err();
    assert!(error.to_string().contains("path_style=false"), "{error}");
}

#[tokio::test]
async fn an_object_keeps_its_kms_key_and_a_new_one_gets_that_of_the_mount() {
    const ALGORITHM: &str = "x-amz-server-side-encryption";
    const KEY: &str = "x-amz-server-side-encryption-aws-kms-key-id";
    let kms = &[(ALGORITHM, "aws:kms"), (KEY, "old")][..];
    let aes = &[(ALGORITHM, "AES256")][..];
    for (stored, option, expected) in [
        (kms, &[][..], ["aws:kms old", "aws:kms old", " "]),
        (
            kms,
            &[("kms_key_id", "new")],
            ["aws:kms old", "aws:kms old", "aws:kms new"],
        ),
        (aes, &[], [" "; 3]),
        (aes, &[("kms_key_id", "new")], ["aws:kms new"; 3]),
    ] {
        let store = Store::start(move |request| usual(request, stored)).await;
        let ufs = store.mount("b", option).await;
        let old = Condition::Version(FileVersion::ETag("\"1\"".into()));
        let replacing = Attributes {
            replaces: true,
            ..Attributes::default()
        };
        ufs.put("f", Bytes::from_static(b"y"), &replacing, &old)
            .await
            .unwrap();
        ufs.rename("f", "g", RenameMode::Replace).await.unwrap();
        put(&*ufs, "h", Condition::Absent).await.unwrap();
        let writes = store
            .take_seen()
            .into_iter()
            .filter(|it| it.method == "PUT");
        let keys = writes.map(|it| format!("{} {}", it.header(ALGORITHM), it.header(KEY)));
        assert_eq!(keys.collect::<Vec<_>>(), expected);
    }
}

#[tokio::test]
async fn a_policy_for_one_prefix_lets_paths_into_it_and_refuses_others() {
    let store = Store::start(|request| match request.prefix() {
        Some("home/") => page(&["home/me/", "home/you/"], ""),
        Some("home/me/") => page(&[], ""),
        None if request.path == "/b/public/f" => usual(request, &[]),
        _ => refusal(403, "AccessDenied", &[]),
    })
    .await;
    let ufs = store.mount("b", &[]).await;
    for dir in ["home", "home/me"] {
        assert!(ufs.stat(dir).await.unwrap().is_directory());
    }
    assert_eq!(ufs.stat("public/f").await.unwrap().size, 1);
    for refused in ["home/you", "public/g"] {
        assert_eq!(
            ufs.stat(refused).await.unwrap_err().kind(),
            ErrorKind::Denied
        );
    }
}

#[tokio::test]
async fn a_listing_shows_that_a_name_is_free_where_its_head_is_refused() {
    let store = Store::start(|request| match (request.prefix(), &*request.method) {
        (Some("taken"), _) => page(&["taken"], ""),
        (None, "HEAD") if request.path != "/b/f" => answer(403, &[], ""),
        (None, "PUT") => answer(
            200,
            &[],
            "<CopyObjectResult><ETag>\"1\"</ETag></CopyObjectResult>",
        ),
        _ => usual(request, &[]),
    })
    .await;
    let ufs = store.mount("b", &[]).await;
    let renamed = ufs.rename("f", "taken", RenameMode::NoReplace).await;
    assert!(renamed.is_err() && store.take_seen().iter().all(|it| it.method != "PUT"));
    let _ = ufs.rename("f", "free", RenameMode::NoReplace).await;
    let seen = store.take_seen();
    assert!(
        seen.iter()
            .any(|it| it.method == "PUT" && it.path == "/b/free"),
        "{seen:?}"
    );
}

#[tokio::test]
async fn conditions_are_turned_off_by_their_code_alone() {
    for (code, is_written) in [("NotImplemented", true), ("InvalidArgument", false)] {
        let store = Store::start(move |request| match request.header("if-none-match") {
            "" => usual(request, &[]),
            _ => refusal(400, code, &[]),
        })
        .await;
        let ufs = store.mount("b", &[]).await;
        assert_eq!(put(&*ufs, "g", Condition::Absent).await.is_ok(), is_written);
        assert_eq!(ufs.abilities().if_absent, !is_written);
    }
}

/// Returns the kind of a write.
fn kind_of(write: &Seen) -> &'static str {
    match (&*write.method, write.header("x-amz-copy-source")) {
        ("POST", _) => "completion",
        (_, "") => "put",
        _ => "copy",
    }
}

#[tokio::test]
async fn a_refused_condition_is_left_out_only_of_its_own_kind_of_request() {
    for (refused, expected) in [
        ("copy", ["completion", "put"]),
        ("completion", ["copy", "put"]),
    ] {
        let store = Store::start(move |request| match request.header("if-none-match") {
            "*" if kind_of(request) == refused => refusal(501, "NotImplemented", &[]),
            _ => with_uploads(request, &[]),
        })
        .await;
        let ufs = store.mount("b", &[]).await;
        for _ in 0..2 {
            store.take_seen();
            ufs.copy("f", None, "g", &Condition::Absent).await.unwrap();
            let upload = ufs
                .upload("g", &Attributes::default(), false)
                .await
                .unwrap();
            upload.part(0, 0, Bytes::from_static(b"x")).await.unwrap();
            upload.complete(1, &Condition::Absent).await.unwrap();
            put(&*ufs, "g", Condition::Absent).await.unwrap();
        }
        let mut seen = store.take_seen();
        seen.retain(|it| it.header("if-none-match") == "*");
        assert_eq!(Vec::from_iter(seen.iter().map(kind_of)), expected);
        assert!(ufs.abilities().if_absent && ufs.abilities().if_version);
    }
}

#[tokio::test]
async fn a_copy_whose_condition_is_refused_replaces_no_file() {
    let store = Store::start(|it| match it.header("x-goog-if-generation-match") {
        "0" => refusal(501, "NotImplemented", &[]),
        _ => usual(it, &[]),
    })
    .await;
    // Google is trusted to check conditions, so nothing looks at the new name first.
    let ufs = mount_anonymously("gs://b", &store.server.endpoint).await;
    let copied = ufs.copy("f", None, "other/f", &Condition::Absent).await;
    let error = copied.unwrap_err();
    assert_eq!(error.refusal(), Some(Refusal::Exists), "{error}");
    let seen = store.take_seen();
    assert_eq!(seen.iter().filter(|it| it.method == "PUT").count(), 1);
}

#[tokio::test]
async fn a_trial_finds_out_whether_copies_are_conditional_and_leaves_nothing() {
    for (status, is_reported) in [(200, true), (501, true), (412, false)] {
        let keys = Arc::<Mutex<BTreeSet<String>>>::default();
        let shared = Arc::clone(&keys);
        let store = Store::start(move |request| {
            let mut keys = shared.lock();
            let key = request.path.trim_start_matches("/b/");
            let found = || answer(200, &[("etag", "\"1\"")], "x");
            let conditions = [request.header("if-match"), request.header("if-none-match")];
            if conditions != ["", ""] {
                return match (kind_of(request), status) {
                    ("copy", 200) => found(),
                    ("copy", _) => answer(status, &[], ""),
                    _ => refusal(412, "PreconditionFailed", &[]),
                };
            }
            match (&*request.method, request.prefix()) {
                (_, Some(prefix)) if keys.contains(prefix) => return page(&[prefix], ""),
                ("HEAD", _) if keys.contains(key) => return found(),
                ("PUT", _) if request.query.is_empty() => drop(keys.insert(key.to_owned())),
                ("DELETE", _) => drop(keys.remove(key)),
                _ => {}
            }
            with_uploads(request, &[])
        })
        .await;
        let expected = is_reported.then_some("copy conditionally in");
        let failed = failed_in_trial(&store).await;
        assert_eq!(failed, Vec::from_iter(expected), "{status}");
        assert!(keys.lock().is_empty(), "{keys:?}");
    }
}

#[tokio::test]
async fn an_etag_is_sent_without_quotes_where_it_only_matches_so() {
    let store = Store::start(
        |request| match (&*request.method, request.header("if-match")) {
            ("PUT", tag) if tag != "1" => refusal(412, "PreconditionFailed", &[]),
            _ => usual(request, &[]),
        },
    )
    .await;
    let ufs = store.mount("b", &[]).await;
    let replace = |tag: &str| {
        put(
            &*ufs,
            "f",
            Condition::Version(FileVersion::ETag(tag.into())),
        )
    };
    assert_eq!(replace("\"0\"").await.unwrap_err().kind(), ErrorKind::Stale);
    replace("\"1\"").await.unwrap();
    store.take_seen();
    replace("\"1\"").await.unwrap();
    assert_eq!(replace("\"0\"").await.unwrap_err().kind(), ErrorKind::Stale);
    let puts = store
        .take_seen()
        .into_iter()
        .filter(|it| it.method == "PUT");
    assert_eq!(puts.count(), 2);
}

#[tokio::test]
async fn a_listing_ends_at_an_empty_token_and_fails_without_a_needed_one() {
    let ending = async |end: &'static str| {
        let store = Store::start(move |_| page(&["f"], end)).await;
        let ufs = store.mount("b", &[]).await;
        let names = names(&*ufs, "").await?;
        assert_eq!(ufs.stat("f").await.unwrap().size, 1);
        Ok::<_, UfsError>(names)
    };
    for end in [
        "<NextContinuationToken></NextContinuationToken>",
        "<IsTruncated>false</IsTruncated><NextContinuationToken>t</NextContinuationToken>",
    ] {
        assert_eq!(ending(end).await.unwrap(), ["f"]);
    }
    for end in [
        "<IsTruncated>true</IsTruncated>",
        "<IsTruncated>true</IsTruncated><NextContinuationToken>same</NextContinuationToken>",
    ] {
        let error = ending(end).await.unwrap_err();
        assert!(error.to_string().contains("no token"), "{error}");
    }
}

#[tokio::test]
async fn a_file_is_found_in_a_store_that_does_not_sort_its_keys() {
    let store = Store::start(|request| match request.prefix() {
        Some("f") => page(&["fz", "fa"], ""),
        _ => usual(request, &[]),
    })
    .await;
    assert_eq!(store.mount("b", &[]).await.stat("f").await.unwrap().size, 1);
}

#[tokio::test]
async fn a_directory_bucket_is_read_with_the_keys_of_one_session() {
    let store = Store::start(|request| {
        let signed = request.header("authorization");
        assert!(signed.contains("/us-west-2/s3express/"), "{signed}");
        if request.query.contains_key("session") {
            let keys = "<CreateSessionResult><Credentials><SessionToken>t</SessionToken>\
                <SecretAccessKey>s</SecretAccessKey><AccessKeyId>of-session</AccessKeyId>\
                </Credentials></CreateSessionResult>";
            return answer(200, &[], keys);
        }
        assert!(signed.contains("=of-session/"), "{signed}");
        assert_eq!(request.header("x-amz-s3session-token"), "t");
        match (
            request.prefix(),
            request.query.contains_key("continuation-token"),
        ) {
            (Some(""), false) => page(
                &["z", "a", "m/"],
                "<NextContinuationToken>t</NextContinuationToken>",
            ),
            (Some(""), true) => page(&["m", "f", "a/"], ""),
            (Some(prefix), _) if !prefix.ends_with('/') => refusal(400, "InvalidRequest", &[]),
            _ => usual(request, &[]),
        }
    })
    .await;
    let ufs = store
        .mount("b--usw2-az1--x-s3", &[("region", "us-west-2")])
        .await;
    let entries = ufs.list("").try_concat().await.unwrap();
    let mut listed: Vec<_> = entries
        .iter()
        .map(|it| (&*it.name, it.metadata.is_directory()))
        .collect();
    listed.sort_unstable();
    assert_eq!(
        listed,
        [("a", true), ("f", false), ("m", true), ("z", false)]
    );
    assert_eq!(ufs.stat("f").await.unwrap().size, 1);
    assert!(!ufs.abilities().write);
    let sessions = store
        .take_seen()
        .into_iter()
        .filter(|it| it.query.contains_key("session"));
    assert_eq!(sessions.count(), 1);
}

#[tokio::test]
async fn a_head_without_a_code_counts_as_throttled_once_others_have_worked() {
    let store = Store::start(|request| match &*request.path {
        "/b/busy" => answer(503, &[], ""),
        _ => usual(request, &[]),
    })
    .await;
    let ufs = store.mount("b", &[]).await;
    let describe = async |path| {
        let described = ufs.object_call(path, &ObjectCall::Describe(None)).await;
        described.err().map(|error| error.kind())
    };
    assert_eq!(describe("busy").await, Some(ErrorKind::Unavailable));
    assert_eq!(describe("f").await, None);
    assert_eq!(describe("busy").await, Some(ErrorKind::Busy));
}

#[tokio::test]
async fn a_head_from_a_cache_does_not_confirm_a_replaced_object() {
    let store = Store::start(|request| match &*request.method {
        "HEAD" => answer(200, &[("etag", "\"0\""), ("age", "30")], "x"),
        _ => usual(request, &[]),
    })
    .await;
    let ufs = store.mount("b", &[]).await;
    let described = ufs.object_call("f", &ObjectCall::Describe(None)).await;
    assert_eq!(described.unwrap_err().kind(), ErrorKind::Stale);
}

/// Gives `f` new content twice: in one request, and in parts.
async fn replace_both_ways(ufs: &dyn Ufs) {
    let replacing = Attributes {
        replaces: true,
        ..Attributes::default()
    };
    let data = Bytes::from_static(b"y");
    ufs.put("f", data.clone(), &replacing, &Condition::Any)
        .await
        .unwrap();
    let upload = ufs.upload("f", &replacing, false).await.unwrap();
    upload.part(0, 0, data).await.unwrap();
    upload.complete(1, &Condition::Any).await.unwrap();
}

/// Answers as [`usual`] does, and begins uploads.
fn with_uploads(request: &Seen, headers: &[(&str, &str)]) -> Answer {
    match request.query.contains_key("uploads") {
        true => answer(200, &[], "<Result><UploadId>1</UploadId></Result>"),
        false => usual(request, headers),
    }
}

/// Returns the header `name` of each write since the last call, except those within S3's uploads.
fn written_with(store: &Store, name: &str) -> Vec<String> {
    let is_write =
        |it: &Seen| matches!(&*it.method, "PUT" | "POST") && !it.query.contains_key("uploadId");
    let writes = store.take_seen().into_iter().filter(is_write);
    writes.map(|it| it.header(name).to_owned()).collect()
}

/// Returns what the trial of `store` finds that it cannot do.
async fn failed_in_trial(store: &Store) -> Vec<String> {
    let opening = Box::pin(async { Ok(store.mount("b", &[]).await) });
    let findings = try_out("s3://b", opening).await.into_iter();
    findings
        .filter_map(|it| it.problem.and(Some(it.what)))
        .collect()
}

#[tokio::test]
async fn an_object_at_google_keeps_its_key_without_the_version() {
    const KEY: &str = "x-goog-encryption-kms-key-name";
    let store = Store::start(|it| with_uploads(it, &[(KEY, "k/cryptoKeyVersions/7")])).await;
    let ufs = mount_anonymously("gs://b", &store.server.endpoint).await;
    replace_both_ways(&*ufs).await;
    ufs.copy("f", None, "g", &Condition::Any).await.unwrap();
    put(&*ufs, "h", Condition::Absent).await.unwrap();
    assert_eq!(written_with(&store, KEY), ["k", "k", "k", ""]);
    let replacing = Attributes {
        replaces: true,
        ..Attributes::default()
    };
    let upload = ufs.upload("f", &replacing, true).await.unwrap();
    upload.part(0, 0, Bytes::from_static(b"x")).await.unwrap();
    upload.complete(1, &Condition::Any).await.unwrap();
    // A conditional upload makes three requests for objects: two for its hidden one, and a copy.
    assert_eq!(written_with(&store, KEY), ["k", "k", "k"]);
}

#[tokio::test]
async fn a_blob_keeps_its_scope_and_azure_copies_it_only_within_the_default_one() {
    const SCOPE: &str = "x-ms-encryption-scope";
    for (scope, of_copy) in [("own", "own"), ("common", "")] {
        let store = Store::start(move |request| {
            if !request.query.contains_key("restype") {
                return usual(request, &[(SCOPE, scope)]);
            }
            let blob = match request.query.get("prefix").is_some_and(|it| it == "f") {
                true => {
                    "<Blob><Name>f</Name><Properties><Etag>1</Etag>\
                     <Last-Modified>Thu, 01 Jan 2026 00:00:00 GMT</Last-Modified>\
                     <Content-Length>1</Content-Length></Properties></Blob>"
                }
                false => "",
            };
            let page = format!("<EnumerationResults><Blobs>{blob}</Blobs></EnumerationResults>");
            answer(200, &[("x-ms-default-encryption-scope", "common")], &page)
        })
        .await;
        let ufs = mount_anonymously("abfs://b@account", &store.server.endpoint).await;
        replace_both_ways(&*ufs).await;
        ufs.copy("f", None, "g", &Condition::Any).await.unwrap();
        assert_eq!(written_with(&store, SCOPE), [scope, scope, scope, of_copy]);
    }
}

#[tokio::test]
async fn tags_that_may_not_be_read_are_reported_and_cost_no_other_header() {
    let kept = ("cache-control", "private");
    for (is_denied, shows_count) in [(false, false), (true, false), (true, true)] {
        let store = Store::start(move |request| match request.query.contains_key("tagging") {
            true if is_denied => refusal(403, "AccessDenied", &[]),
            _ if shows_count => with_uploads(request, &[kept, ("x-amz-tagging-count", "1")]),
            _ => with_uploads(request, &[kept]),
        })
        .await;
        let ufs = store.mount("b", &[]).await;
        replace_both_ways(&*ufs).await;
        if !shows_count {
            assert_eq!(ufs.caveat().is_some(), is_denied);
            let seen = store.seen.lock();
            assert_eq!(
                seen.iter()
                    .filter(|it| it.query.contains_key("tagging"))
                    .count(),
                1
            );
        }
        assert_eq!(written_with(&store, kept.0), [kept.1; 2]);
        let failed = failed_in_trial(&store).await;
        assert_eq!(failed.iter().any(|it| it == "keep tags in"), is_denied);
    }
}

#[tokio::test]
async fn a_trial_finds_out_whether_removals_are_conditional_and_leaves_nothing() {
    for (if_missing, if_present, is_reported) in [
        (204, 204, true),
        (501, 501, true),
        (204, 412, false),
        (404, 412, false),
        (403, 403, false),
    ] {
        let exists = Arc::new(Mutex::new(false));
        let shared = Arc::clone(&exists);
        let store = Store::start(move |request| {
            let mut exists = shared.lock();
            let status = match (&*request.method, request.header("if-match")) {
                ("PUT", "") if request.query.is_empty() => {
                    *exists = true;
                    return usual(request, &[]);
                }
                ("DELETE", "") => 204,
                ("DELETE", _) if *exists => if_present,
                ("DELETE", _) => if_missing,
                _ => return with_uploads(request, &[]),
            };
            *exists &= status != 204 || !request.path.starts_with("/b/.millpond-trial-");
            answer(status, &[], "")
        })
        .await;
        let failed = failed_in_trial(&store).await;
        let found = failed.iter().any(|it| it == "delete conditionally in");
        assert_eq!(found, is_reported, "{if_missing} {if_present}: {failed:?}");
        assert!(!*exists.lock());
    }
}
