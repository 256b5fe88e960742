//! Tests through the commands and the store, against an S3 server.

mod changes;
mod diff;
mod format;
mod lists;
mod trees;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::TryStreamExt as _;
use millpond_proto::path::join;
use millpond_s3_fixture::S3Fixture;
use millpond_ufs::object_call::Versioning;
use millpond_ufs::{Ufs, UfsContext, UfsError, read_to_bytes};

use crate::{Created, DataSet, Progress, RangeCache, RowSource, SnapshotError};

const BUCKET: &str = "lake";
const URI: &str = "s3://lake/train";

/// A bucket with a data set.
struct Lake {
    s3: S3Fixture,
    options: BTreeMap<String, String>,
}

impl Lake {
    async fn start() -> Self {
        let s3 = S3Fixture::start().await;
        s3.create_bucket(BUCKET);
        let options = s3.options();
        Self { s3, options }
    }

    /// Stores a file of the data set, and returns its ETag.
    fn put(&self, path: &str, content: &str) -> String {
        let etag = (self.s3).put(BUCKET, &format!("train/{path}"), content.to_owned());
        etag.trim_matches('"').to_owned()
    }

    fn delete(&self, path: &str) {
        assert!(self.s3.delete(BUCKET, &format!("train/{path}")));
    }

    fn keep_versions(&self) {
        self.s3.backend().keep_versions(BUCKET).unwrap();
    }

    async fn data_set(&self) -> DataSet {
        let opened = DataSet::open(URI, &self.options, UfsContext::detached());
        opened.await.unwrap()
    }

    async fn create(&self, name: &str, source: RowSource) -> Result<Created, SnapshotError> {
        let data_set = self.data_set().await;
        let keeps_versions = data_set.versioning().await? == Some(Versioning::Enabled);
        let progress = Progress::default();
        Box::pin(data_set.create(name, &source, keeps_versions, &progress)).await
    }

    async fn create_from_csv(
        &self,
        name: &str,
        text: impl AsRef<[u8]>,
    ) -> Result<Created, SnapshotError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        self.create(name, RowSource::Csv(file.path().into())).await
    }

    /// Opens the snapshot `name` as a new process would.
    async fn open(&self, name: &str) -> Arc<dyn Ufs> {
        let uri = format!("snapshot+{URI}@{name}");
        let cache = RangeCache::for_memory(0);
        let opened = crate::open(&uri, &self.options, UfsContext::detached(), cache, None);
        Box::pin(opened).await.unwrap()
    }
}

/// Returns the size of each file below the root by its path, and `None` for each directory.
async fn walk(ufs: &dyn Ufs) -> Result<BTreeMap<String, Option<u64>>, UfsError> {
    let mut found = BTreeMap::new();
    let mut dirs = vec![String::new()];
    while let Some(dir) = dirs.pop() {
        for entry in ufs.list(&dir).try_concat().await? {
            let path = join(&dir, &entry.name);
            let is_directory = entry.metadata.is_directory();
            dirs.extend(is_directory.then(|| path.clone()));
            let size = (!is_directory).then_some(entry.metadata.size);
            assert!(found.insert(path, size).is_none());
        }
    }
    Ok(found)
}

async fn read(ufs: &dyn Ufs, path: &str) -> Result<String, UfsError> {
    let file = ufs.stat(path).await?;
    let bytes = read_to_bytes(ufs, path, &file.version.unwrap(), 0..file.size).await?;
    Ok(String::from_utf8(bytes.into()).unwrap())
}
