//! Files as objects, for gateways.

use std::sync::Arc;

use millpond_net::control::AccessKeyList;
use millpond_proto::{PathChange, compiled_once};
use millpond_ufs::object_call::{KeyBatch, KeyQuery};
use millpond_ufs::object_call::{ObjectAnswer, ObjectCall, ObjectInfo};

use super::FileSystem;
use crate::attr::Attr;
use crate::cluster::namespace;
use crate::error::ClientError;
use crate::reading::file::FileHandle;
use crate::reading::open_object::ObjectUse;

impl FileSystem {
    /// Opens the object at `path` for a request with this `usage`. Unless a read or the request
    /// itself tells the version, its first open takes one HEAD, in place of a LIST and a HEAD. This
    /// client then takes `path` for a file even if a directory has the same name.
    ///
    /// # Errors
    /// The errors of [`open`](Self::open).
    #[compiled_once]
    pub async fn open_object(
        &self,
        path: &str,
        usage: ObjectUse<'_>,
    ) -> Result<Arc<FileHandle>, ClientError> {
        let path = namespace::normalize(path)?;
        self.services.reading.open_object(path, usage).await
    }

    /// Returns the attributes that the file with `attr` had at `path` until write-back shipped it,
    /// as far as they tell its version. Returns `None` if it had no others, or the store fails.
    #[compiled_once]
    pub async fn former_attr(&self, path: &str, attr: &Attr) -> Option<Attr> {
        let cluster = &self.services.cluster;
        attr.mount.filter(|mount| cluster.writes_back(*mount))?;
        let path = namespace::normalize(path).ok()?;
        let target = cluster.find_target(path).await.ok()??;
        let call = ObjectCall::FormerVersion(attr.version.clone()?);
        let Ok(ObjectAnswer::FormerVersion(version)) =
            target.ufs.object_call(&target.below, &call).await
        else {
            return None;
        };
        let mut former = attr.metadata.clone();
        former.version = Some(version);
        Some(target.attr(former))
    }

    /// Does the same as [`open`](Self::open) for a caller that may not read the file. The files after it are not fetched ahead.
    ///
    /// # Errors
    /// The errors of [`open`](Self::open).
    #[compiled_once]
    pub async fn open_without_prefetch(&self, path: &str) -> Result<Arc<FileHandle>, ClientError> {
        let reading = &self.services.reading;
        let (file, attr) = reading.open_file(namespace::normalize(path)?).await?;
        Ok(Arc::new(reading.handle(file, attr)))
    }

    /// Lists a page of the keys below the directory `dir`, as its store has them: without other mounts.
    ///
    /// # Errors
    /// `NotFound`; `Unsupported` if the store lists only directories; an error of the store.
    #[compiled_once]
    pub async fn list_keys(&self, dir: &str, query: KeyQuery) -> Result<KeyBatch, ClientError> {
        self.services
            .metadata
            .list_keys(namespace::normalize(dir)?, query)
            .await
    }

    /// Describes the object at `path` without a look-up, and so also one that a directory hides.
    ///
    /// # Errors
    /// `NotFound`; an error of the store.
    #[compiled_once]
    pub async fn describe_object(&self, path: &str) -> Result<(Attr, ObjectInfo), ClientError> {
        self.services
            .metadata
            .describe_object(namespace::normalize(path)?)
            .await
    }

    /// Opens the object at `path` with the attributes from [`describe_object`](Self::describe_object).
    ///
    /// # Errors
    /// `Invalid` if it is no file.
    #[compiled_once]
    pub async fn open_described(
        &self,
        path: &str,
        attr: Attr,
    ) -> Result<Arc<FileHandle>, ClientError> {
        let target = self
            .services
            .cluster
            .find_target(namespace::normalize(path)?)
            .await?;
        let target = target.ok_or_else(|| ClientError::not_a_file(path))?;
        let reading = &self.services.reading;
        reading.open_target(&target, Arc::new(attr)).map(Arc::new)
    }

    /// Returns the number of the last change that this client has made or heard of.
    pub fn last_change(&self) -> u64 {
        self.services.metadata.coherence.seq()
    }

    /// Reports whether a change after the one with `number` fulfils `concerned`. After more than some hundred changes,
    /// that is not known.
    pub fn knows_change_since(&self, number: u64, concerned: impl Fn(&PathChange) -> bool) -> bool {
        self.services
            .metadata
            .coherence
            .knows_change(number, concerned)
    }

    /// Shrinks the memory cache by `bytes` until the result is dropped, for buffers of the caller.
    pub fn lend_memory(&self, bytes: u64) -> Box<dyn std::fmt::Debug + Send + Sync> {
        Box::new(self.services.data.memory.lend(bytes))
    }

    /// Asks the coordinators for the cluster's access keys. A standalone client has none.
    ///
    /// # Errors
    /// `Unavailable` if no coordinator leads.
    #[compiled_once]
    pub async fn access_keys(&self) -> Result<AccessKeyList, ClientError> {
        match &self.services.cluster.peers {
            Some(peers) => Ok(peers.watch.control().access_keys().await?),
            None => Ok(AccessKeyList::default()),
        }
    }
}
