//! The stores that the suite runs over. Tests change them directly, not through a mount.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use millpond_proto::ErrorKind;
use millpond_proto::wire::query::{decode, encode};
use millpond_s3_fixture::{FixtureConfig, S3Fixture};
use millpond_ufs::memory::MemoryStore;
use millpond_ufs::remote::{
    CallCarrier, CallServer, CarriedCall, RemoteAnswer, RemoteCall, RemoteUfs,
};
use millpond_ufs::{Ufs, UfsContext, open};

use super::super::support::text_map;
use super::azurite::Azurite;
pub(super) use super::encoded_stores::{compressed, encrypted, sealed_local, sealed_s3};
pub(super) use super::erasure_stores::erasure;
pub(super) use super::store::{ROOT, Store};
pub(super) use super::volume_store::{postgres_volume, volume};
use super::web::Web;

/// The stores of one kind that a rule is tested on. There are none if their server is not installed.
pub(crate) struct Stores(pub(crate) Vec<Box<dyn Store>>);

impl From<Box<dyn Store>> for Stores {
    fn from(store: Box<dyn Store>) -> Self {
        Self(vec![store])
    }
}

impl From<Option<Box<dyn Store>>> for Stores {
    fn from(store: Option<Box<dyn Store>>) -> Self {
        Self(Vec::from_iter(store))
    }
}

pub(crate) async fn memory(rule: &str) -> Box<dyn Store> {
    memory_named(rule, &[])
}

/// Returns a memory store with the latency and the limits of a simulated store, but without
/// failures.
pub(crate) async fn shaped(rule: &str) -> Box<dyn Store> {
    let shape = [
        ("shape", "s3-same-region"),
        ("shape.latency", "1ms"),
        ("shape.stream_bandwidth", "20MB/s"),
        ("shape.total_bandwidth", "40MB/s"),
        ("shape.request_rate", "1000000"),
    ];
    memory_named(&format!("shaped_{rule}"), &shape)
}

fn memory_named(name: &str, options: &[(&str, &str)]) -> Box<dyn Store> {
    Box::new(Memory {
        uri: format!("memory:///{name}/{ROOT}"),
        store: MemoryStore::named(name),
        options: text_map(options),
    })
}

struct Memory {
    options: BTreeMap<String, String>,
    uri: String,
    store: Arc<MemoryStore>,
}

impl Store for Memory {
    fn put(&self, key: &str, data: &[u8]) {
        self.store
            .put(&format!("{ROOT}/{key}"), Bytes::copy_from_slice(data));
    }

    fn delete(&self, key: &str) {
        assert!(self.store.delete(&format!("{ROOT}/{key}")));
    }

    fn uri(&self) -> String {
        self.uri.clone()
    }

    fn options(&self) -> BTreeMap<String, String> {
        self.options.clone()
    }
}

pub(crate) async fn s3(_: &str) -> Box<dyn Store> {
    let server = S3Fixture::start().await;
    server.create_bucket("bucket");
    let options = server.options();
    Box::new(Bucket {
        server,
        scheme: "s3",
        options,
    })
}

pub(crate) async fn gcs(_: &str) -> Box<dyn Store> {
    let config = FixtureConfig {
        anonymous: true,
        google: true,
        ..FixtureConfig::default()
    };
    let server = S3Fixture::start_with(config).await;
    server.create_bucket("bucket");
    let endpoint = server.endpoint();
    let options = text_map(&[("endpoint", &endpoint), ("credentials", "anonymous")]);
    Box::new(Bucket {
        server,
        scheme: "gs",
        options,
    })
}

struct Bucket {
    server: S3Fixture,
    scheme: &'static str,
    options: BTreeMap<String, String>,
}

impl Store for Bucket {
    fn put(&self, key: &str, data: &[u8]) {
        let key = format!("{ROOT}/{key}");
        self.server
            .put("bucket", &key, Bytes::copy_from_slice(data));
    }

    fn delete(&self, key: &str) {
        assert!(self.server.delete("bucket", &format!("{ROOT}/{key}")));
    }

    fn uri(&self) -> String {
        format!("{}://bucket/{ROOT}", self.scheme)
    }

    fn options(&self) -> BTreeMap<String, String> {
        self.options.clone()
    }
}

pub(crate) async fn azure(_: &str) -> Box<dyn Store> {
    let web = Web::start().await;
    Box::new(Container { web })
}

struct Container {
    web: Web,
}

#[async_trait]
impl Store for Container {
    fn put(&self, key: &str, data: &[u8]) {
        self.web.put(&format!("account/bucket/{ROOT}/{key}"), data);
    }

    fn delete(&self, key: &str) {
        self.web.delete(&format!("account/bucket/{ROOT}/{key}"));
    }

    fn uri(&self) -> String {
        format!("az://bucket/{ROOT}")
    }

    fn options(&self) -> BTreeMap<String, String> {
        let endpoint = format!("{}/account", self.web.endpoint());
        text_map(&[
            ("endpoint", &endpoint),
            ("account", "account"),
            ("credentials", "anonymous"),
        ])
    }

    fn keeps_backslashes(&self) -> bool {
        false
    }
}

/// Returns Microsoft's emulator, or `None` if it is not installed.
pub(crate) async fn azurite(_: &str) -> Option<Box<dyn Store>> {
    let azurite = Azurite::start()?;
    let options = text_map(&[
        ("endpoint", &azurite.endpoint()),
        ("account", Azurite::ACCOUNT),
        ("access_key", Azurite::KEY),
    ]);
    azurite.create_container("container").await;
    Some(Box::new(Emulated {
        _azurite: azurite,
        options,
    }))
}

struct Emulated {
    _azurite: Azurite,
    options: BTreeMap<String, String>,
}

#[async_trait]
impl Store for Emulated {
    fn put(&self, _: &str, _: &[u8]) {
        panic!("the rules of writing fill a store through its mount");
    }

    fn delete(&self, _: &str) {
        panic!("the rules of writing empty a store through its mount");
    }

    fn uri(&self) -> String {
        format!("az://container/{ROOT}")
    }

    fn options(&self) -> BTreeMap<String, String> {
        self.options.clone()
    }

    fn finds_uploads(&self) -> bool {
        false
    }
}

pub(crate) async fn http(_: &str) -> Box<dyn Store> {
    Box::new(Site {
        web: Web::start().await,
    })
}

struct Site {
    web: Web,
}

#[async_trait]
impl Store for Site {
    fn put(&self, key: &str, data: &[u8]) {
        self.web.put(&format!("base dir/{key}"), data);
    }

    fn delete(&self, key: &str) {
        self.web.delete(&format!("base dir/{key}"));
    }

    fn uri(&self) -> String {
        format!("{}/base%20dir", self.web.endpoint())
    }

    fn options(&self) -> BTreeMap<String, String> {
        BTreeMap::new()
    }

    fn lists(&self) -> bool {
        false
    }
}

pub(crate) async fn local(_: &str) -> Box<dyn Store> {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join(ROOT);
    std::fs::create_dir(&root).unwrap();
    Box::new(Directory { _dir: dir, root })
}

struct Directory {
    _dir: tempfile::TempDir,
    root: PathBuf,
}

#[async_trait]
impl Store for Directory {
    fn put(&self, key: &str, data: &[u8]) {
        let path = self.root.join(key);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, data).unwrap();
    }

    fn delete(&self, key: &str) {
        std::fs::remove_file(self.root.join(key)).unwrap();
    }

    fn uri(&self) -> String {
        self.root.to_str().unwrap().to_owned()
    }

    fn options(&self) -> BTreeMap<String, String> {
        BTreeMap::new()
    }

    /// Waits until the versions of changed files can be trusted.
    // The clock of inodes ticks slowly, so two changes within a tick look the same.
    async fn settle(&self) {
        tokio::time::sleep(Duration::from_millis(60)).await;
    }

    async fn ufs_below(&self, path: &str) -> Arc<dyn Ufs> {
        std::fs::create_dir_all(self.root.join(path)).unwrap();
        let uri = format!("{}/{path}", self.uri());
        open(&uri, &self.options(), UfsContext::detached())
            .await
            .unwrap()
    }
}

/// Returns an S3 store that is reached as if through another process.
pub(crate) async fn remote(rule: &str) -> Box<dyn Store> {
    Box::new(Remote(s3(rule).await))
}

struct Remote(Box<dyn Store>);

impl Remote {
    async fn through(ufs: Arc<dyn Ufs>) -> Arc<dyn Ufs> {
        let uri = ufs.uri().to_owned();
        let carrier = LoopbackCarrier {
            ufs,
            serving: CallServer::default(),
        };
        Arc::new(RemoteUfs::open(Arc::new(carrier), &uri).await.unwrap())
    }
}

#[async_trait]
impl Store for Remote {
    fn put(&self, key: &str, data: &[u8]) {
        self.0.put(key, data);
    }

    fn delete(&self, key: &str) {
        self.0.delete(key);
    }

    fn uri(&self) -> String {
        self.0.uri()
    }

    fn options(&self) -> BTreeMap<String, String> {
        self.0.options()
    }

    async fn ufs_with(&self, extra: &[(&str, &str)]) -> Arc<dyn Ufs> {
        Self::through(self.0.ufs_with(extra).await).await
    }

    async fn ufs_below(&self, path: &str) -> Arc<dyn Ufs> {
        Self::through(self.0.ufs_below(path).await).await
    }
}

/// Runs calls on the store of this process. Calls and answers are encoded as for a network.
#[derive(Debug)]
struct LoopbackCarrier {
    ufs: Arc<dyn Ufs>,
    serving: CallServer,
}

#[async_trait]
impl CallCarrier for LoopbackCarrier {
    async fn carry(
        &self,
        by: Option<u64>,
        call: &RemoteCall,
        data: Bytes,
    ) -> Result<CarriedCall, (ErrorKind, String)> {
        assert!(by.is_none_or(|by| by == 7));
        let call: RemoteCall = decode(&encode(call).unwrap()).unwrap();
        let (answer, data) = self
            .serving
            .carry_out(Arc::clone(&self.ufs), call, data, Vec::new())
            .await;
        let answer: RemoteAnswer = decode(&encode(&answer).unwrap()).unwrap();
        Ok(CarriedCall {
            by: 7,
            answer,
            data,
        })
    }
}
