use super::*;
use crate::object::credentials::mock::{Machine, MockService, Pairs, issue, name_of};
use crate::uri::Scheme;

fn from(options: Pairs<'_>, variables: Pairs<'_>) -> String {
    name_of(Machine::new(Scheme::Azure).with(options, variables, find))
}

#[test]
fn a_user_assigned_identity_is_requested_by_its_id() {
    let by_option = [("client_id", "me"), ("credentials", "instance")];
    for (options, variables) in [
        (&by_option[..], &[][..]),
        (&by_option[..1], &[("AZURE_CLIENT_ID", "other")]),
        (&[], &[("AZURE_CLIENT_ID", "me")]),
    ] {
        assert_eq!(from(options, variables), "the managed identity me");
    }
}

#[test]
fn options_come_before_variables() {
    let variables = [("AZURE_STORAGE_SAS_TOKEN", "sv=1&sig=x")];
    assert_eq!(from(&[("access_key", "QUJD")], &variables), "the options");
    assert_eq!(from(&[], &variables), "the environment");
    assert!(from(&[("access_key", "no!")], &[]).contains("not base64"));
    assert!(from(&[("client_secret", "hush")], &[]).contains("tenant_id: missing"));
}

#[tokio::test]
async fn managed_identities_and_applications_get_tokens() {
    let service = MockService::start(&[
        (
            "GET /",
            r#"{"access_token":"T","expires_on":"4102444800"}"#.to_owned(),
        ),
        (
            "POST /t/oauth2/v2.0/token",
            r#"{"access_token":"T","expires_in":3599}"#.to_owned(),
        ),
    ])
    .await;
    let (machine, url) = (Machine::new(Scheme::Azure), &*service.url);
    let file = machine.write("token", "a.b.c\n");
    let common = [
        ("AZURE_TENANT_ID", "t"),
        ("AZURE_CLIENT_ID", "other"),
        ("AZURE_AUTHORITY_HOST", url),
        ("IDENTITY_HEADER", "h"),
        ("MSI_SECRET", "s"),
    ];
    // The machine's service is being updated.
    service.fail_next(410, "");
    for (variable, expected) in [
        (
            ("AZURE_POD_IDENTITY_AUTHORITY_HOST", url),
            ["client_id=me", "/metadata/identity/oauth2/token?"],
        ),
        (
            ("IDENTITY_ENDPOINT", url),
            ["client_id=me", "x-identity-header: h"],
        ),
        (("MSI_ENDPOINT", url), ["clientid=me", "secret: s"]),
        (
            ("AZURE_FEDERATED_TOKEN_FILE", &*file),
            ["client_id=me", "client_assertion=a.b.c&"],
        ),
        (
            ("AZURE_CLIENT_SECRET", "x"),
            ["client_id=me", "client_secret=x"],
        ),
    ] {
        let variables = [&common[..], &[variable]].concat();
        let found = machine.with(&[("client_id", "me")], &variables, find);
        let (key, expiry) = issue(found).await.expect("a token");
        assert!(key == AzureCredential::BearerToken("T".to_owned()) && expiry.is_some());
        let asked = service.asked().pop().unwrap_or_default();
        assert!(expected.iter().all(|part| asked.contains(part)), "{asked}");
    }
}
