//! The limit of the bytes that may be fetched although nobody has read them. Pure.
//!
//! Detectors say what they have seen, and this module alone sets its price. Memory and the speed of
//! the source may lower it further.

/// Most unread bytes of one stream, file or model, in memory and at the nodes together.
pub(crate) const MAX_UNREAD: u64 = 8 << 30;

/// Most bytes that the first read of a file fetches ahead because the last file was read to its end.
pub(crate) const MAX_HEAD_START: u64 = 8 << 20;

/// Bytes at the start of a model's file that a scan of headers may read. A stream there has no more
/// unread ones: if it reads on, the plan takes over.
pub(crate) const MODEL_HEAD: u64 = 16 << 20;

/// Unread bytes for each byte that a stream has read.
const RAMP: u64 = 8;

/// The same for a stream from the start of a file, up to [`MAX_QUICK_START`].
// Such a reader nearly always goes on, and each small window costs it the latency of the store.
const QUICK_RAMP: u64 = 64;
const MAX_QUICK_START: u64 = 256 << 20;

/// One read of this length says as much as two reads do.
pub(super) const CONVINCING: u64 = 1 << 20;

/// The reason to expect further reads.
#[derive(Debug, Clone, Copy)]
pub(super) enum Evidence {
    /// So many `reads` in order, from the start of a file or of an announced range.
    FromStart { reads: u32 },
    /// So many `reads` in order, of a stream that is shorter than those before it.
    ShorterThanUsual { reads: u32 },
    /// So many `reads` in order, from any other place.
    InOrder { reads: u32 },
    /// Reads at equal distances.
    Strided,
    /// Long runs anywhere in a large file.
    LongRuns,
    /// Tensors of a model.
    Model,
}

/// Returns the most unread bytes after `read` bytes that show `evidence`.
pub(super) fn allowance(evidence: Evidence, read: u64) -> u64 {
    let times = |factor: u64| read.saturating_mul(factor);
    // Two adjacent reads may be a coincidence.
    let ramp = |reads: u32| times(RAMP >> (4 - reads.clamp(2, 4)));
    let unread = match evidence {
        Evidence::FromStart { reads: ..2 } if read < CONVINCING => times(RAMP),
        Evidence::FromStart { .. } => times(QUICK_RAMP).min(MAX_QUICK_START).max(times(RAMP)),
        Evidence::ShorterThanUsual { reads } => ramp(reads),
        // It may be a single long read, which then costs twice its bytes at most.
        Evidence::InOrder { reads } => ramp(reads).min(read.max(CONVINCING)),
        Evidence::Strided => times(2),
        Evidence::LongRuns => read,
        Evidence::Model => MAX_UNREAD,
    };
    unread.min(MAX_UNREAD)
}
