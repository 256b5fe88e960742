//! Joins the parts of an upload in a store that has no room for both them and their object.
//!
//! The list of the parts is stored first. Then the store moves one after the other into a hidden
//! file, which at last becomes the object. Every byte is durable in one of the two places at all
//! times, and each step may be repeated. So any process can go on after a crash, or at the same time.

use std::time::Duration;

use md5::{Digest as _, Md5};
use millpond_proto::backoff::Backoff;
use millpond_proto::{ErrorKind, Refusal};
use tokio::time::{Instant, sleep};

use super::{SharedUpload, StoredPart, UploadPlan};
use crate::error::UfsError;
use crate::metadata::Metadata;
use crate::object_call::{JoinEnd, ObjectCall, ObjectInfo, PartMove};
use crate::uri::is_on_own_disks;
use crate::write::Condition;

/// Beginning of the name of a list of parts. The id of the join follows.
const LIST_PREFIX: &str = "joining.";

/// Longest wait for another process that moves a part.
const BUSY_TIMEOUT: Duration = Duration::from_secs(600);

/// Longest wait for room, which another process may have taken for a copy that cannot succeed.
const ROOM_TIMEOUT: Duration = Duration::from_secs(2);

impl SharedUpload {
    /// Makes `parts` the file of `plan`, after an attempt to copy them has failed with `error`.
    ///
    /// # Errors
    /// `error`, unless it has come from a lack of room or from an earlier move of the same parts;
    /// the errors of [`Ufs::put`](crate::Ufs::put). The call can then be repeated.
    pub async fn join_by_moving(
        &self,
        error: UfsError,
        plan: &UploadPlan,
        parts: &[StoredPart],
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        let may_be_moved = matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Stale);
        let can_move = is_on_own_disks(self.ufs.uri()) && self.ufs.abilities().copy_parts;
        if !can_move || !(may_be_moved || lacks_room(&error)) {
            return Err(error);
        }
        let list = self.list_path(parts);
        match self.ufs.stat(&list).await {
            Ok(_) => {}
            Err(missing) if missing.kind() != ErrorKind::NotFound => return Err(missing),
            Err(_) if may_be_moved => return Err(error),
            Err(_) => {
                let json = serde_json::to_vec(parts).expect("texts and numbers are valid JSON");
                let (attributes, absent) = (plan.part_attributes(), Condition::Absent);
                let put = || {
                    self.ufs
                        .put(&list, json.clone().into(), &attributes, &absent)
                };
                super::ignore_races(with_retries(put).await.map(drop))?;
            }
        }
        let error = &error;
        let ask = |call: ObjectCall| async move {
            let answer = with_retries(|| self.ufs.object_call(&plan.path, &call)).await;
            answer.map_err(|failure| match failure.kind() {
                ErrorKind::Unsupported => error.clone(),
                _ => failure,
            })
        };
        let mut position = 0;
        for part in parts {
            let call = ObjectCall::MovePart(Box::new(PartMove {
                list: list.clone(),
                position,
                path: part.path.clone(),
                size: part.size,
                version: part.version.clone(),
            }));
            position = ask(call).await?.try_into()?;
        }
        let call = ObjectCall::FinishJoin(Box::new(JoinEnd {
            list: list.clone(),
            sizes: parts.iter().map(|part| part.size).collect(),
            headers: plan.headers.clone(),
            condition: condition.clone(),
        }));
        Ok(ObjectInfo::try_from(ask(call).await?)?.metadata)
    }

    /// Returns the path of the list of `parts`. It stays the same if a part is sent again with the
    /// same label, which has its checksum.
    fn list_path(&self, parts: &[StoredPart]) -> String {
        let mut hash = Md5::new_with_prefix(&self.id);
        for part in parts {
            hash.update(format!("/{}/{}/{}", part.number, part.size, part.label));
        }
        let id = u128::from_be_bytes(hash.finalize().into()) as u64;
        self.file(&format!("{LIST_PREFIX}{id:016x}"))
    }
}

/// Returns the id of the join whose list has this name or path. To the store, the hidden file is the
/// unfinished upload with this id to that path.
pub(crate) fn id_of(list: &str) -> Option<&str> {
    let id = list.rsplit('/').next()?.strip_prefix(LIST_PREFIX)?;
    (id.len() == 16 && id.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(id)
}

fn lacks_room(error: &UfsError) -> bool {
    matches!(error.refusal(), Some(Refusal::NoSpace | Refusal::Quota))
}

/// Repeats `call` while another process may be in its way.
async fn with_retries<T, F>(call: impl Fn() -> F) -> Result<T, UfsError>
where
    F: Future<Output = Result<T, UfsError>>,
{
    let begun = Instant::now();
    let mut backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));
    loop {
        let result = call().await;
        let timeout = match &result {
            Err(error) if lacks_room(error) => ROOM_TIMEOUT,
            Err(error) if error.kind() == ErrorKind::Busy => BUSY_TIMEOUT,
            _ => return result,
        };
        if begun.elapsed() > timeout {
            return result;
        }
        sleep(backoff.fail().mul_f64(rand::random_range(0.5..1.0))).await;
    }
}
