//! Invariant: the bucket and the backlog of a write-back mount together have each acknowledged
//! file once, in order, at every coordinator.

use std::time::Duration;

use millpond_proto::{MountId, MountPath, NodeId};
use millpond_write_log::{Change, Commit, Content, Expected, LogOp, NewRecord, WriteId, WriteLog};
use tokio::time::{sleep, timeout};

use super::group::SimulatedGroup;
use crate::engine::write_back::LogChange;
use crate::engine::{ClusterOp, CommandAnswer, NewMount};
use crate::raft::Consensus;

/// Saves the files 0, 1, 2 and so on, and ships them at half that pace.
#[derive(Default)]
pub(super) struct Writer {
    mount: Option<MountId>,
    copy: WriteLog,
    /// The commit that is repeated until it is answered.
    unanswered: Option<Commit>,
    acknowledged: u64,
    bucket: Vec<String>,
    now_ms: u64,
}

impl Writer {
    /// Works until it is dropped.
    pub(super) async fn run(&mut self, group: &SimulatedGroup) {
        loop {
            // A short limit loses the answers of changes that still take place.
            let _ = timeout(Duration::from_secs(1), self.try_step(group)).await;
            sleep(Duration::from_millis(200)).await;
        }
    }

    /// Checks the invariant in a group without faults.
    pub(super) async fn check(mut self, group: &SimulatedGroup) {
        let settled = async {
            while self.try_step(group).await.is_none() {
                sleep(Duration::from_millis(100)).await;
            }
            for place in 0..group.len() {
                let mut logs = group.network.coordinator_at(place).unwrap().write_logs();
                logs.wait_for(|logs| logs.values().eq([&self.copy]))
                    .await
                    .unwrap();
            }
        };
        timeout(Duration::from_secs(60), settled)
            .await
            .expect("all coordinators have the writer's log");
        self.bucket.dedup();
        self.bucket
            .extend(self.copy.pending().map(|it| it.path.clone()));
        let files: Vec<_> = (0..self.acknowledged).map(|it| it.to_string()).collect();
        assert_eq!(self.bucket, files);
        assert_eq!(self.copy.header().head, self.acknowledged);
    }

    async fn try_step(&mut self, group: &SimulatedGroup) -> Option<()> {
        let mut running = (0..group.len()).filter_map(|it| group.network.coordinator_at(it));
        let leader = running.find(|it| it.is_leader())?;
        self.step(&leader).await
    }

    async fn step(&mut self, leader: &Consensus) -> Option<()> {
        if self.copy.header().position.log == 0 {
            let path = MountPath::parse("/ckpt").unwrap();
            let add = NewMount {
                path: path.clone(),
                ufs: "s3://ckpt".into(),
                options: [("write_back".into(), "2".into())].into(),
            };
            leader.propose(ClusterOp::AddMount(add)).await.ok()?;
            self.mount = Some(leader.view().ok()?.mounts.at(&path)?.id);
            self.send(leader, &[LogOp::Hurry(0)]).await?;
        }
        for _ in 0..2 {
            let next = self.next_commit();
            let commit = self.unanswered.get_or_insert(next).clone();
            self.send(leader, &[LogOp::Commit(commit)]).await?;
            self.unanswered = None;
            self.acknowledged += 1;
        }
        let first = self.copy.pending().next().unwrap();
        let (number, revision, node) = (first.number, first.revision, NodeId(1));
        self.bucket.push(first.path.clone());
        let ops = [
            LogOp::Claim {
                number,
                revision,
                node,
                upload: None,
            },
            LogOp::Shipped {
                number,
                node,
                left: Some(Expected::Unversioned),
            },
            LogOp::Tidy { is_short: true },
        ];
        self.send(leader, &ops).await
    }

    fn next_commit(&self) -> Commit {
        let (id, header) = (self.acknowledged, self.copy.header());
        let content = Content {
            id: WriteId(id.into()),
            size: 0,
            shards: None,
            source: None,
        };
        // Every fourth entry is long, and so has a longer time limit than the heartbeats beside it.
        let details = "x".repeat(if id % 4 == 3 { 16 << 10 } else { 0 });
        let record = NewRecord {
            path: id.to_string(),
            change: Change::Put(content),
            details,
            replaces: Expected::Absent,
        };
        Commit {
            id,
            log: header.position.log,
            seen: header.head,
            absent_until: header.head,
            term: None,
            is_rename: false,
            records: vec![record],
        }
    }

    /// Commits `ops` in one entry, and updates the copy. Returns `None` without an answer.
    async fn send(&mut self, leader: &Consensus, ops: &[LogOp]) -> Option<()> {
        self.now_ms += 500;
        let (mount, known, now_ms) = (self.mount?, self.copy.header().position, self.now_ms);
        let changes = ops
            .iter()
            .map(|op| LogChange {
                mount,
                known,
                op: Some(op.clone()),
            })
            .collect();
        let applied = leader
            .propose(ClusterOp::WriteBack { changes, now_ms })
            .await
            .ok()?;
        assert_eq!(
            applied.result,
            Ok(CommandAnswer::WriteBack(vec![None; ops.len()]))
        );
        self.copy
            .follow(leader.write_logs().borrow()[&mount].delta(known));
        Some(())
    }
}
