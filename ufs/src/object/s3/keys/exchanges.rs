//! The exchanges by which keys are issued, against services on loopback.

use std::os::fd::AsRawFd as _;
use std::time::{Duration, UNIX_EPOCH};

use object_store::aws::AwsCredential;

use super::tests::find;
use super::*;
use crate::object::credentials::Issued;
use crate::object::credentials::mock::{self, Machine, MockService, Pairs};
use crate::uri::Scheme;

/// Finds the keys of a mount without options, and has them issued.
async fn issue(home: &Machine, config: &str, variables: Pairs<'_>) -> Issued<AwsCredential> {
    home.write(".aws/config", config);
    mock::issue(find(home, &[], variables)).await
}

fn home() -> Machine {
    Machine::new(Scheme::S3)
}

fn role_of(action: &str) -> String {
    format!(
        "<{action}Response><{action}Result><Credentials><AccessKeyId>ASIA</AccessKeyId>\
         <SecretAccessKey>S</SecretAccessKey><SessionToken>T</SessionToken>\
         <Expiration>2100-01-01T00:00:00Z</Expiration></Credentials>\
         <AssumedRoleUser><Arn></Arn></AssumedRoleUser></{action}Result></{action}Response>"
    )
}

fn json(token: &str) -> String {
    format!(
        r#"{{"AccessKeyId":"ASIA","SecretAccessKey":"S","{token}":"T","Expiration":"2100-01-01T00:00:00Z"}}"#
    )
}

fn check(issued: Issued<AwsCredential>) {
    let (key, expiry) = issued.expect("keys");
    assert_eq!(key.key_id, "ASIA");
    assert_eq!(key.token.as_deref(), Some("T"));
    assert!(expiry.is_some());
}

#[tokio::test]
async fn a_role_is_assumed_with_the_keys_of_another_profile() {
    let home = home();
    let service = MockService::start(&[("POST /", role_of("AssumeRole"))]).await;
    let config = "[default]\nrole_arn = arn:r\nsource_profile = base\nexternal_id = a b\nregion = eu-west-1\n\
        duration_seconds = 604800\n[profile base]\naws_access_key_id = AKIABASE\naws_secret_access_key = S\n";
    let address = ("AWS_ENDPOINT_URL_STS", &*service.url);
    check(issue(&home, config, &[address]).await);
    let [asked] = &service.asked()[..] else {
        panic!("one request is enough");
    };
    for expected in [
        "Action=AssumeRole&",
        "RoleArn=arn%3Ar",
        "ExternalId=a%20b",
        "DurationSeconds=604800",
        "Credential=AKIABASE/",
        "/eu-west-1/sts/aws4_request",
    ] {
        assert!(asked.contains(expected), "{expected} is not in {asked}");
    }
}

#[tokio::test]
async fn a_key_with_a_line_break_is_refused() {
    let home = home();
    let mut variables = [
        ("AWS_ACCESS_KEY_ID", "AKIA\n"),
        ("AWS_SECRET_ACCESS_KEY", "S"),
    ];
    let error = issue(&home, "", &variables).await.err();
    let error = error.expect("refused").cause;
    assert!(error.contains("has a line break"), "{error}");
    variables[0].1 = "AKIA";
    assert!(issue(&home, "", &variables).await.is_ok());
}

#[tokio::test]
async fn a_web_identity_is_read_from_its_file_each_time() {
    let home = home();
    let service = MockService::start(&[("POST /", role_of("AssumeRoleWithWebIdentity"))]).await;
    let file = home.write("token", "\u{feff}a.b.c\r\n");
    let variables = [
        ("AWS_ENDPOINT_URL_STS", &*service.url),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", &*file),
        ("AWS_ROLE_ARN", "arn:w"),
    ];
    check(issue(&home, "", &variables).await);
    let asked = service.asked().concat();
    assert!(asked.ends_with("&WebIdentityToken=a.b.c"), "{asked}");
    assert!(!asked.contains("authorization"), "{asked}");
}

#[tokio::test]
async fn containers_send_their_token() {
    let home = home();
    let service = MockService::start(&[("GET /keys", json("Token"))]).await;
    let url = format!("{}/keys", service.url);
    let file = home.write("token", "of-the-file\n");
    let uri = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*url);
    let text = ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "Basic abc");
    let file = ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", &*file);
    for (variables, expected) in [
        (&[uri, text][..], "authorization: Basic abc"),
        (&[uri, text, file], "authorization: of-the-file"),
    ] {
        check(issue(&home, "", variables).await);
        let asked = service.asked().pop().unwrap_or_default();
        assert!(asked.contains(expected), "{asked}");
    }
}

#[tokio::test]
async fn an_sso_login_gives_keys_and_is_renewed() {
    let home = home();
    let renewed =
        r#"{"accessToken":"new","expiresIn":3600,"refreshToken":"r2","tokenType":"Bearer"}"#;
    let keys = r#"{"roleCredentials":{"accessKeyId":"ASIA","secretAccessKey":"S","sessionToken":"T",
        "expiration":4102444800000}}"#;
    let answers = [
        ("POST /token", renewed.to_owned()),
        ("GET /federation", keys.to_owned()),
    ];
    let service = MockService::start(&answers).await;
    let config = "[default]\nsso_session = my-sso\nsso_account_id = 12\nsso_role_name = reader\n\
        [sso-session my-sso]\nsso_region = eu-west-1\nsso_start_url = https://example.com/start\n";
    let variables = [
        ("AWS_ENDPOINT_URL_SSO", &*service.url),
        ("AWS_ENDPOINT_URL_SSO_OIDC", &*service.url),
    ];
    let error = issue(&home, config, &variables)
        .await
        .expect_err("no token");
    assert!(
        error.cause.contains("aws sso login --profile default"),
        "{error}"
    );

    // The name is the SHA-1 of the session's.
    let file = home.write(
        ".aws/sso/cache/0ad374308c5a4e22f723adf10145eafad7c4031c.json",
        "",
    );
    let login = |token: &str, ends: &str, more: &str| {
        let text = format!(r#"{{"accessToken":"{token}","expiresAt":"{ends}"{more}}}"#);
        std::fs::write(&file, text).expect("written");
    };
    login("old", "2100-01-01T00:00:00+02:00", "");
    check(issue(&home, config, &variables).await);
    let asked = service.asked().concat();
    assert!(asked.contains("role_name=reader&account_id=12"), "{asked}");
    assert!(asked.contains("x-amz-sso_bearer_token: old"), "{asked}");

    login("old", "2020-01-01T00:00:00Z", "");
    let error = issue(&home, config, &variables).await.expect_err("ended");
    assert!(error.cause.contains("expired"), "{error}");

    let more = r#","clientId":"c","clientSecret":"s","refreshToken":"r1","region":"eu-west-1",
        "registrationExpiresAt":"2100-01-01T00:00:00UTC","other":1"#;
    login("old", "2020-01-01T00:00:00Z", more);
    service.fail_next(400, r#"{"error":"invalid_grant"}"#);
    let error = issue(&home, config, &variables).await.expect_err("refused");
    assert!(
        error.cause.contains("invalid_grant; run aws sso"),
        "{error}"
    );

    let old_file = std::fs::File::open(&file).expect("opened");
    service.fail_next(503, "");
    check(issue(&home, config, &variables).await);
    let asked = service.asked().pop().unwrap_or_default();
    assert!(asked.contains("x-amz-sso_bearer_token: new"), "{asked}");
    let kept = std::fs::read_to_string(&file).expect("kept");
    for expected in [
        r#""accessToken":"new""#,
        r#""refreshToken":"r2""#,
        r#""other":1"#,
    ] {
        assert!(kept.contains(expected), "{kept}");
    }
    let unchanged = std::io::read_to_string(old_file).expect("read");
    assert!(unchanged.contains(r#""old""#), "{unchanged}");

    // Not even root can replace a file that has no name.
    login("old", "2020-01-01T00:00:00Z", more);
    let unnamed = std::fs::File::open(&file).expect("opened");
    std::fs::remove_file(&file).expect("removed");
    let descriptor = format!("/proc/self/fd/{}", unnamed.as_raw_fd());
    std::os::unix::fs::symlink(descriptor, &file).expect("linked");
    check(issue(&home, config, &variables).await);
    let kept = std::fs::read_to_string(&file).expect("kept");
    assert!(kept.contains(r#""old""#), "{kept}");
}

#[tokio::test]
async fn keys_need_no_token_and_may_expire_in_any_zone_or_never() {
    let home = home();
    let file = home.write("token", "a.b.c");
    for time in ["2100-01-01T02:00:00+02:00", "2100-01-01T00:00:00UTC", ""] {
        let of_agent = json("Token").replace(r#""T""#, "null");
        let of_sts =
            role_of("AssumeRoleWithWebIdentity").replace("<SessionToken>T</SessionToken>", "");
        let answers = [("GET /", of_agent), ("POST /", of_sts)];
        let answers =
            answers.map(|(path, text)| (path, text.replace("2100-01-01T00:00:00Z", time)));
        let service = MockService::start(&answers).await;
        for variables in [
            &[("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*service.url)][..],
            &[
                ("AWS_ENDPOINT_URL_STS", &*service.url),
                ("AWS_WEB_IDENTITY_TOKEN_FILE", &*file),
                ("AWS_ROLE_ARN", "arn:w"),
            ],
        ] {
            let (key, expiry) = issue(&home, "", variables).await.expect("keys");
            assert_eq!((&*key.key_id, key.token), ("ASIA", None));
            let expected = UNIX_EPOCH + Duration::from_secs(4_102_444_800);
            assert_eq!(expiry, (!time.is_empty()).then_some(expected), "{time}");
        }
    }
}

#[tokio::test]
async fn a_refusal_repeats_the_message_of_the_service() {
    let home = home();
    let service = MockService::start(&[(
        "GET /keys",
        r#"{"code":"x","message":"no role"}"#.to_owned(),
    )])
    .await;
    let url = format!("{}/keys", service.url);
    let uri = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*url);
    let error = issue(&home, "", &[uri]).await.expect_err("refused");
    assert!(error.cause.contains("no role"), "{error}");
}

#[tokio::test]
async fn a_throttled_exchange_is_repeated_and_a_refused_one_is_not() {
    let home = home();
    let service = MockService::start(&[("POST /", role_of("AssumeRoleWithWebIdentity"))]).await;
    home.write("token", "a.b.c");
    let config = "[default]\nrole_arn = arn:w\nweb_identity_token_file = ~/token\n";
    let variables = [
        ("AWS_ENDPOINT_URL_STS", &*service.url),
        ("AWS_USE_FIPS_ENDPOINT", "true"),
    ];
    let fail = |code: &str| {
        let error = format!("<Error><Code>{code}</Code><Message>not now</Message></Error>");
        service.fail_next(400, &format!("<ErrorResponse>{error}</ErrorResponse>"));
    };
    fail("Throttling");
    check(issue(&home, config, &variables).await);
    fail("InvalidIdentityToken");
    let error = issue(&home, config, &variables).await.expect_err("refused");
    assert_eq!(error.kind, ErrorKind::Denied);
    assert!(error.cause.ends_with("status 400: not now"), "{error}");
    assert_eq!(service.asked().len(), 3);
}

#[tokio::test]
async fn a_container_sends_its_token_only_to_loopback_or_over_tls() {
    let service = MockService::start(&[("GET /", json("Token"))]).await;
    let url = service.url.replace("127.0.0.1", "0.0.0.0");
    let uri = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*url);
    let error = issue(&home(), "", &[uri]).await.expect_err("refused");
    assert!(error.cause.contains("allowed IP"), "{error}");
    assert!(service.asked().is_empty());
}

#[tokio::test]
async fn instance_metadata_is_asked_without_a_session_only_if_it_gives_none() {
    let service = MockService::start(&[
        ("PUT /latest/api/token", "session".to_owned()),
        (
            "GET /latest/meta-data/iam/security-credentials/r",
            json("Token"),
        ),
        (
            "GET /latest/meta-data/iam/security-credentials/",
            "r".to_owned(),
        ),
    ])
    .await;
    let address = ("AWS_EC2_METADATA_SERVICE_ENDPOINT", &*service.url);
    for (failures, has_session) in [(&[][..], true), (&[403], false), (&[429, 401], true)] {
        failures
            .iter()
            .for_each(|status| service.fail_next(*status, ""));
        check(issue(&home(), "", &[address]).await);
        let asked = service.asked().pop().unwrap_or_default();
        assert_eq!(
            asked.contains("x-aws-ec2-metadata-token"),
            has_session,
            "{asked}"
        );
    }
    service.fail_next(403, "");
    for (variable, expected) in [
        ("AWS_EC2_METADATA_DISABLED", "forbids"),
        ("AWS_EC2_METADATA_V1_DISABLED", "status 403"),
    ] {
        let error = issue(&home(), "", &[address, (variable, "True")])
            .await
            .expect_err("refused");
        assert!(error.cause.contains(expected), "{error}");
    }
}

#[tokio::test]
async fn a_program_prints_keys_or_fails_with_its_error_output() {
    let config = |line: &str| format!("[default]\ncredential_process = {line}\n");
    let keys = json("SessionToken").replace('{', r#"{"Version":1,"#);
    check(issue(&home(), &config(&format!("true ; echo '{keys}'")), &[]).await);
    for (line, expected) in [
        (
            r"printf 'log in\nfirst' >&2; exit 3",
            "(exit status: 3): log in first",
        ),
        ("/no-such-program-at-all", "not found"),
        ("echo hush", "failed to print JSON"),
        (
            r#"echo '{"Version":2,"AccessKeyId":"A","SecretAccessKey":"hush"}'"#,
            "Version 1",
        ),
    ] {
        let error = issue(&home(), &config(line), &[])
            .await
            .expect_err("refused")
            .cause;
        assert!(
            error.starts_with("credential_process of the profile default"),
            "{error}"
        );
        assert!(
            error.contains(expected) && !error.contains("hush"),
            "{error}"
        );
    }
}
