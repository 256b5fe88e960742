//! Keys that listings hide: those with a name that no file can have, and objects with the name of a
//! directory. They belong to their directory, and are moved and removed with it.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use futures::{StreamExt as _, TryStreamExt as _, stream};

use super::pager::sort_key;
use super::{HeadResult, ObjectBackend, ObjectMeta, ObjectTree};
use crate::error::{UfsError, UfsOp};
use crate::metadata::{Metadata, UfsEntry};
use crate::name::{UNFINISHED, find_fault};
use crate::write::Condition;

/// Requests that one call has in flight.
const PARALLEL_REQUESTS: usize = 16;

impl<B: ObjectBackend> ObjectTree<B> {
    /// Copies the hidden keys of the tree at `from` to the tree at `to`, and returns their number.
    pub(super) async fn copy_hidden(&self, from: &str, to: &str) -> Result<u64, UfsError> {
        let from = self.writable_key(UfsOp::Copy, from).await?;
        let to = self.writable_key(UfsOp::Copy, to).await?;
        let hidden = self.hidden_in_tree(&from).await?;
        let count = hidden.len() as u64;
        let (from, to) = (&from, &to);
        let copy = |object: ObjectMeta| async move {
            let rest = &object.key[from.len()..];
            // The writer of such an object looks for it at its old place.
            if !rest.split('/').any(|name| name.starts_with(UNFINISHED)) {
                let key = format!("{to}{rest}");
                self.writer()
                    .copy(UfsOp::Copy, &object, &key, None, &Condition::Any)
                    .await?;
            }
            Ok(())
        };
        let copies = stream::iter(hidden)
            .map(copy)
            .buffer_unordered(PARALLEL_REQUESTS);
        copies.try_collect().await.map(|()| count)
    }

    /// Removes the hidden keys of the tree at `path`.
    pub(super) async fn remove_hidden(&self, path: &str) -> Result<(), UfsError> {
        let key = self.writable_key(UfsOp::Remove, path).await?;
        self.delete_all(self.hidden_in_tree(&key).await?).await
    }

    /// Removes the keys that begin with `below` if a listing of that directory shows none of them.
    /// Reports whether that was so.
    pub(super) async fn remove_if_all_hidden(&self, below: &str) -> Result<bool, UfsError> {
        let mut objects = self.objects_below(below).await?;
        objects.remove(below);
        let is_shown = |key: &String| {
            find_fault(key[below.len()..].split('/').next().unwrap_or_default()).is_none()
        };
        if objects.keys().any(is_shown) {
            return Ok(false);
        }
        tracing::warn!(
            directory = self.backend.uri_of(below),
            keys = objects.len(),
            first = objects.keys().next(),
            "a directory is removed with keys that no listing shows"
        );
        self.delete_all(objects.into_values().collect()).await?;
        Ok(true)
    }

    /// Reports whether the directory at `key` has an object of its own name: a marker of another
    /// tool, or a file that it hides.
    pub(super) async fn has_namesake(&self, key: &str, below: &str) -> Result<bool, UfsError> {
        Ok(match self.needs_head.load(Ordering::Relaxed) {
            true => self.backend.head(key).await? != HeadResult::Nothing,
            false => self.look_up(key, below).await?.0.is_some(),
        })
    }

    /// Turns those of `entries` into directories that are empty blobs which stand for one. Azure's
    /// listings do not tell, so each empty blob costs a request.
    pub(super) async fn find_folder_blobs(
        &self,
        below: &str,
        entries: &mut [UfsEntry],
    ) -> Result<(), UfsError> {
        if !self.backend.has_folder_blobs() {
            return Ok(());
        }
        let empty =
            |entry: &&mut UfsEntry| !entry.metadata.is_directory() && entry.metadata.size == 0;
        let mut checks = Vec::new();
        for entry in entries.iter_mut().filter(empty) {
            checks.push(async move {
                if self.backend.head(&format!("{below}{}", entry.name)).await?
                    == HeadResult::Directory
                {
                    entry.metadata = Metadata::directory();
                }
                Ok::<(), UfsError>(())
            });
        }
        stream::iter(checks)
            .buffer_unordered(PARALLEL_REQUESTS)
            .try_collect::<()>()
            .await?;
        entries.sort_by_cached_key(sort_key);
        Ok(())
    }

    /// Returns the hidden objects of the directory at `key` and of all below it.
    async fn hidden_in_tree(&self, key: &str) -> Result<Vec<ObjectMeta>, UfsError> {
        let below = format!("{key}/");
        let ((namesake, is_directory), objects) =
            futures::try_join!(self.look_up(key, &below), self.objects_below(&below))?;
        let is_hidden = |object: &&ObjectMeta| {
            let rest = &object.key[below.len()..];
            let has_bad_name = || {
                rest.strip_suffix('/')
                    .unwrap_or(rest)
                    .split('/')
                    .any(|name| find_fault(name).is_some())
            };
            let directory = format!("{}/", object.key);
            let has_directory = || {
                objects
                    .range(directory.clone()..)
                    .next()
                    .is_some_and(|(key, _)| key.starts_with(&directory))
            };
            !rest.is_empty() && (has_bad_name() || (!rest.ends_with('/') && has_directory()))
        };
        let hidden = objects.values().filter(is_hidden).cloned();
        Ok(hidden.chain(namesake.filter(|_| is_directory)).collect())
    }

    /// Returns all objects whose keys begin with `below`, by key.
    async fn objects_below(&self, below: &str) -> Result<BTreeMap<String, ObjectMeta>, UfsError> {
        let (mut objects, mut token) = (BTreeMap::new(), None);
        loop {
            let page = self.backend.flat_page(below, token).await?;
            objects.extend(
                page.objects
                    .into_iter()
                    .map(|object| (object.key.clone(), object)),
            );
            token = page.next;
            if token.is_none() {
                return Ok(objects);
            }
        }
    }

    async fn delete_all(&self, objects: Vec<ObjectMeta>) -> Result<(), UfsError> {
        let delete = |object: ObjectMeta| async move {
            self.writer().delete(UfsOp::Remove, &object.key).await
        };
        stream::iter(objects)
            .map(delete)
            .buffer_unordered(PARALLEL_REQUESTS)
            .try_collect()
            .await
    }
}
