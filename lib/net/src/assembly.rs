//! Assembles the bytes of a block as they arrive, and verifies them by their checksums or their seal.

use std::io;
use std::iter::Peekable;

use bytes::{Bytes, BytesMut};
use millpond_proto::checksum::{PagePiece, crc32c, piece_count, pieces};
use millpond_proto::wire::frame::seal_len;
use tokio::io::{AsyncRead, AsyncReadExt as _};

use crate::seal::Seal;
use crate::stream::{ReceiveError, ReceiveHalf};

/// The most packets that are taken from a connection at once.
// Each call locks the connection, and the caller reads the clock for it.
const CHUNKS_AT_ONCE: usize = 32;

/// Bytes of a block that were verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifiedData {
    /// The requested range, in one buffer of exactly its length.
    pub bytes: Bytes,
    /// One CRC32C per page piece of the range, see [`pieces`](millpond_proto::checksum::pieces).
    /// Empty for bytes that were sealed, or were read from a file on this host.
    pub checksums: Vec<u32>,
}

/// A range of a block that is still incomplete: its data, and the checksums that the peer sends after them.
pub(crate) struct BlockAssembly<P: Iterator<Item = PagePiece>> {
    data: BytesMut,
    /// The checksums of the data so far.
    computed: Vec<u32>,
    /// The pieces whose data are incomplete.
    todo: Peekable<P>,
    /// The encoded checksums that have arrived.
    trailer: Vec<u8>,
    /// The seal of the pages, if they are sealed. No checksums follow them then.
    seal: Option<Seal>,
    /// The first page that the seal did not open.
    refused_page: Option<u32>,
    offset: u32,
    len: u32,
}

/// The reason for which received data cannot be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AssemblyError {
    /// More bytes arrived than the range and its checksums have.
    TooLong,
    /// The sender ended before the last checksum.
    TooShort,
    /// The page with this number does not match its checksum or its seal.
    Corrupt(u32),
}

/// Starts the assembly of the range `[offset, offset + len)`.
pub(crate) fn assemble(
    offset: u32,
    len: u32,
) -> BlockAssembly<impl Iterator<Item = PagePiece> + Send + use<>> {
    BlockAssembly {
        data: BytesMut::with_capacity(len as usize),
        computed: Vec::with_capacity(piece_count(offset, len) as usize),
        todo: pieces(offset, len).peekable(),
        trailer: Vec::new(),
        seal: None,
        refused_page: None,
        offset,
        len,
    }
}

impl<P: Iterator<Item = PagePiece>> BlockAssembly<P> {
    /// Returns the number of bytes that the sender has to send: the data, and four for each checksum.
    pub(crate) const fn expected_len(&self) -> u64 {
        self.len as u64 + self.trailer_len() as u64
    }

    const fn trailer_len(&self) -> usize {
        match self.seal {
            Some(_) => 0,
            None => piece_count(self.offset, self.len) as usize * 4,
        }
    }

    /// Receives the seal that precedes sealed pages. From then on, each is opened when it has arrived.
    pub(crate) async fn receive_seal(
        &mut self,
        connection: &mut ReceiveHalf,
    ) -> Result<(), ReceiveError> {
        let mut bytes = vec![0; seal_len(self.len)];
        connection.read_exact(&mut bytes).await?;
        self.seal = Some(Seal::decode(&bytes, self.offset).ok_or(ReceiveError::Short)?);
        Ok(())
    }

    /// Appends the next bytes that arrived: data up to the length of the range, then checksums. Returns the number of
    /// data bytes among them.
    pub(crate) fn add(&mut self, chunk: &[u8]) -> Result<usize, AssemblyError> {
        let missing = self.len as usize - self.data.len();
        let (data, trailer) = chunk.split_at(chunk.len().min(missing));
        self.data.extend_from_slice(data);
        self.sum_complete_pieces();
        self.trailer.extend_from_slice(trailer);
        if self.trailer.len() > self.trailer_len() {
            return Err(AssemblyError::TooLong);
        }
        Ok(data.len())
    }

    /// Receives the next bytes from a connection: data up to the length of the range, then checksums. Returns the
    /// number of data bytes among them; `None` at the end.
    pub(crate) async fn receive(
        &mut self,
        connection: &mut ReceiveHalf,
    ) -> Result<Option<usize>, ReceiveError> {
        let missing = self.len as usize - self.data.len();
        if missing > 0
            && let ReceiveHalf::Tcp(receiving) = connection
        {
            let received = receiving.read_into(&mut self.data, missing).await?;
            self.sum_complete_pieces();
            return Ok(Some(received));
        }
        let mut chunks = [const { Bytes::new() }; CHUNKS_AT_ONCE];
        let Some(count) = connection.chunks(&mut chunks).await? else {
            return Ok(None);
        };
        let mut received = 0;
        for chunk in &chunks[..count] {
            received += self.add(chunk).map_err(|_| ReceiveError::Long)?;
        }
        Ok(Some(received))
    }

    /// Reads all data from `stream`, without copying them. The checksums are not part of the stream.
    ///
    /// # Errors
    /// `UnexpectedEof` if the stream ends before the range does.
    pub(crate) async fn read_data_from(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
    ) -> io::Result<()> {
        let mut rest = stream.take(u64::from(self.len));
        while self.data.len() < self.len as usize {
            if rest.read_buf(&mut self.data).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.sum_complete_pieces();
        }
        Ok(())
    }

    /// Opens every piece whose data are complete if it is sealed, and computes its checksum otherwise.
    // While the data are still in the CPU's cache.
    fn sum_complete_pieces(&mut self) {
        let have = self.data.len();
        while let Some(piece) = self.todo.next_if(|p| (p.start + p.len) as usize <= have) {
            let start = piece.start as usize;
            let bytes = &mut self.data[start..start + piece.len as usize];
            match &self.seal {
                Some(seal) => {
                    let opened = seal.open(piece.page, bytes);
                    self.refused_page = self.refused_page.or_else(|| opened.err());
                }
                None => self.computed.push(crc32c(bytes)),
            }
        }
    }

    /// Compares the data with the checksums that arrived after them, and returns the whole range.
    pub(crate) fn finish(self) -> Result<VerifiedData, AssemblyError> {
        if self.trailer.len() < self.trailer_len() || self.data.len() < self.len as usize {
            return Err(AssemblyError::TooShort);
        }
        if let Some(page) = self.refused_page {
            return Err(AssemblyError::Corrupt(page));
        }
        let checksums = decode_checksums(&self.trailer);
        self.verify(checksums)
    }

    /// Compares complete data with `checksums`, one per page piece, and returns the whole range.
    pub(crate) fn verify(self, checksums: Vec<u32>) -> Result<VerifiedData, AssemblyError> {
        let mut pairs = self.computed.iter().zip(&checksums);
        if let Some(wrong) = pairs.position(|(computed, sent)| computed != sent) {
            let piece = pieces(self.offset, self.len).nth(wrong);
            return Err(AssemblyError::Corrupt(piece.map_or(0, |piece| piece.page)));
        }
        Ok(VerifiedData {
            bytes: self.data.freeze(),
            checksums,
        })
    }
}

/// Returns `checksums` as they are sent.
pub(crate) fn encode_checksums(checksums: &[u32]) -> Vec<u8> {
    checksums.iter().flat_map(|sum| sum.to_le_bytes()).collect()
}

/// Decodes checksums. The caller has checked that the length is a multiple of four.
pub(crate) fn decode_checksums(bytes: &[u8]) -> Vec<u32> {
    let (words, _) = bytes.as_chunks::<4>();
    words.iter().map(|word| u32::from_le_bytes(*word)).collect()
}

#[cfg(test)]
mod tests {
    use millpond_proto::checksum::page_checksums;

    use super::*;

    const LEN: usize = 150_000;

    /// Returns the data of a range that starts at a page boundary, and its encoded checksums.
    fn message() -> (Vec<u8>, Vec<u8>) {
        let data: Vec<u8> = (0..LEN).map(|i| (i * 31 % 251) as u8).collect();
        let trailer = encode_checksums(&page_checksums(&data));
        (data, trailer)
    }

    /// Assembles `bytes`, which arrive in chunks of `size`.
    fn assembled(bytes: &[u8], size: usize) -> Result<VerifiedData, AssemblyError> {
        let mut assembly = assemble(0, LEN as u32);
        for chunk in bytes.chunks(size) {
            assembly.add(chunk)?;
        }
        assembly.finish()
    }

    #[test]
    fn chunks_of_any_size_become_the_whole_range() {
        let (data, trailer) = message();
        let whole = [data.clone(), trailer].concat();
        assert_eq!(assemble(0, LEN as u32).expected_len(), whole.len() as u64);
        for size in [1, 1000, 65_536, LEN + 1, whole.len()] {
            let verified = assembled(&whole, size).unwrap();
            assert_eq!(verified.bytes, data);
            assert_eq!(verified.checksums, page_checksums(&data));
        }
    }

    #[test]
    fn wrong_lengths_and_wrong_bytes_are_detected() {
        let (data, trailer) = message();
        let mut whole = [data, trailer].concat();
        assert_eq!(assembled(&whole[..10], 7), Err(AssemblyError::TooShort));
        let cut = &whole[..whole.len() - 1];
        assert_eq!(assembled(cut, 1000), Err(AssemblyError::TooShort));
        whole.push(0);
        assert_eq!(assembled(&whole, 1000), Err(AssemblyError::TooLong));
        whole.pop();
        whole[70_000] ^= 1;
        assert_eq!(assembled(&whole, 1000), Err(AssemblyError::Corrupt(1)));
    }
}
