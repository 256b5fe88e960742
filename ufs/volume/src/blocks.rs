//! The objects of a volume, and their rows.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_proto::checksum::{PAGE_SIZE, crc32c, page_checksums};
use millpond_proto::{ErrorKind, FileVersion, Refusal};
use millpond_ufs::error::if_found;
use millpond_ufs::{Attributes, Condition, RemoveMode, Space, Ufs, UfsError};
use tokio::sync::OnceCell;

use crate::database::{FromRow, Row, Transaction};
use crate::failure::{Failure, Result};
use crate::slices::SliceId;

/// Most bytes of a block.
pub(crate) const BLOCK: u64 = 4 << 20;

/// Bytes that one checksum covers.
pub(crate) const PAGE: u64 = PAGE_SIZE as u64;

/// Requests for blocks that one call has in flight.
pub(crate) const PARALLEL_REQUESTS: usize = 16;

/// Bytes that blocks leave free on a local disk. A database on it needs room also to remove files.
const RESERVE: u64 = 64 << 20;

/// The directory of all blocks. It has one below it for each first byte of a slice id.
pub(crate) const BLOCKS_DIR: &str = "blocks";

/// The name of a block. It displays as its path in the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct BlockKey {
    pub(crate) slice: SliceId,
    pub(crate) number: u64,
}

impl BlockKey {
    /// Returns the keys of a slice of `size` bytes.
    pub(crate) fn all(slice: SliceId, size: u64) -> impl Iterator<Item = Self> {
        (0..size.div_ceil(BLOCK)).map(move |number| Self { slice, number })
    }

    pub(crate) fn parse(path: &str) -> Option<Self> {
        let (slice, number) = path.rsplit('/').next()?.split_once('.')?;
        let key = Self {
            slice: SliceId(u128::from_str_radix(slice, 16).ok()?.to_be_bytes()),
            number: number.parse().ok()?,
        };
        (key.to_string() == path).then_some(key)
    }

    /// Returns the failure for a block that `is` missing or damaged.
    pub(crate) fn corrupt(self, is: &str) -> Failure {
        let cause = format!(
            "the block {self} is {is}; `millpond fsck --read-data` names the files that need it"
        );
        Failure::new(ErrorKind::Corrupt, cause)
    }
}

impl fmt::Display for BlockKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}/{}.{}",
            directory(self.slice.0[0]),
            self.slice,
            self.number
        )
    }
}

/// Returns the directory of the slices whose ids begin with `byte`.
pub(crate) fn directory(byte: u8) -> String {
    format!("{BLOCKS_DIR}/{byte:02x}")
}

/// A row of `blocks`, or an inline slice.
#[derive(Debug, Clone)]
pub(crate) struct Block {
    pub(crate) key: BlockKey,
    pub(crate) size: u64,
    /// Only a hint: a copy of the object has another version, and serves as well.
    pub(crate) version: Option<FileVersion>,
    checksums: Bytes,
    /// The bytes, if there is no object.
    pub(crate) inline: Option<Bytes>,
}

impl FromRow for Block {
    fn from_row(row: &Row) -> Result<Self> {
        Ok(Self {
            key: BlockKey {
                slice: row.get(0)?,
                number: row.get(1)?,
            },
            size: row.get(2)?,
            version: serde_json::from_str(&row.get::<String>(3)?).ok(),
            checksums: row.get(4)?,
            inline: None,
        })
    }
}

impl Block {
    /// Converts the column `inline` of `slice`.
    pub(crate) fn of_inline(slice: SliceId, mut stored: Bytes) -> Self {
        let checksums = stored.split_off(stored.len().saturating_sub(4));
        Self {
            key: BlockKey { slice, number: 0 },
            size: stored.len() as u64,
            version: None,
            checksums,
            inline: Some(stored),
        }
    }

    pub(crate) fn save(&self, tx: &Transaction<'_>) -> Result<()> {
        let version = serde_json::to_string(&self.version)?;
        tx.run(
            "INSERT INTO blocks VALUES (?1, ?2, ?3, ?4, ?5)
             ON CONFLICT (slice, number) DO UPDATE SET version = ?4",
            (
                self.key.slice,
                self.key.number,
                self.size,
                version,
                self.checksums.clone(),
            ),
        )
    }

    /// Verifies `pages`, which begin at `offset` of the block.
    pub(crate) fn verify(&self, offset: u64, pages: &[u8]) -> Result<()> {
        let mut stored = self.checksums.chunks(4).skip((offset / PAGE) as usize);
        let is_right = |page| stored.next() == Some(&crc32c(page).to_le_bytes()[..]);
        match pages.chunks(PAGE as usize).all(is_right) {
            true => Ok(()),
            false => Err(self.key.corrupt("damaged")),
        }
    }
}

/// The store that holds the blocks, with the encryption and compression of the volume.
#[derive(Debug)]
pub(crate) struct BlockStore {
    pub(crate) ufs: Arc<dyn Ufs>,
    /// True for a local directory, where a block survives a power failure only after a sync.
    pub(crate) is_local: bool,
    /// The directories that are known to exist there, by their byte.
    directories: Vec<OnceCell<()>>,
}

impl BlockStore {
    pub(crate) fn new(ufs: Arc<dyn Ufs>) -> Self {
        Self {
            is_local: ufs.abilities().local_files,
            directories: vec![OnceCell::new(); 256],
            ufs,
        }
    }

    /// Stores a block so that it survives a power failure. The commit that names it may reach its
    /// disk at any time.
    pub(crate) async fn put(&self, key: BlockKey, data: Bytes) -> Result<Block> {
        let checksums = page_checksums(&data)
            .into_iter()
            .flat_map(u32::to_le_bytes)
            .collect();
        let (path, size, byte) = (key.to_string(), data.len() as u64, key.slice.0[0]);
        if self.is_local {
            let make = || async {
                self.make_directory(BLOCKS_DIR).await?;
                self.make_directory(&directory(byte)).await
            };
            self.directories[usize::from(byte)]
                .get_or_try_init(make)
                .await?;
        }
        let stored = self
            .ufs
            .put(&path, data, &private(0o600), &Condition::Any)
            .await?;
        // Checked afterwards, since other blocks are written at the same time.
        if self.is_nearly_full(1).await? {
            self.delete(vec![key]).await?;
            let cause = "its disk is full; remove files, and run `millpond volume gc`";
            return Err(Failure::Refused(Refusal::NoSpace, cause.to_owned()));
        }
        if self.is_local {
            self.ufs.sync(&path).await?;
        }
        Ok(Block {
            key,
            size,
            version: stored.version,
            checksums,
            inline: None,
        })
    }

    /// Reports whether a local directory has less free room than `reserves` times its [`RESERVE`].
    pub(crate) async fn is_nearly_full(&self, reserves: u64) -> Result<bool> {
        let is_short = |space: Space| space.free < reserves * RESERVE.min(space.bytes / 4);
        Ok(self.is_local && self.ufs.space().await?.is_some_and(is_short))
    }

    /// Reports whether the store has something at `path`.
    pub(crate) async fn has(&self, path: &str) -> Result<bool> {
        Ok(if_found(self.ufs.stat(path).await)?.is_some())
    }

    pub(crate) async fn make_directory(&self, path: &str) -> Result<(), UfsError> {
        match self.ufs.create_dir(path, &private(0o700)).await {
            Err(error) if error.refusal() == Some(Refusal::Exists) => Ok(()),
            Err(error) => Err(error),
            Ok(()) => self.ufs.sync(path).await,
        }
    }

    pub(crate) async fn delete(&self, keys: Vec<BlockKey>) -> Result<()> {
        for_each(keys, |path| async move {
            self.ufs.remove(&path, RemoveMode::Member).await
        })
        .await
    }
}

/// Runs `call` with the paths of `keys`, several at a time. A missing block is no error.
async fn for_each<F>(keys: Vec<BlockKey>, call: impl Fn(String) -> F) -> Result<()>
where
    F: Future<Output = Result<(), UfsError>>,
{
    let calls = stream::iter(keys).map(|key| call(key.to_string()));
    let ended = calls.buffer_unordered(PARALLEL_REQUESTS).map(if_found);
    Ok(ended.map_ok(drop).try_collect::<()>().await?)
}

/// Other users of a local directory must not get around the permissions of the files.
pub(crate) fn private(mode: u32) -> Attributes {
    Attributes {
        mode: Some(mode),
        ..Attributes::default()
    }
}
