//! The checksums of an upload's parts, and the checksum of the whole object that follows from them. Pure.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use crc_fast::{CrcAlgorithm, checksum_combine};
use millpond_ufs::digest::ContentDigest;
use millpond_ufs::shared_upload::StoredPart;
use s3s::crypto::{Checksum as _, Md5};
use s3s::dto::{Checksum, ChecksumAlgorithm, ChecksumType};
use s3s::{S3Error, S3ErrorCode, S3Result};

use crate::objects::checksums::{
    BodyChecksums, VerifiedChecksums, fields, first_of, only, require_kept,
};

/// The ETag and checksum of a part. They are kept in its label: `MD5` or `MD5.ALGORITHM.CHECKSUM`, in hexadecimal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PartSums {
    pub(crate) etag: String,
    /// The name of the algorithm, and the checksum.
    sum: Option<(String, Vec<u8>)>,
}

/// The checksum that a client asked for when it began an upload. It is kept in the upload's note.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct UploadChecksum {
    pub(crate) algorithm: Option<ChecksumAlgorithm>,
    /// True for the checksum of all bytes, false for the checksum of the parts' checksums.
    is_full: bool,
}

impl PartSums {
    /// Returns the sums of a part that has arrived.
    pub(crate) fn new(mut verified: VerifiedChecksums) -> Self {
        let decode = |(name, text): (&str, &mut Option<String>)| {
            Some((
                name.to_owned(),
                BASE64_STANDARD.decode(text.as_ref()?).ok()?,
            ))
        };
        let sum = fields(&mut verified.sent).find_map(decode);
        Self {
            etag: hex::encode(verified.md5),
            sum,
        }
    }

    pub(crate) fn from_label(label: &str) -> Self {
        let (etag, rest) = label.split_once('.').unwrap_or((label, ""));
        let sum = rest
            .split_once('.')
            .and_then(|(name, digits)| Some((name.to_owned(), hex::decode(digits).ok()?)));
        Self {
            etag: etag.to_owned(),
            sum,
        }
    }

    pub(crate) fn to_label(&self) -> String {
        match &self.sum {
            Some((name, sum)) => format!("{}.{name}.{}", self.etag, hex::encode(sum)),
            None => self.etag.clone(),
        }
    }

    /// Returns the checksum in the form of responses.
    pub(crate) fn checksum(&self) -> Checksum {
        let sum = self.sum.as_ref();
        sum.map(|(name, sum)| only(name, BASE64_STANDARD.encode(sum)))
            .unwrap_or_default()
    }
}

impl UploadChecksum {
    /// Checks the parameters of a new upload.
    pub(crate) fn new(
        algorithm: Option<&ChecksumAlgorithm>,
        kind: Option<&ChecksumType>,
    ) -> S3Result<Self> {
        require_kept(algorithm)?;
        let name = algorithm.map(|name| name.as_str().to_ascii_uppercase());
        let is_full = match kind {
            Some(kind) => kind.as_str() == ChecksumType::FULL_OBJECT,
            None => name.as_deref() == Some(ChecksumAlgorithm::CRC64NVME),
        };
        if is_full && name.as_deref().and_then(crc_algorithm).is_none() {
            let message = "A checksum of the type FULL_OBJECT needs one of the CRC algorithms.";
            return Err(S3Error::with_message(S3ErrorCode::InvalidRequest, message));
        }
        Ok(Self {
            algorithm: name.map(Into::into),
            is_full,
        })
    }

    pub(crate) fn from_note(note: &str) -> Self {
        let (name, kind) = note.split_once(' ').unzip();
        Self {
            algorithm: name.map(|name| name.to_owned().into()),
            is_full: kind == Some(ChecksumType::FULL_OBJECT),
        }
    }

    pub(crate) fn to_note(&self) -> String {
        let both = self.algorithm.as_ref().zip(self.kind());
        both.map(|(name, kind)| format!("{} {}", name.as_str(), kind.as_str()))
            .unwrap_or_default()
    }

    /// Returns the type of the checksum; `None` if there is none.
    pub(crate) fn kind(&self) -> Option<ChecksumType> {
        let kind = if self.is_full {
            ChecksumType::FULL_OBJECT
        } else {
            ChecksumType::COMPOSITE
        };
        self.algorithm
            .as_ref()
            .map(|_| ChecksumType::from_static(kind))
    }

    /// Returns the digest of the object that consists of `parts`.
    pub(crate) fn digest(&self, parts: &[StoredPart]) -> ContentDigest {
        let sums: Vec<_> = parts
            .iter()
            .map(|part| PartSums::from_label(&part.label))
            .collect();
        let md5s: Vec<u8> = sums
            .iter()
            .flat_map(|sums| hex::decode(&sums.etag).unwrap_or_default())
            .collect();
        let checksum = self.of_object(parts).and_then(first_of);
        let part_checksums = sums
            .iter()
            .filter_map(|sums| checksum.as_ref().and(sums.sum.as_ref()));
        ContentDigest {
            etag: format!("{}-{}", hex::encode(Md5::checksum(&md5s)), parts.len()),
            size: parts.iter().map(|part| part.size).sum(),
            part_sizes: parts.iter().map(|part| part.size).collect(),
            part_checksums: part_checksums
                .map(|(_, sum)| BASE64_STANDARD.encode(sum))
                .collect(),
            checksum,
            ..ContentDigest::default()
        }
    }

    /// Returns the checksum of the object that consists of `parts`; `None` if the upload or a part has none.
    fn of_object(&self, parts: &[StoredPart]) -> Option<Checksum> {
        let name = self.algorithm.as_ref()?.as_str();
        let sum_of = |part: &StoredPart| {
            PartSums::from_label(&part.label)
                .sum
                .filter(|(own, _)| own == name)
                .map(|(_, sum)| sum)
        };
        let sums: Vec<_> = parts.iter().map(sum_of).collect::<Option<_>>()?;
        if self.is_full {
            let (crc, len) = crc_algorithm(name)?;
            let number = |sum: &[u8]| {
                sum.iter()
                    .fold(0, |number, byte| number << 8 | u64::from(*byte))
            };
            let whole = sums.iter().zip(parts).fold(0, |whole, (sum, part)| {
                checksum_combine(crc, whole, number(sum), part.size)
            });
            return Some(only(
                name,
                BASE64_STANDARD.encode(&whole.to_be_bytes()[8 - len..]),
            ));
        }
        let mut hasher =
            BodyChecksums::new(Checksum::default(), self.algorithm.as_ref(), None).ok()?;
        hasher.update(&sums.concat());
        let (_, sum) = PartSums::new(hasher.verify(None).ok()?).sum?;
        Some(only(
            name,
            format!("{}-{}", BASE64_STANDARD.encode(sum), parts.len()),
        ))
    }
}

/// Reports whether `actual` has every checksum that a client `claimed`. The number of parts after one is optional.
pub(crate) fn confirms(mut actual: Checksum, mut claimed: Checksum) -> bool {
    fn bare(text: &Option<String>) -> Option<&str> {
        text.as_ref()?.split('-').next()
    }
    let mut pairs = fields(&mut actual).zip(fields(&mut claimed));
    pairs.all(|((_, actual), (_, claimed))| claimed.is_none() || bare(claimed) == bare(actual))
}

/// Returns the CRC called `name`, and the bytes of its checksums.
fn crc_algorithm(name: &str) -> Option<(CrcAlgorithm, usize)> {
    match name {
        ChecksumAlgorithm::CRC32 => Some((CrcAlgorithm::Crc32IsoHdlc, 4)),
        ChecksumAlgorithm::CRC32C => Some((CrcAlgorithm::Crc32Iscsi, 4)),
        ChecksumAlgorithm::CRC64NVME => Some((CrcAlgorithm::Crc64Nvme, 8)),
        _ => None,
    }
}
