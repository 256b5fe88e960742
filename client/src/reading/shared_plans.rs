//! Finds the [plan](crate::data::readahead::file_plan) that the handles of a file share. The shards
//! of a model have one plan together.

use std::sync::Arc;

use hashlink::LinkedHashMap;
use millpond_proto::FileId;
use parking_lot::Mutex;

use super::ReadService;
use super::plan_run::PlanRun;
use crate::data::fetch::OpenFile;
use crate::data::readahead::SHARD_SPAN;
use crate::data::readahead::model_names::ShardNames;
use crate::pieces::TRANSFER;

/// Size in bytes above which a file may be a model. A shard of one needs only more than a piece.
const MIN_MODEL_SIZE: u64 = 32 << 20;

/// Most plans that a further handle can join.
const MAX_PLANS: usize = 256;

/// The plans of the files that one client has read lately, the latest last.
#[derive(Debug, Default)]
pub(super) struct SharedPlans(Mutex<LinkedHashMap<PlanKey, Arc<PlanRun>>>);

#[derive(Debug, PartialEq, Eq, Hash)]
enum PlanKey {
    File(FileId),
    Model(ShardNames),
}

/// Returns the names of the model of which `file` is a shard, and its number.
pub(super) fn as_shard(file: &OpenFile) -> Option<(ShardNames, u64)> {
    let fits = (TRANSFER + 1..SHARD_SPAN).contains(&file.size);
    fits.then(|| ShardNames::of(&file.path)).flatten()
}

impl SharedPlans {
    /// Counts a handle of `file` in its plan. Returns that, and the number of the file in it.
    pub(super) fn join(&self, service: &ReadService, file: &Arc<OpenFile>) -> (Arc<PlanRun>, u64) {
        let (names, shard) = as_shard(file).unzip();
        let may_have_tensors =
            shard.is_some() || (MIN_MODEL_SIZE + 1..SHARD_SPAN).contains(&file.size);
        let shard = shard.unwrap_or(0);
        let key = names.clone().map_or(PlanKey::File(file.id), PlanKey::Model);
        let mut plans = self.0.lock();
        let joined = plans.remove(&key).filter(|run| run.join(shard, file));
        let start = || PlanRun::start(service, names, shard, file, may_have_tensors);
        let run = joined.unwrap_or_else(start);
        while plans.len() >= MAX_PLANS || plans.front().is_some_and(|(_, run)| run.has_ended()) {
            plans.pop_front();
        }
        plans.insert(key, Arc::clone(&run));
        drop(plans);
        if let Some(names) = run.shards_in_order(shard) {
            service.next_opens.expect(service, names, shard);
        }
        (run, shard)
    }
}
