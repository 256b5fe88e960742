use super::*;
use crate::object::credentials::mock::{Machine, MockService, issue, name_of};
use crate::uri::Scheme;

fn with_key(key: &str) -> Found<GoogleIdentity> {
    Machine::new(Scheme::Gcs).with(&[("service_account_key", key)], &[], find)
}

/// Starts Google's services, and returns them with a login of gcloud.
async fn google() -> (MockService, Value) {
    let token = r#"{"access_token":"T","expires_in":3599,"token_type":"Bearer"}"#;
    let account = r#"{"accessToken":"final","expireTime":"2100-01-01T00:00:00Z"}"#;
    let answers = [
        ("POST /token", token),
        ("GET /computeMetadata/v1/", token),
        ("POST /account", account),
    ];
    let service = MockService::start(&answers.map(|(path, text)| (path, text.to_owned()))).await;
    let login = json!({
        "type": "authorized_user", "client_id": "c", "client_secret": "s", "refresh_token": "r",
        "token_uri": format!("{}/token", service.url),
    });
    (service, login)
}

#[tokio::test]
async fn refusals_show_no_secret() {
    assert!(name_of(with_key(r#"{"type":"gdch"}"#)).contains("gdch is not supported"));
    let error = name_of(with_key("hush"));
    assert!(
        error.contains("line 1") && !error.contains("hush"),
        "{error}"
    );
    let (_service, mut login) = google().await;
    login["client_secret"] = json!(7777);
    let error = issue(with_key(&login.to_string()))
        .await
        .expect_err("refused");
    assert_eq!(
        error.cause,
        "the options: expected JSON with the field client_secret"
    );
}

#[tokio::test]
async fn gcloud_logins_and_machines_give_tokens_also_after_a_busy_answer() {
    let ((service, login), machine) = (google().await, Machine::new(Scheme::Gcs));
    let variables = [(
        "GCE_METADATA_HOST",
        service.url.trim_start_matches("http://"),
    )];
    for expected in ["metadata-flavor: Google", r#""refresh_token":"r""#] {
        service.fail_next(503, "");
        let (key, expiry) = issue(machine.with(&[], &variables, find))
            .await
            .expect("a token");
        assert!(key.bearer == "T" && expiry.is_some());
        let asked = service.asked().pop().unwrap_or_default();
        assert!(asked.contains(expected), "{asked}");
        machine.write(
            ".config/gcloud/application_default_credentials.json",
            format!("\u{feff}{login}"),
        );
    }
}

#[tokio::test]
async fn a_service_account_is_impersonated_with_the_token_of_its_source() {
    let (service, login) = google().await;
    let key = json!({
        "type": "impersonated_service_account", "source_credentials": login, "delegates": ["d"],
        "service_account_impersonation_url": format!("{}/account", service.url),
    });
    let (key, expiry) = issue(with_key(&key.to_string())).await.expect("a token");
    assert!(key.bearer == "final" && expiry.is_some());
    let asked = service.asked().pop().unwrap_or_default();
    assert!(
        asked.contains("Bearer T") && asked.contains(r#"["d"]"#),
        "{asked}"
    );
}

#[test]
fn a_metadata_service_is_expected_if_it_is_named_or_in_a_pod() {
    let unnamed = ("GCE_METADATA_HOST", "");
    for (options, variables, expected) in [
        (&[][..], &[unnamed][..], Issuer::Machine),
        (&[], &[], Issuer::ExpectedMachine),
        (
            &[],
            &[unnamed, ("KUBERNETES_SERVICE_HOST", "api")],
            Issuer::ExpectedMachine,
        ),
        (
            &[("credentials", "instance")],
            &[unnamed],
            Issuer::ExpectedMachine,
        ),
    ] {
        let found = Machine::new(Scheme::Gcs).with(options, variables, find);
        let source = found.expect("found").expect("signed");
        assert_eq!(source.issuer, expected, "{options:?} {variables:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_host_without_a_metadata_service_has_no_credentials() {
    let machine = Machine::new(Scheme::Gcs);
    let error = issue(machine.with(&[], &[], find)).await.expect_err("none");
    assert_eq!(error.kind, ErrorKind::Denied, "{error}");
}

#[tokio::test]
async fn the_key_of_a_service_account_signs_its_own_tokens() {
    let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256).expect("a key");
    let key =
        json!({"private_key": pair.serialize_pem(), "private_key_id": "1", "client_email": "a"});
    let (key, _) = issue(with_key(&key.to_string())).await.expect("a token");
    assert_eq!(key.bearer.split('.').count(), 3);
}
