//! Tests calls to coordinators, and views that are kept while none answers.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;
use millpond_net::NetError;
use millpond_net::control::{ControlClient, ControlConfig, MountChecks, ViewWatch, WatchConfig};
use millpond_net::tls::TlsIdentity;
use millpond_proto::wire::pb;
use millpond_proto::{
    BlockSize, ClusterId, ClusterView, Epoch, ErrorKind, Member, MemberState, MountPath,
    MountTable, NodeId, NodeStats,
};
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_stream::wrappers::{TcpListenerStream, WatchStream};
use tokio_util::task::TaskTracker;
use tonic::{Request, Response, Status};

use super::support::{deadline_in, eventually};

const CLUSTER: ClusterId = ClusterId([5; 16]);

/// Returns a view with `nodes` members and one mount.
fn view(version: u64, epoch: u64, nodes: u64) -> ClusterView {
    ClusterView {
        cluster: CLUSTER,
        version,
        epoch: Epoch(epoch),
        block_size: BlockSize::DEFAULT,
        members: (1..=nodes)
            .map(|n| Member {
                id: NodeId(n),
                addr: format!("127.0.0.1:{}", 7100 + n),
                admin: String::new(),
                zone: String::new(),
                weight: 100,
                capacity: 1 << 30,
                state: MemberState::Active,
                incarnation: 1,
            })
            .collect(),
        mounts: MountTable::standalone(
            "s3://b/p".into(),
            [("secret_access_key".into(), "hush".into())].into(),
        ),
        revoked: Vec::new(),
    }
}

/// A coordinator whose answers the test sets.
struct Fake {
    view: watch::Sender<pb::View>,
    calls: parking_lot::Mutex<Vec<&'static str>>,
}

/// Implements the gRPC service for a [`Fake`], which the test shares.
struct Service(Arc<Fake>);

impl std::ops::Deref for Service {
    type Target = Fake;

    fn deref(&self) -> &Fake {
        &self.0
    }
}

type Reply<T> = Result<Response<T>, Status>;

#[async_trait::async_trait]
impl pb::control_server::Control for Service {
    type WatchStream = BoxStream<'static, Result<pb::View, Status>>;

    async fn join(&self, request: Request<pb::JoinRequest>) -> Reply<pb::JoinResponse> {
        self.calls.lock().push("join");
        let request = request.into_inner();
        assert_eq!(
            (request.node_id, request.cluster_id.len()),
            (0, 0),
            "a first join"
        );
        Ok(Response::new(pb::JoinResponse {
            node_id: 3,
            view: Some(self.view.borrow().clone()),
            cert_pem: "cert".into(),
            ca_pem: "ca".into(),
            heartbeat_interval_ms: 1000,
        }))
    }

    async fn heartbeat(
        &self,
        request: Request<pb::HeartbeatRequest>,
    ) -> Reply<pb::HeartbeatResponse> {
        let request = request.into_inner();
        if request.node_id == 3 {
            let version = request.stats.unwrap_or_default().served_bytes;
            return Ok(Response::new(pb::HeartbeatResponse {
                version,
                ..pb::HeartbeatResponse::default()
            }));
        }
        Err(Status::failed_precondition("join again"))
    }

    async fn leave(&self, _: Request<pb::LeaveRequest>) -> Reply<pb::LeaveResponse> {
        Ok(Response::new(pb::LeaveResponse {}))
    }

    async fn certify(&self, request: Request<pb::CertifyRequest>) -> Reply<pb::CertifyResponse> {
        assert_eq!(request.get_ref().role(), pb::Role::Client);
        Ok(Response::new(pb::CertifyResponse {
            cluster_id: CLUSTER.0.to_vec(),
            cert_pem: "cert".into(),
            ca_pem: "ca".into(),
        }))
    }

    async fn watch(&self, _: Request<pb::WatchRequest>) -> Reply<Self::WatchStream> {
        self.calls.lock().push("watch");
        let views = WatchStream::new(self.view.subscribe());
        Ok(Response::new(views.map(Ok).boxed()))
    }

    async fn add_mount(&self, request: Request<pb::AddMountRequest>) -> Reply<pb::MountResponse> {
        self.calls.lock().push("add_mount");
        let request = request.into_inner();
        if request.path == "/taken" {
            return Err(Status::invalid_argument("/taken is taken"));
        }
        let mount = pb::Mount {
            id: 9,
            path: request.path,
            ufs: request.ufs,
            options: request.options,
        };
        Ok(Response::new(pb::MountResponse {
            mount: Some(mount),
            ..pb::MountResponse::default()
        }))
    }

    async fn update_mount(&self, _: Request<pb::UpdateMountRequest>) -> Reply<pb::MountResponse> {
        Ok(Response::new(pb::MountResponse::default()))
    }

    async fn remove_mount(&self, _: Request<pb::RemoveMountRequest>) -> Reply<pb::MountResponse> {
        Err(Status::not_found("no mount at /gone"))
    }

    async fn coordinators(
        &self,
        _: Request<pb::CoordinatorsRequest>,
    ) -> Reply<pb::CoordinatorsResponse> {
        Err(Status::unimplemented("not asked for here"))
    }

    async fn add_coordinator(
        &self,
        _: Request<pb::AddCoordinatorRequest>,
    ) -> Reply<pb::CoordinatorsResponse> {
        Err(Status::unimplemented("not asked for here"))
    }

    async fn remove_coordinator(
        &self,
        _: Request<pb::RemoveCoordinatorRequest>,
    ) -> Reply<pb::CoordinatorsResponse> {
        Err(Status::unimplemented("not asked for here"))
    }

    async fn create_token(
        &self,
        _: Request<pb::CreateTokenRequest>,
    ) -> Reply<pb::CreateTokenResponse> {
        Err(Status::unimplemented("not asked for here"))
    }

    async fn audit(&self, _: Request<pb::AuditRequest>) -> Reply<pb::AuditResponse> {
        Err(Status::unimplemented("not asked for here"))
    }

    async fn list_tokens(
        &self,
        _: Request<pb::ListTokensRequest>,
    ) -> Reply<pb::ListTokensResponse> {
        Err(Status::unimplemented("not asked for here"))
    }

    async fn list_access_keys(
        &self,
        _: Request<pb::ListAccessKeysRequest>,
    ) -> Reply<pb::ListAccessKeysResponse> {
        Err(Status::unimplemented("not asked for here"))
    }

    async fn disk_key(&self, _: Request<pb::DiskKeyRequest>) -> Reply<pb::DiskKeyResponse> {
        Err(Status::unimplemented("not asked for here"))
    }

    async fn revoke_certificates(
        &self,
        _: Request<pb::RevokeCertificatesRequest>,
    ) -> Reply<pb::RevokeCertificatesResponse> {
        Err(Status::unimplemented("not asked for here"))
    }

    async fn revoke_token(
        &self,
        _: Request<pb::RevokeTokenRequest>,
    ) -> Reply<pb::RevokeTokenResponse> {
        Err(Status::unimplemented("not asked for here"))
    }

    async fn change_node(
        &self,
        _: Request<pb::ChangeNodeRequest>,
    ) -> Reply<pb::ChangeNodeResponse> {
        Err(Status::unimplemented("not asked for here"))
    }

    async fn open_locks(&self, _: Request<pb::OpenLocksRequest>) -> Reply<pb::OpenLocksResponse> {
        Err(Status::unimplemented("not asked for here"))
    }

    async fn change_locks(
        &self,
        _: Request<pb::ChangeLocksRequest>,
    ) -> Reply<pb::ChangeLocksResponse> {
        Err(Status::unimplemented("not asked for here"))
    }

    async fn await_locks(
        &self,
        _: Request<pb::AwaitLocksRequest>,
    ) -> Reply<pb::AwaitLocksResponse> {
        Err(Status::unimplemented("not asked for here"))
    }

    async fn report_trial(
        &self,
        _: Request<pb::ReportTrialRequest>,
    ) -> Reply<pb::ReportTrialResponse> {
        Err(Status::unimplemented("not asked for here"))
    }

    async fn close_locks(
        &self,
        _: Request<pb::CloseLocksRequest>,
    ) -> Reply<pb::CloseLocksResponse> {
        Err(Status::unimplemented("not asked for here"))
    }

    async fn list_locks(&self, _: Request<pb::ListLocksRequest>) -> Reply<pb::ListLocksResponse> {
        Err(Status::unimplemented("not asked for here"))
    }

    async fn transfer_lead(
        &self,
        _: Request<pb::TransferLeadRequest>,
    ) -> Reply<pb::CoordinatorsResponse> {
        Err(Status::unimplemented("not asked for here"))
    }

    async fn status(&self, _: Request<pb::StatusRequest>) -> Reply<pb::StatusResponse> {
        let node = |node_id, heartbeat_age_ms| pb::NodeStatus {
            clock_ahead_ms: None,
            node_id,
            heartbeat_age_ms,
            ..pb::NodeStatus::default()
        };
        Ok(Response::new(pb::StatusResponse {
            clock_ms: 0,
            view: Some(self.view.borrow().clone()),
            nodes: vec![node(1, Some(250)), node(2, None)],
            leader: "127.0.0.1:7000".into(),
        }))
    }
}

/// A coordinator in a runtime of its own, so that it can be killed with all its connections.
struct Coordinator {
    fake: Arc<Fake>,
    addr: SocketAddr,
    runtime: Option<Runtime>,
}

impl Coordinator {
    async fn start(first: &ClusterView) -> Self {
        Self::start_at("127.0.0.1:0".parse().unwrap(), first).await
    }

    async fn start_at(addr: SocketAddr, first: &ClusterView) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let listening = runtime.spawn(tokio::net::TcpListener::bind(addr));
        let listener = listening.await.unwrap().unwrap();
        let addr = listener.local_addr().unwrap();
        let fake = Arc::new(Fake {
            view: watch::channel(first.into()).0,
            calls: parking_lot::Mutex::default(),
        });
        let service = pb::control_server::ControlServer::new(Service(Arc::clone(&fake)));
        let serving = tonic::transport::Server::builder()
            .add_service(service)
            .serve_with_incoming(TcpListenerStream::new(listener));
        runtime.spawn(serving);
        Self {
            fake,
            addr,
            runtime: Some(runtime),
        }
    }

    /// Sends a view to all watchers.
    fn publish(&self, view: &ClusterView) {
        self.fake.view.send_replace(view.into());
    }
}

impl Drop for Coordinator {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Returns a client with short timeouts.
fn client(addrs: &[SocketAddr]) -> ControlClient {
    let config = ControlConfig {
        connect_timeout: Duration::from_millis(500),
        call_timeout: Duration::from_secs(3),
        patience: Duration::from_millis(400),
    };
    let addrs = addrs.iter().map(ToString::to_string).collect();
    ControlClient::with_access(addrs, config, Default::default()).unwrap()
}

/// Returns an address at which nothing listens.
fn unused_addr() -> SocketAddr {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.local_addr().unwrap()
}

/// Starts a watch that keeps its view in `file`.
async fn watch(client: ControlClient, file: Option<&Path>) -> ViewWatch {
    let config = WatchConfig {
        file: file.map(Path::to_owned),
        ..WatchConfig::default()
    };
    ViewWatch::start(client, config).await.unwrap()
}

/// Returns the request of a node that joins for the first time.
fn join_request() -> pb::JoinRequest {
    pb::JoinRequest {
        cluster_id: Vec::new(),
        node_id: 0,
        addr: "127.0.0.1:7100".into(),
        admin: String::new(),
        zone: String::new(),
        weight: 100,
        capacity: 1,
        incarnation: 1,
        csr_pem: "csr".into(),
        data_dir_id: vec![1; 16],
    }
}

#[tokio::test]
async fn arguments_and_results_of_calls_are_converted() {
    let coordinator = Coordinator::start(&view(4, 2, 2)).await;
    let client = client(&[coordinator.addr]);
    // Calls must be possible from any task.
    let in_task = client.clone();
    let joined = TaskTracker::new()
        .spawn(async move { in_task.join(&join_request()).await })
        .await
        .unwrap()
        .unwrap();
    assert_eq!((joined.node, &joined.view), (NodeId(3), &view(4, 2, 2)));
    assert_eq!(joined.heartbeat_interval, Duration::from_secs(1));

    let stats = NodeStats {
        served_bytes: 77,
        ..NodeStats::default()
    };
    assert_eq!(
        client.heartbeat(NodeId(3), 1, stats).await.unwrap().version,
        77
    );
    let error = client.heartbeat(NodeId(4), 1, stats).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Stale);
    client.leave(NodeId(3), 1, false).await.unwrap();
    assert_eq!(client.certify("csr").await.unwrap().cluster, CLUSTER);

    let status = client.status().await.unwrap();
    assert_eq!(status.leader, "127.0.0.1:7000");
    assert_eq!(
        status.nodes[0].heartbeat_age,
        Some(Duration::from_millis(250))
    );
    assert_eq!(status.nodes[1].heartbeat_age, None);

    let path = MountPath::parse("/data").unwrap();
    let options = BTreeMap::from([("k".to_owned(), "v".to_owned())]);
    let mount = client
        .add_mount(&path, "s3://b", options.clone(), Default::default())
        .await
        .unwrap()
        .mount;
    assert_eq!((mount.path, mount.options), (path.clone(), options));
    let error = client.remove_mount(&path).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NotFound);
    assert!(error.to_string().contains("no mount at /gone"), "{error}");
    let error = client
        .update_mount(&path, BTreeMap::new(), vec![], MountChecks::default())
        .await
        .unwrap_err();
    assert!(matches!(error, NetError::Message(_)), "{error}");
}

#[tokio::test]
async fn a_client_survives_the_loss_of_its_only_configured_coordinator() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("view.json");
    let (one, two) = (
        Coordinator::start(&view(1, 1, 1)).await,
        Coordinator::start(&view(1, 1, 1)).await,
    );
    let given = client(&[one.addr]);
    let derived = given.with_patience(ControlConfig::default()).unwrap();
    let followed = watch(given.clone(), Some(&file)).await;
    one.fake.view.send_replace(pb::View {
        coordinators: vec![one.addr.to_string(), two.addr.to_string()],
        ..(&view(2, 1, 1)).into()
    });
    eventually("both are kept", || {
        std::fs::read_to_string(&file).is_ok_and(|text| text.contains(&two.addr.to_string()))
    })
    .await;
    let gone = one.addr;
    drop(one);
    for client in [given, derived] {
        client.status().await.unwrap();
    }
    followed.shutdown().await;

    // After a restart that names the first one again.
    let restarted = client(&[gone]);
    restarted.status().await.unwrap_err();
    restarted.add_saved_coordinators(&file);
    restarted.status().await.unwrap();
    assert!(
        watch(client(&[gone]), Some(&file))
            .await
            .current()
            .is_some()
    );
}

#[tokio::test]
async fn a_refused_call_is_not_repeated() {
    let (one, two) = (
        Coordinator::start(&view(1, 1, 1)).await,
        Coordinator::start(&view(1, 1, 1)).await,
    );
    let client = client(&[one.addr, two.addr]);
    let taken = MountPath::parse("/taken").unwrap();
    let error = client
        .add_mount(&taken, "s3://b", BTreeMap::new(), Default::default())
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid);
    assert!(error.to_string().contains("/taken is taken"), "{error}");
    assert_eq!(*one.fake.calls.lock(), ["add_mount"]);
    assert!(two.fake.calls.lock().is_empty());
}

#[tokio::test]
async fn a_client_finds_the_coordinator_that_answers() {
    let coordinator = Coordinator::start(&view(1, 1, 1)).await;
    let client = client(&[unused_addr(), unused_addr(), coordinator.addr]);
    for _ in 0..3 {
        client.join(&join_request()).await.unwrap();
    }
    assert_eq!(coordinator.fake.calls.lock().len(), 3);
}

#[tokio::test]
async fn the_error_names_the_coordinators_that_did_not_answer() {
    let unused = unused_addr();
    let error = client(&[unused]).status().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    let text = error.to_string();
    assert!(
        text.contains(&unused.to_string()) && text.contains("status"),
        "{text}"
    );
    assert!(
        matches!(error, NetError::NoCoordinator { after, .. } if after >= Duration::from_millis(400))
    );
}

#[tokio::test]
async fn an_unusable_identity_is_refused_each_time() {
    let client = ControlClient::new(vec!["coord:7000".into()]).unwrap();
    let unusable = TlsIdentity::new("no".into(), "no".into(), "no".into());
    for _ in 0..2 {
        let error = client.replace_identity(&unusable).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
    }
}

#[tokio::test]
async fn malformed_addresses_are_refused() {
    for wrong in [
        "",
        "host",
        "host:",
        ":7000",
        "host:70000",
        "ho st:7000",
        "host:7000/x",
    ] {
        let error = ControlClient::new(vec![wrong.to_owned()]).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Invalid, "{wrong}");
        assert!(error.to_string().contains(wrong), "{error}");
    }
    assert!(ControlClient::new(vec![]).is_err());
    ControlClient::new(vec!["coord:7000".into(), "[::1]:7000".into()]).unwrap();
}

#[tokio::test]
async fn a_watch_follows_views_and_rebuilds_the_ring_only_for_a_new_epoch() {
    let coordinator = Coordinator::start(&view(1, 1, 1)).await;
    let watch = watch(client(&[coordinator.addr]), None).await;
    let first = watch.wait_for_view(Duration::from_secs(10)).await.unwrap();
    assert!(watch.is_live());
    assert_eq!(*first.view, view(1, 1, 1));
    assert_eq!(first.peer(NodeId(1)).unwrap().addr, "127.0.0.1:7101");
    assert!(first.peer(NodeId(2)).is_none());

    let version = |v: u64| watch.current().is_some_and(|r| r.view.version == v);
    coordinator.publish(&view(2, 1, 1));
    eventually("version 2", || version(2)).await;
    let second = watch.current().unwrap();
    assert!(
        Arc::ptr_eq(&first.ring, &second.ring),
        "same epoch, same ring"
    );

    coordinator.publish(&view(3, 2, 3));
    eventually("version 3", || version(3)).await;
    let third = watch.current().unwrap();
    assert_eq!((third.ring.epoch(), third.ring.len()), (Epoch(2), 3));

    // An older view, from a coordinator that lags behind, is ignored.
    coordinator.publish(&view(2, 1, 1));
    coordinator.publish(&view(4, 2, 3));
    eventually("version 4", || version(4)).await;
    let fourth = watch.current().unwrap();
    assert!(Arc::ptr_eq(&third.ring, &fourth.ring));
    watch.shutdown().await;
}

#[tokio::test]
async fn the_saved_view_is_private_and_used_while_no_coordinator_answers() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("state/view.json");
    let coordinator = Coordinator::start(&view(7, 3, 2)).await;
    let addr = coordinator.addr;
    let following = watch(client(&[addr]), Some(&file)).await;
    following
        .wait_for_view(Duration::from_secs(10))
        .await
        .unwrap();
    eventually("the view is kept", || file.exists()).await;
    let mode = std::fs::metadata(&file).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600, "mount options may hold secrets");
    coordinator.publish(&view(8, 3, 2));
    let kept = || std::fs::read_to_string(&file).unwrap_or_default();
    eventually("the newer view is kept", || {
        kept().contains("\"version\": 8")
    })
    .await;

    drop(coordinator);
    eventually("the loss is noticed", || !following.is_live()).await;
    assert_eq!(
        following.current().unwrap().view.version,
        8,
        "the view stays"
    );
    following.shutdown().await;

    let offline = watch(client(&[addr]), Some(&file)).await;
    let routing = offline
        .wait_for_view(Duration::from_millis(300))
        .await
        .unwrap();
    assert!(!offline.is_live());
    assert_eq!(*routing.view, view(8, 3, 2));
    assert_eq!(routing.ring.len(), 2);

    // The watch connects again when the coordinator returns.
    let deadline = deadline_in(10_000);
    while std::net::TcpListener::bind(addr).is_err() {
        assert!(Instant::now() < deadline, "the port is never free");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let _back = Coordinator::start_at(addr, &view(9, 4, 3)).await;
    offline.hint(Epoch(4));
    eventually("the new view", || {
        offline.is_live() && offline.current().unwrap().view.version == 9
    })
    .await;
    assert_eq!(offline.current().unwrap().ring.len(), 3);
}

#[test]
fn a_slow_disk_holds_up_no_view_and_gets_the_last_one() {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().max_blocking_threads(1).build();
    runtime.unwrap().block_on(async {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("view.json");
        let is_saved = |version: u64| {
            let text = std::fs::read_to_string(&file).unwrap_or_default();
            text.contains(&format!("\"version\": {version}"))
        };
        let coordinator = Coordinator::start(&view(1, 1, 1)).await;
        let following = watch(client(&[coordinator.addr]), Some(&file)).await;
        eventually("the first view is saved", || is_saved(1)).await;

        // Writes wait while the only thread for them is taken.
        let (disk, is_free) = tokio::sync::oneshot::channel::<()>();
        tokio::task::spawn_blocking(|| is_free.blocking_recv());
        for version in 2..=4 {
            coordinator.publish(&view(version, 1, 1));
            let has_arrived = || following.current().unwrap().view.version == version;
            eventually("the next view", has_arrived).await;
        }
        assert!(is_saved(1));
        // With the clock paused, a write takes no time.
        tokio::time::pause();
        tokio::join!(following.shutdown(), async { drop(disk) });
        assert!(is_saved(4));
    });
}

#[tokio::test]
async fn waiting_for_a_view_fails_without_coordinator_and_saved_view() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("view.json");
    let watching = watch(client(&[unused_addr()]), Some(&file)).await;
    let error = watching
        .wait_for_view(Duration::from_millis(100))
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    // A damaged file is ignored.
    std::fs::write(&file, "{").unwrap();
    let watching = watch(client(&[unused_addr()]), Some(&file)).await;
    assert!(watching.current().is_none());
}

#[tokio::test]
async fn views_of_another_cluster_are_refused() {
    let coordinator = Coordinator::start(&view(1, 1, 1)).await;
    let other = ClusterId([6; 16]);
    let config = WatchConfig {
        cluster: Some(other),
        ..WatchConfig::default()
    };
    let watching = ViewWatch::start(client(&[coordinator.addr]), config)
        .await
        .unwrap();
    eventually("it was asked", || {
        coordinator.fake.calls.lock().contains(&"watch")
    })
    .await;
    assert!(
        watching
            .wait_for_view(Duration::from_millis(300))
            .await
            .is_err()
    );

    let dir = tempfile::tempdir().unwrap();
    let config = WatchConfig {
        file: Some(dir.path().join("view.json")),
        cluster: Some(other),
        initial: Some(view(1, 1, 1)),
        ..WatchConfig::default()
    };
    let error = ViewWatch::start(client(&[coordinator.addr]), config)
        .await
        .unwrap_err();
    assert!(error.to_string().contains("instead of cluster"), "{error}");
}

#[tokio::test]
async fn a_busy_coordinator_is_waited_for_but_a_wrong_address_is_not() {
    let deadline = Instant::now() + Duration::from_secs(120);
    let coordinator = Coordinator::start(&view(1, 1, 1)).await;
    let front = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let busy = client(&[unused_addr(), front.local_addr().unwrap()]);
    let (patient, request) = (busy.waiting_while_busy(deadline), join_request());
    let recovering = async {
        // Nothing is answered for as long as two ordinary calls wait.
        for _ in 0..2 {
            busy.status().await.unwrap_err();
        }
        let mut forwards = tokio::task::JoinSet::new();
        while let Ok((mut caller, _)) = front.accept().await {
            let mut back = tokio::net::TcpStream::connect(coordinator.addr)
                .await
                .unwrap();
            forwards
                .spawn(async move { tokio::io::copy_bidirectional(&mut caller, &mut back).await });
        }
    };
    tokio::select! {
        joined = patient.join(&request) => assert!(joined.is_ok(), "{:?}", joined.err()),
        () = recovering => panic!("the port is closed"),
    }

    let other_service = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let wrong = client(&[unused_addr(), other_service.local_addr().unwrap()]);
    let mut closing = tokio::task::JoinSet::new();
    closing.spawn(async move { while other_service.accept().await.is_ok() {} });
    wrong
        .waiting_while_busy(deadline)
        .status()
        .await
        .unwrap_err();
    assert!(Instant::now() < deadline);
}
