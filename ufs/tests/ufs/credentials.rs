//! Tests of credentials that change while a mount runs, against a real server.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::response::Response;
use bytes::Bytes;
use futures::future::join_all;
use millpond_proto::ErrorKind;
use millpond_s3_fixture::S3Fixture;
use millpond_ufs::{Attributes, Condition, Environment, Ufs, UfsContext, open, read_to_bytes};
use time::OffsetDateTime;
use time::format_description::well_known::{Iso8601, Rfc2822};

use super::loopback::Loopback;
use super::support::text_map;

/// A bucket, and the home directory whose files its mount reads.
struct Scene {
    s3: S3Fixture,
    home: tempfile::TempDir,
}

impl Scene {
    async fn new() -> Self {
        let s3 = S3Fixture::start().await;
        s3.put("lake", "f", "bytes");
        let home = tempfile::tempdir().unwrap();
        std::fs::create_dir(home.path().join(".aws")).unwrap();
        Self { s3, home }
    }

    fn write(&self, file: &str, text: &str) {
        // The file is replaced in one step, as tools do, so that nobody reads half of it.
        let path = self.home.path().join(file);
        let aside = path.with_extension("new");
        std::fs::write(&aside, text).unwrap();
        std::fs::rename(aside, path).unwrap();
    }

    async fn mount(&self, extra: &[(&str, &str)]) -> Arc<dyn Ufs> {
        let mut options = text_map(&[("endpoint", &self.s3.endpoint())]);
        options.extend(text_map(extra));
        let mut context = UfsContext::detached();
        // Whatever goes wrong, no test asks instance metadata.
        let variables = text_map(&[("AWS_EC2_METADATA_DISABLED", "true")]);
        let home = Some(self.home.path().to_owned());
        context.environment = Arc::new(Environment::new(variables, home));
        open("s3://lake", &options, context).await.unwrap()
    }

    fn keys(&self, token: &str) -> [(&'static str, String); 3] {
        [
            ("aws_access_key_id", self.s3.access_key().to_owned()),
            ("aws_secret_access_key", self.s3.secret_key().to_owned()),
            ("aws_session_token", token.to_owned()),
        ]
    }

    fn lines(&self, token: &str) -> String {
        let keys = self.keys(token);
        keys.map(|(name, value)| format!("{name}={value}\n"))
            .concat()
    }
}

#[tokio::test]
async fn running_mounts_use_new_keys_of_a_profile() {
    let scene = Scene::new().await;
    let renew = |token: &str| {
        let text = format!("[default]\n{}", scene.lines(token));
        scene.write(".aws/credentials", &text);
        scene.s3.faults().expect_session_token(token);
    };
    renew("first");
    let ufs = scene.mount(&[]).await;
    let version = ufs.stat("f").await.unwrap().version.unwrap();
    renew("second");
    let reads = (0..20).map(|_| read_to_bytes(&*ufs, "f", &version, 0..5));
    for read in join_all(reads).await {
        assert_eq!(read.unwrap(), "bytes");
    }
    renew("third");
    let put = async |name: &str| {
        let data = Bytes::from_static(b"data");
        ufs.put(name, data, &Attributes::default(), &Condition::Any)
            .await
    };
    put("g").await.unwrap();
    assert!(scene.s3.object("lake", "g").is_some());
    scene
        .s3
        .faults()
        .expect_session_token("not written anywhere yet");
    let error = put("h").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Denied, "{error}");
    assert!(
        error.to_string().contains("from the profile default"),
        "{error}"
    );
}

#[tokio::test]
async fn running_mounts_use_new_keys_of_an_env_file() {
    let scene = Scene::new().await;
    let file = scene.home.path().join("keys.env");
    let renew = |token: &str| {
        // Saved by an editor on Windows.
        let text = format!("\u{feff}{}", scene.lines(token).replace('\n', "\r\n"));
        scene.write("keys.env", &text);
        scene.s3.faults().expect_session_token(token);
    };
    renew("first");
    let ufs = scene.mount(&[("env_file", file.to_str().unwrap())]).await;
    assert_eq!(ufs.stat("f").await.unwrap().size, 5);
    renew("second");
    assert_eq!(ufs.stat("f").await.unwrap().size, 5);
}

#[tokio::test]
async fn a_program_runs_again_when_its_keys_are_refused() {
    let scene = Scene::new().await;
    let program = scene.home.path().join("print keys");
    let keys = scene.keys("$TOKEN").map(|(_, value)| value);
    let script = format!(
        "#!/bin/sh\nTOKEN=$(cat \"$1\")\necho \"{{\\\"Version\\\":1,\\\"AccessKeyId\\\":\\\"{}\\\",\
         \\\"SecretAccessKey\\\":\\\"{}\\\",\\\"SessionToken\\\":\\\"{}\\\"}}\"\n",
        keys[0], keys[1], keys[2]
    );
    std::fs::write(&program, script).unwrap();
    let token = scene.home.path().join("token");
    let config = format!(
        "[default]\ncredential_process = sh \"{}\" {}\n",
        program.display(),
        token.display()
    );
    scene.write(".aws/config", &config);
    let renew = |text: &str| {
        scene.write("token", text);
        scene.s3.faults().expect_session_token(text);
    };
    renew("first");
    let ufs = scene.mount(&[("credentials", "profile")]).await;
    assert_eq!(ufs.stat("f").await.unwrap().size, 5);
    renew("second");
    assert_eq!(ufs.stat("f").await.unwrap().size, 5);
}

#[tokio::test]
async fn the_error_says_why_there_are_no_keys() {
    let scene = Scene::new().await;
    scene.write(
        ".aws/config",
        "[default]\ncredential_process = echo log in first >&2; exit 7\n",
    );
    let error = scene.mount(&[]).await.stat("f").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Denied, "{error}");
    let text = error.to_string();
    assert!(text.contains("(exit status: 7): log in first"), "{text}");

    std::fs::remove_file(scene.home.path().join(Path::new(".aws/config"))).unwrap();
    let error = scene.mount(&[]).await.stat("f").await.unwrap_err();
    assert!(
        error
            .to_string()
            .contains("AWS_EC2_METADATA_DISABLED forbids"),
        "{error}"
    );
}

#[tokio::test]
async fn the_name_of_an_sso_session_may_have_spaces() {
    let scene = Scene::new().await;
    let keys = serde_json::json!({"roleCredentials": {
        "accessKeyId": scene.s3.access_key(), "secretAccessKey": scene.s3.secret_key(),
    }});
    let answer = move || std::future::ready(keys.to_string());
    let portal = Loopback::serve(axum::Router::new().fallback(answer)).await;
    std::fs::create_dir_all(scene.home.path().join(".aws/sso/cache")).unwrap();
    for (name, sha1) in [
        ("my sso", "b3902c2d49b36c95af74dedb0f77c5828749e230"),
        ("my-sso", "0ad374308c5a4e22f723adf10145eafad7c4031c"),
    ] {
        let config = format!(
            "[default]\nsso_session = {name}\nsso_account_id = 1\nsso_role_name = r\n\
             endpoint_url = {}\n[sso-session '{name}']\nsso_region = r\nsso_start_url = u\n",
            portal.endpoint
        );
        scene.write(".aws/config", &config);
        let token = r#"{"accessToken":"t","expiresAt":"2100-01-01T00:00:00Z"}"#;
        scene.write(&format!(".aws/sso/cache/{sha1}.json"), token);
        assert_eq!(scene.mount(&[]).await.stat("f").await.unwrap().size, 5);
    }
}

/// A store with a clock of its own. The server behind it verifies the signatures.
#[derive(Default)]
struct OtherClock {
    server: String,
    seconds_ahead: AtomicI64,
    refusals: AtomicI64,
}

async fn check_time(State(clock): State<Arc<OtherClock>>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let body = to_bytes(body, 1 << 20).await.unwrap();
    let ahead = time::Duration::seconds(clock.seconds_ahead.load(Ordering::Relaxed));
    let now = OffsetDateTime::now_utc() + ahead;
    let signed = head.headers["x-amz-date"].to_str().unwrap();
    if (OffsetDateTime::parse(signed, &Iso8601::DEFAULT).unwrap() - now).whole_minutes() != 0 {
        clock.refusals.fetch_add(1, Ordering::Relaxed);
        let head = Response::builder()
            .status(403)
            .header("date", now.format(&Rfc2822).unwrap());
        return head
            .body(Body::from(
                "<Error><Code>RequestTimeTooSkewed</Code></Error>",
            ))
            .unwrap();
    }
    let client = reqwest::Client::builder()
        .no_proxy()
        .tls_certs_only([])
        .build()
        .unwrap();
    let request = client.request(head.method, format!("{}{}", clock.server, head.uri));
    let answer = request
        .headers(head.headers)
        .body(body)
        .send()
        .await
        .unwrap();
    Response::<reqwest::Body>::from(answer).map(Body::new)
}

#[tokio::test]
async fn a_wrong_clock_costs_one_refusal() {
    let scene = Scene::new().await;
    scene.write(
        ".aws/credentials",
        &format!("[default]\n{}", scene.lines("")),
    );
    let clock = Arc::new(OtherClock {
        server: scene.s3.endpoint(),
        ..OtherClock::default()
    });
    let front = Loopback::serve(
        axum::Router::new()
            .fallback(check_time)
            .with_state(Arc::clone(&clock)),
    )
    .await;
    let ufs = scene.mount(&[("endpoint", &front.endpoint)]).await;
    for (ahead, refusals) in [(0, 0), (600, 1), (-600, 1), (0, 1)] {
        clock.seconds_ahead.store(ahead, Ordering::Relaxed);
        let (name, data) = ("a b+c/é~*", Bytes::from_static(b"data"));
        assert_eq!(ufs.stat("f").await.unwrap().size, 5);
        ufs.put(name, data, &Attributes::default(), &Condition::Any)
            .await
            .unwrap();
        let version = ufs.stat(name).await.unwrap().version.unwrap();
        assert_eq!(
            read_to_bytes(&*ufs, name, &version, 0..4).await.unwrap(),
            "data"
        );
        assert_eq!(
            clock.refusals.swap(0, Ordering::Relaxed),
            refusals,
            "{ahead}"
        );
    }
}
