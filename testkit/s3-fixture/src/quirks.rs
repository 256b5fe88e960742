//! Differences between AWS and other stores that use S3's protocol.

use parking_lot::Mutex;

/// A difference between a store and AWS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quirk {
    /// Parts cannot be copied into an upload that began with a checksum algorithm.
    // MinIO does so.
    CopiesNeedSums,
    /// Parts cannot be copied.
    NoCopies,
    /// All parts except the last one must have the same length.
    // Cloudflare R2 does so.
    EqualParts,
    /// Requests with checksums are refused.
    // Backblaze B2 does so.
    NoSums,
    /// Uploads whose signature does not cover their body are refused.
    // StorageFabric does so (https://github.com/fsspec/s3fs/issues/380).
    NoUnsignedPayloads,
    /// Writes with conditions are refused.
    // Backblaze B2 does so.
    NoConditions,
    /// The condition of a completion is ignored.
    // MinIO did so before May 2024.
    BlindUploads,
    /// Conditions of all writes are ignored.
    BlindWrites,
    /// The next completion meets another writer, and its upload is lost. Later ones succeed.
    // AWS demands a new upload after such a conflict
    // (https://docs.aws.amazon.com/AmazonS3/latest/API/API_CompleteMultipartUpload.html).
    ConflictOnce,
}

/// The quirks of a fixture.
#[derive(Debug, Default)]
pub struct Quirks(Mutex<Vec<Quirk>>);

impl Quirks {
    /// Adds a quirk.
    pub fn add(&self, quirk: Quirk) {
        self.0.lock().push(quirk);
    }

    /// Removes a quirk, and returns `false` if the store did not have it.
    pub fn remove(&self, quirk: Quirk) -> bool {
        let mut quirks = self.0.lock();
        let had = quirks.contains(&quirk);
        quirks.retain(|other| *other != quirk);
        had
    }

    /// Reports whether the store has a quirk.
    pub(crate) fn has(&self, quirk: Quirk) -> bool {
        self.0.lock().contains(&quirk)
    }
}
