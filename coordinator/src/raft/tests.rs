//! Tests of the log store with openraft's own suite, and tests of restarts.

use std::time::{Duration, Instant};

use millpond_proto::{BlockSize, ClusterId, MountPath};
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use tempfile::TempDir;

use super::log::LogStore;
use super::state_machine::ClusterStateMachine;
use super::*;
use crate::engine::{ClusterOp, CommandAnswer, NewMount};
use crate::group::CoordinatorPeers;
use crate::secret::GroupSecret;

struct Builder;

impl StoreBuilder<RaftTypes, LogStore, ClusterStateMachine, TempDir> for Builder {
    async fn build(
        &self,
    ) -> Result<(TempDir, LogStore, ClusterStateMachine), StorageError<RaftTypes>> {
        let dir = tempfile::tempdir().unwrap();
        let db =
            db::LogDatabase::open(&dir.path().join(DB_FILE), secret(&dir).sealer(), None).unwrap();
        let machine = ClusterStateMachine::open(db.clone()).await.unwrap();
        Ok((dir, LogStore::new(db), machine))
    }
}

#[tokio::test]
async fn the_store_passes_openrafts_suite() {
    Suite::test_all(Builder).await.unwrap();
}

fn bootstrap() -> ClusterOp {
    ClusterOp::Bootstrap {
        cluster: ClusterId([5; 16]),
        block_size: BlockSize::DEFAULT,
    }
}

fn mount(n: u64) -> ClusterOp {
    ClusterOp::AddMount(NewMount {
        path: MountPath::parse(&format!("/m{n}")).unwrap(),
        ufs: "s3://bucket".into(),
        options: [("secret_access_key".to_owned(), n.to_string())].into(),
    })
}

fn secret(dir: &TempDir) -> GroupSecret {
    GroupSecret::read_or_create(dir.path()).unwrap()
}

/// Starts the only coordinator of a group on the log in `dir`, and waits until it leads.
async fn start(dir: &TempDir) -> Consensus {
    let secret = secret(dir);
    let peers = Arc::new(CoordinatorPeers::new(&secret, None).unwrap());
    let opened = Consensus::open(
        dir.path(),
        FOUNDER_IDS,
        (secret.sealer(), None),
        peers,
        Timeouts::USUAL,
    );
    let consensus = opened.await.unwrap();
    let id = consensus.id();
    let alone = [(id, "127.0.0.1:7000".to_owned())];
    consensus.found_group(alone.into()).await.unwrap();
    let wait = consensus.raft.wait(Some(Duration::from_secs(20)));
    wait.metrics(|m| m.current_leader == Some(id), "leads")
        .await
        .unwrap();
    consensus.catch_up().await.unwrap();
    consensus
}

/// Proposes a command that must succeed, and returns its answer.
async fn propose(consensus: &Consensus, op: ClusterOp) -> CommandAnswer {
    consensus.propose(op).await.unwrap().result.unwrap()
}

#[tokio::test]
async fn acknowledged_changes_are_there_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let first = start(&dir).await;
    assert!(first.is_leader() && first.view().is_err());
    propose(&first, bootstrap()).await;
    for n in 1..=5 {
        propose(&first, mount(n)).await;
    }
    let before = first.view().unwrap();
    first.shutdown().await;
    drop(first);

    let second = start(&dir).await;
    assert_eq!(second.view().unwrap(), before);
    let next = propose(&second, mount(6)).await;
    assert!(matches!(next, CommandAnswer::Mount(m) if m.id.0 == 6));
    second.shutdown().await;
}

#[tokio::test]
async fn a_log_whose_creation_was_interrupted_is_created_anew() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join(DB_FILE);
    std::fs::write(file.with_extension("new"), [0; 8192]).unwrap();
    // Earlier releases created the empty file under its final name.
    std::fs::write(&file, "").unwrap();
    let consensus = start(&dir).await;
    propose(&consensus, bootstrap()).await;
    consensus.shutdown().await;
    assert!(!file.with_extension("new").exists());
}

#[test]
fn a_link_to_a_missing_disk_is_an_error_and_not_replaced_by_an_empty_log() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join(DB_FILE);
    std::os::unix::fs::symlink(dir.path().join("unmounted/log"), &file).unwrap();
    assert!(db::LogDatabase::open(&file, secret(&dir).sealer(), None).is_err());
    assert!(file.is_symlink());
}

/// Crosses several snapshots: the log in the file is cut, and the state stays complete.
#[tokio::test]
async fn the_state_is_complete_after_snapshots_have_cut_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let first = start(&dir).await;
    propose(&first, bootstrap()).await;
    first.raft.trigger().snapshot().await.unwrap();
    for n in 1..=KEEP_BEHIND_SNAPSHOT + 150 {
        propose(&first, mount(n)).await;
    }
    first.raft.trigger().snapshot().await.unwrap();
    let deadline = Instant::now() + Duration::from_secs(30);
    let mut metrics = first.raft.metrics();
    while metrics
        .borrow_watched()
        .purged
        .is_none_or(|p| p.index < 100)
    {
        assert!(
            Instant::now() < deadline,
            "the log was not cut: {:?}",
            metrics.borrow_watched()
        );
        let _ = tokio::time::timeout(Duration::from_millis(100), metrics.changed()).await;
    }
    propose(&first, mount(9999)).await;
    let before = first.view().unwrap();
    first.shutdown().await;
    drop(first);
    drop(metrics);

    let second = start(&dir).await;
    assert_eq!(second.view().unwrap(), before);
    assert!(second.raft.metrics().borrow_watched().snapshot.is_some());
    second.shutdown().await;
}

#[tokio::test]
async fn concurrent_proposals_are_committed_and_a_refusal_keeps_its_kind() {
    let dir = tempfile::tempdir().unwrap();
    let consensus = Arc::new(start(&dir).await);
    propose(&consensus, bootstrap()).await;
    let tasks = tokio_util::task::TaskTracker::new();
    let running: Vec<_> = (0..32)
        .map(|n| {
            let consensus = Arc::clone(&consensus);
            tasks.spawn(async move { propose(&consensus, mount(n)).await })
        })
        .collect();
    for task in running {
        task.await.unwrap();
    }
    assert_eq!(consensus.view().unwrap().mounts.iter().len(), 32);
    let again = consensus.propose(mount(3)).await.unwrap();
    assert_eq!(again.result.unwrap_err().kind(), ErrorKind::Invalid);
    consensus.shutdown().await;
    let stopped = consensus.propose(mount(99)).await.unwrap_err();
    assert_eq!(stopped.kind(), ErrorKind::Unavailable);
}

#[tokio::test]
async fn a_failed_disk_ends_the_consensus_with_a_reason() {
    let dir = tempfile::tempdir().unwrap();
    let consensus = start(&dir).await;
    propose(&consensus, bootstrap()).await;
    consensus.db.close().await;
    let error = consensus.propose(mount(1)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    let failed = tokio::time::timeout(Duration::from_secs(10), consensus.failed());
    let reason = failed.await.unwrap();
    assert!(reason.contains("database"), "{reason}");
}

#[tokio::test]
async fn the_log_is_private_to_its_user_and_opens_only_with_the_secret() {
    use std::os::unix::fs::PermissionsExt;
    let dir = tempfile::tempdir().unwrap();
    let consensus = start(&dir).await;
    propose(&consensus, bootstrap()).await;
    propose(&consensus, mount(123_456_789)).await;
    consensus.raft.trigger().snapshot().await.unwrap();
    let wait = consensus.raft.wait(Some(Duration::from_secs(20)));
    wait.metrics(|m| m.snapshot.is_some(), "a snapshot")
        .await
        .unwrap();
    let file = std::fs::metadata(dir.path().join(DB_FILE)).unwrap();
    assert_eq!(file.permissions().mode() & 0o777, 0o600);
    consensus.shutdown().await;

    let bytes = std::fs::read(dir.path().join(DB_FILE)).unwrap();
    for secret in ["123456789", "secret_access_key"] {
        let found = bytes.windows(secret.len()).any(|w| w == secret.as_bytes());
        assert!(!found, "{secret} is in the file");
    }
    let other = tempfile::tempdir().unwrap();
    let stranger = GroupSecret::read_or_create(other.path()).unwrap();
    let peers = Arc::new(CoordinatorPeers::new(&stranger, None).unwrap());
    let opened = Consensus::open(
        dir.path(),
        FOUNDER_IDS,
        (stranger.sealer(), None),
        peers,
        Timeouts::USUAL,
    );
    let error = opened.await.unwrap_err().to_string();
    assert!(error.contains("--secret-file"), "{error}");
}
