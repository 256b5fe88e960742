//! Calls that change the mount table.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use millpond_proto::wire::pb;
use millpond_proto::{Mount, MountPath};

use super::{ControlClient, Stub};
use crate::NetError;
use crate::control::types::{MountChecks, MountResult};

impl ControlClient {
    /// Mounts the store `ufs` at `path` after the given checks.
    ///
    /// # Errors
    /// `Invalid` if the path is taken, the URI of the store is wrong, or a cache node cannot use
    /// the store; `Unavailable` if no coordinator answers.
    pub fn add_mount(
        &self,
        path: &MountPath,
        ufs: &str,
        options: BTreeMap<String, String>,
        checks: MountChecks,
    ) -> BoxFuture<'_, Result<MountResult, NetError>> {
        let request = pb::AddMountRequest {
            path: path.to_string(),
            ufs: ufs.to_owned(),
            options,
            r#try: checks.tries,
            dry_run: checks.dry_run,
        };
        let call = self.call("add the mount", Stub::add_mount, request);
        Box::pin(async move { Ok(call.await?.try_into()?) })
    }

    /// Sets and removes options of the mount at `path` after the given checks.
    ///
    /// # Errors
    /// `NotFound` if there is no such mount; `Invalid` if a cache node cannot use the store with these options;
    /// `Unavailable` if no coordinator answers.
    pub fn update_mount(
        &self,
        path: &MountPath,
        set: BTreeMap<String, String>,
        unset: Vec<String>,
        checks: MountChecks,
    ) -> BoxFuture<'_, Result<MountResult, NetError>> {
        let request = pb::UpdateMountRequest {
            path: path.to_string(),
            set,
            unset,
            r#try: checks.tries,
            dry_run: checks.dry_run,
        };
        let call = self.call("update the mount", Stub::update_mount, request);
        Box::pin(async move { Ok(call.await?.try_into()?) })
    }

    /// Removes the mount at `path` and returns it.
    ///
    /// # Errors
    /// `NotFound` if there is no such mount; `Unavailable` if no coordinator answers.
    pub fn remove_mount(&self, path: &MountPath) -> BoxFuture<'_, Result<Mount, NetError>> {
        let request = pb::RemoveMountRequest {
            path: path.to_string(),
        };
        let call = self.call("remove the mount", Stub::remove_mount, request);
        Box::pin(async move { Ok(MountResult::try_from(call.await?)?.mount) })
    }
}
