//! The differences between S3's protocol and Google's XML API: names of headers, and conditions on
//! generations (<https://cloud.google.com/storage/docs/xml-api/reference-headers>).

use super::encryption::{BUCKET_KEY, GOOGLE_KMS_KEY, KMS_KEY};
use crate::object::backend::StorageFeatures;
use crate::object::client::StoreAnswer;
use crate::object_call::STORE_ENCRYPTION;

/// The provider whose header names a store uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Dialect {
    Amazon,
    /// Uploads in parts support neither conditions nor copied parts
    /// (<https://cloud.google.com/storage/docs/multipart-uploads>).
    Google,
}

impl Dialect {
    /// Returns the name of the header that S3 calls `x-amz-NAME`.
    pub(super) fn header(self, name: &str) -> String {
        format!("{}{name}", self.prefix())
    }

    /// Returns the prefix of headers with user metadata.
    pub(super) const fn user_prefix(self) -> &'static str {
        match self {
            Self::Amazon => "x-amz-meta-",
            Self::Google => "x-goog-meta-",
        }
    }

    /// Returns the header for the CRC32C `sum` of a request's body.
    pub(super) fn checksum(self, sum: &str) -> (&'static str, String) {
        match self {
            Self::Amazon => ("x-amz-checksum-crc32c", sum.to_owned()),
            Self::Google => ("x-goog-hash", format!("crc32c={sum}")),
        }
    }

    /// Returns the headers, beside those of all stores, that a new object loses unless it is
    /// written with them.
    pub(super) const fn system(self) -> &'static [&'static str] {
        match self {
            Self::Amazon => &[
                "expires",
                "x-amz-storage-class",
                "x-amz-website-redirect-location",
                STORE_ENCRYPTION,
                KMS_KEY,
                BUCKET_KEY,
            ],
            Self::Google => &["x-goog-storage-class", GOOGLE_KMS_KEY],
        }
    }

    /// Returns the storage classes and the encryption.
    pub(super) fn storage_features(self) -> StorageFeatures {
        StorageFeatures {
            class_header: Some(self.class()),
            classes: match self {
                Self::Amazon => &[],
                Self::Google => &[("STANDARD_IA", "NEARLINE"), ("GLACIER_IR", "COLDLINE")],
            },
            encryption_header: (self == Self::Amazon).then_some(STORE_ENCRYPTION),
            always_encrypts: self == Self::Google,
        }
    }

    /// Returns the name of the header with the storage class.
    pub(super) const fn class(self) -> &'static str {
        match self {
            Self::Amazon => "x-amz-storage-class",
            Self::Google => "x-goog-storage-class",
        }
    }

    /// Returns the prefix of the provider's own headers.
    const fn prefix(self) -> &'static str {
        match self {
            Self::Amazon => "x-amz-",
            Self::Google => "x-goog-",
        }
    }
}

/// Returns the CRC32C of the object that Google describes in `answer`.
pub(super) fn google_crc32c(answer: &StoreAnswer) -> Option<&str> {
    let values = answer.headers.get_all("x-goog-hash").iter();
    let mut sums = values.flat_map(|value| value.to_str().unwrap_or_default().split(','));
    sums.find_map(|sum| sum.trim().strip_prefix("crc32c="))
}
