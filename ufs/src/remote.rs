//! A store that another process accesses for this one, which has no credentials.
//!
//! | module | holds |
//! |---|---|
//! | [`call`] | calls and their answers |
//! | `client` | [`RemoteUfs`]: the [`Ufs`](crate::Ufs) of the process without credentials |
//! | `server` | [`CallServer`]: runs the calls on a store that it can reach |
//!
//! A [`CallCarrier`] takes calls from one to the other.

pub mod call;
mod client;
mod server;

use std::fmt::Debug;

use async_trait::async_trait;
use bytes::Bytes;
use millpond_proto::ErrorKind;

pub use call::{RemoteAnswer, RemoteCall};
pub use client::RemoteUfs;
pub use server::CallServer;

/// Most bytes that are sent with one call or answer.
pub const MAX_DATA: u32 = 32 << 20;

/// The data of a call that begins an upload which will be completed under a condition.
// It travels as the data of the call, whose fields are fixed by the wire format.
const CONDITIONAL_UPLOAD: &[u8] = &[1];

/// Takes calls to processes that run them.
#[async_trait]
pub trait CallCarrier: Debug + Send + Sync + 'static {
    /// Has `call` run with its `data`. `by` names the process that has begun an upload or list for
    /// this store; without it any process may run the call.
    ///
    /// # Errors
    /// No process answers. With `Timeout` and `Unavailable`, a call that
    /// [changes](RemoteCall::changes) the store may have taken place.
    async fn carry(
        &self,
        by: Option<u64>,
        call: &RemoteCall,
        data: Bytes,
    ) -> Result<CarriedCall, (ErrorKind, String)>;
}

/// The result of a call, and the process that ran it.
#[derive(Debug)]
pub struct CarriedCall {
    /// Number of the process that ran the call.
    pub by: u64,
    /// Answer of that process.
    pub answer: RemoteAnswer,
    /// Bytes that belong to the answer.
    pub data: Bytes,
}

/// Serialization of times as seconds and nanoseconds since 1970, which may be negative.
pub(crate) mod packed_time {
    use std::time::SystemTime;

    use millpond_proto::wire::query::PathAttr;
    use serde::{Deserialize as _, Deserializer, Serialize as _, Serializer};

    pub(crate) fn serialize<S: Serializer>(
        time: &Option<SystemTime>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        time.map(PathAttr::pack_time).serialize(to)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<SystemTime>, D::Error> {
        let packed = Option::<(i64, u32)>::deserialize(from)?;
        Ok(packed.and_then(PathAttr::unpack_time))
    }
}
