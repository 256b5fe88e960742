//! A coordinator, a cache node and a gateway, as tasks of the test.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use millpond_cache_node::{NodeConfig, node};
use millpond_client::{ClientConfig, FileSystem};
use millpond_coordinator::{Coordinator, CoordinatorConfig, FirstStart};
use millpond_gateway::{AccessKeys, Buckets, GatewayOptions, GatewayServer};
use millpond_net::block_client::Transport;
use millpond_net::control::ControlClient;
use millpond_net::tcp::Encryption;
use millpond_process::{Size, init_crypto, shared_registry};
use millpond_proto::{BlockSize, MountPath};
use millpond_s3_fixture::{HttpReply, S3Client, S3Fixture};
use tempfile::TempDir;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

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
    coordinator: Coordinator,
    node: JoinHandle<anyhow::Result<()>>,
    stop: CancellationToken,
    pub(super) dir: TempDir,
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
        init_crypto();
        let store = S3Fixture::start().await;
        store.create_bucket(LAKE);
        let dir = tempfile::tempdir().unwrap();
        let coordinator = Coordinator::start(coordinator_config(&dir)).await.unwrap();
        let coordinators = vec![coordinator.addr().to_string()];
        let (stop, (ready, joined)) = (CancellationToken::new(), oneshot::channel());
        let running = node::run(node_config(&dir, &coordinators), stop.clone(), |started| {
            let _ = ready.send(started);
        });
        let node = TaskTracker::new().spawn(running);
        joined.await.unwrap();

        let control = ControlClient::new(coordinators.clone()).unwrap();
        let mut options = store.options();
        options.insert("metadata_ttl".to_owned(), "1h".to_owned());
        let path = MountPath::parse("/lake").unwrap();
        control
            .add_mount(&path, "s3://lake", options)
            .await
            .unwrap();
        if let Some((path, uri, options)) = mount {
            control.add_mount(&path, uri, options).await.unwrap();
        }
        let config = ClientConfig {
            coordinators,
            state_dir: dir.path().join("client"),
            ..ClientConfig::default()
        };
        let fs = FileSystem::connect(config, &shared_registry())
            .await
            .unwrap();
        let gateway = GatewayServer::start(fs.clone(), options_of_gateway(&dir))
            .await
            .unwrap();
        Self {
            store,
            gateway,
            fs,
            coordinator,
            node,
            stop,
            dir,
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

    /// Ends all tasks.
    pub(super) async fn end(self) {
        self.gateway.shutdown().await;
        self.fs.shutdown().await;
        self.stop.cancel();
        self.node.await.unwrap().unwrap();
        self.coordinator.shutdown().await;
        self.store.shutdown().await;
    }
}

/// Returns the settings of a gateway for all mounts, with the key `READER`.
pub(super) fn options_of_gateway(dir: &TempDir) -> GatewayOptions {
    GatewayOptions {
        listen: ANY_PORT,
        buckets: Buckets::default(),
        keys: Some(AccessKeys::parse("OTHER:other\nREADER:secret").unwrap()),
        certificate: None,
        insecure_plaintext: false,
        staging_dir: dir.path().join("staging"),
    }
}

fn coordinator_config(dir: &TempDir) -> CoordinatorConfig {
    CoordinatorConfig {
        data_dir: dir.path().join("coordinator"),
        listen: ANY_PORT,
        admin: None,
        block_size: Some(BlockSize::new(1 << 20).unwrap()),
        open_join: false,
        advertise: None,
        first_start: FirstStart::Alone,
        secret_file: None,
        old_secret_file: None,
        heartbeat_interval: Duration::from_millis(500),
        death_timeout: Duration::from_secs(30),
        certificate_ttl: Duration::from_secs(7 * 24 * 3600),
        lock_lease: Duration::from_secs(10),
    }
}

fn node_config(dir: &TempDir, coordinators: &[String]) -> NodeConfig {
    NodeConfig {
        coordinators: coordinators.to_vec(),
        token_file: None,
        data_dir: dir.path().join("node"),
        shard_dir: dir.path().join("shards"),
        shard_size: None,
        disks: Vec::new(),
        disk_capacity: Some(Size(0)),
        listen: ANY_PORT,
        advertise: None,
        admin: None,
        memory: Size::mib(64),
        encrypt_disks: false,
        scrub_rate: Size(0),
        max_connections: 4096,
        zone: String::new(),
        cross_zone_fills: true,
        weight: None,
        drain_on_exit: false,
        drain_rate: Size::gib(1),
        drain_timeout: None,
        local_users: None,
        transport: Transport::Auto,
        quic_endpoints: 0,
        encryption: Encryption::On,
    }
}
