//! The fixture that a test starts and controls.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use s3s::auth::SimpleAuth;
use s3s::service::S3ServiceBuilder;

use crate::backend::{Backend, Object, Precondition};
use crate::client::S3Client;
use crate::content::Content;
use crate::counters::{Counters, Fetch};
use crate::faults::Faults;
use crate::quirks::Quirks;
use crate::server::Server;
use crate::service::{FixtureState, S3Handlers};

/// Access key id that the server accepts.
const ACCESS_KEY: &str = "AKIAMILLPONDFIXTURE0";
/// Secret access key that the server accepts.
const SECRET_KEY: &str = "millpond-fixture-secret-key-of-no-value";
/// Region that mounts of the fixture use.
const REGION: &str = "us-east-1";

/// Settings of a fixture that differ from those of AWS.
#[derive(Debug, Clone, Copy, Default)]
pub struct FixtureConfig {
    /// `true` if the server accepts requests without signatures and checks none.
    pub anonymous: bool,
    /// `true` if the server uses the headers of Google's XML API instead of those of S3.
    pub google: bool,
    /// Loopback port of the server. With 0 it takes a free one.
    pub port: u16,
}

/// An S3 server on a loopback port. It stops when it is dropped, and [`shutdown`] also waits
/// until all connections are closed.
///
/// [`shutdown`]: Self::shutdown
#[derive(Debug)]
pub struct S3Fixture {
    shared: Arc<FixtureState>,
    server: Server,
}

impl S3Fixture {
    /// Starts a server that checks signatures against one fixed pair of keys.
    ///
    /// # Panics
    /// When no loopback port can be had, or outside a tokio runtime with I/O and time.
    pub async fn start() -> Self {
        Self::start_with(FixtureConfig::default()).await
    }

    /// Starts a server with the given settings.
    ///
    /// # Panics
    /// As [`start`](Self::start).
    pub async fn start_with(config: FixtureConfig) -> Self {
        let shared = Arc::new(FixtureState {
            google: config.google,
            ..FixtureState::default()
        });
        let mut builder = S3ServiceBuilder::new(S3Handlers {
            shared: Arc::clone(&shared),
        });
        if !config.anonymous {
            builder.set_auth(SimpleAuth::from_single(ACCESS_KEY, SECRET_KEY));
        }
        let server = Server::start(builder.build(), Arc::clone(&shared), config.port)
            .await
            .expect("the port on the loopback interface is free");
        Self { shared, server }
    }

    /// Returns the address `http://127.0.0.1:PORT`, without a slash at the end. Buckets are named
    /// in the path.
    pub fn endpoint(&self) -> String {
        format!("http://{}", self.addr())
    }

    /// Returns the address on which the server listens.
    pub const fn addr(&self) -> SocketAddr {
        self.server.addr()
    }

    /// Returns the access key id that the server accepts.
    pub const fn access_key(&self) -> &'static str {
        ACCESS_KEY
    }

    /// Returns the secret access key that the server accepts.
    pub const fn secret_key(&self) -> &'static str {
        SECRET_KEY
    }

    /// Returns a client with the keys that the server accepts.
    pub fn client(&self) -> S3Client {
        S3Client::new(self.addr(), ACCESS_KEY, SECRET_KEY)
    }

    /// Returns the options that mount the fixture.
    pub fn options(&self) -> BTreeMap<String, String> {
        [
            ("endpoint", self.endpoint()),
            ("region", REGION.to_owned()),
            ("access_key_id", ACCESS_KEY.to_owned()),
            ("secret_access_key", SECRET_KEY.to_owned()),
            // The server has no certificate, and host names with a bucket in front do not lead to
            // it.
            ("allow_http", "true".to_owned()),
            ("virtual_hosted_style_request", "false".to_owned()),
        ]
        .into_iter()
        .map(|(key, value)| (key.to_owned(), value))
        .collect()
    }

    /// Makes a bucket, unless it exists.
    pub fn create_bucket(&self, bucket: &str) {
        self.shared.backend.create_bucket(bucket);
    }

    /// Stores an object and returns its ETag with quotes. The bucket is made if it is missing.
    pub fn put(&self, bucket: &str, key: &str, bytes: impl Into<Bytes>) -> String {
        self.put_content(bucket, key, Content::Bytes(bytes.into()), HashMap::new())
    }

    /// Stores an object of `size` zeros with `segments` in between, `(offset, bytes)`, and returns
    /// its ETag with quotes.
    pub fn put_sparse(
        &self,
        bucket: &str,
        key: &str,
        size: u64,
        segments: Vec<(u64, Bytes)>,
    ) -> String {
        self.put_content(bucket, key, Content::sparse(size, segments), HashMap::new())
    }

    /// Stores an object with the bytes of [`pattern`](crate::pattern)`(seed, …)`, and returns its
    /// ETag with quotes.
    pub fn put_generated(&self, bucket: &str, key: &str, size: u64, seed: u64) -> String {
        self.put_content(
            bucket,
            key,
            Content::Generated { size, seed },
            HashMap::new(),
        )
    }

    /// Stores an object with user metadata, whose names lack `x-amz-meta-`. Returns its ETag with
    /// quotes.
    pub fn put_content(
        &self,
        bucket: &str,
        key: &str,
        content: Content,
        metadata: HashMap<String, String>,
    ) -> String {
        self.shared.backend.create_bucket(bucket);
        let object = self
            .shared
            .backend
            .put(
                bucket,
                key,
                Object::new(content, metadata),
                &Precondition::Always,
            )
            .expect("an unconditional put into a bucket that exists");
        format!("\"{}\"", object.etag)
    }

    /// Removes an object, and returns `false` if there was none.
    pub fn delete(&self, bucket: &str, key: &str) -> bool {
        self.shared
            .backend
            .delete(bucket, key, &Precondition::Always)
            .unwrap_or(false)
    }

    /// Returns the current object, or `None` if there is none.
    pub fn object(&self, bucket: &str, key: &str) -> Option<Arc<Object>> {
        self.shared.backend.object(bucket, key, None).ok()
    }

    /// Returns the buckets, which also offer versions, conditions and uploads.
    pub fn backend(&self) -> &Backend {
        &self.shared.backend
    }

    /// Returns the totals since the start or the last reset.
    pub fn counters(&self) -> Counters {
        self.shared.recorder.totals()
    }

    /// Returns the first 65,536 fetches since the start or the last reset, in the order of their
    /// arrival.
    pub fn fetches(&self) -> Vec<Fetch> {
        self.shared.recorder.fetches()
    }

    /// Sets all counters to 0 and forgets the fetches. The rest of a body that is being sent does not count.
    pub fn reset_counters(&self) {
        self.shared.recorder.reset();
    }

    /// Returns the differences between this store and AWS.
    pub fn quirks(&self) -> &Quirks {
        &self.shared.quirks
    }

    /// Returns the faults, which a test switches on and off.
    pub fn faults(&self) -> &Faults {
        &self.shared.faults
    }

    /// Breaks all connections and waits until they are closed.
    pub async fn shutdown(self) {
        self.shared.faults.clear();
        self.server.shutdown().await;
    }
}
