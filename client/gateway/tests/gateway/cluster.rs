//! A gateway as a task of the test, in front of a cluster of one node.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use millpond_client::{ClientConfig, FileSystem};
use millpond_gateway::{AccessKeys, Buckets, GatewayOptions, GatewayServer};
use millpond_net::control::ControlClient;
use millpond_process::{init_crypto, shared_registry};
use millpond_proto::MountPath;
use millpond_s3_fixture::{HttpReply, S3Client, S3Fixture};
use millpond_test_cluster::{Binaries, CoordinatorPlace};

/// A free port of the loopback device.
pub(super) const ANY_PORT: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// The bucket of the store, and that of the gateway.
pub(super) const LAKE: &str = "lake";

/// A cluster with the bucket `lake` of an S3 server at `/lake`, and a gateway to it.
pub(super) struct Cluster {
    pub(super) store: S3Fixture,
    pub(super) gateway: GatewayServer,
    pub(super) fs: FileSystem,
    pub(super) servers: millpond_test_cluster::Cluster,
}

impl Cluster {
    /// Starts a cluster that believes attributes for an hour, unless the store is changed through it.
    pub(super) async fn start() -> Self {
        Self::start_with(None).await
    }

    /// Does the same as [`start`](Self::start), with a further mount: its path, URI and options.
    pub(super) async fn start_with(
        mount: Option<(MountPath, &str, BTreeMap<String, String>)>,
    ) -> Self {
        Self::start_with_options(mount, &[]).await
    }

    /// Does the same as [`start_with`](Self::start_with), with more options for `/lake`.
    pub(super) async fn start_with_options(
        mount: Option<(MountPath, &str, BTreeMap<String, String>)>,
        more: &[(&str, &str)],
    ) -> Self {
        init_crypto();
        let store = S3Fixture::start().await;
        store.create_bucket(LAKE);
        let servers = start_servers();
        let coordinators = servers.coordinators.addrs();

        let control = ControlClient::new(coordinators.clone()).unwrap();
        let mut options = store.options();
        options.insert("metadata_ttl".to_owned(), "1h".to_owned());
        options.extend(more.iter().map(|&(key, value)| (key.into(), value.into())));
        let path = MountPath::parse("/lake").unwrap();
        control
            .add_mount(&path, "s3://lake", options, Default::default())
            .await
            .unwrap();
        if let Some((path, uri, options)) = mount {
            control
                .add_mount(&path, uri, options, Default::default())
                .await
                .unwrap();
        }
        let config = ClientConfig {
            coordinators,
            state_dir: servers.dir().join("client"),
            ..ClientConfig::default()
        };
        let fs = FileSystem::connect(config, &shared_registry())
            .await
            .unwrap();
        let gateway = GatewayServer::start(
            fs.clone(),
            options_of_gateway(servers.dir()),
            shared_registry(),
        )
        .await
        .unwrap();
        Self {
            store,
            gateway,
            fs,
            servers,
        }
    }

    /// Returns a client of the gateway with an accepted key.
    pub(super) fn client(&self) -> S3Client {
        S3Client::new(self.gateway.addr(), "READER", "secret")
    }

    /// Sends a GET to the gateway.
    pub(super) async fn get(&self, path: &str, query: &str, headers: &[(&str, &str)]) -> HttpReply {
        self.client()
            .request("GET", path, query, headers, b"")
            .await
    }

    /// Sends a HEAD to the gateway.
    pub(super) async fn head(&self, path: &str) -> HttpReply {
        self.client().request("HEAD", path, "", &[], b"").await
    }

    /// Ends all tasks and processes.
    pub(super) async fn end(mut self) {
        self.gateway.shutdown().await;
        self.fs.shutdown().await;
        self.servers.shutdown().unwrap();
        self.store.shutdown().await;
    }
}

/// Returns the settings of a gateway for all mounts, with the key `READER`.
pub(super) fn options_of_gateway(dir: &Path) -> GatewayOptions {
    GatewayOptions {
        listen: ANY_PORT,
        buckets: Buckets::default(),
        keys: Some(AccessKeys::parse("OTHER:other\nREADER:secret").unwrap()),
        certificate: None,
        insecure_plaintext: false,
        staging_dir: dir.join("staging"),
        web: millpond_gateway::WebOptions::default(),
    }
}

/// Starts a coordinator for blocks of 1 MiB, and a node without a disk.
fn start_servers() -> millpond_test_cluster::Cluster {
    let (binaries, dir) = (Binaries::build().unwrap(), tempfile::tempdir().unwrap());
    let places = CoordinatorPlace::on_loopback(1, dir.path());
    let flags = ["--block-size=1MiB", "--death-timeout=30s"];
    let mut servers =
        millpond_test_cluster::Cluster::start(&binaries, dir, places, &flags).unwrap();
    let (node, join) = (binaries.command("cache-node"), servers.coordinators.addrs());
    let flags = [
        "--listen=127.0.0.1:0",
        "--memory=64MiB",
        "--disk-capacity=0",
    ];
    servers.add_node("node", node, &join[0], &flags).unwrap();
    servers
}
