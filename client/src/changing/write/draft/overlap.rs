//! Finds out whether another client has changed bytes that a draft has written without a lock.
//!
//! Each written byte is compared in three places: the base version, the draft, and the version of
//! the other client. Where the [old bytes](super::old_bytes) are unknown, those of the later upload
//! count, as those of the later write do on a disk. That does not hold for pages of a mapping, which
//! carry bytes that no program has written.

use std::ops::Range;

use crate::error::ClientError;
use crate::reading::file::FileHandle;

use super::content::io::ContentIo;
use super::old_bytes::OldBytes;

/// Returns the written ranges that a mapping has only carried along, and that `other` has changed.
/// Returns `None` if the written bytes cannot be laid over `other` without undoing a change of it.
pub(super) async fn carried_ranges(
    io: ContentIo<'_>,
    old_bytes: OldBytes,
    is_mapped: bool,
    other: &FileHandle,
) -> Result<Option<Vec<Range<u64>>>, ClientError> {
    let other_len = other.attr().size;
    if other_len < io.content().base() {
        return Ok(None);
    }
    let written = io.content().written();
    let mut may_be_cached = true;
    let mut carried = Vec::new();
    for range in written {
        for step in old_bytes.steps(range.start..range.end.min(other_len)) {
            if !is_mapped && !may_be_cached && old_bytes.needs_version(&step) {
                continue;
            }
            let theirs = other
                .read(step.start, (step.end - step.start) as u32)
                .await?;
            let old = old_bytes.read(io, &step, &theirs).await?;
            may_be_cached &= old.is_some();
            if old.as_ref() == Some(&theirs) {
                continue;
            }
            let ours = io.read_range(step.clone()).await?;
            match old.map(|old| left_to_other(&old, &ours, &theirs)) {
                None if !is_mapped || !may_undo_others(&ours, &theirs) => {}
                Some(Some(left)) if is_mapped || left.is_empty() => {
                    let at = |index: usize| step.start + index as u64;
                    carried.extend(left.into_iter().map(|it| at(it.start)..at(it.end)));
                }
                _ => return Ok(None),
            }
        }
    }
    Ok(Some(carried))
}

/// Reports whether mapped pages with the bytes `ours` may erase data of another client, who has left
/// `theirs` there. It serves where the old bytes are unknown.
pub(super) fn may_undo_others(ours: &[u8], theirs: &[u8]) -> bool {
    (ours.iter().zip(theirs)).any(|(ours, theirs)| *theirs != 0 && theirs != ours)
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
