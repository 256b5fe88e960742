use std::path::Path;

use percent_encoding::percent_decode_str;

use super::*;
use crate::object::credentials::mock::{MockService, client};
use crate::object::gcs::keys::GoogleIdentity;
use crate::options::tests::text_map;

const JWT: &str = "urn:ietf:params:oauth:token-type:jwt";

/// Creates the identity of a key file with this `credential_source`. Its services are at `base`.
fn identity(base: &str, source: &str, variables: &[(&str, &str)]) -> GoogleIdentity {
    let json = format!(
        r#"{{"type":"external_account","audience":"//iam/pool","subject_token_type":"{JWT}",
            "token_url":"{base}/token","credential_source":{source},
            "service_account_impersonation_url":"{base}/serviceAccounts/me@example.com:generateAccessToken"}}"#
    );
    let environment = Environment::new(text_map(variables), None);
    GoogleIdentity::External(serde_json::from_str(&json).expect("JSON"), environment)
}

/// Starts Google's services, and others with `answers`.
async fn google(answers: &[(&'static str, &str)]) -> MockService {
    let federated = r#"{"access_token":"federated","expires_in":3600,"token_type":"Bearer"}"#;
    let account = r#"{"accessToken":"final","expireTime":"2100-01-01T00:00:00Z"}"#;
    let google = [
        ("POST /token", federated),
        (
            "POST /serviceAccounts/me@example.com:generateAccessToken",
            account,
        ),
    ];
    let all = google.iter().chain(answers);
    let all: Vec<_> = all
        .map(|(path, answer)| (*path, (*answer).to_owned()))
        .collect();
    MockService::start(&all).await
}

/// Has `identity` issue a token, and returns the proof that Google received for it.
async fn exchanged_proof(identity: &GoogleIdentity, google: &MockService) -> String {
    let (key, expiry) = identity.issue(&client()).await.expect("a token");
    assert!(key.bearer == "final" && expiry.is_some());
    let asked = google.asked();
    let [.., exchanged, last] = &asked[..] else {
        panic!("two requests at least");
    };
    assert!(last.contains("authorization: Bearer federated"), "{last}");
    let form = exchanged.lines().last().unwrap_or_default();
    let mut fields = url::form_urlencoded::parse(form.as_bytes());
    assert!(fields.any(|field| field == ("audience".into(), "//iam/pool".into())));
    let proof = fields.find(|(name, _)| name == "subject_token");
    proof.expect("a proof").1.into_owned()
}

#[tokio::test]
async fn a_key_file_that_cannot_be_used_says_why() {
    let google = google(&[]).await;
    let allowed = [("GOOGLE_EXTERNAL_ACCOUNT_ALLOW_EXECUTABLES", "1")];
    let disabled = [("AWS_EC2_METADATA_DISABLED", "true")];
    let aws = r#"{"environment_id":"aws1","regional_cred_verification_url":"https://h"}"#;
    for (source, variables, expected) in [
        ("{}", &[][..], "failed to parse"),
        (
            r#"{"file":"/t","format":{"type":"json"}}"#,
            &[],
            "failed to parse",
        ),
        (
            r#"{"environment_id":"aws1","url":"x"}"#,
            &[],
            "field regional_cred_verification_url",
        ),
        (
            r#"{"environment_id":"aws2","regional_cred_verification_url":"https://h"}"#,
            &[],
            "AWS credential_source",
        ),
        (aws, &[], "field region_url"),
        (aws, &disabled, "needs AWS_REGION"),
        (aws, &[("AWS_REGION", "r")], "field url"),
        (
            r#"{"executable":{"command":"/bin/true"}}"#,
            &[],
            "GOOGLE_EXTERNAL_ACCOUNT_ALLOW_EXECUTABLES must be set to 1",
        ),
        (
            r#"{"executable":{"command":" "}}"#,
            &allowed,
            "must not be empty",
        ),
    ] {
        let error = identity(&google.url, source, variables)
            .issue(&client())
            .await
            .expect_err("refused")
            .cause;
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test]
async fn a_stored_token_becomes_one_of_a_service_account() {
    let google = google(&[("GET /subject", r#"{"id":"of-the-url"}"#)]).await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let file = dir.path().join("token");
    std::fs::write(&file, "\u{feff}of-the-file\r\n").expect("written");
    let by_file = format!(
        r#"{{"file":"{}","environment_id":null,"executable":null}}"#,
        file.display()
    );
    let by_url = format!(
        r#"{{"url":"{}/subject","headers":{{"x-a":"b"}},
            "format":{{"type":"json","subject_token_field_name":"id"}}}}"#,
        google.url
    );
    for (source, expected) in [(by_file, "of-the-file"), (by_url, "of-the-url")] {
        let identity = identity(&google.url, &source, &[]);
        assert_eq!(exchanged_proof(&identity, &google).await, expected);
    }
    assert!(google.asked().concat().contains("x-a: b"));
}

/// Returns the request to AWS in a proof, as its URL and its headers.
fn signed_request(proof: &str) -> (String, Vec<(String, String)>) {
    let json = percent_decode_str(proof).decode_utf8().expect("UTF-8");
    let request: Value = serde_json::from_str(&json).expect("JSON");
    assert_eq!(request["method"], "POST");
    let text = |value: &Value| value.as_str().expect("a text").to_owned();
    let headers = request["headers"].as_array().expect("headers").iter();
    let headers = headers.map(|header| (text(&header["key"]), text(&header["value"])));
    (text(&request["url"]), headers.collect())
}

/// Returns the `credential_source` for AWS with the metadata service at `base`.
fn aws_source(base: &str) -> String {
    format!(
        r#"{{"environment_id":"aws1","region_url":"{base}/zone","url":"{base}/roles",
            "imdsv2_session_token_url":"{base}/session",
            "regional_cred_verification_url":"https://sts.{{region}}.example.com?Action=GetCallerIdentity"}}"#
    )
}

#[tokio::test]
async fn an_aws_key_or_role_signs_a_request_as_proof() {
    let keys = r#"{"AccessKeyId":"ASIAROLE","SecretAccessKey":"S","Token":"T"}"#;
    let google = google(&[
        ("PUT /session", "session"),
        ("GET /zone", "eu-west-1b"),
        ("GET /roles/reader", keys),
        ("GET /roles/", "reader"),
    ])
    .await;
    let by_variable = [
        ("AWS_ACCESS_KEY_ID", "AKIAVARIABLE"),
        ("AWS_SECRET_ACCESS_KEY", "S"),
        ("AWS_DEFAULT_REGION", "us-east-2"),
        ("AWS_EC2_METADATA_DISABLED", "true"),
    ];
    for (variables, key, region, token) in [
        (&by_variable[..], "AKIAVARIABLE", "us-east-2", None),
        (&[], "ASIAROLE", "eu-west-1", Some("T")),
    ] {
        let before = google.asked().len();
        let identity = identity(&google.url, &aws_source(&google.url), variables);
        let (url, headers) = signed_request(&exchanged_proof(&identity, &google).await);
        let host = format!("sts.{region}.example.com");
        assert_eq!(url, format!("https://{host}?Action=GetCallerIdentity"));
        let header = |wanted: &str| {
            let found = headers.iter().find(|(name, _)| name == wanted);
            found.map(|(_, value)| value.as_str())
        };
        assert_eq!(header("host"), Some(&*host));
        assert_eq!(header("x-amz-security-token"), token);
        assert_eq!(header("x-goog-cloud-target-resource"), Some("//iam/pool"));
        let signature = header("authorization").expect("signed");
        assert!(
            signature.contains(&format!("Credential={key}/")),
            "{signature}"
        );
        assert!(
            signature.contains(&format!("/{region}/sts/aws4_request")),
            "{signature}"
        );
        for (name, _) in headers.iter().filter(|(name, _)| name != "authorization") {
            assert!(signature.contains(name), "{name} is not signed");
        }
        let asked = google.asked().split_off(before);
        let of_metadata = asked.iter().filter(|request| !request.starts_with("POST"));
        assert_eq!(of_metadata.count(), if token.is_some() { 4 } else { 0 });
    }
    let asked = google.asked();
    let mut reads = asked.iter().filter(|request| request.starts_with("GET"));
    assert!(reads.all(|request| request.contains("x-aws-ec2-metadata-token: session")));
}

#[tokio::test]
async fn metadata_is_not_asked_for_aws_keys_if_a_variable_forbids_it() {
    let google = google(&[]).await;
    let variables = [("AWS_REGION", "r"), ("AWS_EC2_METADATA_DISABLED", "true")];
    let identity = identity(&google.url, &aws_source(&google.url), &variables);
    let error = identity.issue(&client()).await.expect_err("no keys");
    assert!(error.cause.contains("AWS_EC2_METADATA_DISABLED"), "{error}");
    assert_eq!(google.asked(), Vec::<String>::new());
}

/// Creates the identity whose proof the shell script `script` prints. `more` are further fields of
/// the program.
fn program(google: &MockService, dir: &Path, script: &str, more: &str) -> GoogleIdentity {
    let file = dir.join("program");
    std::fs::write(&file, script).expect("written");
    let source = format!(
        r#"{{"executable":{{"command":"/bin/sh {} one  two"{more}}}}}"#,
        file.display()
    );
    let allowed = [("GOOGLE_EXTERNAL_ACCOUNT_ALLOW_EXECUTABLES", "1")];
    identity(&google.url, &source, &allowed)
}

#[tokio::test]
async fn a_program_learns_what_is_wanted_and_prints_the_token() {
    let google = google(&[]).await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let script = r#"printf '{"version":1,"success":true,"token_type":"%s","%s":"%s"}' \
        urn:ietf:params:oauth:token-type:jwt id_token "$#,$2,$GOOGLE_EXTERNAL_ACCOUNT_AUDIENCE,\
$GOOGLE_EXTERNAL_ACCOUNT_TOKEN_TYPE,$GOOGLE_EXTERNAL_ACCOUNT_IMPERSONATED_EMAIL,\
$GOOGLE_EXTERNAL_ACCOUNT_INTERACTIVE""#;
    let identity = program(&google, dir.path(), script, "");
    let proof = exchanged_proof(&identity, &google).await;
    assert_eq!(proof, format!("2,two,//iam/pool,{JWT},me@example.com,0"));
}

#[tokio::test]
async fn a_program_runs_only_when_its_output_file_has_no_valid_token() {
    let google = google(&[]).await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let file = dir.path().join("output");
    let answer = |token: &str, end: &str| {
        format!(
            r#"{{"version":1,"success":true,"id_token":"{token}"{end},
                "token_type":"{JWT}"}}"#
        )
    };
    let script = format!(
        "echo '{}'",
        answer("new", r#","expiration_time":4102444800"#)
    );
    let more = format!(r#","output_file":"{}""#, file.display());
    let identity = program(&google, dir.path(), &script, &more);
    assert_eq!(exchanged_proof(&identity, &google).await, "new");
    for (kept, expected) in [
        (answer("old", r#","expiration_time":4102444800"#), "old"),
        (answer("old", r#","expiration_time":1"#), "new"),
        (answer("old", ""), "new"),
        ("{".to_owned(), "new"),
    ] {
        std::fs::write(&file, &kept).expect("written");
        let proof = exchanged_proof(&identity, &google).await;
        assert_eq!(proof, expected, "{kept}");
    }
}

#[tokio::test]
async fn the_failure_of_a_program_is_reported_with_its_reason() {
    let google = google(&[]).await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    for (script, more, expected) in [
        (
            r#"echo '{"version":1,"success":false,"code":"401","message":"log in first"}'"#,
            "",
            "401: log in first",
        ),
        ("echo 'no login' >&2; exit 3", "", "status 3: no login"),
        ("echo hush", "", "failed to parse"),
        (r#"echo '{"version":2,"success":true}'"#, "", "version: 2"),
        (
            r#"echo '{"version":1,"success":true,"expiration_time":1,"id_token":"hush",
                "token_type":"urn:ietf:params:oauth:token-type:jwt"}'"#,
            "",
            "is expired",
        ),
        (
            "sleep 100",
            r#","timeout_millis":100"#,
            "timed out after 100ms",
        ),
    ] {
        let identity = program(&google, dir.path(), script, more);
        let error = identity.issue(&client()).await.expect_err("no token");
        assert!(error.cause.contains(expected), "{error}");
        assert!(!error.cause.contains("hush"), "{error}");
    }
    assert_eq!(google.asked(), Vec::<String>::new());
}

#[test]
fn a_region_is_the_start_of_the_names_of_its_zones() {
    for (zone, region) in [
        ("us-east-1d", "us-east-1"),
        ("us-gov-west-1a", "us-gov-west-1"),
        ("us-west-2-lax-1a", "us-west-2"),
        ("eu-west-1", "eu-west-1"),
        ("", ""),
    ] {
        assert_eq!(region_of(zone), region);
    }
}

#[tokio::test]
async fn a_workforce_pool_gets_its_client_or_project() {
    let google = google(&[("GET /subject", "proof")]).await;
    for (name, expected) in [
        ("client_id", "authorization: Basic eDo="),
        (
            "workforce_pool_user_project",
            "&options=%7B%22userProject%22%3A%22x%22%7D",
        ),
    ] {
        let key = json!({
            "type": "external_account", "subject_token_type": JWT, name: "x",
            "audience": "//iam.googleapis.com/locations/global/workforcePools/a/providers/b",
            "token_url": format!("{}/token", google.url),
            "credential_source": {"url": format!("{}/subject", google.url)},
        });
        issue(&key, &Environment::default(), &client())
            .await
            .expect("a token");
        let asked = google.asked().pop().unwrap_or_default();
        assert_eq!(asked.matches(expected).count(), 1, "{asked}");
    }
}
