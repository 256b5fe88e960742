//! Cuts uploads to a store that keeps holes: ranges that were never written are not sent. Pure.

use std::ops::Range;

use millpond_ufs::parts::{PartLayout, UploadPart};

use crate::changing::write::content_map::{ByteSource, ContentMap, Stretch};

use super::early_upload::{EarlyUpload, PartState};

/// Most bytes of a part that is sent.
const LONGEST: u64 = 8 << 20;

/// Shorter ranges of zeros or unchanged bytes are sent together with the written bytes beside them.
const SHORT: u64 = 1 << 20;

/// Copied ranges begin at multiples of this.
// File systems share whole blocks between files.
const BLOCK: u64 = 64 << 10;

/// Returns the parts of a new upload. With `copies`, the store copies unchanged ranges from its present version.
pub(crate) fn plan(content: &ContentMap, copies: bool) -> Vec<UploadPart> {
    let mut parts = Vec::new();
    for Stretch { range, from } in content.plan(0..content.size()) {
        let is_long = range.end - range.start >= SHORT;
        match from {
            ByteSource::Zeros if is_long => {}
            ByteSource::Base if is_long && copies => {
                let from = range.start.next_multiple_of(BLOCK);
                add(&mut parts, range.start..from);
                parts.push(UploadPart {
                    range: from..range.end,
                    copied: true,
                });
            }
            _ => add(&mut parts, range),
        }
    }
    parts
}

/// Adds `range`, which is sent, to `parts`. It extends the last part, if it follows that directly, up to [`LONGEST`].
fn add(parts: &mut Vec<UploadPart>, mut range: Range<u64>) {
    if let Some(last) = parts.last_mut()
        && !last.copied
        && last.range.end == range.start
    {
        let end = range.end.min(last.range.start + LONGEST);
        last.range.end = last.range.end.max(end);
        range.start = last.range.end;
    }
    while range.start < range.end {
        let end = range.end.min(range.start + LONGEST);
        parts.push(UploadPart {
            range: range.start..end,
            copied: false,
        });
        range.start = end;
    }
}

/// Returns the ranges that an early upload lacks, with their part numbers: whole parts up to the last one that was
/// started, and only the written bytes beyond it.
pub(super) fn missing_parts(sending: &EarlyUpload, content: &ContentMap) -> Vec<(u32, Range<u64>)> {
    let (cut, size) = (sending.cut, content.size());
    let part = |number: u32| {
        let part = cut.part(number);
        (number, part.start..part.end.min(size))
    };
    // Where a part may have been sent before, zeros have to be sent too.
    let begun =
        (0..sending.next).filter(|number| sending.parts.get(number) != Some(&PartState::Sent));
    let begun = begun.filter(|number| cut.part(*number).start < size);
    let mut rest: Vec<_> = begun.map(part).collect();
    let mut at = cut.part(sending.next).start;
    for Stretch { range, from } in content.plan(at..size) {
        at = at.max(range.start);
        while from != ByteSource::Zeros && at < range.end {
            let (number, whole) = part(part_at(cut, at));
            let sent = match sending.is_second_try {
                true => whole,
                false => at..range.end.min(whole.end),
            };
            at = sent.end;
            rest.push((number, sent));
        }
    }
    rest
}

/// Returns the number of the part that contains the byte `offset`.
fn part_at(cut: PartLayout, offset: u64) -> u32 {
    let (mut at, mut beyond) = (0, u32::MAX);
    while at + 1 < beyond {
        let middle = at + (beyond - at) / 2;
        match cut.part(middle).start <= offset {
            true => at = middle,
            false => beyond = middle,
        }
    }
    at
}

#[cfg(test)]
mod tests {
    use millpond_ufs::PartRules;
    use proptest::prelude::*;

    use super::*;

    const MIB: u64 = 1 << 20;

    fn ranges(parts: &[UploadPart]) -> Vec<(Range<u64>, bool)> {
        let parts = parts.iter();
        parts
            .map(|part| (part.range.clone(), part.copied))
            .collect()
    }

    #[test]
    fn holes_are_not_sent_and_unchanged_ranges_are_copied() {
        let mut content = ContentMap::new_file();
        content.truncate(1 << 60);
        assert!(plan(&content, false).is_empty());
        content.write(1 << 50..(1 << 50) + 9 * MIB);
        let at = 1 << 50;
        let expected = [
            (at..at + 8 * MIB, false),
            (at + 8 * MIB..at + 9 * MIB, false),
        ];
        assert_eq!(ranges(&plan(&content, false)), expected);

        // A line at the end of a long file.
        let mut content = ContentMap::of_base(100 * MIB + 5);
        content.write(100 * MIB + 5..100 * MIB + 20);
        let (old, line) = (0..100 * MIB + 5, 100 * MIB + 5..100 * MIB + 20);
        assert_eq!(ranges(&plan(&content, true)), [(old, true), (line, false)]);
        assert!(plan(&content, false).iter().all(|part| !part.copied));
    }

    #[test]
    fn part_at_finds_the_part_of_a_byte() {
        let rules = PartRules {
            min: 1,
            max: i64::MAX as u64,
            count: u32::MAX,
            object: 1 << 60,
            equal: false,
        };
        let cut = PartLayout::for_unknown_size(&rules);
        for offset in [0, 1, 8 * MIB - 1, 8 * MIB, 1 << 40, (1 << 60) - 1] {
            let part = cut.part(part_at(cut, offset));
            assert!(part.contains(&offset), "{offset}: {part:?}");
        }
    }

    proptest! {
        #[test]
        fn each_byte_that_is_not_zero_is_in_one_part(
            base in 0..40 * MIB,
            writes in prop::collection::vec((0..60 * MIB, 1..10 * MIB), 0..6),
            copies in any::<bool>(),
        ) {
            let mut content = ContentMap::of_base(base);
            for (at, len) in writes {
                content.write(at..at + len);
            }
            let mut at = 0;
            for part in plan(&content, copies) {
                let Range { start, end } = part.range.clone();
                prop_assert!(start >= at && end > start && end <= content.size());
                let between = content.plan(at..start);
                prop_assert!(between.iter().all(|it| it.from == ByteSource::Zeros));
                if part.copied {
                    prop_assert!(copies && content.is_clean(&part.range));
                    prop_assert_eq!(start % BLOCK, 0);
                } else {
                    prop_assert!(end - start <= LONGEST);
                }
                at = end;
            }
            let last = content.plan(at..content.size());
            prop_assert!(last.iter().all(|it| it.from == ByteSource::Zeros));
        }
    }
}
