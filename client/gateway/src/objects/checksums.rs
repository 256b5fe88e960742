//! The checksums that clients send with an object.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use hyper::HeaderMap;
use millpond_ufs::digest::ContentDigest;
use s3s::checksum::ChecksumHasher;
use s3s::crypto::{Checksum as _, Crc32, Crc32c, Crc64Nvme, Md5, Sha1, Sha256, Sha512};
use s3s::crypto::{XxHash3, XxHash64, XxHash128};
use s3s::dto::{Checksum, ChecksumAlgorithm, ChecksumType};
use s3s::{S3Error, S3ErrorCode, S3Result};

use crate::error::not_implemented;
use crate::objects::headers::header_text;

/// Computes the checksums of a body, and compares them with those that the client sent.
#[derive(Default)]
pub(crate) struct BodyChecksums {
    expected: Checksum,
    /// The header `Content-MD5`, decoded.
    expected_md5: Option<[u8; 16]>,
    /// It takes kilobytes, and is moved through several futures.
    hasher: Box<ChecksumHasher>,
    md5: Md5,
}

/// Returns the checksums that the input of a request with a body announces.
macro_rules! checksums_of {
    ($input:expr) => {
        $crate::objects::checksums::BodyChecksums::new(
            $crate::objects::checksums::copy_checksums!(
                $input,
                s3s::dto::Checksum {
                    checksum_md5: $input.checksum_md5.clone(),
                    checksum_sha512: $input.checksum_sha512.clone(),
                    checksum_xxhash3: $input.checksum_xxhash3.clone(),
                    checksum_xxhash64: $input.checksum_xxhash64.clone(),
                    checksum_xxhash128: $input.checksum_xxhash128.clone(),
                    ..Default::default()
                }
            ),
            $input.checksum_algorithm.as_ref(),
            $input.content_md5.as_deref(),
        )
    };
}

/// Returns `$to` with the checksums of `$from`. Many of the S3 library's types have these five fields.
macro_rules! copy_checksums {
    ($from:expr, $to:expr) => {{
        let (from, mut to) = (&$from, $to);
        to.checksum_crc32.clone_from(&from.checksum_crc32);
        to.checksum_crc32c.clone_from(&from.checksum_crc32c);
        to.checksum_crc64nvme.clone_from(&from.checksum_crc64nvme);
        to.checksum_sha1.clone_from(&from.checksum_sha1);
        to.checksum_sha256.clone_from(&from.checksum_sha256);
        to
    }};
}

pub(crate) use {checksums_of, copy_checksums};

/// The algorithms whose checksums are kept with an object.
pub(crate) const ALGORITHMS: [&str; 5] = ["CRC32", "CRC32C", "CRC64NVME", "SHA1", "SHA256"];

/// The algorithms whose checksums are verified in an upload, and then forgotten.
const UNKEPT_ALGORITHMS: [&str; 5] = ["MD5", "SHA512", "XXHASH3", "XXHASH64", "XXHASH128"];

/// The checksums of a body that arrived completely.
#[derive(Debug, Clone)]
pub(crate) struct VerifiedChecksums {
    /// The checksums that the client sent. The response repeats them.
    pub(crate) sent: Checksum,
    pub(crate) md5: [u8; 16],
}

impl VerifiedChecksums {
    /// Returns the digest of an object with these checksums and `size` bytes.
    pub(crate) fn digest(&self, size: u64) -> ContentDigest {
        ContentDigest {
            etag: hex::encode(self.md5),
            size,
            checksum: first_of(self.sent.clone()),
            ..ContentDigest::default()
        }
    }
}

impl BodyChecksums {
    /// Returns the checksums `expected` and `content_md5`, and those of `algorithm`, which may follow the body.
    ///
    /// # Errors
    /// `InvalidDigest`.
    pub(crate) fn new(
        expected: Checksum,
        algorithm: Option<&ChecksumAlgorithm>,
        content_md5: Option<&str>,
    ) -> S3Result<Self> {
        let name = algorithm.map(|name| name.as_str().to_ascii_uppercase());
        if !name
            .as_deref()
            .is_some_and(|name| UNKEPT_ALGORITHMS.contains(&name))
        {
            require_kept(algorithm)?;
        }
        let algorithm = name.as_deref();
        let needs = |value: &Option<String>, name| value.is_some() || algorithm == Some(name);
        let hasher = ChecksumHasher {
            crc32: needs(&expected.checksum_crc32, ChecksumAlgorithm::CRC32).then(Crc32::new),
            crc32c: needs(&expected.checksum_crc32c, ChecksumAlgorithm::CRC32C).then(Crc32c::new),
            crc64nvme: needs(&expected.checksum_crc64nvme, ChecksumAlgorithm::CRC64NVME)
                .then(Crc64Nvme::new),
            sha1: needs(&expected.checksum_sha1, ChecksumAlgorithm::SHA1).then(Sha1::new),
            sha256: needs(&expected.checksum_sha256, ChecksumAlgorithm::SHA256).then(Sha256::new),
            md5: needs(&expected.checksum_md5, ChecksumAlgorithm::MD5).then(Md5::new),
            sha512: needs(&expected.checksum_sha512, ChecksumAlgorithm::SHA512).then(Sha512::new),
            xxhash3: needs(&expected.checksum_xxhash3, ChecksumAlgorithm::XXHASH3)
                .then(XxHash3::new),
            xxhash64: needs(&expected.checksum_xxhash64, ChecksumAlgorithm::XXHASH64)
                .then(XxHash64::new),
            xxhash128: needs(&expected.checksum_xxhash128, ChecksumAlgorithm::XXHASH128)
                .then(XxHash128::new),
        };
        let expected_md5 = match content_md5 {
            Some(text) => Some(decode_md5(text).ok_or(S3ErrorCode::InvalidDigest)?),
            None => None,
        };
        Ok(Self {
            expected,
            expected_md5,
            hasher: Box::new(hasher),
            md5: Md5::new(),
        })
    }

    /// Adds the next bytes of the body.
    pub(crate) fn update(&mut self, data: &[u8]) {
        self.hasher.update(data);
        self.md5.update(data);
    }

    /// Compares all checksums, also with those in `trailers`, and returns them.
    ///
    /// # Errors
    /// `BadDigest`.
    pub(crate) fn verify(mut self, trailers: Option<&HeaderMap>) -> S3Result<VerifiedChecksums> {
        let trailer = |name: &str| header_text(trailers?, format!("x-amz-checksum-{name}"));
        let mut found = self.hasher.finalize();
        let (expected, computed) = (all_fields(&mut self.expected), all_fields(&mut found));
        let is_equal = expected
            .zip(computed)
            .all(|((name, expected), (_, found))| {
                let expected = expected.as_deref().or_else(|| trailer(name));
                expected.is_none() || expected == found.as_deref()
            });
        let md5 = self.md5.finalize();
        let is_md5 = self.expected_md5.is_none_or(|expected| md5 == expected);
        if !is_equal || !is_md5 {
            return Err(S3Error::with_message(
                S3ErrorCode::BadDigest,
                "The checksum that you sent does not match the data that arrived.",
            ));
        }
        Ok(VerifiedChecksums { sent: found, md5 })
    }
}

/// Refuses an algorithm whose checksum cannot be kept with an object.
pub(crate) fn require_kept(algorithm: Option<&ChecksumAlgorithm>) -> S3Result<()> {
    match algorithm.map(|name| name.as_str().to_ascii_uppercase()) {
        Some(name) if !ALGORITHMS.contains(&&*name) => {
            Err(not_implemented("this checksum algorithm"))
        }
        _ => Ok(()),
    }
}

/// Decodes the value of `Content-MD5`.
fn decode_md5(text: &str) -> Option<[u8; 16]> {
    BASE64_STANDARD.decode(text).ok()?.try_into().ok()
}

/// Returns the field of each algorithm in [`ALGORITHMS`], with its name.
pub(crate) fn fields(
    all: &mut Checksum,
) -> impl Iterator<Item = (&'static str, &mut Option<String>)> {
    all_fields(all).take(ALGORITHMS.len())
}

/// Returns [`fields`], and then those of [`UNKEPT_ALGORITHMS`].
fn all_fields(all: &mut Checksum) -> impl Iterator<Item = (&'static str, &mut Option<String>)> {
    ALGORITHMS.into_iter().chain(UNKEPT_ALGORITHMS).zip([
        &mut all.checksum_crc32,
        &mut all.checksum_crc32c,
        &mut all.checksum_crc64nvme,
        &mut all.checksum_sha1,
        &mut all.checksum_sha256,
        &mut all.checksum_md5,
        &mut all.checksum_sha512,
        &mut all.checksum_xxhash3,
        &mut all.checksum_xxhash64,
        &mut all.checksum_xxhash128,
    ])
}

/// Returns checksums with `text` for the algorithm `name`, and no others.
pub(crate) fn only(name: &str, text: String) -> Checksum {
    let mut all = Checksum::default();
    if let Some((_, field)) = fields(&mut all).find(|(own, _)| *own == name) {
        *field = Some(text);
    }
    all
}

/// Returns the algorithm and the value of the first checksum in `all`.
pub(crate) fn first_of(mut all: Checksum) -> Option<(String, String)> {
    fields(&mut all).find_map(|(name, value)| Some((name.to_owned(), value.take()?)))
}

/// Returns the type of an object's checksum. One of the parts' checksums ends with their number.
pub(crate) fn type_of(value: &str) -> &'static str {
    match value.contains('-') {
        true => ChecksumType::COMPOSITE,
        false => ChecksumType::FULL_OBJECT,
    }
}

/// Returns the checksum in `digest` with its type, in the form of responses.
pub(crate) fn of_digest(digest: &ContentDigest) -> Checksum {
    let Some((name, value)) = &digest.checksum else {
        return Checksum::default();
    };
    Checksum {
        checksum_type: Some(ChecksumType::from_static(type_of(value))),
        ..only(name, value.clone())
    }
}
