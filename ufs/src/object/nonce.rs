//! The proof that an object comes from a certain write.
//!
//! A conditional write whose answer was lost is sent again, and is then refused because of its own
//! object, or of another writer's. Equal bytes do not tell these apart: all empty lock files are
//! equal. So each conditional write has a random value in its user metadata. That is never used
//! again, so it does no harm on a copy of the object.

use std::borrow::Cow;

use super::attributes::MOST_METADATA;
use super::backend::ExtraHeaders;
use super::posix;
use crate::write::Condition;

/// Name of the user metadata with the random value.
pub(super) const NONCE: &str = "millpond-nonce";

/// Bytes that some stores count for each user metadata beside its name and value.
const PREFIX_LEN: usize = "x-amz-meta-".len();

/// Returns `extra` with a new nonce, or without any if the user metadata leaves no room for it.
pub(super) fn with_new(extra: &ExtraHeaders) -> ExtraHeaders {
    let mut extra = extra.clone();
    let nonce = format!("{:032x}", rand::random::<u128>());
    extra.user.insert(NONCE.to_owned(), nonce);
    if posix::metadata_size(&extra) + PREFIX_LEN * extra.user.len() > MOST_METADATA {
        extra.user.remove(NONCE);
    }
    extra
}

/// Returns the headers that a write of `extra` under `condition` sends.
pub(super) fn for_write<'a>(
    extra: &'a ExtraHeaders,
    condition: &Condition,
) -> Cow<'a, ExtraHeaders> {
    match condition {
        Condition::Any => Cow::Borrowed(extra),
        Condition::Absent | Condition::Version(_) => Cow::Owned(with_new(extra)),
    }
}

/// The evidence in an object's headers about a write that has sent the same bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Authorship {
    /// Nothing tells the object from that of the write.
    Own,
    /// Another write has made the object.
    Foreign,
    /// The object lacks the nonce, so it is foreign unless the store drops user metadata.
    NonceMissing,
}

impl Authorship {
    /// Compares the headers that were `sent` with those that are `found`.
    pub(super) fn of(sent: &ExtraHeaders, found: &ExtraHeaders) -> Self {
        let values = |name| (sent.user.get(name), found.user.get(name));
        match (values(NONCE), values(posix::MTIME)) {
            ((Some(_), None), _) => Self::NonceMissing,
            ((sent, found), _) if sent != found => Self::Foreign,
            // A copy has only the metadata of its source, which may have no nonce.
            (_, (Some(sent), Some(found))) if sent != found => Self::Foreign,
            _ => Self::Own,
        }
    }
}
