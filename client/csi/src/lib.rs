//! The CSI driver: gives containers Millpond mounts as volumes.
//! This package is a part of Millpond's own programs, and is not meant for others.
//!
//! A volume has one mount on each host, at its staging path, and each pod gets a bind mount of it. The mount is an
//! ordinary `millpond mount --background`, so it does not depend on the driver's process. An inline volume, and
//! one with its pod's identity, has a mount for each pod instead.
//!
//! | module | holds |
//! |---|---|
//! | [`pb`] | messages and services, generated from `csi.proto` |
//! | `config`, `error` | [`DriverConfig`]; errors at the start, and the statuses of failed calls |
//! | `driver`, `socket` | [`Driver`]: serves the three services on a Unix socket |
//! | `authority` | accepts clients that name the socket as their host |
//! | `identity`, `controller`, `node` | the services: check a request, call the modules below, answer |
//! | `calls` | runs the calls of one volume in turn, and each to its end |
//! | `capability`, `capacity` | checks of the fields that several requests have |
//! | `volume` | converts ids, attributes, mount options and secrets into the settings of a mount |
//! | `pod_identity` | the settings with which a mount gets the cloud credentials of a pod's service account |
//! | `catalog` | the directories and records of dynamic volumes in their store |
//! | `host` | the mounts and bind mounts of this host, their records, health, metrics and repair |
//! | `launch`, `mounter` | runs `millpond mount`; [`Mounter`], which does so in another container |
//!
//! # Invariants
//! - The driver keeps nothing in memory that a call depends on. A record is written before the thing that it describes
//!   is made, and removed after it, so a repeated call finds what an interrupted one left.
//! - Nothing is deleted recursively at a path that a request names, nor in a store without the volume's record.
//! - No type that holds a secret shows it through `Debug`.
//!
//! `csi.proto` is version 1.3.0 of <https://github.com/container-storage-interface/spec>, unchanged. It is the work of
//! the authors of that specification, under the Apache License 2.0.

mod authority;
mod calls;
mod capability;
mod capacity;
mod catalog;
mod config;
mod controller;
mod driver;
mod error;
mod host;
mod identity;
mod launch;
mod mounter;
mod node;
mod pod_identity;
mod socket;
mod volume;

pub use config::DriverConfig;
pub use driver::Driver;
pub use mounter::Mounter;
pub use pod_identity::ServiceAccounts;

/// The name by which storage classes and volumes refer to the driver.
pub const DRIVER_NAME: &str = "csi.millpond.io";

/// Types and service stubs generated from `csi.proto`.
#[allow(
    missing_docs,
    missing_debug_implementations,
    elided_lifetimes_in_paths,
    unreachable_pub,
    unused_qualifications,
    unused_variables,
    clippy::all,
    clippy::allow_attributes_without_reason,
    clippy::clone_on_ref_ptr,
    clippy::or_fun_call,
    clippy::use_self,
    reason = "generated code"
)]
// Checked in, so that a first build needs no protobuf compiler. `tests/generated.rs` writes it again.
pub mod pb {
    include!("csi.generated.rs");
}
