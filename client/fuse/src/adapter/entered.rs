//! The first and last step of a request: its caller is recorded, and its thread passes the gate.

use std::ops::Deref;
use std::sync::Arc;

use fuser::Request;

use super::{Adapter, MountState};
use crate::callers::caller;
use crate::takeover;

impl Adapter {
    /// Records `request` and its caller, and returns the mount.
    pub(super) fn enter(&self, request: &Request) -> Entered<'_> {
        caller::set_current(request);
        if self.mount.saved.is_some() && !self.mount.read_only {
            takeover::make_buffer_resident(request);
        }
        Entered(&self.mount)
    }
}

/// The mount, for one request. When this is dropped, the thread waits at the mount's gate if that
/// is closed, and so takes no further request.
pub(super) struct Entered<'a>(&'a Arc<MountState>);

impl Deref for Entered<'_> {
    type Target = Arc<MountState>;

    fn deref(&self) -> &Self::Target {
        self.0
    }
}

impl Drop for Entered<'_> {
    fn drop(&mut self) {
        self.0.gate.pass();
    }
}
