//! A node serves only clients whose certificates are valid and allow the mount.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_gets_no_block_of_a_mount_that_it_may_not_use() {
    let world = World::new(3).await;
    let node = world.node(1).await;
    world.join_all(2, &[&node]);
    assert_eq!(world.read(&node, 0).await.unwrap(), Tier::Ufs);
    let of = |path: &str| PeerIdentity {
        mounts: Some(vec![MountPath::parse(path).unwrap()]),
        ..PeerIdentity::new(PeerRole::Client)
    };
    let (here, elsewhere) = (of("/"), of("/elsewhere"));
    let read = world.request(NodeOp::Read, 0);
    let with_source = |op| NodeRequest { op, ..read.clone() };
    for op in [NodeOp::Read, NodeOp::Peek, NodeOp::Probe] {
        let request = with_source(op);
        let kind = world.error_as(&elsewhere, &node, &request).await;
        assert_eq!(kind, Some(ErrorKind::Denied), "{op:?}");
        assert_eq!(world.error_as(&here, &node, &request).await, None, "{op:?}");
        // A block's id alone does not prove that the caller may read its mount.
        let guessed = NodeRequest {
            source: None,
            ..request
        };
        let kind = world.error_as(&elsewhere, &node, &guessed).await;
        assert_eq!(kind, Some(ErrorKind::Invalid), "{op:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoked_certificate_is_refused_and_a_later_one_is_accepted() {
    let world = World::new(3).await;
    let node = world.node(1).await;
    world.join_all(2, &[&node]);
    world.read(&node, 0).await.unwrap();
    let now = PeerIdentity::new(PeerRole::Client).since;
    let mut revoked = (*view(3, &[&node], &world.mounts)).clone();
    revoked.revoked = vec![Revocation {
        name: "client".into(),
        before: now + 1,
    }];
    let ring = Arc::new(Ring::new(revoked.epoch, &revoked.members));
    assert!(node.view.advance(Arc::new(revoked), ring, Instant::now()));
    // The connection was opened before the certificate was revoked.
    let read = world.request(NodeOp::Read, 0);
    assert_eq!(world.error_of(&node, &read).await, ErrorKind::Denied);
    let later = PeerIdentity {
        since: now + 1,
        ..PeerIdentity::new(PeerRole::Client)
    };
    assert_eq!(world.error_as(&later, &node, &read).await, None);
}
