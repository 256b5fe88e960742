//! Reads ranges of a file from its encoded object, and fetches only the segments and frames that hold them.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_proto::{ErrorKind, FileVersion};

use super::frames::{FRAME, MARK, SeekTable};
use super::keys::MountKeys;
use super::segments::SegmentCipher;
use crate::error::{UfsError, UfsOp};
use crate::ufs::{ByteStream, PathErrors, Ufs, read_to_bytes};

/// Objects up to this size are read whole for their index, which saves the request for their end.
const SMALL: u64 = 64 << 10;

/// Bytes that are first read of an object's end. They hold the seek table of a file of 250 MiB.
const TAIL: u64 = 8 << 10;

/// Bytes that are decrypted into one buffer.
const BATCH: u64 = 256 << 10;

/// The data with which any range of one object can be read by one request.
#[derive(Debug, Clone)]
pub(super) struct ObjectIndex {
    /// Bytes of the object.
    stored: u64,
    /// Bytes of the file.
    pub(super) size: u64,
    cipher: Option<Arc<SegmentCipher>>,
    table: Option<Arc<SeekTable>>,
}

impl ObjectIndex {
    /// Returns the memory that the index takes, in bytes.
    pub(super) fn weight(&self) -> u64 {
        let table = self.table.as_ref().map_or(0, |table| table.frames() * 8);
        let cipher = self.cipher.as_deref().map_or(0, size_of_val);
        (size_of::<Self>() + cipher) as u64 + table
    }
}

/// One version of an encoded object.
pub(super) struct ObjectDecoder<'a> {
    pub(super) ufs: &'a dyn Ufs,
    /// Path of the file.
    pub(super) path: &'a str,
    /// Path of the object, which differs if names are encrypted.
    pub(super) stored_path: &'a str,
    pub(super) version: &'a FileVersion,
    /// The first bytes of the object, if they were read for its index.
    pub(super) head: Bytes,
}

impl ObjectDecoder<'_> {
    /// Reads the index of the object, which has `stored` bytes. With `is_needed_whole`, it reads all of them.
    ///
    /// # Errors
    /// `Corrupt` if the object cannot be decoded; the errors of [`Ufs::read`].
    pub(super) async fn read_index(
        &mut self,
        keys: Option<&MountKeys>,
        compresses: bool,
        stored: u64,
        is_needed_whole: bool,
    ) -> Result<ObjectIndex, UfsError> {
        let head = match is_needed_whole || stored <= SMALL {
            true => stored,
            false => keys
                .map_or(MARK.len() as u64, |keys| keys.layout.0)
                .min(stored),
        };
        self.head = read_to_bytes(self.ufs, self.stored_path, self.version, 0..head).await?;
        let mut index = ObjectIndex {
            stored,
            size: stored,
            cipher: None,
            table: None,
        };
        if let Some(keys) = keys {
            index.size = keys
                .layout
                .plain_size(stored)
                .ok_or_else(|| self.no_key())?;
            let cipher = keys.cipher(self.path, &self.head, stored).await;
            index.cipher = Some(Arc::new(cipher.ok_or_else(|| self.no_key())?));
        }
        let mark = 0..MARK.len() as u64;
        if compresses && index.size >= mark.end && self.collect(&index, mark).await? == MARK[..] {
            let table = self.read_table(&index).await?;
            index.size = table.size;
            index.table = Some(Arc::new(table));
        }
        Ok(index)
    }

    /// Reads the bytes `range` of the file. The range is not empty, and ends within the file.
    pub(super) async fn read(
        &self,
        index: &ObjectIndex,
        range: Range<u64>,
    ) -> Result<ByteStream, UfsError> {
        let Some(table) = index.table.clone() else {
            return self.read_decrypted(index, range).await;
        };
        let numbers = SeekTable::covering(&range);
        let span = table.stored_start(numbers.start)..table.stored_start(numbers.end);
        let source = self.read_decrypted(index, span).await?;
        let positions = Arc::clone(&table);
        let units = numbers.map(move |number| EncodedUnit {
            number,
            stored_len: positions.stored_start(number + 1) - positions.stored_start(number),
            plain_start: number * FRAME as u64,
        });
        let decompress = move |number, frame: Vec<u8>| table.decompress(number, &frame);
        Ok(decode(
            source,
            units,
            decompress,
            range,
            self.damaged("a compressed frame is damaged"),
        ))
    }

    /// Reads the seek table at the end of the decrypted object.
    async fn read_table(&self, index: &ObjectIndex) -> Result<SeekTable, UfsError> {
        let damaged =
            || self.damaged("the compressed object is truncated, or its seek table is damaged");
        let end = index.size;
        let tail = self.collect(index, end.saturating_sub(TAIL)..end).await?;
        let len = SeekTable::stored_len(&tail)
            .filter(|len| *len <= end)
            .ok_or_else(damaged)?;
        let bytes = match tail.len().checked_sub(len as usize) {
            Some(start) => tail.slice(start..),
            None => self.collect(index, end - len..end).await?,
        };
        SeekTable::parse(&bytes, end - len).ok_or_else(damaged)
    }

    /// Reads the bytes `range` of the decrypted object into one buffer.
    async fn collect(&self, index: &ObjectIndex, range: Range<u64>) -> Result<Bytes, UfsError> {
        let pieces = self.read_decrypted(index, range).await?;
        pieces.try_collect().await.map(BytesMut::freeze)
    }

    /// Reads the bytes `range` of the decrypted object, which may still be compressed.
    async fn read_decrypted(
        &self,
        index: &ObjectIndex,
        range: Range<u64>,
    ) -> Result<ByteStream, UfsError> {
        let Some(cipher) = index.cipher.clone() else {
            return self.read_stored(range).await;
        };
        let (layout, stored) = (cipher.layout, index.stored);
        let numbers = layout.covering(&range);
        let end = layout.stored_start(numbers.end).min(stored);
        let source = self
            .read_stored(layout.stored_start(numbers.start)..end)
            .await?;
        let step = BATCH.div_ceil(layout.0);
        let units = numbers
            .step_by(step as usize)
            .map(move |number| EncodedUnit {
                number,
                stored_len: layout.stored_start(number + step).min(end)
                    - layout.stored_start(number),
                plain_start: layout.plain_start(number),
            });
        let decrypt = move |first, segments| cipher.open(segments, first, stored);
        let damaged = self.damaged("the encrypted object was modified or truncated");
        Ok(decode(source, units, decrypt, range, damaged))
    }

    /// Reads the bytes `range` of the object as it is stored.
    async fn read_stored(&self, range: Range<u64>) -> Result<ByteStream, UfsError> {
        if range.end > self.head.len() as u64 {
            return self.ufs.read(self.stored_path, self.version, range).await;
        }
        let bytes = self.head.slice(range.start as usize..range.end as usize);
        Ok(stream::iter([Ok(bytes)]).boxed())
    }

    fn damaged(&self, cause: &str) -> UfsError {
        self.ufs
            .error(ErrorKind::Corrupt, UfsOp::Read, self.path, cause)
            .with_hint("restore the object from a backup, or write the file again")
    }

    fn no_key(&self) -> UfsError {
        self.damaged("no key decrypts the object: it has another key, is not encrypted, or was modified or moved")
            .with_hint("check that this host has the latest keyset, and that bind_to is as when the file was written")
    }
}

/// Bytes that are decoded together: a frame, or several segments.
struct EncodedUnit {
    /// Number of the frame, or of the first segment.
    number: u64,
    stored_len: u64,
    /// Offset of the decoded bytes.
    plain_start: u64,
}

/// Cuts `source` into `units`, decodes each with `decode_unit`, and returns the bytes `range` of the
/// result. The stream ends with `damaged` if a unit cannot be decoded.
fn decode(
    source: ByteStream,
    units: impl Iterator<Item = EncodedUnit> + Send + 'static,
    decode_unit: impl Fn(u64, Vec<u8>) -> Option<Vec<u8>> + Send + 'static,
    range: Range<u64>,
    damaged: UfsError,
) -> ByteStream {
    let reader = UnitReader {
        source: source.fuse(),
        rest: Bytes::new(),
    };
    let state = (reader, units.peekable(), decode_unit, damaged);
    let Range { start, end } = range;
    stream::try_unfold(
        state,
        move |(mut reader, mut units, decode_unit, damaged)| async move {
            let Some(unit) = units.next() else {
                return Ok(None);
            };
            let stored = reader.take(unit.stored_len as usize).await?;
            if units.peek().is_none() {
                // Stores report at the end of the stream that the object changed during the read.
                while reader.source.try_next().await?.is_some() {}
            }
            let Some(plain) = stored.and_then(|stored| decode_unit(unit.number, stored)) else {
                return Err(damaged);
            };
            let within =
                |at: u64| at.saturating_sub(unit.plain_start).min(plain.len() as u64) as usize;
            let wanted = within(start)..within(end);
            Ok(Some((
                Bytes::from(plain).slice(wanted),
                (reader, units, decode_unit, damaged),
            )))
        },
    )
    .boxed()
}

/// Takes buffers of chosen lengths from a stream with pieces of any length.
struct UnitReader {
    source: stream::Fuse<ByteStream>,
    /// The unused part of the latest piece.
    rest: Bytes,
}

impl UnitReader {
    /// Returns the next `len` bytes; `None` if the stream ends before.
    async fn take(&mut self, len: usize) -> Result<Option<Vec<u8>>, UfsError> {
        let mut unit = Vec::with_capacity(len);
        loop {
            unit.extend_from_slice(&self.rest.split_to(self.rest.len().min(len - unit.len())));
            if unit.len() == len {
                return Ok(Some(unit));
            }
            match self.source.try_next().await? {
                Some(piece) => self.rest = piece,
                None => return Ok(None),
            }
        }
    }
}
