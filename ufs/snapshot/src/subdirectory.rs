//! A directory of a store as a store of its own, for processes that cannot open it by its URI.

use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use millpond_proto::FileVersion;
use millpond_proto::path::join;
use millpond_ufs::object_call::{ObjectAnswer, ObjectCall};
use millpond_ufs::ufs::{ByteStream, EntryStream};
use millpond_ufs::{Attributes, Condition, Metadata, RemoveMode, Ufs, UfsError, Upload};

/// The directory `dir` of `store`, with the calls that a [`DataSet`](crate::DataSet) makes.
#[derive(Debug)]
pub(crate) struct Subdirectory {
    pub(crate) store: Arc<dyn Ufs>,
    pub(crate) dir: String,
    pub(crate) uri: String,
}

impl Subdirectory {
    fn path(&self, below: &str) -> String {
        join(&self.dir, below)
    }
}

#[async_trait]
impl Ufs for Subdirectory {
    fn uri(&self) -> &str {
        &self.uri
    }

    fn object_uri(&self, path: &str) -> String {
        self.store.object_uri(&self.path(path))
    }

    async fn stat(&self, path: &str) -> Result<Metadata, UfsError> {
        self.store.stat(&self.path(path)).await
    }

    fn list(&self, dir: &str) -> EntryStream {
        self.store.list(&self.path(dir))
    }

    async fn read(
        &self,
        path: &str,
        version: &FileVersion,
        range: Range<u64>,
    ) -> Result<ByteStream, UfsError> {
        self.store.read(&self.path(path), version, range).await
    }

    async fn read_link(&self, path: &str) -> Result<String, UfsError> {
        self.store.read_link(&self.path(path)).await
    }

    async fn put(
        &self,
        path: &str,
        data: Bytes,
        attributes: &Attributes,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        let path = self.path(path);
        self.store.put(&path, data, attributes, condition).await
    }

    async fn upload(
        &self,
        path: &str,
        attributes: &Attributes,
        is_conditional: bool,
    ) -> Result<Box<dyn Upload>, UfsError> {
        let path = self.path(path);
        self.store.upload(&path, attributes, is_conditional).await
    }

    async fn remove(&self, path: &str, mode: RemoveMode<'_>) -> Result<(), UfsError> {
        self.store.remove(&self.path(path), mode).await
    }

    async fn object_call(&self, path: &str, call: &ObjectCall) -> Result<ObjectAnswer, UfsError> {
        self.store.object_call(&self.path(path), call).await
    }
}
