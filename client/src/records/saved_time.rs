//! Times in records, for `#[serde(with)]`. Serde's own form cannot hold times before 1970, which files may have.

use std::time::SystemTime;

use millpond_proto::wire::query::PathAttr;
use serde::de::Error as _;
use serde::{Deserialize as _, Deserializer, Serialize as _, Serializer};

/// Writes `time` as seconds and nanoseconds since 1970.
///
/// # Errors
/// If the serializer fails.
pub fn serialize<S: Serializer>(time: &SystemTime, to: S) -> Result<S::Ok, S::Error> {
    PathAttr::pack_time(*time).serialize(to)
}

/// Reads a time.
///
/// # Errors
/// If the deserializer fails, or if the system has no such time.
pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<SystemTime, D::Error> {
    let time = PathAttr::unpack_time(<(i64, u32)>::deserialize(from)?);
    time.ok_or_else(|| D::Error::custom("the time is out of range"))
}
