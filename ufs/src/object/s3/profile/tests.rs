use super::*;
use crate::object::credentials::mock::{Machine, name_of};
use crate::uri::Scheme;

fn read(credentials: &[u8], config: &str, check: impl FnOnce(&AwsSettings<'_>)) {
    let machine = Machine::new(Scheme::S3);
    machine.write(".aws/credentials", credentials);
    machine.write(".aws/config", config);
    machine.with(&[], &[], |options, environment| {
        check(&AwsSettings::read(options, environment))
    });
}

#[test]
fn settings_come_from_both_files() {
    let credentials = b"[lake]\naws_access_key_id = A\naws_secret_access_key = S=1/2+3\n";
    let config = "[profile lake]\nregion = eu-west-1 # Ireland\ns3 =\n  addressing_style = path\n\
        endpoint_url = http://h:9000\naws_access_key_id = B\n[default]\nregion = us-west-2\n";
    read(credentials, config, |aws| {
        for (key, value) in [
            ("aws_access_key_id", "A"),
            ("aws_secret_access_key", "S=1/2+3"),
            ("region", "eu-west-1"),
            ("s3.addressing_style", "path"),
            ("endpoint_url", "http://h:9000"),
        ] {
            assert_eq!(aws.value("profile", "lake", key), Some(value), "{key}");
        }
        assert_eq!(aws.region(), "us-west-2");
        assert!(aws.describe_missing("sea").contains(r#""default", "lake""#));
    });
}

#[test]
fn sections_and_keys_are_found_in_any_case_and_encoding() {
    let text = "  [Default]  \n  AWS_Access_Key_Id = A  \n  Region=eu-west-1\n\
        [ PROFILE  \"my lake\" ]\nregion = x\n[sso-session corp]\nsso_region = y\n";
    let utf16: Vec<u8> = format!("\u{feff}{}", text.replace('\n', "\r\n"))
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    for bytes in [text.as_bytes(), &utf16] {
        read(bytes, "", |aws| {
            assert_eq!(aws.of_profile("aws_access_key_id"), Some("A"));
            assert_eq!(aws.region(), "eu-west-1");
            assert_eq!(aws.value("profile", "my lake", "region"), Some("x"));
            assert_eq!(aws.value("sso-session", "corp", "sso_region"), Some("y"));
        });
    }
}

#[test]
fn a_file_in_another_encoding_is_named_with_its_line() {
    read(b"[default]\nname = caf\xe9\n", "", |aws| {
        let error = name_of(aws.source());
        assert!(error.contains("line 2 is not UTF-8"), "{error}");
    });
}
