//! Tests of the `Control` service over real connections.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use super::common::{Client, PATIENCE, connect, csr, heartbeat, join, mount, status, view_where};
use millpond_coordinator::{Coordinator, CoordinatorConfig, FirstStart};
use millpond_net::control::{
    ControlAccess, ControlClient, ControlConfig, JoinToken, ViewWatch, WatchConfig,
};
use millpond_net::tls::{KeyRequest, PeerRole, TlsIdentity};
use millpond_proto::timeouts::Timeouts;
use millpond_proto::wire::pb;
use millpond_proto::{ClusterView, ErrorKind, MemberState, MountPath, NodeId, NodeStats};
use tempfile::TempDir;
use tonic::Code;

pub(crate) struct Cluster {
    pub(crate) coordinator: Coordinator,
    pub(crate) dir: TempDir,
}

impl Cluster {
    /// Starts a single coordinator in this process.
    async fn start() -> Self {
        Self::start_with(|_| {}).await
    }

    /// Starts one that soon declares silent nodes dead, but not within one commit to a busy disk.
    async fn with_deaths() -> Self {
        Self::start_with(|config| config.death_timeout = Duration::from_secs(4)).await
    }

    /// Starts one whose configuration was changed.
    pub(crate) async fn start_with(change: impl FnOnce(&mut CoordinatorConfig)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut config = config(&dir);
        change(&mut config);
        let coordinator = Coordinator::start(config).await.unwrap();
        Self { coordinator, dir }
    }

    /// Connects from this host, without a token.
    async fn client(&self) -> Client {
        connect(self.coordinator.addr()).await
    }
}

pub(crate) fn config(dir: &TempDir) -> CoordinatorConfig {
    CoordinatorConfig {
        data_dir: dir.path().to_owned(),
        listen: SocketAddr::from(([127, 0, 0, 1], 0)),
        advertise: None,
        first_start: FirstStart::Alone,
        secret_file: None,
        old_secret_file: None,
        admin: None,
        block_size: None,
        open_join: false,
        only_own_user: true,
        heartbeat_interval: Duration::from_millis(100),
        death_timeout: Duration::from_secs(3600),
        certificate_ttl: Duration::from_secs(3600),
        lock_lease: Duration::from_secs(1),
        timeouts: Timeouts::USUAL,
        forget_nodes_after: None,
    }
}

fn state(view: &ClusterView, node: u64) -> Option<MemberState> {
    view.member(NodeId(node)).map(|m| m.state)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_falls_silent_dies_and_can_join_again() {
    let cluster = Cluster::with_deaths().await;
    let mut client = cluster.client().await;

    let joined = client.join(join(1, 10)).await.unwrap().into_inner();
    assert_eq!(joined.node_id, 1);
    assert_eq!(joined.heartbeat_interval_ms, 100);
    let view = ClusterView::try_from(joined.view.unwrap()).unwrap();
    assert_eq!(state(&view, 1), Some(MemberState::Joining));
    assert_eq!(view.cluster, cluster.coordinator.cluster());

    // The first heartbeat shows that the node serves. It is answered when the new view is there.
    let answer = client
        .heartbeat(heartbeat(1, 10))
        .await
        .unwrap()
        .into_inner();
    let (view, nodes) = status(&mut client).await;
    assert_eq!(state(&view, 1), Some(MemberState::Active));
    assert_eq!((view.epoch.0, view.version), (1, answer.version));
    assert_eq!(nodes[0].stats.unwrap().misses, 7);
    assert!(nodes[0].heartbeat_age_ms.is_some());

    // The node sends no more heartbeats.
    let dead = |v: &ClusterView| state(v, 1) == Some(MemberState::Dead);
    let view = view_where(&mut client, "node-1 dies of silence", dead).await;
    assert_eq!(view.epoch.0, 2);
    let stale = client.heartbeat(heartbeat(1, 10)).await.unwrap_err();
    assert_eq!(stale.code(), Code::FailedPrecondition);
    assert!(stale.message().contains("dead"), "{stale}");

    // The same process joins again with its identity.
    let again = pb::JoinRequest {
        node_id: 1,
        cluster_id: cluster_id(&view),
        ..join(1, 10)
    };
    assert_eq!(client.join(again).await.unwrap().into_inner().node_id, 1);
    client.heartbeat(heartbeat(1, 10)).await.unwrap();
    let (view, _) = status(&mut client).await;
    assert_eq!(
        (state(&view, 1), view.epoch.0),
        (Some(MemberState::Active), 3)
    );

    client
        .leave(pb::LeaveRequest {
            node_id: 1,
            incarnation: 10,
            later: false,
        })
        .await
        .unwrap();
    let (view, _) = status(&mut client).await;
    assert_eq!(
        (state(&view, 1), view.epoch.0),
        (Some(MemberState::Left), 4)
    );
    cluster.coordinator.shutdown().await;
}

/// Returns the cluster's id as requests contain it.
fn cluster_id(view: &ClusterView) -> Vec<u8> {
    view.cluster.0.to_vec()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn heartbeats_keep_a_node_alive_and_its_earlier_process_is_fenced() {
    let cluster = Cluster::with_deaths().await;
    let mut client = cluster.client().await;
    client.join(join(1, 10)).await.unwrap();
    client.join(join(2, 10)).await.unwrap();
    client.heartbeat(heartbeat(1, 10)).await.unwrap();
    client.heartbeat(heartbeat(2, 10)).await.unwrap();
    let mut first = cluster.client().await;
    let beating = async {
        loop {
            first.heartbeat(heartbeat(1, 10)).await.unwrap();
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let dead = |v: &ClusterView| state(v, 2) == Some(MemberState::Dead);
    let view = tokio::select! {
        view = view_where(&mut client, "node-2 dies", dead) => view,
        never = beating => never,
    };
    assert_eq!(state(&view, 1), Some(MemberState::Active));

    // A second process with a copy of the data directory of node-1.
    let second = client.join(join(1, 11)).await.unwrap().into_inner();
    assert_eq!(second.node_id, 1);
    client.heartbeat(heartbeat(1, 11)).await.unwrap();
    for refusal in [
        client.heartbeat(heartbeat(1, 10)).await.unwrap_err(),
        client.join(join(1, 10)).await.unwrap_err(),
    ] {
        assert_eq!(refusal.code(), Code::FailedPrecondition);
        let message = refusal.message();
        assert!(
            message.contains("another process uses the data directory"),
            "{message}"
        );
    }
    let unknown = client.heartbeat(heartbeat(9, 1)).await.unwrap_err();
    assert_eq!(unknown.code(), Code::FailedPrecondition);
    assert!(unknown.message().contains("node-9"), "{unknown}");
    cluster.coordinator.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watcher_gets_the_current_view_and_later_ones() {
    let cluster = Cluster::start().await;
    let mut client = cluster.client().await;
    client
        .add_mount(mount("/a", &[("secret_access_key", "hush")]))
        .await
        .unwrap();
    let mut watch = client
        .watch(pb::WatchRequest::default())
        .await
        .unwrap()
        .into_inner();
    let next = async |watch: &mut tonic::Streaming<pb::View>| {
        let view = tokio::time::timeout(PATIENCE, watch.message())
            .await
            .unwrap();
        ClusterView::try_from(view.unwrap().unwrap()).unwrap()
    };
    let first = next(&mut watch).await;
    assert_eq!(first.mounts.iter().len(), 1);
    let options = &first.mounts.iter().next().unwrap().options;
    assert_eq!(
        options["secret_access_key"], "hush",
        "readers need the secrets"
    );

    for n in 0..20 {
        client
            .add_mount(mount(&format!("/b{n}"), &[]))
            .await
            .unwrap();
    }
    let mut last = first;
    while last.mounts.iter().len() < 21 {
        let view = next(&mut watch).await;
        assert!(
            view.version > last.version,
            "each view is later than the one before"
        );
        last = view;
    }

    // A coordinator that stops does not wait for its watchers.
    let stopped = tokio::time::timeout(PATIENCE, cluster.coordinator.shutdown());
    stopped.await.unwrap();
    let end = tokio::time::timeout(PATIENCE, watch.message())
        .await
        .unwrap();
    assert!(matches!(end, Ok(None) | Err(_)), "{end:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mounts_are_added_changed_removed_and_shown_without_secrets() {
    let cluster = Cluster::start().await;
    let mut client = cluster.client().await;
    let options = [("endpoint", "http://x"), ("secret_access_key", "hush")];
    let added = client
        .add_mount(mount("/data", &options))
        .await
        .unwrap()
        .into_inner();
    let shown = added.mount.unwrap();
    assert_eq!(shown.id, 1);
    assert_eq!(shown.options["secret_access_key"], "***");

    let taken = client.add_mount(mount("/data/", &[])).await.unwrap_err();
    assert_eq!(taken.code(), Code::InvalidArgument);
    assert!(
        taken
            .message()
            .contains("/data is already mounted from s3://"),
        "{taken}"
    );
    client.add_mount(mount("/", &[])).await.unwrap();
    client.add_mount(mount("/data/hot", &[])).await.unwrap();

    let update = pb::UpdateMountRequest {
        path: "/data".into(),
        set: [("region".to_owned(), "eu".to_owned())].into(),
        unset: vec!["endpoint".into()],
        ..pb::UpdateMountRequest::default()
    };
    let updated = client
        .update_mount(update)
        .await
        .unwrap()
        .into_inner()
        .mount
        .unwrap();
    let keys: Vec<_> = updated.options.keys().map(String::as_str).collect();
    assert_eq!(keys.len(), 2, "{keys:?}");

    let remove = |path: &str| pb::RemoveMountRequest { path: path.into() };
    client.remove_mount(remove("/data")).await.unwrap();
    let missing = client.remove_mount(remove("/data")).await.unwrap_err();
    assert_eq!(missing.code(), Code::NotFound);
    assert!(
        missing.message().contains("mounted paths: /, /data/hot"),
        "{missing}"
    );

    let mut bad = mount("/x", &[]);
    bad.ufs = "ftp://host".into();
    let bad = client.add_mount(bad).await.unwrap_err();
    assert_eq!(bad.code(), Code::InvalidArgument);
    assert!(
        bad.message().contains("ftp") && bad.message().contains("s3"),
        "{bad}"
    );
    let (view, _) = status(&mut client).await;
    assert!(!format!("{view:?}").contains("hush"));

    let all = client.audit(pb::AuditRequest { last: 0 }).await.unwrap();
    let all = all.into_inner().changes;
    assert!(all.iter().all(|change| change.by == "anyone at 127.0.0.1"));
    let said: Vec<_> = all.iter().map(|change| change.what.as_str()).collect();
    assert_eq!(said.len(), 5, "{said:?}");
    assert!(said[0].ends_with("mounted at /data"), "{said:?}");
    assert_eq!(said[3], "options of /data changed: region, endpoint");
    let last = client.audit(pb::AuditRequest { last: 1 }).await.unwrap();
    assert_eq!(last.into_inner().changes, all[4..]);
    cluster.coordinator.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_died_twice_waits_before_it_owns_blocks() {
    let cluster = Cluster::with_deaths().await;
    let mut client = cluster.client().await;
    let first = client.join(join(1, 10)).await.unwrap().into_inner();
    let view = ClusterView::try_from(first.view.unwrap()).unwrap();
    let again = pb::JoinRequest {
        node_id: 1,
        cluster_id: cluster_id(&view),
        ..join(1, 10)
    };
    for round in 1..=2 {
        client.heartbeat(heartbeat(1, 10)).await.unwrap();
        let (view, _) = status(&mut client).await;
        assert_eq!(state(&view, 1), Some(MemberState::Active), "round {round}");
        let dead = |v: &ClusterView| state(v, 1) == Some(MemberState::Dead);
        view_where(&mut client, "node-1 dies of silence", dead).await;
        client.join(again.clone()).await.unwrap();
    }
    client.heartbeat(heartbeat(1, 10)).await.unwrap();
    let (view, _) = status(&mut client).await;
    assert_eq!(state(&view, 1), Some(MemberState::Joining));
    while state(&status(&mut client).await.0, 1) != Some(MemberState::Active) {
        client.heartbeat(heartbeat(1, 10)).await.unwrap();
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    cluster.coordinator.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_name_the_role_that_the_coordinator_chose() {
    let cluster = Cluster::start().await;
    let mut client = cluster.client().await;
    let key = KeyRequest::generate().unwrap();
    let request = pb::JoinRequest {
        csr_pem: key.csr_pem.clone(),
        ..join(1, 10)
    };
    let joined = client.join(request).await.unwrap().into_inner();
    let node: TlsIdentity = key.certified(joined.ca_pem.clone(), joined.cert_pem);
    assert_eq!(node.role().unwrap(), PeerRole::Node(NodeId(1)));

    let key = KeyRequest::generate().unwrap();
    let mut request = pb::CertifyRequest {
        role: pb::Role::Client.into(),
        csr_pem: key.csr_pem.clone(),
    };
    let certified = client.certify(request.clone()).await.unwrap().into_inner();
    assert_eq!(certified.cluster_id, cluster.coordinator.cluster().0);
    assert_eq!(certified.ca_pem, joined.ca_pem);
    let identity = key.certified(certified.ca_pem, certified.cert_pem);
    assert_eq!(identity.role().unwrap(), PeerRole::Client);

    request.role = pb::Role::Unspecified.into();
    let refused = client.certify(request).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);

    // A join that cannot be certified leaves no member behind.
    let nonsense = pb::JoinRequest {
        csr_pem: "nonsense".into(),
        ..join(2, 10)
    };
    let refused = client.join(nonsense).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
    assert_eq!(status(&mut client).await.0.members.len(), 1);
    cluster.coordinator.shutdown().await;
}

/// Returns an address of this machine that is not loopback, if it has one.
fn outer_address() -> Option<IpAddr> {
    let socket = UdpSocket::bind("0.0.0.0:0").ok()?;
    // Connecting a UDP socket sends nothing: it only asks the routing table.
    socket.connect("192.0.2.1:9").ok()?;
    let ip = socket.local_addr().ok()?.ip();
    (!ip.is_loopback() && !ip.is_unspecified()).then_some(ip)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_machines_are_served_only_with_open_join() {
    let Some(outer) = outer_address() else {
        millpond_s3_fixture::skip("this machine has no address but loopback");
        return;
    };
    let everywhere = SocketAddr::from(([0, 0, 0, 0], 0));
    let closed = Cluster::start_with(|c| c.listen = everywhere).await;
    let port = closed.coordinator.addr().port();
    let mut client = connect(SocketAddr::new(outer, port)).await;
    for refusal in [
        client.join(join(1, 10)).await.unwrap_err(),
        client.add_mount(mount("/a", &[])).await.unwrap_err(),
        client
            .watch(pb::WatchRequest::default())
            .await
            .map(|_| ())
            .unwrap_err(),
        client
            .certify(pb::CertifyRequest {
                role: pb::Role::Client.into(),
                csr_pem: csr(),
            })
            .await
            .unwrap_err(),
    ] {
        assert_eq!(refusal.code(), Code::PermissionDenied);
        assert!(refusal.message().contains("--open-join"), "{refusal}");
    }
    // They see the status, without credentials.
    let secret = mount(
        "/a",
        &[("access_key_id", "AKIA"), ("secret_access_key", "hush")],
    );
    closed.client().await.add_mount(secret).await.unwrap();
    let option = |view: ClusterView| {
        let mount = view.mounts.iter().next().unwrap();
        ["access_key_id", "secret_access_key"].map(|key| mount.options[key].clone())
    };
    assert_eq!(option(status(&mut client).await.0), ["***", "***"]);
    assert_eq!(
        option(status(&mut closed.client().await).await.0),
        ["AKIA", "hush"]
    );
    closed.coordinator.shutdown().await;

    let open = Cluster::start_with(|c| (c.listen, c.open_join) = (everywhere, true)).await;
    let port = open.coordinator.addr().port();
    let mut client = connect(SocketAddr::new(outer, port)).await;
    client.join(join(1, 10)).await.unwrap();
    open.coordinator.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_stay_active_when_the_coordinator_restarts() {
    let cluster = Cluster::start().await;
    let mut client = cluster.client().await;
    client.join(join(1, 10)).await.unwrap();
    client.heartbeat(heartbeat(1, 10)).await.unwrap();
    let Cluster { coordinator, dir } = cluster;
    let id = coordinator.cluster();
    coordinator.shutdown().await;

    let coordinator = Coordinator::start(config(&dir)).await.unwrap();
    assert_eq!(coordinator.cluster(), id);
    let mut client = connect(coordinator.addr()).await;
    let (view, _) = status(&mut client).await;
    assert_eq!(state(&view, 1), Some(MemberState::Active));
    // Its heartbeats continue as if nothing had happened.
    client.heartbeat(heartbeat(1, 10)).await.unwrap();
    assert_eq!(status(&mut client).await.0.epoch, view.epoch);
    coordinator.shutdown().await;
}

/// Returns a client of the service that uses `token`, and TLS.
pub(crate) fn with_token(cluster: &Cluster, token: &str) -> ControlClient {
    let access = ControlAccess {
        token: Some(token.parse().unwrap()),
        ..ControlAccess::default()
    };
    let config = ControlConfig {
        patience: Duration::ZERO,
        ..ControlConfig::default()
    };
    let addrs = vec![cluster.coordinator.addr().to_string()];
    ControlClient::with_access(addrs, config, access).unwrap()
}

/// Returns the request for a token that any number of processes may use, for all mounts.
pub(crate) fn token_request(role: &str, ttl: Duration) -> pb::CreateTokenRequest {
    pb::CreateTokenRequest {
        role: role.to_owned(),
        ttl_ms: ttl.as_millis() as u64,
        ..pb::CreateTokenRequest::default()
    }
}

/// Returns the join of the data directory `dir`. `node` is its id if it was a member before.
pub(crate) fn join_request(dir: u8, key: &KeyRequest, node: Option<NodeId>) -> pb::JoinRequest {
    pb::JoinRequest {
        cluster_id: Vec::new(),
        node_id: node.map_or(0, |node| node.0),
        addr: "127.0.0.1:7100".to_owned(),
        admin: String::new(),
        zone: String::new(),
        weight: 100,
        capacity: 1 << 30,
        incarnation: 5,
        csr_pem: key.csr_pem.clone(),
        data_dir_id: vec![dir; 16],
    }
}

/// Changes the cluster as `client`: adds a mount at `path`.
async fn add_mount(client: &ControlClient, path: &str) -> Result<(), ErrorKind> {
    let path = MountPath::parse(path).unwrap();
    let added = client.add_mount(&path, "s3://bucket", Default::default(), Default::default());
    added.await.map(|_| ()).map_err(|error| error.kind())
}

fn mount_paths(view: &ClusterView) -> Vec<&str> {
    view.mounts
        .iter()
        .map(|mount| mount.path.as_str())
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_sees_only_the_mounts_of_its_token_until_it_is_revoked() {
    let cluster = Cluster::start().await;
    let addr = cluster.coordinator.addr().to_string();
    let local = ControlClient::new(vec![addr]).unwrap();
    let hour = Duration::from_secs(3600);
    for path in ["/a", "/a/b", "/ab", "/c"] {
        add_mount(&local, path).await.unwrap();
    }
    let of_a = vec!["/a".to_owned()];
    let wrong = local
        .create_token(pb::CreateTokenRequest {
            mounts: of_a.clone(),
            ..token_request("node", hour)
        })
        .await;
    assert_eq!(wrong.unwrap_err().kind(), ErrorKind::Invalid);
    let made = local
        .create_token(pb::CreateTokenRequest {
            mounts: of_a.clone(),
            ..token_request("client", hour)
        })
        .await;
    let (token, info) = made.unwrap();
    assert_eq!(info.mounts, of_a);
    let client = with_token(&cluster, &token);
    let key = KeyRequest::generate().unwrap();
    let name = format!("client-{}", info.id);
    // The second time it shows its certificate.
    for _ in 0..2 {
        let certified = client.certify(&key.csr_pem).await.unwrap();
        let identity = TlsIdentity::new(certified.ca_pem, certified.cert_pem, key.key_pem.clone());
        let holder = identity.holder().unwrap();
        assert_eq!(holder.name, name);
        assert_eq!(holder.mounts, Some(vec![MountPath::parse("/a").unwrap()]));
        client.replace_identity(&identity).unwrap();
    }
    let status = client.status().await.unwrap();
    assert_eq!(mount_paths(&status.view), ["/a", "/a/b"]);
    let watch = ViewWatch::start(client.clone(), WatchConfig::default());
    let watch = watch.await.unwrap();
    let first = watch.wait_for_view(PATIENCE).await.unwrap();
    assert_eq!(mount_paths(&first.view), ["/a", "/a/b"]);

    // A viewer sees all of this, and changes nothing.
    let made = local.create_token(token_request("viewer", hour)).await;
    let viewer = with_token(&cluster, &made.unwrap().0);
    assert!(!viewer.audit(0).await.unwrap().is_empty());
    assert_eq!(viewer.tokens().await.unwrap().len(), 2);
    assert_eq!(add_mount(&viewer, "/viewer").await, Err(ErrorKind::Denied));

    local.revoke_certificates(&name).await.unwrap();
    let refused = client.certify(&key.csr_pem).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Denied, "{refused}");
    assert!(refused.to_string().contains("revoked"), "{refused}");
    let mut live = watch.subscribe();
    add_mount(&local, "/a/later").await.unwrap();
    // The client never hears of this change, because its stream has ended.
    let heard = live.wait_for(|routing| {
        let view = routing.as_ref().map(|routing| &routing.view);
        view.is_some_and(|view| view.mounts.iter().len() == 3)
    });
    assert!(
        tokio::time::timeout(Duration::from_secs(1), heard)
            .await
            .is_err()
    );
    watch.shutdown().await;
    let nonsense = local.revoke_certificates("coordinator").await.unwrap_err();
    assert_eq!(nonsense.kind(), ErrorKind::Invalid);
    cluster.coordinator.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_authority_invalidates_all_certificates_and_tokens() {
    let cluster = Cluster::start().await;
    let addr = cluster.coordinator.addr().to_string();
    let local = ControlClient::new(vec![addr]).unwrap();
    let make = async |role: &str| {
        let order = token_request(role, Duration::from_secs(3600));
        local.create_token(order).await.unwrap().0
    };
    let key = KeyRequest::generate().unwrap();
    let client = with_token(&cluster, &make("client").await);
    let old = client.certify(&key.csr_pem).await.unwrap();
    let identity = TlsIdentity::new(old.ca_pem.clone(), old.cert_pem, key.key_pem.clone());
    client.replace_identity(&identity).unwrap();
    client.certify(&key.csr_pem).await.unwrap();

    local.replace_authority().await.unwrap();
    assert!(local.tokens().await.unwrap().is_empty());
    // The old connection is refused, too.
    let refused = client.certify(&key.csr_pem).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Denied, "{refused}");
    let client = with_token(&cluster, &make("client").await);
    let new = client.certify(&key.csr_pem).await.unwrap();
    assert_ne!(new.ca_pem, old.ca_pem);
    cluster.coordinator.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_gives_the_rights_of_its_role_and_no_others() {
    let cluster = Cluster::start().await;
    let addr = cluster.coordinator.addr().to_string();
    let local = ControlClient::new(vec![addr]).unwrap();
    let hour = Duration::from_secs(3600);
    let make = async |role: &str, uses: Option<u32>| {
        let order = pb::CreateTokenRequest {
            uses: uses.unwrap_or(0),
            ..token_request(role, hour)
        };
        local.create_token(order).await.unwrap()
    };
    let (node_token, info) = make("node", Some(1)).await;
    assert_eq!((info.role.as_str(), info.uses_left), ("node", Some(1)));

    // A node joins with the token. Later it needs only its certificate.
    let node = with_token(&cluster, &node_token);
    let key = KeyRequest::generate().unwrap();
    let refused = add_mount(&node, "/by-token").await;
    assert_eq!(
        refused,
        Err(ErrorKind::Denied),
        "a token for nodes changes nothing"
    );
    let joined = node.join(&join_request(1, &key, None)).await.unwrap();
    node.join(&join_request(1, &key, None))
        .await
        .expect("a retry counts as no use");
    let identity = TlsIdentity::new(joined.ca_pem, joined.cert_pem, key.key_pem.clone());
    node.replace_identity(&identity).unwrap();
    node.heartbeat(joined.node, 5, NodeStats::default())
        .await
        .unwrap();
    assert_eq!(add_mount(&node, "/by-node").await, Err(ErrorKind::Denied));
    let other = node.heartbeat(NodeId(77), 5, NodeStats::default()).await;
    assert_eq!(
        other.unwrap_err().kind(),
        ErrorKind::Denied,
        "a node may act only for itself"
    );
    let other = node.join(&join_request(2, &key, None)).await;
    assert_eq!(
        other.unwrap_err().kind(),
        ErrorKind::Denied,
        "a node may join only as itself"
    );

    // The token is used up, and was never valid for another role.
    let second = with_token(&cluster, &node_token);
    let refused = second.join(&join_request(3, &key, None)).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Denied, "{refused}");
    let refused = second.certify(&key.csr_pem).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Denied, "{refused}");

    // A client gets its certificate, watches the view, renews the certificate, and changes nothing.
    let (client_token, _) = make("client", None).await;
    let client = with_token(&cluster, &client_token);
    let certified = client.certify(&key.csr_pem).await.unwrap();
    let identity = TlsIdentity::new(certified.ca_pem, certified.cert_pem, key.key_pem.clone());
    assert_eq!(identity.role().unwrap(), PeerRole::Client);
    client.replace_identity(&identity).unwrap();
    client.certify(&key.csr_pem).await.unwrap();
    let watch = ViewWatch::start(client.clone(), WatchConfig::default())
        .await
        .unwrap();
    watch.wait_for_view(PATIENCE).await.unwrap();
    watch.shutdown().await;
    assert_eq!(
        add_mount(&client, "/by-client").await,
        Err(ErrorKind::Denied)
    );

    // An operator changes the cluster until the token is revoked.
    let (operator_token, info) = make("operator", None).await;
    let operator = with_token(&cluster, &operator_token);
    add_mount(&operator, "/by-operator").await.unwrap();
    let changes = operator.audit(0).await.unwrap();
    let who = format!("token {} at 127.0.0.1", info.id);
    assert_eq!(changes.last().unwrap().by, who);
    let used = changes.iter().filter(|change| change.what.contains("used"));
    assert_eq!(used.count(), 1, "{changes:?}");
    assert_eq!(client.audit(0).await.unwrap_err().kind(), ErrorKind::Denied);
    let good: Vec<_> = operator.tokens().await.unwrap();
    let roles: Vec<_> = good.iter().map(|token| token.role.as_str()).collect();
    assert_eq!(roles.len(), 2, "the one for nodes is used up: {roles:?}");
    local.revoke_token(&info.id).await.unwrap();
    assert_eq!(
        add_mount(&operator, "/no-more").await,
        Err(ErrorKind::Denied)
    );
    let again = local.revoke_token(&info.id).await.unwrap_err();
    assert_eq!(again.kind(), ErrorKind::NotFound);

    // The token's fingerprint protects it from a coordinator of another cluster.
    let mut elsewhere: JoinToken = client_token.parse().unwrap();
    elsewhere.fingerprint[0] ^= 1;
    let stranger = with_token(&cluster, &elsewhere.text());
    let refused = stranger.certify(&key.csr_pem).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Unavailable, "{refused}");
    let foreign = Cluster::start().await;
    let misled = with_token(&foreign, &client_token);
    let refused = misled.certify(&key.csr_pem).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Unavailable, "{refused}");
    // A certificate of another cluster is refused, too.
    let (foreign_token, _) = {
        let addr = foreign.coordinator.addr().to_string();
        let foreign = ControlClient::new(vec![addr]).unwrap();
        foreign
            .create_token(token_request("client", hour))
            .await
            .unwrap()
    };
    let visitor = with_token(&foreign, &foreign_token);
    visitor.replace_identity(&identity).unwrap();
    let refused = visitor.certify(&key.csr_pem).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::Unavailable, "{refused}");

    let (wrong, nonsense) = (
        local
            .create_token(token_request("king", hour))
            .await
            .unwrap_err(),
        local
            .create_token(token_request("node", Duration::ZERO))
            .await
            .unwrap_err(),
    );
    assert_eq!(
        (wrong.kind(), nonsense.kind()),
        (ErrorKind::Invalid, ErrorKind::Invalid)
    );
    cluster.coordinator.shutdown().await;
    foreign.coordinator.shutdown().await;
}
