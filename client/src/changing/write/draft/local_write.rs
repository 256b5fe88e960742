//! Writes that wait for nothing but this machine.

use std::sync::Arc;

use tokio::sync::MutexGuard;

use crate::changing::write::staging::staged::{IN_MEMORY, NotePhase, Staged};

use super::other_writers::Placement;
use super::{Draft, range};

impl Draft {
    /// Writes `data` at `offset` if that takes nothing but memory; `None` otherwise. Never waits.
    pub fn try_write(&self, offset: u64, data: &[u8]) -> Option<()> {
        self.try_in_memory(offset, data, Placement::Fixed)
    }

    /// Does the same as [`try_write`](Self::try_write) for an [append](Self::append), if the file ends at `offset`.
    #[doc(hidden)]
    pub fn try_append(&self, offset: u64, data: &[u8]) -> Option<()> {
        self.try_in_memory(offset, data, Placement::End)
    }

    /// Locks the draft for a write at `offset`, if that can begin at once.
    fn try_begin_write(&self, offset: u64, placement: Placement) -> Option<MutexGuard<'_, ()>> {
        let lock = self.change_lock.try_lock().ok()?;
        self.check_changeable().ok()?;
        if placement == Placement::Fixed && self.has_unsent_appends() {
            // Only `write` lets them stay appends if it fails.
            return None;
        }
        self.note_placement(placement).ok()?;
        let is_at_end = || self.size() == offset && !self.shows_former_file();
        (placement == Placement::Fixed || is_at_end()).then_some(lock)
    }

    fn try_in_memory(&self, offset: u64, data: &[u8], placement: Placement) -> Option<()> {
        let _lock = self.try_begin_write(offset, placement)?;
        let range = range(offset, data.len() as u64);
        let is_in_file = matches!(self.state.lock().staged, Staged::File(_));
        let needs_base = || self.needs_copy_up(&range, u64::MAX) || self.lacks_original(&range);
        if range.end > IN_MEMORY || is_in_file || needs_base() {
            return None;
        }
        self.write_in_memory(&range, data).then_some(())
    }

    /// Writes `data` at `offset` if the file is new and in the staging directory, and nothing but that disk has to be
    /// waited for; `None` otherwise. Blocks the thread for as long as the disk needs.
    pub fn try_write_to_disk(&self, offset: u64, data: &[u8]) -> Option<()> {
        self.try_on_disk(offset, data, Placement::Fixed)
    }

    /// Does the same as [`try_write_to_disk`](Self::try_write_to_disk) for an [append](Self::append), if the file ends at
    /// `offset`.
    #[doc(hidden)]
    pub fn try_append_to_disk(&self, offset: u64, data: &[u8]) -> Option<()> {
        self.try_on_disk(offset, data, Placement::End)
    }

    fn try_on_disk(&self, offset: u64, data: &[u8], placement: Placement) -> Option<()> {
        let _lock = self.try_begin_write(offset, placement)?;
        // Holes and refused sizes are left to `write`, which logs the reason.
        if data.is_empty() || self.size() < offset {
            return None;
        }
        let end = offset.checked_add(data.len() as u64);
        let range = offset..self.checked_end("write", offset, end).ok()?;
        let (file, cut) = {
            let mut state = self.state.lock();
            let file = Arc::clone(state.staged.file()?);
            // Otherwise the note would need a line before the write, or after it.
            let is_noted = matches!(file.phase(), NotePhase::Changing | NotePhase::Gone);
            let base = state.content.base();
            let is_new = base == 0 || (state.patches() && base <= offset);
            let is_free = is_noted && is_new && state.free_parts(&range) == Some(true);
            if !is_free || !file.held.set(state.content.staged_len_with(&range)) {
                return None;
            }
            (file, state.layout_for_append(offset))
        };
        // After a failure, `write` tries again, and removes what was written in part if that fails too.
        match cut {
            Some(cut) => file.append(&cut, offset, data).ok()?,
            None => file.write(offset, data).ok()?,
        }
        self.finish_file_write(range);
        Some(())
    }
}
