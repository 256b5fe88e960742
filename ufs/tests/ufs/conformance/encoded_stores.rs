//! Stores with encryption and compression, for the same rules as all others.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use millpond_ufs::keyset::Keyset;
use millpond_ufs::memory::MemoryStore;
use millpond_ufs::{Attributes, Condition, Ufs, UfsContext, open};
use tokio::runtime::Handle;
use tokio::task::block_in_place;

use super::super::support::text_map;
use super::stores::{Store, local, memory, s3};

/// All options of the encoding at once, beside the keyset.
const SEALED: &[(&str, &str)] = &[
    ("compression", "zstd"),
    ("encrypt_names", "true"),
    ("bind_to", "path"),
];

pub(crate) async fn encrypted(rule: &str) -> Box<dyn Store> {
    encoded(memory(&format!("encrypted_{rule}")).await, &[]).await
}

pub(crate) async fn compressed(rule: &str) -> Box<dyn Store> {
    encoded(
        memory(&format!("compressed_{rule}")).await,
        &[("compression", "zstd"), ("encryption", "none")],
    )
    .await
}

pub(crate) async fn sealed_s3(rule: &str) -> Box<dyn Store> {
    encoded(s3(rule).await, SEALED).await
}

pub(crate) async fn sealed_local(rule: &str) -> Box<dyn Store> {
    encoded(local(rule).await, SEALED).await
}

/// Returns `inner` with a new keyset and the options `more`.
async fn encoded(inner: Box<dyn Store>, more: &[(&str, &str)]) -> Box<dyn Store> {
    let dir = tempfile::tempdir().unwrap();
    let keyset = dir.path().join("keys.json");
    Keyset::generate().create(&keyset).unwrap();
    let options = text_map(&[&[("encryption", keyset.to_str().unwrap())], more].concat());
    let name = format!("scratch-{}", rand::random::<u64>());
    let scratch = MemoryStore::named(&name);
    let encoder = open(
        &format!("memory:///{name}"),
        &options,
        UfsContext::detached(),
    )
    .await
    .unwrap();
    Box::new(EncodedStore {
        inner,
        options,
        scratch,
        encoder,
        _dir: dir,
    })
}

/// A store that tests fill with objects which another mount has encoded.
struct EncodedStore {
    inner: Box<dyn Store>,
    options: BTreeMap<String, String>,
    scratch: Arc<MemoryStore>,
    /// Writes to `scratch`.
    encoder: Arc<dyn Ufs>,
    _dir: tempfile::TempDir,
}

impl EncodedStore {
    /// Returns the key and content of the object for a file. Keys that no file can have stay as they are.
    #[allow(
        clippy::disallowed_methods,
        reason = "the rules fill a store without awaiting"
    )]
    fn encode(&self, key: &str, data: &[u8]) -> (String, Bytes) {
        self.scratch.clear();
        let (data, none) = (Bytes::copy_from_slice(data), Attributes::default());
        let put = self.encoder.put(key, data.clone(), &none, &Condition::Any);
        if block_in_place(|| Handle::current().block_on(put)).is_err() {
            return (key.to_owned(), data);
        }
        let key = self.scratch.keys().pop().unwrap();
        (key.clone(), self.scratch.get(&key).unwrap())
    }
}

impl Store for EncodedStore {
    fn put(&self, key: &str, data: &[u8]) {
        let (key, object) = self.encode(key, data);
        self.inner.put(&key, &object);
    }

    fn delete(&self, key: &str) {
        self.inner.delete(&self.encode(key, b"").0);
    }

    fn uri(&self) -> String {
        self.inner.uri()
    }

    fn options(&self) -> BTreeMap<String, String> {
        self.inner
            .options()
            .into_iter()
            .chain(self.options.clone())
            .collect()
    }
}
