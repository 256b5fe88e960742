//! The seekable format of Zstandard
//! (<https://github.com/facebook/zstd/blob/dev/contrib/seekable_format/zstd_seekable_compression_format.md>).
//! Pure.
//!
//! ```text
//! mark        a skippable frame with the text "millpond"
//! frames      256 KiB of the file each, compressed alone and with a checksum
//! seek table  a skippable frame with both sizes of every frame before it
//! ```

use std::io;
use std::ops::Range;

use zstd::bulk::Compressor;

/// The first bytes of every compressed object.
// They tell it from a `.zst` file of the user, which must be read as it is. Since they come first,
// an object that has lost its end is not taken for a plain file.
pub(super) const MARK: &[u8; 16] = b"\x5d\x2a\x4d\x18\x08\0\0\0millpond";

/// Bytes of the file in each frame but the last.
pub(super) const FRAME: usize = 256 << 10;

/// Most frames that the format's own library reads.
pub(super) const MOST_FRAMES: u64 = 1 << 27;

const TABLE_MAGIC: u32 = 0x184D_2A5E;
const FOOTER_MAGIC: u32 = 0x8F92_EAB1;

/// Bytes at the end of the table: the number of frames, flags and a magic number.
const FOOTER: usize = 9;

/// Compresses `data` into frames.
pub(super) fn compress(data: &[u8]) -> io::Result<Vec<Vec<u8>>> {
    let mut compressor = Compressor::new(zstd::DEFAULT_COMPRESSION_LEVEL)?;
    compressor.include_checksum(true)?;
    data.chunks(FRAME)
        .map(|plain| compressor.compress(plain))
        .collect()
}

/// The positions of the frames of one object.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SeekTable {
    /// The offset of each frame, and the end of the last one.
    starts: Vec<u64>,
    /// Bytes of the file.
    pub(super) size: u64,
}

impl SeekTable {
    /// Returns the table of an object that has only its mark.
    pub(super) fn new() -> Self {
        Self {
            starts: vec![MARK.len() as u64],
            size: 0,
        }
    }

    /// Adds a frame of `stored` bytes, which holds `plain` bytes of the file.
    pub(super) fn push(&mut self, stored: usize, plain: usize) {
        self.starts
            .push(self.stored_start(self.frames()) + stored as u64);
        self.size += plain as u64;
    }

    /// Returns the number of frames.
    pub(super) fn frames(&self) -> u64 {
        self.starts.len() as u64 - 1
    }

    /// Returns the offset of the frame `number` in the object.
    pub(super) fn stored_start(&self, number: u64) -> u64 {
        self.starts[number as usize]
    }

    /// Returns the numbers of the frames with the bytes `range` of the file.
    pub(super) const fn covering(range: &Range<u64>) -> Range<u64> {
        range.start / FRAME as u64..range.end.div_ceil(FRAME as u64)
    }

    /// Decompresses `frame`, which has this `number`. Returns `None` if it is damaged.
    pub(super) fn decompress(&self, number: u64, frame: &[u8]) -> Option<Vec<u8>> {
        let len = self.plain_len(number) as usize;
        zstd::bulk::decompress(frame, len)
            .ok()
            .filter(|plain| plain.len() == len)
    }

    fn plain_len(&self, number: u64) -> u64 {
        (self.size - number * FRAME as u64).min(FRAME as u64)
    }

    /// Returns the table as it is stored.
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        // The mark counts as a frame without content.
        let entries = self.starts.len() as u32;
        let mut words = vec![
            TABLE_MAGIC,
            entries * 8 + FOOTER as u32,
            MARK.len() as u32,
            0,
        ];
        for number in 0..self.frames() {
            let stored = self.stored_start(number + 1) - self.stored_start(number);
            words.extend([stored as u32, self.plain_len(number) as u32]);
        }
        words.push(entries);
        let bytes = words.into_iter().flat_map(u32::to_le_bytes);
        bytes.chain([0]).chain(FOOTER_MAGIC.to_le_bytes()).collect()
    }

    /// Returns the bytes of the table in an object that ends with `tail`; `None` if it has none.
    pub(super) fn stored_len(tail: &[u8]) -> Option<u64> {
        let footer = tail.last_chunk::<FOOTER>()?;
        let entries = u64::from(u32::from_le_bytes(*footer.first_chunk()?));
        let is_table = footer.ends_with(&FOOTER_MAGIC.to_le_bytes()) && entries <= MOST_FRAMES;
        is_table.then_some(8 + entries * 8 + FOOTER as u64)
    }

    /// Parses the table `bytes`, which begins at the offset `at`. Returns `None` if it is damaged.
    pub(super) fn parse(bytes: &[u8], at: u64) -> Option<Self> {
        let (words, _) = bytes
            .get(16..bytes.len().checked_sub(FOOTER)?)?
            .as_chunks::<4>();
        let mut table = Self::new();
        for entry in words.as_chunks::<2>().0 {
            let [stored, plain] = entry.map(|word| u32::from_le_bytes(word) as usize);
            // These limits also bound the memory that a damaged object can make a reader allocate.
            let fits = (1..=2 * FRAME).contains(&stored) && (1..=FRAME).contains(&plain);
            if !fits || !table.size.is_multiple_of(FRAME as u64) {
                return None;
            }
            table.push(stored, plain);
        }
        (table.stored_start(table.frames()) == at && table.to_bytes() == bytes).then_some(table)
    }
}
