//! Finds the [plan](crate::data::readahead::file_plan) that the handles of a large file share.
//!
//! Processes that map one file share its pages, so each of their handles sees only some of the
//! reads. The shards of a model have one plan together.

use std::ops::Range;
use std::sync::Arc;

use hashlink::LinkedHashMap;
use millpond_proto::FileId;
use parking_lot::Mutex;

use super::ReadService;
use super::next_opens::fetch_headers;
use super::plan_run::PlanRun;
use crate::data::fetch::OpenFile;
use crate::data::memory::StreamId;
use crate::data::readahead::allowance::MODEL_HEAD;
use crate::data::readahead::file_plan::{SHARD_SPAN, ShardRange};
use crate::data::readahead::model_names::{ShardNames, has_weights};
use crate::pieces::TRANSFER;

/// Size in bytes above which a file has a plan. A shard of a model needs only more than a piece.
const MIN_SIZE: u64 = 32 << 20;

/// Most plans that a further handle can join.
const MAX_PLANS: usize = 256;

/// The plans of the files that one client has opened lately, the latest last.
#[derive(Debug, Default)]
pub(super) struct LargeFiles(Mutex<LinkedHashMap<PlanKey, Arc<PlanRun>>>);

#[derive(Debug, PartialEq, Eq, Hash)]
enum PlanKey {
    File(FileId),
    Model(ShardNames),
}

/// One handle's part in a plan.
#[derive(Debug)]
pub(super) struct LargeFile {
    run: Arc<PlanRun>,
    shard: u64,
    has_weights: bool,
}

impl LargeFiles {
    /// Counts a handle of `file` in its plan, if it has one. A new plan holds its pieces for `holder`.
    pub(super) fn open(
        &self,
        service: &ReadService,
        file: &Arc<OpenFile>,
        holder: StreamId,
    ) -> Option<LargeFile> {
        if file.size <= TRANSFER || file.size >= SHARD_SPAN || service.cluster.config.readahead == 0
        {
            return None;
        }
        let (names, shard) = ShardNames::of(&file.path).unzip();
        let shard = shard.or_else(|| (file.size > MIN_SIZE).then_some(0))?;
        let key = names.clone().map_or(PlanKey::File(file.id), PlanKey::Model);
        let mut plans = self.0.lock();
        let joined = plans.remove(&key).filter(|run| run.join(shard, file));
        let run = joined.unwrap_or_else(|| PlanRun::start(service, holder, names, shard, file));
        while plans.len() >= MAX_PLANS || plans.front().is_some_and(|(_, run)| run.has_ended()) {
            plans.pop_front();
        }
        plans.insert(key, Arc::clone(&run));
        drop(plans);
        if let Some(names) = run.shards_in_order(shard) {
            service.next_opens.expect(service, names, shard);
        }
        Some(LargeFile {
            run,
            shard,
            has_weights: has_weights(&file.path),
        })
    }
}

impl LargeFile {
    /// Returns the widest window of a stream at `offset`, if the kind of file limits it.
    pub(super) fn widest_window(&self, offset: u64) -> Option<u64> {
        (self.has_weights && offset < MODEL_HEAD).then_some(MODEL_HEAD)
    }

    /// Passes a read of `bytes` to the plan, which may shorten `ahead`, the read-ahead of its stream.
    pub(super) fn note_read(
        &self,
        service: &Arc<ReadService>,
        file: &Arc<OpenFile>,
        bytes: Range<u64>,
        ahead: &mut Vec<Range<u64>>,
    ) {
        let shard = self.shard;
        if bytes.start == 0
            && let Some(names) = self.run.shards_in_order(shard)
        {
            fetch_headers(service, names, shard, bytes.end);
        }
        self.run
            .note_read(service, file, &ShardRange { shard, bytes }, ahead);
    }

    pub(super) fn close(&self, service: &ReadService) {
        self.run.leave(&service.data);
    }
}
