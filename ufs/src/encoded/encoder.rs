//! Turns the bytes of one file into those of its object: compressed first, then encrypted.

use std::io;

use bytes::Bytes;
use futures::future::try_join_all;
use tokio::task::spawn_blocking;

use super::frames::{self, FRAME, MARK, SeekTable};
use super::keys::MountKeys;
use super::segments::SegmentWriter;

/// Bytes of the file that are encoded at a time. The first slice decides whether it is compressed.
pub(super) const SLICE: usize = 8 << 20;

/// Bytes that one thread compresses.
const PER_THREAD: usize = 4 * FRAME;

/// The encoder of one object.
pub(super) struct ObjectEncoder {
    compression: CompressionState,
    /// `None` without encryption.
    segments: Option<SegmentWriter>,
    /// Bytes of the object that the caller has not taken yet.
    pub(super) output: Vec<u8>,
}

enum CompressionState {
    /// The first slice has not come yet.
    Undecided,
    Off,
    On(SeekTable),
}

impl ObjectEncoder {
    /// Begins the object for the file at `path`.
    pub(super) async fn begin(keys: Option<&MountKeys>, compresses: bool, path: &str) -> Self {
        let mut output = Vec::new();
        let segments = match keys {
            Some(keys) => Some(keys.writer(path, &mut output).await),
            None => None,
        };
        let compression = match compresses {
            true => CompressionState::Undecided,
            false => CompressionState::Off,
        };
        Self {
            compression,
            segments,
            output,
        }
    }

    /// Encodes the next slice of the file on other threads. Only the last may be shorter than [`SLICE`].
    pub(super) async fn write(mut self, slice: Bytes) -> io::Result<Self> {
        let frames = match self.compression {
            CompressionState::Off => Vec::new(),
            _ => compress_in_parallel(&slice).await?,
        };
        let append = move || {
            self.append_slice(&slice, &frames);
            self
        };
        Ok(spawn_blocking(append).await?)
    }

    /// Returns the rest of the object.
    pub(super) fn finish(mut self) -> Bytes {
        if let CompressionState::On(table) = &self.compression {
            self.append(&table.to_bytes());
        }
        if let Some(segments) = self.segments {
            segments.finish(&mut self.output);
        }
        self.output.into()
    }

    /// Appends `slice`, or its `frames` if the file is compressed.
    fn append_slice(&mut self, slice: &[u8], frames: &[Vec<u8>]) {
        if matches!(self.compression, CompressionState::Undecided) {
            self.compression = CompressionState::Off;
            // A plain file that begins with the mark would be read as a compressed one.
            if is_worthwhile(slice, frames) || slice.starts_with(MARK) {
                self.compression = CompressionState::On(SeekTable::new());
                self.append(MARK);
            }
        }
        let CompressionState::On(table) = &mut self.compression else {
            return self.append(slice);
        };
        for (frame, plain) in frames.iter().zip(slice.chunks(FRAME)) {
            table.push(frame.len(), plain.len());
        }
        frames.iter().for_each(|frame| self.append(frame));
    }

    fn append(&mut self, data: &[u8]) {
        match &mut self.segments {
            Some(segments) => segments.write(data, &mut self.output),
            None => self.output.extend_from_slice(data),
        }
    }
}

/// Compresses `slice` into frames, on several threads.
async fn compress_in_parallel(slice: &Bytes) -> io::Result<Vec<Vec<u8>>> {
    let mut jobs = Vec::new();
    for piece in slice.chunks(PER_THREAD) {
        let piece = slice.slice_ref(piece);
        jobs.push(spawn_blocking(move || frames::compress(&piece)));
    }
    let mut frames = Vec::new();
    for compressed in try_join_all(jobs).await? {
        frames.extend(compressed?);
    }
    Ok(frames)
}

/// Reports whether `frames`, with their mark and table, are at least 3 % smaller than `plain`.
fn is_worthwhile(plain: &[u8], frames: &[Vec<u8>]) -> bool {
    let fixed = MARK.len() + SeekTable::new().to_bytes().len();
    let stored: usize = frames.iter().map(|frame| frame.len() + 8).sum();
    (fixed + stored) * 100 <= plain.len() * 97
}
