//! Finds out whether another client has changed bytes that a draft has written without a lock.
//!
//! Each written byte is compared in three places: the base version, the draft, and the version of
//! the other client. The store has lost the base version by then. So a draft keeps a short one
//! whole, and of a long one what its first write has replaced. The caches may have more. Where the
//! old bytes are unknown, those of the later upload count, as those of the later write do on a disk.
//! That does not hold for pages of a mapping, which may carry bytes that no program has written.

use std::ops::Range;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use millpond_proto::{ErrorKind, FileId};

use crate::changing::write::staging::StagedBytes;
use crate::error::ClientError;
use crate::reading::file::FileHandle;

use super::appending::steps;
use super::{Draft, usize_of};

/// Bytes of a base version, as they were before the draft's first write.
#[derive(Debug)]
pub(super) struct Original {
    version: FileId,
    offset: u64,
    bytes: Bytes,
    _memory: StagedBytes,
}

impl Original {
    const fn range(&self) -> Range<u64> {
        self.offset..self.offset + self.bytes.len() as u64
    }
}

impl Draft {
    /// Records that the kernel writes pages of a mapping, which hold unchanged bytes too.
    pub fn note_mapped_write(&self) {
        self.has_mapped_writes.store(true, Ordering::Relaxed);
    }

    /// Reports whether a write to `range` is the first one over the base version, and may have to
    /// be merged.
    pub(super) fn lacks_original(&self, range: &Range<u64>) -> bool {
        let state = self.state();
        range.start < range.end.min(state.content.base())
            && !state.content.has_written()
            && self.is_edited_in_place(&state)
    }

    /// Keeps bytes of the base version before `range` is written, if there is memory for them.
    pub(super) async fn keep_original(&self, range: &Range<u64>) -> Result<(), ClientError> {
        let Some(version) = self.below().filter(|_| self.lacks_original(range)) else {
            return Ok(());
        };
        let kept = match self.state().content.base() {
            size @ ..=Self::COPIED_UP => 0..size,
            size => range.start..range.end.min(range.start + Self::COPIED_UP).min(size),
        };
        let memory = StagedBytes::in_memory(&self.service.staging);
        if memory.set(kept.end - kept.start) {
            let bytes = self.read_range(kept.clone()).await?;
            self.state().original = Some(Box::new(Original {
                version,
                offset: kept.start,
                // A slice would hold on to a whole cached block.
                bytes: Bytes::copy_from_slice(&bytes),
                _memory: memory,
            }));
        }
        Ok(())
    }

    /// Reports whether the written ranges can be laid over `other` without undoing a change of it.
    /// Then they no longer include bytes that a mapping has only carried along.
    pub(super) async fn fit_over(&self, other: &FileHandle) -> Result<bool, ClientError> {
        let (written, base_len) = {
            let content = &self.state().content;
            (content.written(), content.base())
        };
        let other_len = other.attr().size;
        if other_len < base_len {
            return Ok(false);
        }
        let mut old_bytes = OldBytes::of(self, base_len);
        let is_mapped = self.has_mapped_writes.load(Ordering::Relaxed);
        let mut carried = Vec::new();
        for range in written {
            for step in old_bytes.steps(range.start..range.end.min(other_len)) {
                let old = match old_bytes.read(&step).await? {
                    Some(old) => old,
                    None if is_mapped => return Ok(false),
                    None => continue,
                };
                let theirs = other.read(step.start, old.len() as u32).await?;
                if theirs == old {
                    continue;
                }
                let ours = self.read_range(step.clone()).await?;
                match left_to_other(&old, &ours, &theirs) {
                    Some(left) if is_mapped || left.is_empty() => {
                        let at = |index: usize| step.start + index as u64;
                        carried.extend(left.into_iter().map(|it| at(it.start)..at(it.end)));
                    }
                    _ => return Ok(false),
                }
            }
        }
        let mut state = self.state();
        for range in carried {
            state.content.unstage(range);
        }
        Ok(true)
    }
}

/// The bytes of a draft's base version that are still kept or cached.
struct OldBytes<'a> {
    draft: &'a Draft,
    len: u64,
    kept_range: Range<u64>,
    kept: Bytes,
    /// False once the caches have lacked a part.
    may_be_cached: bool,
}

impl<'a> OldBytes<'a> {
    fn of(draft: &'a Draft, len: u64) -> Self {
        let version = draft.below();
        let state = draft.state();
        let original = (state.original.as_ref()).filter(|it| Some(it.version) == version);
        Self {
            draft,
            len,
            kept_range: original.map_or(0..0, |it| it.range()),
            kept: original.map(|it| it.bytes.clone()).unwrap_or_default(),
            may_be_cached: true,
        }
    }

    /// Divides `range` into short parts, each of which has one source.
    fn steps(&self, range: Range<u64>) -> Vec<Range<u64>> {
        let borders = [
            0,
            self.kept_range.start,
            self.kept_range.end,
            self.len,
            u64::MAX,
        ];
        (borders.windows(2))
            .flat_map(|part| steps(part[0].max(range.start)..part[1].min(range.end)))
            .collect()
    }

    /// Returns the bytes of one of the [`steps`](Self::steps); `None` if they are unknown.
    async fn read(&mut self, step: &Range<u64>) -> Result<Option<Bytes>, ClientError> {
        let len = usize_of(step.end - step.start);
        if step.start >= self.len {
            return Ok(Some(vec![0; len].into()));
        }
        if self.kept_range.contains(&step.start) {
            let start = usize_of(step.start - self.kept_range.start);
            return Ok(Some(self.kept.slice(start..start + len)));
        }
        if !self.may_be_cached {
            return Ok(None);
        }
        match self.draft.read_base(step.clone()).await {
            Err(error) if matches!(error.kind(), ErrorKind::Stale | ErrorKind::NotFound) => {
                self.may_be_cached = false;
                Ok(None)
            }
            read => read.map(Some),
        }
    }
}

/// Returns the runs in which `ours` still has the `old` bytes, while `theirs` has others. Returns
/// `None` if both have changed a byte, each in its own way.
fn left_to_other(old: &[u8], ours: &[u8], theirs: &[u8]) -> Option<Vec<Range<usize>>> {
    let mut runs: Vec<Range<usize>> = Vec::new();
    let mut is_in_run = false;
    for (at, ((old, ours), theirs)) in old.iter().zip(ours).zip(theirs).enumerate() {
        match (ours != old, theirs != old) {
            (true, true) if ours != theirs => return None,
            (true, _) => is_in_run = false,
            (false, true) => match runs.last_mut().filter(|_| is_in_run) {
                Some(run) => run.end = at + 1,
                None => {
                    runs.push(at..at + 1);
                    is_in_run = true;
                }
            },
            (false, false) => {}
        }
    }
    Some(runs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_byte_that_both_have_changed_differently_is_an_overlap() {
        let left = |ours: &str, theirs: &str| {
            let runs = left_to_other(b"......", ours.as_bytes(), theirs.as_bytes())?;
            Some(Vec::from_iter(runs.iter().map(|it| (it.start, it.end))))
        };
        assert_eq!(left("aaaaaa", "...aaa"), Some(vec![]));
        assert_eq!(left("..a...", "b..b.b"), Some(vec![(0, 1), (3, 6)]));
        assert_eq!(left("aaa...", "..bbbb"), None);
    }
}
