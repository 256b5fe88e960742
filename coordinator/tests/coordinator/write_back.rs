//! Tests of the logs of write-back mounts, with the test in the role of writers and nodes.

use std::time::{Duration, Instant};

use futures::future::join_all;
use millpond_coordinator::Coordinator;
use millpond_net::NetError;
use millpond_net::control::{ControlClient, ControlConfig, MountChecks, MountResult};
use millpond_net::tls::{KeyRequest, TlsIdentity};
use millpond_proto::wire::pb;
use millpond_proto::{ErrorKind, MountId, MountPath, NodeId, NodeStats};
use millpond_write_log::{
    BatchAnswer, Change, Commit, Content, Expected, LogAnswer, LogCall, LogOp, LogPosition,
    LogRefusal, LogStatus, MAX_BACKLOG, NewRecord, Shards, Source, WriteId, WriteLog,
};

use super::common::{PATIENCE, connect, heartbeat};
use super::control::{Cluster, config, join_request, token_request, with_token};
use super::group::{Group, group_where};

const HOUR: Duration = Duration::from_secs(3600);

/// A user of the log of `/ckpt`, with its copy.
#[derive(Clone)]
struct Writer {
    client: ControlClient,
    mount: MountId,
    log: WriteLog,
}

impl Writer {
    /// Joins two nodes, and adds the mount.
    async fn start(client: ControlClient) -> Self {
        for dir in [1, 2] {
            join_node(&client, dir, 1).await;
        }
        let mount = add(&client, "/ckpt", "s3://bucket/ckpt", "2")
            .await
            .unwrap()
            .mount
            .id;
        let mut writer = Self {
            client,
            mount,
            log: WriteLog::default(),
        };
        writer.sync(None, 0).await.unwrap();
        writer
    }

    async fn sync(
        &mut self,
        op: Option<LogOp>,
        wait_ms: u64,
    ) -> Result<Option<LogRefusal>, ErrorKind> {
        let call = LogCall::Sync {
            mount: self.mount,
            known: self.log.header().position,
            op,
            wait_ms,
        };
        let answer: LogAnswer = self
            .client
            .write_back(&call)
            .await
            .map_err(|it| it.kind())?;
        self.log.follow(answer.delta);
        Ok(answer.refusal)
    }

    async fn commit(&mut self, records: Vec<NewRecord>) -> Result<Option<LogRefusal>, ErrorKind> {
        let header = self.log.header();
        let commit = Commit {
            id: rand::random(),
            log: header.position.log,
            seen: header.head,
            absent_until: header.head,
            term: None,
            is_rename: records.iter().any(|it| it.change.is_removal()),
            records,
        };
        self.sync(Some(LogOp::Commit(commit)), 0).await
    }

    /// Commits `count` new files at once.
    async fn save(&mut self, count: u64) {
        let numbers = self.log.header().head..self.log.header().head + count;
        let files = numbers.map(|number| file(&format!("tmp/rank-{number}.distcp")));
        assert_eq!(self.commit(files.collect()).await, Ok(None));
    }

    /// Returns the median and the mean time of 300 commits.
    async fn time_commits(&mut self) -> (Duration, Duration) {
        let mut times = Vec::new();
        for _ in 0..300 {
            let began = Instant::now();
            self.save(1).await;
            times.push(began.elapsed());
        }
        times.sort();
        (times[150], times.iter().sum::<Duration>() / 300)
    }

    async fn status(&self) -> Vec<LogStatus> {
        self.client.write_back(&LogCall::Status).await.unwrap()
    }
}

async fn start() -> (Cluster, Writer) {
    let cluster = Cluster::start_with(|config| config.death_timeout = HOUR).await;
    let client = ControlClient::new(vec![cluster.coordinator.addr().to_string()]).unwrap();
    // The coordinator waits seconds for a backlog before it refuses a change, so `mounts update` has a long limit too.
    let config = ControlConfig {
        call_timeout: PATIENCE,
        ..ControlConfig::default()
    };
    let client = client.with_patience(config).unwrap();
    (cluster, Writer::start(client).await)
}

async fn join_node(client: &ControlClient, dir: u8, incarnation: u64) {
    let mut request = join_request(dir, &KeyRequest::generate().unwrap(), None);
    request.incarnation = incarnation;
    let node = client.join(&request).await.unwrap().node;
    client
        .heartbeat(node, incarnation, NodeStats::default())
        .await
        .unwrap();
}

async fn add(
    client: &ControlClient,
    path: &str,
    ufs: &str,
    layout: &str,
) -> Result<MountResult, NetError> {
    let options = [("write_back".to_owned(), layout.to_owned())].into();
    client
        .add_mount(
            &MountPath::parse(path).unwrap(),
            ufs,
            options,
            MountChecks::default(),
        )
        .await
}

fn file(path: &str) -> NewRecord {
    let shards = Shards {
        layout: "2".parse().unwrap(),
        nodes: vec![NodeId(1), NodeId(2)],
        parts: vec![(10, 1)],
    };
    let content = Content {
        id: WriteId(rand::random()),
        size: 10,
        shards: Some(shards),
        source: None,
    };
    NewRecord {
        path: path.to_owned(),
        change: Change::Put(content),
        details: "x".repeat(100),
        replaces: Expected::Absent,
    }
}

#[tokio::test]
async fn a_mount_that_cannot_keep_the_promise_is_refused_with_the_cause() {
    let (cluster, Writer { client, .. }) = start().await;
    for (ufs, layout, cause) in [
        ("s3://other", "true", "such as 4+2"),
        ("s3://other", "2+1", "needs 3 cache nodes"),
        ("volume+s3://other", "2", "not for volumes"),
        ("https://host/dir", "2", "read-only"),
        ("s3a://bucket/", "2", "mount /ckpt"),
        ("s3://bucket/ckpt/a", "2", "mount /ckpt"),
    ] {
        let error = add(&client, "/new", ufs, layout).await.unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
    }
    let beside = add(&client, "/beside", "s3://bucket/ckpt2", "2")
        .await
        .unwrap();
    assert!(beside.warnings[0].contains("single coordinator"));
    assert!(beside.warnings[1].contains("fewer hosts"));
    let plain = add(&client, "/plain", "s3://bucket", "off").await.unwrap();
    assert!(plain.warnings.is_empty());

    let old = heartbeat(2, 1);
    connect(cluster.coordinator.addr())
        .await
        .heartbeat(old)
        .await
        .unwrap();
    let mixed = add(&client, "/mixed", "s3://third", "off").await.unwrap();
    assert!(mixed.warnings[0].ends_with("newer than they are: node-2"));
    cluster.coordinator.shutdown().await;
}

#[tokio::test]
async fn write_back_ends_only_without_a_backlog() {
    let (cluster, mut writer) = start().await;
    let (client, path) = (writer.client.clone(), MountPath::parse("/ckpt").unwrap());
    let set = |layout: &str| {
        let options = [("write_back".to_owned(), layout.to_owned())].into();
        client.update_mount(&path, options, Vec::new(), MountChecks::default())
    };
    set("off").await.unwrap();
    let backup = client.backup().await.unwrap();
    set("2").await.unwrap();
    writer.save(1).await;
    for error in [
        set("off").await.unwrap_err(),
        client.remove_mount(&path).await.unwrap_err(),
        client.restore(backup, false).await.unwrap_err(),
    ] {
        assert!(error.to_string().contains("flush /ckpt"), "{error}");
    }
    assert_eq!(
        writer.sync(Some(LogOp::Discard(vec![1])), 0).await,
        Ok(None)
    );
    assert!(
        client.audit(1).await.unwrap()[0]
            .what
            .contains("/ckpt discarded")
    );
    client.remove_mount(&path).await.unwrap();
    assert_eq!(
        writer.commit(vec![file("late")]).await,
        Ok(Some(LogRefusal::Closed))
    );
    assert_eq!(writer.log.header().low_water, 1);

    writer.mount = MountId(99);
    writer.sync(None, 0).await.unwrap();
    assert_eq!(writer.log, WriteLog::default());
    cluster.coordinator.shutdown().await;
}

#[tokio::test]
async fn concurrent_writers_get_their_own_answers_and_wake_a_reader() {
    let (cluster, writer) = start().await;
    let mut reader = writer.clone();
    let commits = (0..100).map(async |number| {
        let (mut writer, file) = (writer.clone(), file(&(number / 2).to_string()));
        let refusal = writer.commit(vec![file.clone()]).await.unwrap();
        let has_won = writer.log.latest(&file.path).unwrap().change == file.change;
        assert_eq!(refusal, (!has_won).then_some(LogRefusal::Outdated));
    });
    let (woken, _) = tokio::join!(reader.sync(None, u64::MAX), join_all(commits));
    assert!(woken.is_ok() && reader.log.backlog() > 0);
    assert_eq!(
        reader.commit(vec![file("../a")]).await,
        Err(ErrorKind::Invalid)
    );
    assert_eq!(reader.status().await[0].bytes, 500);
    cluster.coordinator.shutdown().await;
}

#[tokio::test]
async fn each_change_of_a_batch_is_made_or_refused_by_itself() {
    let (cluster, mut writer) = start().await;
    writer.save(1).await;
    let give_up = |number| LogOp::GiveUp {
        number,
        revision: 0,
        node: NodeId(1),
        cause: Some("denied".to_owned()),
    };
    let batch = |ops| LogCall::Batch {
        mount: writer.mount,
        known: writer.log.header().position,
        ops,
    };
    for ops in [vec![], vec![give_up(1), LogOp::Discard(vec![1])]] {
        let refused = writer.client.write_back::<BatchAnswer>(&batch(ops)).await;
        assert_eq!(refused.unwrap_err().kind(), ErrorKind::Invalid);
    }
    let call = batch(vec![give_up(7), give_up(1)]);
    let made: BatchAnswer = writer.client.write_back(&call).await.unwrap();
    assert_eq!(made.refusals, [Some(LogRefusal::Outdated), None]);
    assert!(writer.log.follow(made.answer.delta));
    assert_eq!(writer.log.header().failures, 1);
    cluster.coordinator.shutdown().await;
}

#[tokio::test]
async fn a_file_is_unreadable_only_until_its_node_returns() {
    let (cluster, mut writer) = start().await;
    writer.save(1).await;
    for node in [1, 2] {
        writer.client.leave(NodeId(node), 1, false).await.unwrap();
    }
    assert_eq!(writer.status().await[0].unreadable, 1);
    join_node(&writer.client, 1, 2).await;
    let status = &writer.status().await[0];
    assert_eq!((status.degraded, status.unreadable), (1, 0));
    cluster.coordinator.shutdown().await;
}

#[tokio::test]
async fn a_log_that_has_lost_changes_gets_a_new_identity() {
    let (cluster, mut writer) = start().await;
    let before = writer.log.header().position;
    writer.log.apply(&LogOp::Hurry(0), 0).unwrap();
    writer.sync(None, 0).await.unwrap();
    let LogPosition { log, revision } = writer.log.header().position;
    assert!(log > before.log && revision == before.revision);
    cluster.coordinator.shutdown().await;
}

#[tokio::test]
async fn each_role_has_its_own_operations() {
    let (cluster, local) = start().await;
    let key = KeyRequest::generate().unwrap();
    let ops = [
        None,
        Some(LogOp::Hurry(0)),
        Some(LogOp::Failed {
            number: 1,
            cause: String::new(),
        }),
        Some(LogOp::Shipped {
            number: 1,
            node: NodeId(3),
            left: None,
        }),
        Some(LogOp::Shipped {
            number: 1,
            node: NodeId(1),
            left: None,
        }),
        Some(LogOp::Discard(vec![1])),
    ];
    for (role, only, permitted) in [
        ("viewer", None, 0),
        ("client", Some("/other"), 0),
        ("client", Some("/ckpt"), 2),
        ("node", None, 4),
        ("operator", None, 6),
    ] {
        let order = pb::CreateTokenRequest {
            mounts: only.into_iter().map(str::to_owned).collect(),
            ..token_request(role, HOUR)
        };
        let client = with_token(&cluster, &local.client.create_token(order).await.unwrap().0);
        let certified = match role {
            "client" => client
                .certify(&key.csr_pem)
                .await
                .map(|it| Some((it.ca_pem, it.cert_pem))),
            "node" => client
                .join(&join_request(3, &key, None))
                .await
                .map(|it| Some((it.ca_pem, it.cert_pem))),
            _ => Ok(None),
        };
        if let Some((ca, cert)) = certified.unwrap() {
            client
                .replace_identity(&TlsIdentity::new(ca, cert, key.key_pem.clone()))
                .unwrap();
        }
        let mut writer = Writer {
            client,
            ..local.clone()
        };
        for (index, op) in ops.iter().enumerate() {
            let denial = (index >= permitted).then_some(ErrorKind::Denied);
            assert_eq!(
                writer.sync(op.clone(), 0).await.err(),
                denial,
                "{role} {op:?}"
            );
        }
        assert_eq!(writer.status().await.is_empty(), only == Some("/other"));
    }
    cluster.coordinator.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn a_large_rename_and_a_full_backlog_reach_every_coordinator() {
    let mut group = Group::start(3);
    let mut writer = Writer::start(group.client()).await;
    group.kill(2);
    writer.sync(None, 0).await.unwrap();
    println!(
        "median and mean commit, empty: {:?}",
        writer.time_commits().await
    );
    writer.save(1_700).await;

    let (mut puts, mut removals) = (Vec::new(), Vec::new());
    for old in writer.log.pending() {
        let source = Source {
            path: old.path.clone(),
            version: Expected::Earlier,
            is_moved: true,
        };
        let content = Content {
            shards: None,
            source: Some(source),
            ..*old.content().unwrap()
        };
        puts.push(NewRecord {
            change: Change::Put(content),
            ..file(&old.path.replace("tmp", "step-1"))
        });
        removals.push(NewRecord {
            change: Change::RemoveMember,
            replaces: Expected::Earlier,
            ..file(&old.path)
        });
    }
    let began = Instant::now();
    assert_eq!(writer.commit([puts, removals].concat()).await, Ok(None));
    println!("rename of 2,000: {:?}", began.elapsed());
    assert_eq!(writer.log.backlog(), 2_000);

    for _ in 0..3 {
        writer.save(1_900).await;
    }
    println!(
        "median and mean commit, full: {:?}",
        writer.time_commits().await
    );
    assert_eq!(
        writer.commit(vec![file("a")]).await,
        Ok(Some(LogRefusal::Full))
    );
    // Enough entries for a snapshot of the full log.
    for _ in 0..MAX_BACKLOG / 3 {
        writer.sync(Some(LogOp::Hurry(0)), 0).await.unwrap();
    }

    group.restart_with(2, &[]);
    let members = group_where(&writer.client, "all answer", |all| {
        all.iter().all(|it| !it.silent)
    })
    .await;
    let late = members.iter().find(|it| it.addr == group.addrs[2]).unwrap();
    // Without the first one, a change needs the one that was away.
    group.kill(0);
    writer.sync(Some(LogOp::Hurry(0)), 0).await.unwrap();
    writer.client.transfer_lead(late.id).await.unwrap();
    let before = std::mem::take(&mut writer.log);
    writer.sync(None, 0).await.unwrap();
    assert!(writer.log.pending().eq(before.pending()));
}

#[tokio::test]
async fn only_a_coordinator_that_stopped_without_a_backlog_says_so_in_its_directory() {
    for files in [0, 1] {
        let (Cluster { coordinator, dir }, mut writer) = start().await;
        let mark = config(&dir).data_dir.join("no-backlog");
        if files > 0 {
            writer.save(files).await;
        }
        coordinator.shutdown().await;
        assert_eq!(mark.exists(), files == 0);
        let coordinator = Coordinator::start(config(&dir)).await.unwrap();
        assert!(!mark.exists());
        coordinator.shutdown().await;
        assert_eq!(mark.exists(), files == 0);
    }
}
