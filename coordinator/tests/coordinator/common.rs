//! Helpers of the integration tests: a client of the service, and valid requests.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use millpond_net::tls::KeyRequest;
use millpond_proto::ClusterView;
use millpond_proto::wire::pb;
use millpond_proto::wire::pb::control_client::ControlClient;
use tonic::transport::{Channel, Endpoint};

pub(crate) type Client = ControlClient<Channel>;

/// Time limit for any single step, after which the test fails.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);

/// Opens a connection to `addr` without TLS.
pub(crate) async fn connect(addr: SocketAddr) -> Client {
    let endpoint = Endpoint::from_shared(format!("http://{addr}")).unwrap();
    let endpoint = endpoint.timeout(PATIENCE).connect_timeout(PATIENCE);
    ControlClient::new(endpoint.connect().await.unwrap())
}

/// Returns a certificate request for a new key.
pub(crate) fn csr() -> String {
    KeyRequest::generate().unwrap().csr_pem
}

/// Returns the first join of the data directory `dir`.
pub(crate) fn join(dir: u8, incarnation: u64) -> pb::JoinRequest {
    pb::JoinRequest {
        addr: format!("127.0.0.1:71{dir:02}"),
        weight: 100,
        capacity: 1 << 30,
        incarnation,
        csr_pem: csr(),
        data_dir_id: vec![dir; 16],
        ..pb::JoinRequest::default()
    }
}

/// Returns a heartbeat with statistics.
pub(crate) fn heartbeat(node: u64, incarnation: u64) -> pb::HeartbeatRequest {
    pb::HeartbeatRequest {
        clock_ms: 0,
        knows_write_back: true,
        node_id: node,
        incarnation,
        stats: Some(pb::NodeStats {
            misses: 7,
            ..pb::NodeStats::default()
        }),
        release: "0.1.0".to_owned(),
    }
}

/// Returns a request to mount a bucket at `path`.
pub(crate) fn mount(path: &str, options: &[(&str, &str)]) -> pb::AddMountRequest {
    let options = options
        .iter()
        .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()));
    pb::AddMountRequest {
        path: path.to_owned(),
        ufs: "s3://bucket/prefix".to_owned(),
        options: options.collect(),
        ..pb::AddMountRequest::default()
    }
}

/// Returns the cluster's view and the status of its nodes.
pub(crate) async fn status(client: &mut Client) -> (ClusterView, Vec<pb::NodeStatus>) {
    let status = client
        .status(pb::StatusRequest {})
        .await
        .unwrap()
        .into_inner();
    (status.view.unwrap().try_into().unwrap(), status.nodes)
}

/// Requests the view until `wanted` returns `true`. `what` names the condition in the failure.
pub(crate) async fn view_where(
    client: &mut Client,
    what: &str,
    wanted: impl Fn(&ClusterView) -> bool,
) -> ClusterView {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let (view, _) = status(client).await;
        if wanted(&view) {
            return view;
        }
        assert!(
            Instant::now() < deadline,
            "never: {what}; the view is {view:#?}"
        );
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
