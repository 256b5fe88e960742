//! Features of S3 that a store lacks. They are learned from refusals, and remembered for the life
//! of the mount.

use std::sync::atomic::{AtomicU16, Ordering};

use crate::object::client::FailedRequest;
use crate::trial::{UNCHECKED_COPIES, UNREADABLE_TAGS};

/// A feature that AWS has and some other stores lack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u16)]
pub(super) enum MissingFeature {
    /// Headers `x-amz-checksum-*` (Backblaze B2).
    Sums = 1,
    /// Copied parts in uploads that were begun with a checksum algorithm (MinIO).
    CopiesWithSums = 2,
    /// Copied parts in any upload.
    Copies = 4,
    /// Parts of unequal length (Cloudflare R2).
    UnequalParts = 8,
    /// Conditions on the object that a write replaces.
    Conditions = 16,
    /// Conditions on the object that an upload in parts replaces (MinIO before May 2024).
    UploadConditions = 32,
    /// Signatures that do not cover the body of their request.
    UnsignedPayloads = 64,
    /// ETags in quotes in the conditions of writes (some releases of Ceph).
    QuotedEtags = 128,
    /// The refusal of a write that should replace a version of a missing object.
    VersionOfMissing = 256,
    /// The permission to read tags, which a policy may withhold on AWS too.
    ReadableTags = 512,
    /// Conditions on the object that a copy replaces.
    CopyConditions = 1024,
    /// AWS's names for the headers of those conditions (Cloudflare R2).
    CopyConditionNames = 2048,
}

/// The features that one store is known to lack.
#[derive(Debug, Default)]
pub(super) struct MissingFeatures(AtomicU16);

impl MissingFeatures {
    /// Returns the features that the store at `url` lacks by its documentation.
    pub(super) fn known_for(url: &str) -> Self {
        let host = url.split("://").nth(1).unwrap_or_default();
        let host = host.split(['/', ':']).next().unwrap_or_default();
        let lacks = if host.ends_with(".r2.cloudflarestorage.com") {
            // https://developers.cloudflare.com/r2/objects/multipart-objects
            // https://developers.cloudflare.com/r2/api/s3/conditional-operations/
            MissingFeature::UnequalParts as u16 | MissingFeature::CopyConditionNames as u16
        } else if host.ends_with(".backblazeb2.com") {
            // https://www.backblaze.com/docs/cloud-storage-s3-compatible-api
            MissingFeature::Sums as u16
        } else {
            0
        };
        Self(AtomicU16::new(lacks))
    }

    /// Reports whether the store is known to lack `what`.
    pub(super) fn lacks(&self, what: MissingFeature) -> bool {
        self.0.load(Ordering::Relaxed) & what as u16 != 0
    }

    /// Returns the text before `if-match` and `if-none-match` in the headers of a copy.
    pub(super) fn copy_condition_prefix(&self) -> &'static str {
        match self.lacks(MissingFeature::CopyConditionNames) {
            true => "cf-copy-destination-",
            false => "",
        }
    }

    /// Returns the promise to users that the store breaks because of a missing feature.
    pub(super) fn caveat(&self) -> Option<&'static str> {
        if self.lacks(MissingFeature::Conditions) {
            return Some(
                "the store does not check conditions of writes: two clients that make the same \
                 file with O_EXCL, or replace it with --if-match, at the same moment may both \
                 succeed",
            );
        }
        if self.lacks(MissingFeature::UploadConditions) {
            return Some(
                "the store does not check conditions of uploads in parts: two clients that make the \
                 same file of more than 8 MiB with O_EXCL, or replace it with --if-match, at the same \
                 moment may both succeed",
            );
        }
        self.lacks(MissingFeature::ReadableTags)
            .then_some(UNREADABLE_TAGS)
    }

    /// Notes that `store` lacks `what`, and logs it the first time.
    pub(super) fn learn(&self, what: MissingFeature, store: &str) {
        // All requests of the mount share what one of them has learned, and only the first one logs
        // it.
        if self.0.fetch_or(what as u16, Ordering::Relaxed) & what as u16 != 0 {
            return;
        }
        let lesson = match what {
            MissingFeature::Sums => "the store refuses CRC32C checksums: it is sent MD5 instead",
            MissingFeature::CopiesWithSums => {
                "the store copies no parts into uploads with CRC32C checksums: they have MD5 instead"
            }
            MissingFeature::Copies => {
                "the store copies no parts of objects: files that change are sent as a whole"
            }
            MissingFeature::VersionOfMissing => {
                "the store replaces objects that are missing: it is asked for them before"
            }
            MissingFeature::UnequalParts => "the store wants parts of equal length",
            MissingFeature::QuotedEtags => "the store wants the ETags in conditions without quotes",
            MissingFeature::UnsignedPayloads => {
                "the store refuses data that is not signed: from now on, it is signed"
            }
            MissingFeature::CopyConditionNames => {
                "the store names the conditions of copies its way"
            }
            MissingFeature::CopyConditions => return tracing::warn!(store, "{UNCHECKED_COPIES}"),
            MissingFeature::ReadableTags => return tracing::warn!(store, "{UNREADABLE_TAGS}"),
            MissingFeature::Conditions | MissingFeature::UploadConditions => {
                return tracing::warn!(store, "{}", self.caveat().unwrap_or_default());
            }
        };
        tracing::info!(store, "{lesson}");
    }
}

/// Reports whether the store says that it lacks something which the request uses. Alibaba OSS does
/// so with status 400.
pub(super) fn is_not_implemented(refused: &FailedRequest) -> bool {
    refused.status == 501 || refused.code == "NotImplemented"
}

/// Reports whether the store may have refused a request because it does not know one of its
/// headers, or this type of request.
pub(super) fn may_be_unknown(refused: &FailedRequest) -> bool {
    let is_general = match refused.status {
        400 => !KNOWN.contains(&refused.code.as_str()),
        405 | 501 => true,
        _ => false,
    };
    is_general && (refused.error.refusal().is_none() || refused.status == 405)
}

/// Error codes with status 400 that have another cause.
const KNOWN: [&str; 10] = [
    "AuthorizationHeaderMalformed",
    "BadDigest",
    "EntityTooLarge",
    "EntityTooSmall",
    "ExpiredToken",
    "InvalidDigest",
    "InvalidToken",
    "KeyTooLongError",
    "MetadataTooLarge",
    "RequestTimeout",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_stores_lack_features_by_their_address() {
        let r2 = MissingFeatures::known_for("https://account.r2.cloudflarestorage.com/bucket");
        assert!(r2.lacks(MissingFeature::UnequalParts) && !r2.lacks(MissingFeature::Sums));
        let b2 = MissingFeatures::known_for("https://s3.us-west-004.backblazeb2.com:443/bucket");
        assert!(b2.lacks(MissingFeature::Sums) && !b2.lacks(MissingFeature::UnequalParts));
        let other = MissingFeatures::known_for("http://127.0.0.1:9000/r2.cloudflarestorage.com");
        assert!(!other.lacks(MissingFeature::UnequalParts));
        assert_eq!(r2.copy_condition_prefix(), "cf-copy-destination-");
        assert_eq!(other.copy_condition_prefix(), "");
        other.learn(MissingFeature::Copies, "s3://b");
        assert!(
            other.lacks(MissingFeature::Copies) && !other.lacks(MissingFeature::CopiesWithSums)
        );
    }
}
