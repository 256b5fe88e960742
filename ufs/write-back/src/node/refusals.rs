//! Tells a change that the store refuses for good from a store or node that can change nothing, and
//! keeps such a change from stopping the others.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millpond_proto::{ErrorKind, Refusal};
use millpond_ufs::{Attributes, Metadata, Ufs};
use millpond_write_log::{Change, LogOp, Record, RecordState, RefusedFile, WriteLog};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::Shipper;
use super::schedule::{cause_of, shortened};
use super::shipment::{Shipment, is_expected};
use crate::ambient;
use crate::failure::{Failure, Result, if_found};
use crate::overlay::{below, split};

/// Most refused removals with which a later one is compared. Markers are removed first.
const MAX_COMPARED: usize = 4;

/// Time for which the refusals of a record must last. The other nodes try meanwhile.
const REFUSAL_TIME: Duration = Duration::from_secs(5);

/// Time for which a final refusal says something about the next record.
const MEMORY: Duration = Duration::from_secs(15);

/// Number of final refusals in a row after which further ones need not last. Otherwise `rm -r` in a
/// store that deletes nothing would hold up shipping for hours.
const STREAK: u32 = 3;

/// Longest time for which a full store is not examined again, unless the log has new records.
const ROOM_PAUSE: Duration = Duration::from_secs(30);

/// One node's recent refusals from one store.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    recent: Mutex<Recent>,
    /// Wakes the task that reports them.
    pub(super) news: Notify,
}

#[derive(Debug, Default)]
struct Recent {
    /// The time since which each record is refused, by its first number.
    series: HashMap<u64, Instant>,
    /// The number of final refusals in a row, and the time of the last.
    streak: Option<(u32, Instant)>,
    /// The refusals that writers are told of, by the same numbers.
    known: BTreeMap<u64, RefusedFile>,
    /// The leader's time from which saves have failed for lack of room.
    full_since_ms: u64,
    /// For each record that no room could be made for, the log's head and the time of that.
    without_room: HashMap<u64, (u64, Instant)>,
}

impl Shipper {
    /// Lets shipping go on without the record of `shipment`, if `error` is a refusal that has lasted
    /// although the store has taken new files all the time, or is full. Each refusal costs a trial
    /// upload.
    pub(super) async fn pass_if_refused(
        &self,
        shipment: &Shipment<'_>,
        error: Failure,
    ) -> Result<()> {
        let record = shipment.record;
        let key = record.first_number();
        let recent = &self.refusals.recent;
        let is_entry = matches!(record.change, Change::Put(_) | Change::MakeDir);
        let refused = self.log.read(|log| {
            RefusedFile::new(
                log,
                record,
                error.kind(),
                error.refusal(),
                shortened(&error),
            )
        });
        let lacks_room = is_entry && refused.lacks_room();
        if !matches!(error, Failure::Store(_)) || !self.log.read(|log| log.is_turn_of(record)) {
            return Err(error);
        }
        if !lacks_room && !is_refusal(&error) {
            recent.lock().forget(key);
            return Err(error);
        }
        let takes_files = takes_files(&*self.store).await;
        let is_up = takes_files || lacks_room;
        let is_dispensable = self.log.read(|log| log.is_dispensable(record));
        let is_final = match is_dispensable {
            true => recent.lock().note(key, is_up, Instant::now()),
            false => recent.lock().has_lasted(key, is_up, Instant::now()),
        };
        if is_entry && (is_final || lacks_room) {
            let renamed = self.log.read(|log| under_new_name(log, record, &refused));
            for refused in renamed.into_iter().chain([refused.clone()]) {
                self.refusals.make_known(record, refused, self.log.now_ms());
            }
        }
        if !is_final
            || lacks_room
                && Box::pin(self.try_to_make_room(shipment, &refused, takes_files)).await?
            || !is_dispensable && !self.holds_up_due_records(record)
        {
            return Err(error);
        }
        // A long file is refused before it is claimed.
        shipment.lease.renew().await?;
        self.pass(record, &error).await
    }

    /// Reports whether `record` holds up another one that could be shipped now. Giving way any
    /// earlier would put it between a save and the rename that follows at once, and all that moves
    /// with it would then seem to rely on that save.
    fn holds_up_due_records(&self, record: &Record) -> bool {
        let now_ms = self.log.now_ms();
        self.log.read(|log| {
            log.holds_up_others(record) && {
                let reliant = log.relying_on(&[record]);
                let reliant: HashSet<_> = reliant.iter().map(|it| it.number).collect();
                let mut others = log.pending().filter(|it| !reliant.contains(&it.number));
                others.any(|it| it.follows(record.number) && log.is_due(it, now_ms))
            }
        })
    }

    /// Tells the log that the store refuses `record` for good, with `error`.
    async fn pass(&self, record: &Record, error: &Failure) -> Result<()> {
        tracing::warn!(path = record.path, %error, "the store refuses a change for good: others go on");
        let (number, node) = (record.number, self.node.me);
        let returning = self.log.read(|log| match log.is_dispensable(record) {
            true => log.removals_made_for(&[number]),
            false => Vec::new(),
        });
        let op = match record.change {
            Change::Put(_) | Change::MakeDir => LogOp::Refused {
                number,
                node,
                cause: cause_of(node, record, error),
            },
            _ => LogOp::Shipped {
                number,
                node,
                left: None,
            },
        };
        self.log.change(op).await?;
        if let Some(first) = returning.first() {
            tracing::warn!(
                count = returning.len(),
                first = first.path,
                refused = record.path,
                "removed files return, because a file that was saved before their removal has never reached the store"
            );
        }
        Ok(())
    }

    /// Makes room for the `refused` file of `shipment`, unless that has just been tried in vain.
    async fn try_to_make_room(
        &self,
        shipment: &Shipment<'_>,
        refused: &RefusedFile,
        takes_a_byte: bool,
    ) -> Result<bool> {
        let recent = &self.refusals.recent;
        let head = self.log.read(|log| log.header().head);
        let last = recent.lock().without_room.get(&refused.number).copied();
        if last.is_some_and(|(then, at)| then == head && at.elapsed() < ROOM_PAUSE) {
            return Ok(false);
        }
        let since_ms = recent.lock().full_since_ms;
        let has_made = shipment.make_room(refused, takes_a_byte, since_ms).await?;
        if !has_made {
            let tried = (head, Instant::now());
            recent.lock().without_room.insert(refused.number, tried);
        }
        Ok(has_made)
    }
}

/// Returns the refusal that awaits the file of `record` in another top-level directory, if it was
/// renamed and is `refused` for its length. The rename may wait behind an earlier refused file, and
/// is then never tried.
fn under_new_name(log: &WriteLog, record: &Record, refused: &RefusedFile) -> Option<RefusedFile> {
    let is_too_large = refused.refusal == Some(Refusal::TooLarge);
    let id = record.content().filter(|_| is_too_large)?.id;
    let mut names = log.with_content(id).filter(|it| it.is_pending());
    let renamed = names.find(|it| !refused.is_beside(&it.path) && !log.is_dispensable(it))?;
    let cause = refused.cause.clone();
    Some(RefusedFile::new(
        log,
        renamed,
        refused.kind,
        refused.refusal,
        cause,
    ))
}

fn is_refusal(error: &Failure) -> bool {
    matches!(
        error.kind(),
        ErrorKind::Denied | ErrorKind::Invalid | ErrorKind::Unsupported
    ) || error.refusal() == Some(Refusal::InUse)
}

impl Shipment<'_> {
    /// Reports whether the file `there`, which the record removes, has to stay: the store has kept
    /// a later one that was removed before it, such as the `DONE` file of its checkpoint.
    pub(super) async fn is_vouched_for(&self, there: &Metadata) -> Result<bool> {
        let log = &self.shipper.log;
        // The order in which a renamed directory's files appear: stores keep whole seconds, and
        // markers are small.
        let age = |path: &str, file: &Metadata| {
            let number = log.read(|log| {
                let mut puts = log.history(path).filter(|it| it.content().is_some());
                let shipped = puts.find(|it| matches!(it.state, RecordState::Shipped(_)));
                shipped.map(|it| it.first_number())
            });
            (number, file.mtime, Reverse(file.size))
        };
        for removal in log.read(|log| failed_removals(log, self.record)) {
            if let Some(kept) = if_found(self.store.stat(&removal.path).await)?
                && is_expected(&log.read(|log| log.expected(&removal)), &kept)
                && age(&removal.path, &kept) > age(&self.record.path, there)
            {
                let (path, kept) = (&self.record.path, &removal.path);
                tracing::warn!(
                    path,
                    kept,
                    "a file stays, since the store keeps one that may rely on it"
                );
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Returns the removals that the writer of `record` took for done, but that were given up: those in
/// its directory, or in one above other than the root.
fn failed_removals(log: &WriteLog, record: &Record) -> Vec<Arc<Record>> {
    if log.header().conflicts == 0 {
        return Vec::new();
    }
    let has_failed = |it: &&Arc<Record>| {
        let is_near = || match split(&it.path).0 {
            "" => !record.path.contains('/'),
            dir => below(dir, &record.path).is_some(),
        };
        let is_deferred = || {
            let mut later = log
                .history(&it.path)
                .take_while(|later| later.number > it.number);
            later.any(|later| later.commit == it.commit)
        };
        matches!(it.change, Change::Remove | Change::RemoveMember)
            && it.state == RecordState::Skipped
            && record.written_ms.is_some_and(|at| at < it.since_ms)
            && is_near()
            && !is_deferred()
    };
    let earlier = log.records().take_while(|it| it.number <= record.after);
    earlier
        .filter(has_failed)
        .take(MAX_COMPARED)
        .cloned()
        .collect()
}

impl Refusals {
    /// Notes that the store has made a change that could have been given up.
    pub(super) fn end_streak(&self) {
        self.recent.lock().streak = None;
    }

    /// Returns the refusals that writers have to know of, and forgets those that are over.
    pub(super) fn present(&self, log: &WriteLog) -> Vec<RefusedFile> {
        let recent = &mut *self.recent.lock();
        if recent.series.is_empty() && recent.known.is_empty() {
            return Vec::new();
        }
        let waiting: HashSet<_> = log.pending().map(|it| it.first_number()).collect();
        recent.series.retain(|key, _| waiting.contains(key));
        recent.without_room.retain(|key, _| waiting.contains(key));
        (recent.known).retain(|key, it| waiting.contains(key) || it.is_in_force(log));
        recent.known.values().cloned().collect()
    }

    /// Has writers told that the store has `refused` the file of `record`.
    fn make_known(&self, record: &Record, refused: RefusedFile, now_ms: u64) {
        let recent = &mut *self.recent.lock();
        if refused.lacks_room() && record.written_ms >= Some(recent.full_since_ms) {
            recent.full_since_ms = now_ms;
        }
        // Nothing waits for a part of a gateway's upload.
        if !record.is_upload_part() {
            recent.known.entry(refused.number).or_insert(refused);
            self.news.notify_one();
        }
    }
}

impl Recent {
    /// Notes a refusal of the record `number`, and reports whether its refusals have lasted.
    fn has_lasted(&mut self, number: u64, is_writable: bool, now: Instant) -> bool {
        if !is_writable {
            // When the store works again, its first refusal is not final.
            *self = Self::default();
            return false;
        }
        now - *self.series.entry(number).or_insert(now) >= REFUSAL_TIME
    }

    /// Notes that the record `number` has failed for another reason, as in an outage.
    fn forget(&mut self, number: u64) {
        self.series.remove(&number);
        self.known.remove(&number);
    }

    /// Notes a refusal of the dispensable record `number`, and reports whether it is final.
    fn note(&mut self, number: u64, is_writable: bool, now: Instant) -> bool {
        let has_lasted = self.has_lasted(number, is_writable, now);
        let streak = self.streak.filter(|(_, at)| now - *at < MEMORY);
        let streak = streak.map_or(0, |(count, _)| count);
        let is_final = has_lasted || streak >= STREAK;
        if is_final {
            self.streak = Some((streak.saturating_add(1), now));
        }
        is_final
    }
}

/// Reports whether `store` accepts the beginning of an upload, which nobody sees.
async fn takes_files(store: &dyn Ufs) -> bool {
    let name = format!(".millpond-trial-{:016x}", ambient::random::<u64>());
    let Ok(upload) = store.upload(&name, &Attributes::default(), false).await else {
        return false;
    };
    let sent = upload.part(0, 0, Bytes::from_static(b"x")).await;
    if let Err(error) = upload.abort().await {
        tracing::debug!(%error, "an upload is left to `millpond gc`");
    }
    sent.is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds of the final ones among refusals: second, record, and test of writing.
    fn finals(refusals: &[(u64, u64, bool)]) -> Vec<u64> {
        let (mut recent, start, mut finals) = (Recent::default(), Instant::now(), Vec::new());
        for &(second, number, is_writable) in refusals {
            if recent.note(number, is_writable, start + Duration::from_secs(second)) {
                finals.push(second);
            }
        }
        finals
    }

    #[test]
    fn a_final_refusal_does_not_spread_to_the_next_record() {
        assert_eq!(
            finals(&[(0, 1, true), (6, 1, true), (7, 2, true), (11, 2, true)]),
            [6]
        );
    }

    #[test]
    fn time_in_which_the_store_takes_nothing_does_not_count() {
        let refusals = [
            (0, 1, true),
            (3, 1, false),
            (6, 1, false),
            (9, 1, true),
            (15, 1, true),
        ];
        assert_eq!(finals(&refusals), [15]);
    }

    #[test]
    fn a_store_that_deletes_nothing_delays_only_the_first_removals() {
        let mut refusals = Vec::new();
        for number in 0..3 {
            refusals.extend([(6 * number, number, true), (6 * number + 5, number, true)]);
        }
        refusals.extend([(18, 3, true), (19, 4, true), (20, 5, false), (21, 5, true)]);
        assert_eq!(finals(&refusals), [5, 11, 17, 18, 19]);
    }
}
