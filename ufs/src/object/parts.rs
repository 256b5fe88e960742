//! The parts of an upload that the store has received.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// Parts by number. `T` is what the store has to be told about each part to complete the upload.
#[derive(Debug)]
pub(crate) struct SentParts<T>(Mutex<BTreeMap<u32, SentPart<T>>>);

/// One part that the store has received.
#[derive(Debug, Clone)]
pub(crate) struct SentPart<T> {
    pub(crate) offset: u64,
    pub(crate) size: u64,
    pub(crate) receipt: T,
}

impl<T> Default for SentParts<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Clone> SentParts<T> {
    /// Adds the part `number`, or replaces an earlier one.
    pub(crate) fn record(&self, number: u32, offset: u64, size: u64, receipt: T) {
        let part = SentPart {
            offset,
            size,
            receipt,
        };
        self.0.lock().insert(number, part);
    }

    /// Returns all parts in order if they make up `size` bytes, else the reason why they do not.
    pub(crate) fn complete_list(&self, size: u64) -> Result<Vec<SentPart<T>>, String> {
        let parts = self.0.lock();
        let mut end = 0;
        for (index, (number, part)) in (0_u32..).zip(parts.iter()) {
            if *number != index || part.offset != end {
                return Err(format!("part {number} does not follow the one before"));
            }
            end += part.size;
        }
        match end == size {
            true => Ok(parts.values().cloned().collect()),
            false => Err(format!("the parts have {end} bytes, not {size}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_parts_without_a_gap_complete_an_upload() {
        let parts = SentParts::default();
        assert!(parts.complete_list(0).unwrap().is_empty());
        parts.record(1, 10, 5, 10);
        assert!(parts.complete_list(5).is_err());
        parts.record(0, 0, 9, 0);
        assert!(parts.complete_list(14).is_err());
        parts.record(0, 0, 10, 0);
        let whole = parts.complete_list(15).unwrap();
        assert_eq!(
            whole.iter().map(|part| part.receipt).collect::<Vec<_>>(),
            [0, 10]
        );
        assert!(
            parts
                .complete_list(16)
                .unwrap_err()
                .contains("15 bytes, not 16")
        );
    }
}
