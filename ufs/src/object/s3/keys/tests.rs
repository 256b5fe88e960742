use super::*;
use crate::object::credentials::mock::{Machine, Pairs, name_of};
use crate::uri::Scheme;

const OPTIONS: [(&str, &str); 2] = [("access_key_id", "A"), ("secret_access_key", "S")];
const VARIABLES: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "B"), ("AWS_SECRET_ACCESS_KEY", "T")];

pub(super) fn find(
    machine: &Machine,
    options: Pairs<'_>,
    variables: Pairs<'_>,
) -> Found<AwsIdentity> {
    machine.with(options, variables, |options, environment| {
        AwsSettings::read(options, environment).source()
    })
}

fn from(options: Pairs<'_>, variables: Pairs<'_>) -> String {
    name_of(find(&Machine::new(Scheme::S3), options, variables))
}

#[test]
fn keys_come_from_options_then_environment_then_container_then_instance() {
    assert_eq!(from(&OPTIONS, &VARIABLES), "the options");
    assert_eq!(from(&[], &VARIABLES), "the environment");
    assert!(from(&[], &[]).ends_with("instance metadata"));
    let role = [
        ("AWS_WEB_IDENTITY_TOKEN_FILE", "/t"),
        ("AWS_ROLE_ARN", "arn"),
    ];
    assert_eq!(from(&[], &role), "the role of AWS_WEB_IDENTITY_TOKEN_FILE");
    let uri = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
    let container = [(uri, "http://127.0.0.1:9/x")];
    assert_eq!(from(&[], &container), "the role of the container");
}

#[test]
fn only_the_source_that_the_option_credentials_names_is_used() {
    let env = [("credentials", "env")];
    assert_eq!(from(&env, &VARIABLES), "the environment");
    assert!(from(&env, &[]).contains("denied: cannot open b: no credentials in the env"));
    assert!(from(&[("credentials", "magic")], &[]).contains("is not one of auto, static"));
    assert!(from(&[("access_key_id", "A")], &[]).contains("secret_access_key: missing"));
    assert!(from(&[("profile", "p")], &VARIABLES).contains("not found"));
}

#[test]
fn region_endpoint_and_certificates_come_from_the_profile_for_all_sources_of_keys() {
    let config = "[default]\nregion = eu-west-1\nservices = here\nca_bundle = /ca\n\
                  [services here]\ns3 =\n  endpoint_url = http://h:9/\n";
    let machine = Machine::new(Scheme::S3);
    machine.write(".aws/config", config);
    let told = |options: Pairs<'_>, variables: Pairs<'_>| {
        machine.with(options, variables, |options, environment| {
            let aws = AwsSettings::read(options, environment);
            let text = |value: Option<&str>| value.unwrap_or_default().to_owned();
            (
                aws.region().to_owned(),
                text(aws.endpoint("s3")),
                text(aws.get("ca_bundle")),
            )
        })
    };
    let expected = |region: &str, endpoint: &str, bundle: &str| {
        (region.to_owned(), endpoint.to_owned(), bundle.to_owned())
    };
    for options in [&OPTIONS[..], &[("credentials", "anonymous")], &[]] {
        let said = told(options, &[]);
        assert_eq!(said, expected("eu-west-1", "http://h:9/", "/ca"));
    }
    let variables = [
        ("AWS_DEFAULT_REGION", "a"),
        ("AWS_ENDPOINT_URL", "http://i:9"),
        ("AWS_CA_BUNDLE", "/b"),
    ];
    assert_eq!(told(&[], &variables), expected("a", "http://i:9", "/b"));
    let more = [variables[0], ("AWS_REGION", "b")];
    assert_eq!(told(&[], &more).0, "b");
    assert_eq!(told(&[("region", "c")], &more).0, "c");
}

#[test]
fn profiles_describe_all_kinds_of_sources() {
    let config = "[profile program]\ncredential_process = /bin/keys --for me\n\
        [profile corp]\nsso_session = s\nsso_account_id = 1\nsso_role_name = r\n\
        [sso-session s]\nsso_region = eu-west-1\nsso_start_url = https://example.com\n\
        [profile half]\nsso_session = s\n\
        [profile long]\nrole_arn = arn:r\nsource_profile = corp\nduration_seconds = 1h\n\
        [profile login]\nlogin_session = arn:u\n\
        [profile role]\nrole_arn = arn:r\nsource_profile = corp\nexternal_id = x\n\
        [profile self]\nrole_arn = arn:s\nsource_profile = self\naws_access_key_id = A\naws_secret_access_key = S\n\
        [profile loop]\nrole_arn = arn:l\nsource_profile = loop2\n\
        [profile loop2]\nrole_arn = arn:l\nsource_profile = loop\n\
        [profile mfa]\nrole_arn = arn:m\nsource_profile = self\nmfa_serial = 1\n\
        [profile pod]\nrole_arn = arn:p\nweb_identity_token_file = ~/token\n\
        [profile machine]\nrole_arn = arn:i\ncredential_source = Ec2InstanceMetadata\n\
        [profile empty]\nregion = x\n";
    let machine = Machine::new(Scheme::S3);
    machine.write(".aws/config", config);
    for (profile, expected) in [
        ("program", "credential_process of the profile program"),
        ("corp", "the SSO login of the profile corp"),
        ("half", "lacks sso_account_id"),
        ("long", "a whole number as duration_seconds"),
        ("login", "export-credentials --profile login"),
        (
            "role",
            "the role arn:r assumed with the SSO login of the profile corp",
        ),
        ("self", "the role arn:s assumed with the profile self"),
        ("loop", "is its own source_profile"),
        ("mfa", "unsupported: "),
        ("pod", "the role of the profile pod"),
        ("machine", "the role arn:i assumed with instance metadata"),
        ("empty", "there are no keys for the profile"),
        ("CORP", "the SSO login of the profile CORP"),
        ("none", "there is no profile"),
    ] {
        let said = name_of(find(&machine, &[("profile", profile)], &[]));
        assert!(said.contains(expected), "{profile}: {said}");
    }
}
