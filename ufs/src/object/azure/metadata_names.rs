//! Names of user metadata. Azure allows only identifiers, while S3 programs use names like
//! `s3cmd-attrs`. Such names are stored in hexadecimal after a prefix.

const PREFIX: &str = "millpondhex";

/// Returns the name under which Azure keeps the metadata `name`.
pub(super) fn to_stored(name: &str) -> String {
    let is_identifier = name
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
        && !name.starts_with(|first: char| first.is_ascii_digit());
    match is_identifier && !name.starts_with(PREFIX) {
        true => name.to_owned(),
        false => format!("{PREFIX}{}", hex::encode(name)),
    }
}

/// Reverses [`to_stored`].
pub(super) fn from_stored(stored: String) -> String {
    let bytes = stored
        .strip_prefix(PREFIX)
        .and_then(|digits| hex::decode(digits).ok());
    bytes
        .and_then(|bytes| String::from_utf8(bytes).ok())
        .unwrap_or(stored)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_azure_refuses_are_changed() {
        assert_eq!(to_stored("hdi_isfolder"), "hdi_isfolder");
        assert_eq!(to_stored("a-b"), "millpondhex612d62");
        for name in ["mode", "a-b", "1st", "millpondhex61"] {
            assert_eq!(from_stored(to_stored(name)), name);
        }
    }
}
