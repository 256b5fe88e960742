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

use std::fs::File;
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt as _;

use aws_lc_rs::aead::{Aad, LessSafeKey, Nonce};
use bytes::Bytes;
use millpond_disk::wait_for_room;
use millpond_proto::checksum::crc32c;
use millpond_proto::wire::query::decode;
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

/// An open shard.
#[derive(Debug)]
pub(crate) struct ShardFile<'a> {
    pub(crate) file: File,
    pub(crate) id: ShardId,
    /// The key of a node with `--encrypt-disks`.
    pub(crate) key: Option<&'a LessSafeKey>,
}

impl ShardFile<'_> {
    pub(crate) fn write(&self, slot: u64, piece: &[u8]) -> Result<()> {
        let len = (piece.len() as u32).to_le_bytes();
        let mut encrypted;
        let (header, piece) = match self.key {
            None => ([PLAIN, &len, &crc32c(piece).to_le_bytes()].concat(), piece),
            Some(key) => {
                let nonce: [u8; NONCE] = rand::random();
                encrypted = piece.to_vec();
                let tag = key.seal_in_place_separate_tag(
                    Nonce::assume_unique_for_key(nonce),
                    self.position(slot),
                    &mut encrypted,
                );
                let tag = tag.map_err(|_| {
                    Failure::new(ErrorKind::Internal, "a shard cannot be encrypted")
                })?;
                (
                    [ENCRYPTED, &len, &nonce, tag.as_ref()].concat(),
                    &*encrypted,
                )
            }
        };
        let start = slot * (HEADER + PIECE);
        wait_for_room(|| {
            self.file.write_all_at(&header, start)?;
            self.file.write_all_at(piece, start + HEADER)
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
        let damaged = || {
            Failure::new(
                ErrorKind::Corrupt,
                "the shard is damaged, or encrypted with another key",
            )
        };
        let start = slot * (HEADER + PIECE);
        let mut header = [0; 8 + NONCE + TAG];
        self.file.read_exact_at(&mut header, start)?;
        let len = u32::from_le_bytes([header[4], header[5], header[6], header[7]]).min(PIECE as u32)
            as usize;
        let mut piece = vec![0; len + TAG];
        self.file.read_exact_at(&mut piece[..len], start + HEADER)?;
        match (&header[..4], self.key) {
            (PLAIN, _) if header[8..12] == crc32c(&piece[..len]).to_le_bytes() => {}
            (ENCRYPTED, Some(key)) => {
                let (nonce, tag) = header[8..].split_at(NONCE);
                piece[len..].copy_from_slice(tag);
                let nonce = Nonce::try_assume_unique_for_key(nonce).map_err(|_| damaged())?;
                key.open_in_place(nonce, self.position(slot), &mut piece)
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

    /// Returns the data that binds an encrypted piece to its slot.
    fn position(&self, slot: u64) -> Aad<String> {
        Aad::from(format!("{}.{}.{slot}", self.id.content, self.id.place))
    }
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
