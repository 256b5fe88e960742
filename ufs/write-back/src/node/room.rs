//! Makes room in a full store with the removals that wait behind the file which does not fit.
//!
//! A job removes its last checkpoint because it takes the new one for saved. So such a removal goes
//! first only if all that was saved before it is sure to fit then. A removal that was made while
//! saves failed is meant to make room, and goes first unless it is known not to be enough.

use std::collections::HashSet;
use std::sync::Arc;

use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use millpond_proto::Refusal;
use millpond_ufs::RemoveMode;
use millpond_write_log::{Change, Expected, Record, RefusedFile, WriteLog};

use super::shipment::{Shipment, is_expected};
use crate::failure::{Result, if_found};

/// Files that are looked up at a time.
const PARALLEL_LOOK_UPS: usize = 16;

/// The unit in which file systems give room to files.
const DISK_BLOCK: u64 = 4096;

/// The free room of a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Room {
    Exactly(u64),
    /// It takes a byte, so removing a file makes room for one of the same size.
    Little,
    /// It may be far over its quota.
    Unknown,
}

/// The effect of a waiting record on the room.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Save(u64),
    /// The removal of a stored file, from before the store was known to be full.
    Rotate(u64),
    /// The same from after that.
    Free(u64),
    /// A removal whose file is gone already. It has gone first, and that was not enough.
    Spent,
}

impl Shipment<'_> {
    /// Removes stored files out of turn, so that the record's file fits. `takes_a_byte` is the
    /// result of a trial upload. Reports whether it has removed any.
    pub(super) async fn make_room(
        &self,
        refused: &RefusedFile,
        takes_a_byte: bool,
        full_since_ms: u64,
    ) -> Result<bool> {
        let log = &self.shipper.log;
        let waiting = log.read(|log| saves_and_removals(log, self.record, refused));
        if waiting.iter().all(|it| it.content().is_some()) {
            return Ok(false);
        }
        let size = self.record.content().map_or(1, |it| it.size);
        // File systems do not count quotas in their free room.
        let space = match refused.refusal {
            Some(Refusal::NoSpace) => self.store.space().await?,
            _ => None,
        };
        let room = match space {
            Some(space) if space.free < size => Room::Exactly(space.free),
            None if takes_a_byte => Room::Little,
            _ => Room::Unknown,
        };
        let steps = stream::iter(waiting.clone())
            .map(|record| self.step_of(record, full_since_ms))
            .buffered(PARALLEL_LOOK_UPS)
            .boxed();
        let steps: Vec<Step> = steps.try_collect().await?;
        let chosen = choose_removals(&steps, room, on_disk(size));
        for record in chosen.iter().map(|index| &waiting[*index]) {
            let path = &*record.path;
            tracing::info!(path, "a removal goes first, because the store is full");
            let removal = match record.change {
                Change::Remove => self.store.remove(path, RemoveMode::Any),
                _ => self.store.remove(path, RemoveMode::Member),
            };
            if_found(self.lease.within(removal).await)?;
        }
        Ok(!chosen.is_empty())
    }

    async fn step_of(&self, record: Arc<Record>, full_since_ms: u64) -> Result<Step> {
        if let Some(content) = record.content() {
            let is_moved = content.source.as_ref().is_some_and(|it| it.is_moved);
            let is_free = is_moved && self.store.abilities().atomic_rename;
            return Ok(Step::Save(if is_free { 0 } else { on_disk(content.size) }));
        }
        let expected = self.shipper.log.read(|log| log.expected(&record));
        Ok(match if_found(self.store.stat(&record.path).await)? {
            None => Step::Spent,
            // The file of another program stays.
            Some(there) if !is_expected(&expected, &there) => Step::Save(0),
            Some(there) if record.written_ms > Some(full_since_ms) => {
                Step::Free(on_disk(there.size))
            }
            Some(there) => Step::Rotate(on_disk(there.size)),
        })
    }
}

/// Returns `first` and the records that wait for it, as far as they save a file, or remove a stored
/// one that no copy needs. Returns none if an earlier record waits beside it, which is to decide.
fn saves_and_removals(log: &WriteLog, first: &Record, refused: &RefusedFile) -> Vec<Arc<Record>> {
    let earliest = log.pending().find(|it| refused.is_beside(&it.path));
    if earliest.is_none_or(|it| it.number != first.number) {
        return Vec::new();
    }
    let sources = log.pending().filter_map(|it| it.content()?.source.as_ref());
    let sources: HashSet<_> = sources.map(|it| &it.path).collect();
    let mut records = log.relying_on(&[first]);
    records.retain(|it| match it.change {
        Change::Put(_) => true,
        Change::Remove | Change::RemoveMember => {
            matches!(log.expected(it), Expected::Version(_)) && !sources.contains(&it.path)
        }
        _ => false,
    });
    records
}

/// Returns the indices of the `steps` that go first, so that a file of `size` bytes fits.
fn choose_removals(steps: &[Step], room: Room, size: u64) -> Vec<usize> {
    let least_room = match room {
        _ if steps.contains(&Step::Spent) => None,
        Room::Exactly(free) => Some(free),
        Room::Little => Some(0),
        Room::Unknown => None,
    };
    least_room
        .and_then(|free| sure_removals(steps, free))
        .unwrap_or_else(|| deliberate_removals(steps, room, size))
}

/// Returns the fewest first removals with which all saves before the last of them fit.
fn sure_removals(steps: &[Step], mut free: u64) -> Option<Vec<usize>> {
    let mut chosen = Vec::new();
    let mut needed = 0;
    for (index, step) in steps.iter().enumerate() {
        match step {
            Step::Save(size) => needed += size,
            Step::Rotate(size) | Step::Free(size) => {
                chosen.push(index);
                free += size;
                if free >= needed {
                    return Some(chosen);
                }
            }
            Step::Spent => {}
        }
    }
    None
}

/// Returns the first removals that were made to free room, up to `size` bytes. Returns none if all
/// of them are known not to be enough.
fn deliberate_removals(steps: &[Step], room: Room, size: u64) -> Vec<usize> {
    let mut chosen = Vec::new();
    let mut free = match room {
        Room::Exactly(free) => free,
        Room::Little | Room::Unknown => 0,
    };
    for (index, step) in steps.iter().enumerate() {
        if let Step::Free(freed) = step
            && free < size
        {
            chosen.push(index);
            free += freed;
        }
    }
    match room {
        Room::Exactly(_) if free < size => Vec::new(),
        _ => chosen,
    }
}

const fn on_disk(size: u64) -> u64 {
    size.next_multiple_of(DISK_BLOCK)
}

#[cfg(test)]
mod tests {
    use super::Step::{Free, Rotate, Save, Spent};
    use super::*;

    #[test]
    fn a_rotation_gives_up_only_as_much_as_is_sure_to_let_its_checkpoint_in() {
        let steps = [Save(2), Save(2), Rotate(2), Rotate(2), Save(4), Rotate(4)];
        assert_eq!(choose_removals(&steps, Room::Little, 2), [2, 3]);
        assert_eq!(choose_removals(&steps, Room::Exactly(2), 2), [2]);
        assert_eq!(choose_removals(&steps, Room::Unknown, 2), [0; 0]);
        let grown = [Save(2), Save(4), Rotate(4), Save(6), Rotate(4)];
        assert_eq!(choose_removals(&grown, Room::Exactly(1), 2), [0; 0]);
    }

    #[test]
    fn room_that_another_program_has_taken_is_not_made_twice() {
        let steps = [Save(4), Spent, Rotate(4), Free(1), Free(3), Free(9)];
        assert_eq!(choose_removals(&steps[..3], Room::Little, 4), [0; 0]);
        assert_eq!(choose_removals(&steps, Room::Little, 4), [3, 4]);
    }

    #[test]
    fn a_user_frees_room_unless_that_is_known_not_to_help() {
        let steps = [Save(9), Save(9), Free(3), Free(3)];
        assert_eq!(choose_removals(&steps, Room::Unknown, 9), [2, 3]);
        assert_eq!(choose_removals(&steps, Room::Exactly(6), 9), [2]);
        assert_eq!(choose_removals(&steps, Room::Exactly(2), 9), [0; 0]);
    }
}
