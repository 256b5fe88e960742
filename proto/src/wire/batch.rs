//! Several small files in one request: the body and the answer of [`NodeOp::Batch`].
//!
//! The answer begins with one entry for each wanted file, encoded with postcard: nothing if the node does not send it,
//! or else its tier and the stored checksums of its pages. The bytes of the files follow in the same order.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::frame::{BlockSource, FrameError, NodeOp, NodeRequest, Tier};
use super::query;
use crate::checksum::page_checksums;
use crate::id::{BlockId, Epoch, FileId};

/// The most files of one request.
pub const MAX_FILES: usize = 16;

/// Size of the largest file in bytes.
// Copying a larger one into the answer and out of it costs more than a request of its own.
pub const MAX_FILE_LEN: u32 = 256 << 10;

/// Longest answer in bytes.
pub const MAX_ANSWER_LEN: u32 = MAX_FILES as u32 * (MAX_FILE_LEN + 64);

/// A file of one block that is wanted whole.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WantedFile {
    /// The identity of its content.
    pub id: FileId,
    /// Its size in bytes.
    pub len: u32,
    /// The object that it is read from.
    pub source: BlockSource,
}

impl WantedFile {
    /// Returns the request that asks for this file alone.
    pub fn into_read(self, epoch: Epoch) -> NodeRequest {
        NodeRequest {
            len: self.len,
            file_size: self.len.into(),
            source: Some(self.source),
            ..NodeRequest::new(NodeOp::Read, epoch, BlockId::new(self.id, 0))
        }
    }
}

/// A file that a node has cached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldFile {
    /// The tier that has it.
    pub tier: Tier,
    /// All its bytes.
    pub data: Bytes,
    /// The CRC32C of each page, as stored.
    pub checksums: Vec<u32>,
}

/// The tier and the checksums of a file that is sent.
type AnswerEntry = Option<(Tier, Vec<u32>)>;

/// Encodes the answer.
///
/// # Errors
/// [`FrameError::Field`] if postcard fails.
pub fn encode_answer(files: &[Option<HeldFile>]) -> Result<Bytes, FrameError> {
    let entry = |file: &HeldFile| (file.tier, file.checksums.clone());
    let entries: Vec<_> = files.iter().map(|file| file.as_ref().map(entry)).collect();
    let head = query::encode(&entries)?;
    let data = files.iter().flatten().map(|file| &file.data[..]);
    let parts: Vec<&[u8]> = std::iter::once(&head[..]).chain(data).collect();
    Ok(parts.concat().into())
}

/// Decodes the answer to a request for files with the sizes `lens`. A file that does not match its checksums counts as
/// not sent. Each file gets a buffer of its own, so that none keeps the others in memory.
///
/// # Errors
/// [`FrameError`] if the answer does not fit the request.
pub fn decode_answer(answer: &[u8], lens: &[u32]) -> Result<Vec<Option<HeldFile>>, FrameError> {
    let (entries, rest): (Vec<AnswerEntry>, _) = query::split(answer)?;
    if entries.len() != lens.len() {
        return Err(FrameError::Field("number of files"));
    }
    let mut rest = &answer[answer.len() - rest..];
    let decode = |(entry, len): (AnswerEntry, &u32)| {
        let Some((tier, checksums)) = entry else {
            return Ok(None);
        };
        let data = rest.split_off(..*len as usize).ok_or(FrameError::Short)?;
        Ok((page_checksums(data) == checksums).then(|| HeldFile {
            tier,
            data: Bytes::copy_from_slice(data),
            checksums,
        }))
    };
    entries.into_iter().zip(lens).map(decode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(len: usize) -> HeldFile {
        let data = Bytes::from(vec![len as u8; len]);
        HeldFile {
            tier: Tier::Disk,
            checksums: page_checksums(&data),
            data,
        }
    }

    #[test]
    fn files_arrive_in_order_except_missing_and_damaged_ones() {
        let damaged = HeldFile {
            checksums: vec![1],
            ..held(7)
        };
        let sent = [Some(held(70_000)), None, Some(damaged), Some(held(3))];
        let answer = encode_answer(&sent).unwrap();
        let lens = [70_000, 5, 7, 3];
        let expected = [Some(held(70_000)), None, None, Some(held(3))];
        assert_eq!(decode_answer(&answer, &lens).unwrap(), expected);
        assert!(decode_answer(&answer, &lens[..3]).is_err());
        assert!(decode_answer(&answer[..answer.len() - 1], &lens).is_err());
    }

    #[test]
    fn the_longest_answer_is_within_its_limit() {
        let files = vec![Some(held(MAX_FILE_LEN as usize)); MAX_FILES];
        assert!(encode_answer(&files).unwrap().len() <= MAX_ANSWER_LEN as usize);
    }
}
