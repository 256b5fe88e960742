//! Keys that listings hide: those with a name that no file can have, objects with the name of a
//! directory, and markers with content. They move with their directory. `rmdir` deletes the empty
//! ones, and is refused if any has data.

use std::collections::{BTreeMap, HashSet};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::Ordering;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_proto::Refusal;

use super::{HeadResult, ObjectMeta, ObjectTree};
use crate::error::{UfsError, UfsOp};
use crate::metadata::{Metadata, UfsEntry};
use crate::name::{UNFINISHED, find_fault};
use crate::object_call::{KeyBatch, KeyState};
use crate::write::Condition;

/// Requests that one call has in flight.
const PARALLEL_REQUESTS: usize = 16;

/// Most keys that an error names.
const MAX_NAMED_KEYS: usize = 10;

/// Reports whether `key`, which begins with `below`, makes an entry in the listing of that directory.
pub(super) fn is_listed(below: &str, key: &str) -> bool {
    let rest = key.strip_prefix(below).unwrap_or(key);
    find_fault(rest.split('/').next().unwrap_or_default()).is_none()
}

impl ObjectTree {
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

    /// Is refused as `NotEmpty` if a hidden key of the tree at `path` has data.
    pub(super) async fn check_hidden(&self, path: &str) -> Result<(), UfsError> {
        let key = self.key(UfsOp::List, path)?;
        self.refuse_data(path, &self.hidden_in_tree(&key).await?)
    }

    /// Returns the keys below the directory at `path` that have data and that no listing shows,
    /// without Millpond's own.
    // The tree may be huge, and its keys may come in any order. So only hashes of files are kept.
    pub(super) async fn list_hidden(&self, path: &str) -> Result<KeyBatch, UfsError> {
        let below = self.directory(path)?;
        let hasher = RandomState::new();
        let mut files = HashSet::new();
        let mut directories = HashSet::<Box<str>>::new();
        let mut hidden = Vec::new();
        let mut token = None;
        loop {
            let page = self.backend.flat_page(&below, token).await?;
            for object in &page.objects {
                let key = object.key.strip_prefix(&below).unwrap_or_default();
                for (end, _) in key.rmatch_indices('/') {
                    if directories.contains(&key[..end]) {
                        break;
                    }
                    directories.insert(key[..end].into());
                }
                if object.size == 0 || key.split('/').any(|name| name.starts_with(UNFINISHED)) {
                    continue;
                }
                if key.split('/').all(|name| find_fault(name).is_none()) {
                    files.insert(hasher.hash_one(key));
                } else if hidden.len() < KeyBatch::MAX_HIDDEN {
                    hidden.push(key.to_owned());
                }
            }
            token = page.next;
            if token.is_none() {
                break;
            }
        }
        let namesakes = (directories.into_iter())
            .filter(|key| files.contains(&hasher.hash_one(&**key)))
            .take(KeyBatch::MAX_HIDDEN);
        hidden.extend(namesakes.map(String::from));
        hidden.sort_unstable();
        Ok(KeyBatch {
            keys: Vec::from_iter(hidden.into_iter().map(|key| (key, KeyState::Undescribed))),
            ..KeyBatch::default()
        })
    }

    /// Refuses the removal of the directory at `path` if any of its `hidden` objects has data.
    pub(super) fn refuse_data(&self, path: &str, hidden: &[ObjectMeta]) -> Result<(), UfsError> {
        let mut with_data = hidden.iter().filter(|object| object.size > 0);
        let named = with_data.by_ref().take(MAX_NAMED_KEYS);
        let mut keys: Vec<_> = named.map(|object| format!("{:?}", object.key)).collect();
        if keys.is_empty() {
            return Ok(());
        }
        if let more @ 1.. = with_data.count() {
            keys.push(format!("and {more} more"));
        }
        let cause = format!("it has data that no listing shows: {}", keys.join(", "));
        let error = self.refused(Refusal::NotEmpty, UfsOp::RemoveDir, path, &cause);
        Err(error.with_hint("`millpond fs rm -r` removes the directory with these keys"))
    }

    /// Returns the objects whose keys begin with `below`, or `None` if a listing shows any of them.
    pub(super) async fn all_hidden(
        &self,
        below: &str,
    ) -> Result<Option<Vec<ObjectMeta>>, UfsError> {
        let objects = self.objects_below(below).await?;
        let shows_any = objects.keys().any(|key| is_listed(below, key));
        Ok((!shows_any).then(|| objects.into_values().collect()))
    }

    /// Returns the object with the name of the directory at `key`: a marker of another tool, or a
    /// file that the directory hides.
    pub(super) async fn namesake(
        &self,
        key: &str,
        below: &str,
    ) -> Result<Option<ObjectMeta>, UfsError> {
        if !self.needs_head.load(Ordering::Relaxed) {
            return Ok(self.look_up(key, below).await?.0);
        }
        Ok(match self.backend.head(key).await? {
            HeadResult::Nothing => None,
            HeadResult::Object(object) => Some(object),
            HeadResult::Directory => Some(ObjectMeta::of(key, Metadata::directory())),
        })
    }

    /// Turns those of `entries` into directories that are empty blobs which stand for one. `listed`
    /// has their keys. If the listing had no metadata, each empty blob costs a request.
    pub(super) async fn find_folder_blobs(
        &self,
        below: &str,
        listed: Option<&HashSet<String>>,
        entries: &mut [UfsEntry],
    ) -> Result<(), UfsError> {
        if !self.backend.traits().has_folder_blobs {
            return Ok(());
        }
        let empty =
            |entry: &&mut UfsEntry| !entry.metadata.is_directory() && entry.metadata.size == 0;
        let mut checks = Vec::new();
        for entry in entries.iter_mut().filter(empty) {
            checks.push(async move {
                let key = format!("{below}{}", entry.name);
                let is_folder = match listed {
                    Some(folders) => folders.contains(&key),
                    None => self.backend.head(&key).await? == HeadResult::Directory,
                };
                if is_folder {
                    entry.metadata = Metadata::directory();
                }
                Ok::<(), UfsError>(())
            });
        }
        stream::iter(checks)
            .buffer_unordered(PARALLEL_REQUESTS)
            .try_collect::<()>()
            .await?;
        entries.sort_by_cached_key(UfsEntry::sort_key);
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
            match object.key.ends_with('/') {
                true => object.size > 0 || !rest.is_empty() && has_bad_name(),
                false => has_bad_name() || has_directory(),
            }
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

    pub(super) async fn delete_all(&self, objects: Vec<ObjectMeta>) -> Result<(), UfsError> {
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
