//! The file of one shard, format 1. All calls block.
//!
//! Its name is `MOUNT.WRITE_ID.PLACE`, with `.part` until it is sealed. It is a sparse row of slots.
//! Slot 0 has the [`Label`] as postcard.
//!
//! ```text
//!    0  "MPS1", or "MPE1" if encrypted
//!    4  length of the piece, u32 little-endian
//!    8  its CRC32C; or the nonce (12 bytes) and the tag (16 bytes) of AES-256-GCM
//! 4096  the piece, up to 1 MiB
//! ```
//!
//! Short shards that arrive together share a *pack*, with a hard link for each. Its pieces follow
//! their headers after 36 bytes.
//!
//! ```text
//!    0  "MPP1"
//!    4  length and CRC32C of the index, u32 little-endian each
//!   12  the index as postcard: each shard, with the offsets of its two slots from the index's end
//! ```
//!
//! The shards of `ec://` begin with "MPS1", too, but are another format.

use std::borrow::Cow;
use std::fs::File;
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use aws_lc_rs::aead::{Aad, LessSafeKey, Nonce};
use bytes::Bytes;
use millpond_disk::wait_for_room;
use millpond_proto::checksum::crc32c;
use millpond_proto::wire::query::{decode, encode};
use millpond_proto::{ErrorKind, MountId};
use rustix::fs::{Advice, fadvise};

use super::{Label, PIECE, ShardId};
use crate::failure::{Failure, Result};

/// Bytes before the piece in a slot.
pub(crate) const HEADER: u64 = 4096;

/// The end of the name of an unsealed shard.
pub(crate) const UNSEALED: &str = ".part";

const PLAIN: &[u8] = b"MPS1";
const ENCRYPTED: &[u8] = b"MPE1";
const NONCE: usize = 12;
const TAG: usize = 16;

const PACK: &[u8] = b"MPP1";

/// Bytes before a pack's index, and before each of its pieces.
const PACK_HEADER: usize = 12;
const PIECE_HEADER: usize = 8 + NONCE + TAG;

/// The shards of a pack, and the offsets of their slots.
type PackIndex = Vec<(ShardId, [u64; 2])>;

/// An open shard.
#[derive(Debug)]
pub(crate) struct ShardFile<'a> {
    pub(crate) file: File,
    pub(crate) id: ShardId,
    /// The key of a node with `--encrypt-disks`.
    pub(crate) key: Option<&'a LessSafeKey>,
}

impl ShardFile<'_> {
    /// Opens the shard `id` at `path` for reading, without a key.
    pub(crate) fn open(path: &Path, id: ShardId) -> Result<Self> {
        let (file, key) = (File::open(path)?, None);
        Ok(Self { file, id, key })
    }

    pub(crate) fn write(&self, slot: u64, piece: &[u8]) -> Result<()> {
        let (header, piece) = protect(self.key, self.id, slot, piece)?;
        let start = slot * (HEADER + PIECE);
        wait_for_room(|| {
            self.file.write_all_at(&header, start)?;
            self.file.write_all_at(&piece, start + HEADER)
        })?;
        if piece.len() as u64 == PIECE {
            // This starts the disk's work, so that the final sync is short. Dirty pages stay cached.
            let _ = fadvise(
                &self.file,
                start,
                NonZeroU64::new(HEADER + PIECE),
                Advice::DontNeed,
            );
        }
        Ok(())
    }

    pub(crate) fn read(&self, slot: u64) -> Result<Bytes> {
        let (start, gap) = self.locate(slot)?;
        let mut header = [0; PIECE_HEADER];
        self.file.read_exact_at(&mut header, start)?;
        let len = u32::from_le_bytes([header[4], header[5], header[6], header[7]]).min(PIECE as u32)
            as usize;
        let mut piece = vec![0; len + TAG];
        self.file.read_exact_at(&mut piece[..len], start + gap)?;
        match (&header[..4], self.key) {
            (PLAIN, _) if header[8..12] == crc32c(&piece[..len]).to_le_bytes() => {}
            (ENCRYPTED, Some(key)) => {
                let (nonce, tag) = header[8..].split_at(NONCE);
                piece[len..].copy_from_slice(tag);
                let nonce = Nonce::try_assume_unique_for_key(nonce).map_err(|_| damaged())?;
                key.open_in_place(nonce, position(self.id, slot), &mut piece)
                    .map_err(|_| damaged())?;
            }
            _ => return Err(damaged()),
        }
        piece.truncate(len);
        Ok(piece.into())
    }

    pub(crate) fn label(&self) -> Result<Label> {
        Ok(decode(&self.read(0)?)?)
    }

    /// Returns the offset of `slot`, and the distance of its piece from there.
    fn locate(&self, slot: u64) -> Result<(u64, u64)> {
        let mut header = [0; PACK_HEADER];
        self.file.read_exact_at(&mut header, 0)?;
        if !header.starts_with(PACK) {
            return Ok((slot * (HEADER + PIECE), HEADER));
        }
        let len = u32::from_le_bytes([header[4], header[5], header[6], header[7]]);
        let mut index = vec![0; len.min(PIECE as u32) as usize];
        self.file.read_exact_at(&mut index, PACK_HEADER as u64)?;
        if header[8..] != crc32c(&index).to_le_bytes() {
            return Err(damaged());
        }
        let own = decode::<PackIndex>(&index)?
            .into_iter()
            .find(|it| it.0 == self.id);
        let offset = own.and_then(|(_, slots)| slots.get(slot as usize).copied());
        let start = (PACK_HEADER + index.len()) as u64 + offset.ok_or_else(damaged)?;
        Ok((start, PIECE_HEADER as u64))
    }
}

/// Returns the bytes of a pack with `shards`, each with its label and its only piece.
pub(crate) fn pack<'a>(
    key: Option<&LessSafeKey>,
    shards: impl Iterator<Item = (ShardId, &'a Label, &'a [u8])>,
) -> Result<Vec<u8>> {
    let (mut index, mut slots) = (PackIndex::new(), Vec::new());
    for (id, label, piece) in shards {
        let mut offsets = [0; 2];
        for (slot, bytes) in [&encode(label)?, piece].into_iter().enumerate() {
            let (mut header, bytes) = protect(key, id, slot as u64, bytes)?;
            header.resize(PIECE_HEADER, 0);
            offsets[slot] = slots.len() as u64;
            slots.extend_from_slice(&header);
            slots.extend_from_slice(&bytes);
        }
        index.push((id, offsets));
    }
    let index = encode(&index)?;
    let [len, checksum] = [index.len() as u32, crc32c(&index)].map(u32::to_le_bytes);
    Ok([PACK, &len, &checksum, &index, &slots].concat())
}

/// Returns the header of a slot, and its `piece` as it is stored.
fn protect<'a>(
    key: Option<&LessSafeKey>,
    id: ShardId,
    slot: u64,
    piece: &'a [u8],
) -> Result<(Vec<u8>, Cow<'a, [u8]>)> {
    let len = (piece.len() as u32).to_le_bytes();
    let Some(key) = key else {
        return Ok((
            [PLAIN, &len, &crc32c(piece).to_le_bytes()].concat(),
            piece.into(),
        ));
    };
    let (nonce, mut encrypted): ([u8; NONCE], _) = (rand::random(), piece.to_vec());
    let tag = key.seal_in_place_separate_tag(
        Nonce::assume_unique_for_key(nonce),
        position(id, slot),
        &mut encrypted,
    );
    let tag = tag.map_err(|_| Failure::new(ErrorKind::Internal, "a shard cannot be encrypted"))?;
    Ok((
        [ENCRYPTED, &len, &nonce, tag.as_ref()].concat(),
        encrypted.into(),
    ))
}

/// Returns the data that binds an encrypted piece to its slot.
fn position(id: ShardId, slot: u64) -> Aad<String> {
    Aad::from(format!("{}.{}.{slot}", id.content, id.place))
}

fn damaged() -> Failure {
    Failure::new(
        ErrorKind::Corrupt,
        "the shard is damaged, or encrypted with another key",
    )
}

/// Returns the name of a sealed shard.
pub(crate) fn file_name(mount: MountId, id: ShardId) -> String {
    format!("{}.{}.{}", mount.0, id.content, id.place)
}

/// Undoes [`file_name`].
pub(crate) fn parse_name(name: &str) -> Option<(MountId, ShardId)> {
    let (mount, rest) = name.split_once('.')?;
    let (content, place) = rest.split_once('.')?;
    let (mount, id) = (
        MountId(mount.parse().ok()?),
        ShardId {
            content: content.parse().ok()?,
            place: place.parse().ok()?,
        },
    );
    (file_name(mount, id) == name).then_some((mount, id))
}
