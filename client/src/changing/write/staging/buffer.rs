//! The bytes of a short draft.

use std::ops::Range;

use bytes::Bytes;

/// A growing buffer whose bytes can be read without a copy. They are copied only if they are changed while a reader
/// still has them.
#[derive(Debug, Default)]
pub(crate) struct Buffer {
    /// The bytes; empty while they are shared.
    own: Vec<u8>,
    shared: Option<Bytes>,
    /// A range that covers all changes since the last [`take_changes`](Self::take_changes).
    changed: Range<usize>,
}

impl Buffer {
    /// Returns the length in bytes.
    pub(crate) fn len(&self) -> usize {
        self.shared
            .as_ref()
            .map_or_else(|| self.own.len(), Bytes::len)
    }

    /// Returns the bytes `range`, cut at the end.
    pub(crate) fn read(&mut self, range: Range<usize>) -> Bytes {
        let end = range.end.min(self.len());
        let range = range.start.min(end)..end;
        if range.len() == self.len() {
            return self.share();
        }
        match &self.shared {
            Some(shared) => shared.slice(range),
            None => Bytes::copy_from_slice(&self.own[range]),
        }
    }

    /// Returns all bytes, shared.
    pub(crate) fn share(&mut self) -> Bytes {
        let shared = self.shared.get_or_insert_with(|| {
            // Readers may keep the bytes for long, and with them the unused capacity of the vector.
            if self.own.capacity() - self.own.len() > self.own.len() / 4 {
                self.own.shrink_to_fit();
            }
            std::mem::take(&mut self.own).into()
        });
        shared.clone()
    }

    /// Writes `data` at `start`. A gap before it is filled with zeros.
    pub(crate) fn write(&mut self, start: usize, data: &[u8]) {
        self.mark_changed(start.min(self.len())..start + data.len());
        let own = self.own();
        if start > own.len() {
            own.resize(start, 0);
        }
        let over = data.len().min(own.len() - start);
        let (over, beyond) = data.split_at(over);
        own[start..start + over.len()].copy_from_slice(over);
        own.extend_from_slice(beyond);
    }

    /// Fills `range` with zeros, cut at the end.
    pub(crate) fn clear(&mut self, range: Range<usize>) {
        self.mark_changed(range.clone());
        let own = self.own();
        let end = range.end.min(own.len());
        own[range.start.min(end)..end].fill(0);
    }

    /// Cuts the bytes to `len`.
    pub(crate) fn truncate(&mut self, len: usize) {
        self.own().truncate(len);
    }

    /// Returns all bytes, and a range of them that covers the changes since the last call.
    pub(crate) fn take_changes(&mut self) -> (&[u8], Range<usize>) {
        let changed = std::mem::take(&mut self.changed);
        let bytes = self.shared.as_deref().unwrap_or(&self.own);
        let end = changed.end.min(bytes.len());
        (bytes, changed.start.min(end)..end)
    }

    /// Extends the changed range so that it covers `range`.
    fn mark_changed(&mut self, range: Range<usize>) {
        self.changed = match self.changed.is_empty() {
            true => range,
            false => self.changed.start.min(range.start)..self.changed.end.max(range.end),
        };
    }

    /// Returns the bytes for modification. Copies them if a reader has them.
    fn own(&mut self) -> &mut Vec<u8> {
        if let Some(shared) = self.shared.take() {
            self.own = shared.into();
        }
        &mut self.own
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[derive(Debug, Clone)]
    enum Step {
        Write(usize, Vec<u8>),
        Clear(Range<usize>),
        Truncate(usize),
        Read(Range<usize>),
    }

    fn step() -> impl Strategy<Value = Step> {
        let range = || (0..40_usize, 0..40_usize).prop_map(|(start, len)| start..start + len);
        prop_oneof![
            (0..40_usize, prop::collection::vec(1..9_u8, 0..20))
                .prop_map(|(a, b)| Step::Write(a, b)),
            range().prop_map(Step::Clear),
            (0..40_usize).prop_map(Step::Truncate),
            range().prop_map(Step::Read),
            Just(Step::Read(0..100)),
        ]
    }

    proptest! {
        #[test]
        fn bytes_that_were_read_do_not_change_later(steps in prop::collection::vec(step(), 0..30)) {
            let (mut buffer, mut model) = (Buffer::default(), Vec::new());
            let mut read = Vec::new();
            for step in steps {
                match step {
                    Step::Write(start, data) => {
                        let end = start + data.len();
                        model.resize(model.len().max(end), 0);
                        model[start..end].copy_from_slice(&data);
                        buffer.write(start, &data);
                    }
                    Step::Clear(range) => {
                        let end = range.end.min(model.len());
                        model[range.start.min(end)..end].fill(0);
                        buffer.clear(range);
                    }
                    Step::Truncate(len) => {
                        model.truncate(len);
                        buffer.truncate(len);
                    }
                    Step::Read(range) => {
                        let end = range.end.min(model.len());
                        let expected = model[range.start.min(end)..end].to_vec();
                        read.push((buffer.read(range), expected));
                    }
                }
                prop_assert_eq!(buffer.len(), model.len());
            }
            for (found, expected) in read {
                prop_assert_eq!(found, expected);
            }
        }
    }
}
