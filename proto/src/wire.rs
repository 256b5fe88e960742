//! Encodings for the network: the protobuf service of the control plane, and the frames of the data plane (over QUIC,
//! TCP, or a Unix socket on the same host).
//!
//! Generated types stay in [`pb`] and in the RPC handlers. All other code uses the domain types of this crate, which
//! `convert.rs` converts.

pub mod batch;
pub mod call;
mod convert;
mod document;
// The frames are not protobuf: the bytes of a block follow a fixed header, and nothing copies them into a message.
pub mod frame;
pub mod local;
mod lock;
pub mod manage;
pub mod query;
pub mod status;
pub mod view_delta;

/// Types and service stubs generated from `control.proto`.
#[allow(missing_docs, missing_debug_implementations, reason = "generated code")]
#[allow(
    clippy::all,
    clippy::or_fun_call,
    unreachable_pub,
    unused_qualifications,
    reason = "generated code"
)]
#[allow(clippy::allow_attributes_without_reason, reason = "generated code")]
#[allow(
    clippy::clone_on_ref_ptr,
    clippy::use_self,
    elided_lifetimes_in_paths,
    reason = "generated code"
)]
// The generated code is checked in, so that a first build needs no protobuf compiler. `proto/tests/proto/generated.rs`
// writes it again when `control.proto` changes.
pub mod pb {
    include!("wire/control.generated.rs");

    /// The object API of gateways, generated from `objects.proto`.
    pub mod objects {
        include!("wire/objects.generated.rs");

        /// The encoded `FileDescriptorSet` of the API, for gRPC reflection.
        pub const DESCRIPTORS: &[u8] = include_bytes!("wire/objects.descriptors");
    }
}

pub use convert::BadMessage;
