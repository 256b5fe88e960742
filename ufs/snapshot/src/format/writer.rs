//! Writes the object of a snapshot from its sorted rows.

use std::io::{self, Write};

use zstd::bulk::Compressor;

use super::{Hash, Part, Root};
use crate::row::{HEADER, Row};

/// Rows in a frame, and frames in a page. A look-up then reads about 8 KiB.
const FAN_OUT: usize = 256;

/// The first bytes of a frame that decoders of zstd skip (RFC 8878, section 3.1.2).
const SKIPPABLE: u32 = 0x184D_2A50;

/// Writes a snapshot to `W`, with memory only for its root.
pub(crate) struct SnapshotWriter<W> {
    output: W,
    written: u64,
    compressor: Compressor<'static>,
    /// The lines of the next frame.
    lines: String,
    /// The path in the first of them.
    first: String,
    rows_in_frame: usize,
    /// The entries of the next page.
    frames: Vec<Part>,
    root: Root,
}

impl<W: Write> SnapshotWriter<W> {
    /// Begins a snapshot. Its totals and pages are added to `root`.
    pub(crate) fn new(mut output: W, root: Root) -> io::Result<Self> {
        let mut compressor = Compressor::new(zstd::DEFAULT_COMPRESSION_LEVEL)?;
        let header = compressor.compress(HEADER.as_bytes())?;
        output.write_all(&header)?;
        Ok(Self {
            output,
            written: header.len() as u64,
            compressor,
            lines: String::new(),
            first: String::new(),
            rows_in_frame: 0,
            frames: Vec::new(),
            root,
        })
    }

    /// Adds `row`, whose key must be greater than all before.
    pub(crate) fn push(&mut self, row: &Row) -> io::Result<()> {
        if self.rows_in_frame == 0 {
            self.first.clone_from(&row.path);
        }
        row.write_line(&mut self.lines);
        self.root.directories += u64::from(row.is_directory());
        self.root.files += u64::from(!row.is_directory());
        self.root.bytes = self.root.bytes.saturating_add(row.size);
        self.rows_in_frame += 1;
        if self.rows_in_frame == FAN_OUT {
            self.end_frame()?;
        }
        if self.frames.len() == FAN_OUT {
            self.end_page()?;
        }
        Ok(())
    }

    /// Writes the rest. Returns the output, the root and the snapshot's id.
    pub(crate) fn finish(mut self) -> io::Result<(W, Root, Hash)> {
        self.end_frame()?;
        self.end_page()?;
        let (bytes, id) = self.root.encode().map_err(io::Error::other)?;
        self.begin_skippable(&bytes)?;
        self.output.write_all(&bytes)?;
        self.output.flush()?;
        Ok((self.output, self.root, id))
    }

    fn end_frame(&mut self) -> io::Result<()> {
        if std::mem::take(&mut self.rows_in_frame) > 0 {
            let bytes = self.compressor.compress(self.lines.as_bytes())?;
            self.lines.clear();
            let first = std::mem::take(&mut self.first);
            let frame = self.write_part(first, &bytes)?;
            self.frames.push(frame);
        }
        Ok(())
    }

    fn end_page(&mut self) -> io::Result<()> {
        let frames = std::mem::take(&mut self.frames);
        if let Some(first) = frames.first() {
            let bytes = postcard::to_vec(&frames).map_err(io::Error::other)?;
            self.begin_skippable(&bytes)?;
            let page = self.write_part(first.first.clone(), &bytes)?;
            self.root.pages.push(page);
        }
        Ok(())
    }

    /// Writes the header of a skippable frame with this `content`.
    fn begin_skippable(&mut self, content: &[u8]) -> io::Result<()> {
        for number in [SKIPPABLE, content.len() as u32] {
            self.output.write_all(&number.to_le_bytes())?;
            self.written += 4;
        }
        Ok(())
    }

    fn write_part(&mut self, first: String, bytes: &[u8]) -> io::Result<Part> {
        self.output.write_all(bytes)?;
        let offset = self.written;
        self.written += bytes.len() as u64;
        Ok(Part {
            first,
            offset,
            len: bytes.len() as u32,
            hash: Hash::of(bytes),
        })
    }
}
