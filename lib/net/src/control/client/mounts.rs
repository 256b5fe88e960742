//! Calls that change the mount table.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use millpond_proto::wire::pb;
use millpond_proto::{Mount, MountPath};

use super::ControlClient;
use crate::NetError;
use crate::control::types::{MountChecks, MountResult};

impl ControlClient {
    /// Mounts the store `ufs` at `path`.
    ///
    /// # Errors
    /// `Invalid` if the path is taken, or the URI of the store is wrong; `Unavailable` if no coordinator answers.
    pub fn add_mount<'a>(
        &'a self,
        path: &'a MountPath,
        ufs: &'a str,
        options: BTreeMap<String, String>,
    ) -> BoxFuture<'a, Result<Mount, NetError>> {
        Box::pin(async move {
            let added = self.add_mount_with(path, ufs, options, MountChecks::default());
            Ok(added.await?.mount)
        })
    }

    /// Mounts the store `ufs` at `path` after the given checks.
    ///
    /// # Errors
    /// Like [`add_mount`](Self::add_mount). `Invalid` also if a cache node cannot use the store.
    pub fn add_mount_with<'a>(
        &'a self,
        path: &'a MountPath,
        ufs: &'a str,
        options: BTreeMap<String, String>,
        checks: MountChecks,
    ) -> BoxFuture<'a, Result<MountResult, NetError>> {
        Box::pin(async move {
            let request = pb::AddMountRequest {
                path: path.to_string(),
                ufs: ufs.to_owned(),
                options,
                r#try: checks.tries,
                dry_run: checks.dry_run,
            };
            let response = self
                .call("add the mount", request, |mut stub, request| async move {
                    stub.add_mount(request).await
                })
                .await?;
            Ok(response.try_into()?)
        })
    }

    /// Sets and removes options of the mount at `path` after the given checks.
    ///
    /// # Errors
    /// `NotFound` if there is no such mount; `Invalid` if a cache node cannot use the store with these options;
    /// `Unavailable` if no coordinator answers.
    pub fn update_mount<'a>(
        &'a self,
        path: &'a MountPath,
        set: BTreeMap<String, String>,
        unset: Vec<String>,
        checks: MountChecks,
    ) -> BoxFuture<'a, Result<MountResult, NetError>> {
        Box::pin(async move {
            let request = pb::UpdateMountRequest {
                path: path.to_string(),
                set,
                unset,
                r#try: checks.tries,
                dry_run: checks.dry_run,
            };
            let response = self
                .call(
                    "update the mount",
                    request,
                    |mut stub, request| async move { stub.update_mount(request).await },
                )
                .await?;
            Ok(response.try_into()?)
        })
    }

    /// Removes the mount at `path` and returns it.
    ///
    /// # Errors
    /// `NotFound` if there is no such mount; `Unavailable` if no coordinator answers.
    pub fn remove_mount<'a>(
        &'a self,
        path: &'a MountPath,
    ) -> BoxFuture<'a, Result<Mount, NetError>> {
        Box::pin(async move {
            let request = pb::RemoveMountRequest {
                path: path.to_string(),
            };
            let response = self
                .call(
                    "remove the mount",
                    request,
                    |mut stub, request| async move { stub.remove_mount(request).await },
                )
                .await?;
            Ok(MountResult::try_from(response)?.mount)
        })
    }
}
