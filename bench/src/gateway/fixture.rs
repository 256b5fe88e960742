//! A store with a cluster and a gateway in front of it, and the requests that all measured servers get.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use millpond_process::Size;
use millpond_s3_fixture::{S3Client, S3Fixture};

use super::connection::HttpConnection;
use crate::cluster::{Binaries, Cluster, ClusterSpec, ManagedProcess};
use crate::gateway::NumberedObjects;
use crate::measure::Sample;
use crate::scenario::Context;
use crate::workload::workers::{WorkerStep, run_threads};

/// The name of the bucket in all servers.
pub(crate) const BUCKET: &str = "bench";

/// The beginning of the URLs of the model hub in a gateway.
pub(super) const HUB_PREFIX: &str = "/v1/hub";

/// Connections that read at the same time.
const CONNECTIONS: usize = 4;

/// The objects in one directory of the bucket.
pub(super) struct ObjectSet {
    pub(super) dir: String,
    pub(super) numbered: NumberedObjects,
    /// The content of each object by the path of its URL.
    pub(super) contents: HashMap<String, Bytes>,
}

pub(super) struct GatewayFixture<'a> {
    pub(super) context: &'a Context,
    /// The address of the gateway.
    pub(super) addr: SocketAddr,
    _gateway: ManagedProcess,
    pub(super) cluster: Cluster,
    /// All servers accept the keys of this store.
    pub(super) store: S3Fixture,
}

impl<'a> GatewayFixture<'a> {
    pub(super) fn start(context: &'a Context) -> Result<Self> {
        let store = context.runtime.block_on(S3Fixture::start());
        store.create_bucket(BUCKET);
        let spec = ClusterSpec::measured(1, Size::mib(256)).with_disk(Size::gib(1));
        let cluster = Cluster::start_in(context, spec)?;
        let mut options = store.options();
        options.insert("metadata_ttl".to_owned(), "1h".to_owned());
        cluster.add_ufs(&format!("/{BUCKET}"), &format!("s3://{BUCKET}"), &options)?;
        let mut command = Binaries::here()?.command("millpond");
        command.args([
            "gateway",
            "--listen",
            "127.0.0.1:0",
            "--coordinator",
            cluster.coordinator_addr(),
        ]);
        command
            .arg("--state-dir")
            .arg(cluster.dir().join("gateway"));
        command.env(
            "MILLPOND_GATEWAY_KEYS",
            format!("{}:{}", store.access_key(), store.secret_key()),
        );
        let gateway = ManagedProcess::start(
            "gateway",
            command,
            &cluster.dir().join("gateway.log"),
            Duration::from_secs(60),
        )?;
        Ok(Self {
            context,
            addr: gateway.ready_field("listen").parse()?,
            _gateway: gateway,
            cluster,
            store,
        })
    }

    /// Puts `count` objects of `size` bytes into the store.
    pub(super) fn add_objects(&self, dir: &str, count: u64, size: usize) -> ObjectSet {
        let numbered = NumberedObjects {
            seed: self.context.seed,
            count,
            size,
        };
        let add = |(number, content): (usize, Bytes)| {
            self.store
                .put(BUCKET, &format!("{dir}/{number}"), content.clone());
            (format!("/{BUCKET}/{dir}/{number}"), content)
        };
        ObjectSet {
            dir: dir.to_owned(),
            numbered,
            contents: numbered.contents().enumerate().map(add).collect(),
        }
    }

    /// Writes `objects` to the server at `addr`.
    pub(super) fn upload(&self, addr: SocketAddr, objects: &ObjectSet) -> Result<()> {
        objects
            .contents
            .iter()
            .try_for_each(|(path, content)| self.send(addr, "PUT", path, "", content))
    }

    /// Lists the directory of `objects` at `addr`.
    pub(super) fn list(&self, addr: SocketAddr, objects: &ObjectSet) -> Result<()> {
        let query = format!("list-type=2&prefix={}%2F", objects.dir.replace('/', "%2F"));
        self.send(addr, "GET", &format!("/{BUCKET}"), &query, b"")
    }

    /// Reads each object once and compares it. The latencies of the sample are the times to the first byte.
    pub(super) fn read_once(&self, addr: SocketAddr, objects: &ObjectSet) -> Result<Sample> {
        let (mut connection, mut sample) = (HttpConnection::open(addr)?, Sample::default());
        for (path, content) in &objects.contents {
            sample
                .latency
                .record(connection.get(&self.signed_get(addr, path))?);
            ensure!(
                connection.body == *content,
                "{addr} sent wrong bytes for {path}"
            );
            sample.ops += 1;
            sample.bytes += content.len() as u64;
        }
        Ok(sample)
    }

    /// Reads `objects` for `duration` over several connections.
    pub(super) fn read_repeatedly(
        &self,
        addr: SocketAddr,
        objects: &ObjectSet,
        duration: Duration,
    ) -> Result<Sample> {
        let requests: Vec<_> = objects
            .contents
            .keys()
            .map(|path| self.signed_get(addr, path))
            .collect();
        let mut steps: Vec<WorkerStep<'_>> = Vec::new();
        for worker in 0..CONNECTIONS {
            let (mut connection, requests) = (HttpConnection::open(addr)?, &requests);
            let mut next = worker * requests.len() / CONNECTIONS;
            steps.push(Box::new(move || {
                next = (next + 1) % requests.len();
                connection.get(&requests[next])?;
                Ok(Some(connection.body.len() as u64))
            }));
        }
        run_threads(steps, Some(duration), &[])?.without_errors()
    }

    /// Sends a request that is not measured. Fails unless the answer is 200.
    pub(super) fn send(
        &self,
        addr: SocketAddr,
        method: &str,
        path: &str,
        query: &str,
        body: &[u8],
    ) -> Result<()> {
        let reply = self.context.runtime.block_on(self.client(addr).request(
            method,
            path,
            query,
            &[],
            body,
        ));
        ensure!(
            reply.status == 200,
            "{method} {path} at {addr}: {}",
            reply.text()
        );
        Ok(())
    }

    fn signed_get(&self, addr: SocketAddr, path: &str) -> String {
        if path.starts_with(HUB_PREFIX) {
            let (id, secret) = (self.store.access_key(), self.store.secret_key());
            return format!(
                "GET {path} HTTP/1.1\r\nhost: {addr}\r\nauthorization: Bearer {id}:{secret}\r\n\r\n"
            );
        }
        let headers = self
            .client(addr)
            .sign("GET", path, "")
            .map(|(name, value)| format!("{name}: {value}\r\n"));
        format!(
            "GET {path} HTTP/1.1\r\nhost: {addr}\r\n{}\r\n",
            headers.concat()
        )
    }

    fn client(&self, addr: SocketAddr) -> S3Client {
        S3Client::new(addr, self.store.access_key(), self.store.secret_key())
    }
}
