//! Cuts files into the parts of an upload. Pure.

use std::ops::Range;

use crate::write::PartRules;

/// Length in bytes of the first parts of an upload. Files of less than 39 GiB have only parts of this length.
pub const FIRST: u64 = 8 << 20;

/// Length of all parts if the store wants equal ones and the length of the file is not known yet.
// 10,000 parts of this length make 312 GiB.
const EQUAL: u64 = 32 << 20;

/// Number of times that the length doubles in the second half of the parts.
// With the limits of S3, the 10,000 parts then hold 6 TiB.
const DOUBLINGS: u32 = 10;

/// Longest part that is copied within the store.
const LONGEST_COPY: u64 = 1 << 30;

/// Lengths of parts are multiples of this.
const STEP: u64 = 1 << 20;

/// The positions of the parts of an upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartLayout {
    first: u64,
    longest: u64,
    /// Number of parts with the first length.
    equal: u64,
    /// Number of parts with each of the following lengths.
    run: u64,
    /// Most parts that the store allows.
    count: u32,
}

impl PartLayout {
    /// Returns the layout for a file of unknown length: equal parts if the store wants them, otherwise short ones first
    /// and longer ones in the second half.
    pub fn for_unknown_size(rules: &PartRules) -> Self {
        // The first half of the parts are short, so that they can be sent early. The following ones grow, so that their
        // number stays within the limit.
        let (first, equal) = match rules.equal {
            true => (EQUAL, u64::MAX),
            false => (FIRST, u64::from(rules.count / 2).max(1)),
        };
        Self {
            first: first.max(rules.min).min(rules.max),
            longest: rules.max,
            equal,
            run: u64::from(rules.count / 2 / DOUBLINGS).max(1),
            count: rules.count,
        }
    }

    /// Returns the layout for a file of `size` bytes. All parts are equal, which every store accepts.
    pub fn for_size(rules: &PartRules, size: u64) -> Self {
        Self::with_parts_of(FIRST, rules, size)
    }

    /// Does the same as [`for_size`](Self::for_size), with parts of `len` bytes if the store allows that.
    pub fn with_parts_of(len: u64, rules: &PartRules, size: u64) -> Self {
        let least = size.div_ceil(u64::from(rules.count).max(1));
        let first = least.next_multiple_of(STEP).max(len).max(rules.min);
        Self {
            first: first.min(rules.max),
            longest: rules.max,
            equal: u64::MAX,
            run: 1,
            count: rules.count,
        }
    }

    /// Returns the byte range of the part `number`, in a file that extends beyond it.
    pub fn part(&self, number: u32) -> Range<u64> {
        let number = u64::from(number);
        let mut start = number.min(self.equal).saturating_mul(self.first);
        let Some(later) = number.checked_sub(self.equal) else {
            return start..start.saturating_add(self.first);
        };
        for step in 0..later / self.run {
            start = start.saturating_add(self.run.saturating_mul(self.len_of_run(step)));
        }
        let len = self.len_of_run(later / self.run);
        start = start.saturating_add((later % self.run).saturating_mul(len));
        start..start.saturating_add(len)
    }

    /// Returns the byte range of the part that has the byte at `offset`; `None` beyond the [end](Self::end).
    pub fn part_at(&self, offset: u64) -> Option<Range<u64>> {
        let mut numbers = 0..self.count;
        while !numbers.is_empty() {
            let middle = numbers.start.midpoint(numbers.end);
            match self.part(middle) {
                part if offset < part.start => numbers.end = middle,
                part if offset >= part.end => numbers.start = middle + 1,
                part => return Some(part),
            }
        }
        None
    }

    /// Returns the end of the last part that the store allows.
    pub fn end(&self) -> u64 {
        self.part(self.count.saturating_sub(1)).end
    }

    /// Reports whether the store allows a part with this `number`.
    pub const fn allows(&self, number: u32) -> bool {
        number < self.count
    }

    /// Returns the length of the parts of `step`, a run of equal parts after the first ones.
    fn len_of_run(&self, step: u64) -> u64 {
        let doublings = step.saturating_add(1).min(63) as u32;
        let factor = 1_u64.checked_shl(doublings).unwrap_or(u64::MAX);
        self.first.saturating_mul(factor).min(self.longest)
    }

    /// Returns the parts of a file of `size` bytes, in order and without gaps.
    pub fn parts(self, size: u64) -> impl Iterator<Item = Range<u64>> {
        let parts = (0..).map(move |number| self.part(number));
        parts
            .take_while(move |part| part.start < size)
            .map(move |part| part.start..part.end.min(size))
    }
}

/// A part of an upload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UploadPart {
    /// Its bytes within the file.
    pub range: Range<u64>,
    /// True if the store copies it from the base version.
    pub copied: bool,
}

/// Returns the parts of a file of `size` bytes. Parts for which `clean` returns `true` are copied within the store;
/// adjacent ones become one part, unless the store wants equal parts.
pub fn plan(rules: &PartRules, size: u64, clean: impl Fn(&Range<u64>) -> bool) -> Vec<UploadPart> {
    let longest = match rules.equal {
        true => 0,
        false => LONGEST_COPY.min(rules.max),
    };
    let mut plan: Vec<UploadPart> = Vec::new();
    for range in PartLayout::for_size(rules, size).parts(size) {
        let copied = clean(&range);
        match plan.last_mut() {
            Some(last) if copied && last.copied && range.end - last.range.start <= longest => {
                last.range.end = range.end;
            }
            _ => plan.push(UploadPart { range, copied }),
        }
    }
    plan
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_longest_files_fit_into_the_allowed_parts() {
        let rules = PartRules::default();
        let cut = PartLayout::for_unknown_size(&rules);
        assert!(cut.end() >= 6 << 40, "{}", cut.end());
        let last = cut.part(rules.count - 1);
        assert!(last.end - last.start <= rules.max);
        assert_eq!(cut.part(0), 0..FIRST);
        assert_eq!(cut.part(4999).end, 5000 * FIRST);
        assert_eq!(cut.part(5000), 5000 * FIRST..5002 * FIRST);
        let longest = PartLayout::for_size(&rules, rules.object);
        assert_eq!(longest.end(), rules.object);
        assert!(!longest.allows(rules.count));
    }

    proptest! {
        #[test]
        fn planned_parts_have_no_gaps_and_keep_the_rules(
            size in 1..(3_u64 << 40),
            min in 1..(64_u64 << 20),
            equal in any::<bool>(),
            dirty in prop::collection::vec((0..(3_u64 << 40), 1..(1_u64 << 30)), 0..5),
        ) {
            let rules = PartRules { min, equal, ..PartRules::default() };
            let clean = |range: &Range<u64>| {
                dirty.iter().all(|(at, len)| range.end <= *at || at + len <= range.start)
            };
            let plan = plan(&rules, size, clean);
            prop_assert!(plan.len() <= rules.count as usize);
            let mut at = 0;
            let first = plan[0].range.end;
            for (number, part) in plan.iter().enumerate() {
                prop_assert_eq!(part.range.start, at);
                let len = part.range.end - part.range.start;
                let is_last = number + 1 == plan.len();
                prop_assert!(len <= rules.max && len > 0);
                prop_assert!(len >= min || is_last);
                prop_assert!(!equal || len == first || is_last && len < first);
                prop_assert!(!part.copied || clean(&part.range));
                at = part.range.end;
            }
            prop_assert_eq!(at, size);
        }

        #[test]
        fn parts_of_a_growing_file_have_no_gaps(size in 1..(6_u64 << 40), equal in any::<bool>()) {
            let rules = PartRules { equal, ..PartRules::default() };
            let cut = PartLayout::for_unknown_size(&rules);
            let mut at = 0;
            for part in cut.parts(size.min(cut.end())) {
                prop_assert_eq!(part.start, at);
                prop_assert_eq!(cut.part_at(part.end - 1).map(|found| found.start), Some(at));
                at = part.end;
            }
            prop_assert_eq!(at, size.min(cut.end()));
        }
    }
}
