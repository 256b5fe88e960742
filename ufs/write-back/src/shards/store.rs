//! The shards on a node's disk. Nothing here is evicted: only the log releases a sealed shard. All
//! calls that touch the disk block.
//!
//! A sealed shard that fails a read is *damaged*. It can then be written again, into a new file.
//! Its other pieces may be the last good ones, so they are read until the new file is sealed.

mod packs;

use std::collections::HashMap;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use aws_lc_rs::aead::LessSafeKey;
use bytes::Bytes;
use millpond_disk::{LockableFile, wait_for_room};
use millpond_net::block_client::VerifiedData;
use millpond_proto::checksum::page_checksums;
use millpond_proto::wire::query::encode;
use millpond_proto::{ErrorKind, MountId};
use millpond_write_log::WriteId;
use parking_lot::Mutex;
use tokio::time::Instant;

pub(crate) use self::packs::ShortShard;
use super::file::{HEADER, ShardFile, UNSEALED, file_name, parse_name};
use super::{Label, PIECE, ShardId, Stripe, piece_digest};
use crate::failure::{Failure, Result};

/// Time after which the unsealed shard of a silent writer is deleted.
pub(crate) const WRITER_LEASE: Duration = Duration::from_secs(60);

/// Highest slot. It allows shards of 64 TiB.
const MAX_SLOT: u64 = 1 << 26;

/// The id in files that are no shards, and only have their format.
const NO_SHARD: ShardId = ShardId {
    content: WriteId(0),
    place: 0,
};

/// The settings of a [`ShardStore`].
#[derive(Debug)]
pub struct ShardConfig {
    /// The directory, which is created with the first shard.
    pub dir: PathBuf,
    /// Most bytes; `None` is half of the file system.
    pub limit: Option<u64>,
    /// Encrypts the shards.
    pub key: Option<LessSafeKey>,
}

/// The directory with a node's shards.
#[derive(Debug)]
pub struct ShardStore {
    dir: PathBuf,
    limit: u64,
    key: Option<LessSafeKey>,
    /// The open directory, once it exists. It is locked against other nodes.
    locked_dir: Mutex<Option<Arc<LockableFile>>>,
    used: AtomicU64,
    shards: Mutex<HashMap<(MountId, ShardId), SharedShard>>,
}

/// Locked while the shard's file changes.
type SharedShard = Arc<Mutex<Shard>>;

#[derive(Debug)]
struct Shard {
    bytes: u64,
    /// The time of the writer's last call.
    touched: Instant,
    /// True if an earlier process has begun it, so its file has pieces without a digest.
    is_inherited: bool,
    stage: Stage,
    /// `Some` while it is damaged.
    replacement: Option<Replacement>,
    /// True if it was damaged before.
    was_replaced: bool,
}

/// The new file of a damaged shard.
#[derive(Debug, Default)]
struct Replacement {
    bytes: u64,
    /// The digest of each slot that was written.
    digests: HashMap<u64, u64>,
}

impl Shard {
    /// Returns a new shard, which is open and has no piece yet.
    fn empty() -> SharedShard {
        Arc::new(Mutex::new(Self {
            bytes: 0,
            touched: Instant::now(),
            is_inherited: false,
            stage: Stage::Open(HashMap::new()),
            replacement: None,
            was_replaced: false,
        }))
    }
}

#[derive(Debug)]
enum Stage {
    /// With the digest of each slot that this process has written.
    Open(HashMap<u64, u64>),
    Sealed(Seal),
    Deleted,
}

/// The facts by which a sealed shard is released.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Seal {
    /// The identity of the log that may release it, and the term in which it was sealed.
    pub(crate) log: u64,
    pub(crate) term: u64,
    /// The last record that was seen to need it.
    pub(crate) record: Option<u64>,
}

impl Stage {
    const fn sealed(label: &Label) -> Self {
        Self::Sealed(Seal {
            log: label.log,
            term: label.term,
            record: None,
        })
    }
}

impl ShardStore {
    /// Finds the shards in the directory. The writers of unsealed ones may have no other copy.
    ///
    /// # Errors
    /// The directory cannot be read, or another node uses it.
    pub fn open(ShardConfig { dir, limit, key }: ShardConfig) -> io::Result<Self> {
        let dir = std::path::absolute(dir)?;
        let space = dir
            .ancestors()
            .find_map(|dir| rustix::fs::statvfs(dir).ok())
            .filter(|it| it.f_blocks > 0);
        let limit = limit.unwrap_or_else(|| {
            space.map_or(u64::MAX, |it| it.f_blocks.saturating_mul(it.f_frsize) / 2)
        });
        let store = Self {
            dir,
            limit,
            key,
            locked_dir: Mutex::default(),
            used: AtomicU64::new(0),
            shards: Mutex::default(),
        };
        if store.dir.try_exists()? {
            store.lock_dir()?;
            for entry in fs::read_dir(&store.dir)? {
                store.load(&entry?)?;
            }
        }
        Ok(store)
    }

    fn load(&self, entry: &fs::DirEntry) -> io::Result<()> {
        let name = entry.file_name().to_string_lossy().into_owned();
        let unsealed = name.strip_suffix(UNSEALED);
        let Some((mount, id)) = parse_name(unsealed.unwrap_or(&name)) else {
            return Ok(());
        };
        let stage = match unsealed {
            Some(_) if self.is_sound(mount, id) => return fs::remove_file(entry.path()),
            Some(_) => Stage::Open(HashMap::new()),
            None => match self.shard_file(File::open(entry.path())?, id).label() {
                Ok(label) => Stage::sealed(&label),
                Err(error) => {
                    let path = entry.path();
                    tracing::warn!(path = %path.display(), %error, "an unreadable shard is left alone");
                    return Ok(());
                }
            },
        };
        // Of two files of one shard, the sealed one counts.
        if let Ok(other) = self.get(mount, id) {
            self.delete(mount, id, &mut other.lock());
        }
        let metadata = entry.metadata()?;
        let shard = Shard {
            bytes: metadata.blocks() * 512 / metadata.nlink().max(1),
            touched: Instant::now(),
            is_inherited: true,
            stage,
            replacement: None,
            was_replaced: false,
        };
        self.used.fetch_add(shard.bytes, Ordering::Relaxed);
        let shard = Arc::new(Mutex::new(shard));
        self.shards.lock().insert((mount, id), shard);
        Ok(())
    }

    /// Returns the directory, which is created and locked by the first call.
    fn lock_dir(&self) -> io::Result<Arc<LockableFile>> {
        let mut locked = self.locked_dir.lock();
        if let Some(dir) = &*locked {
            return Ok(Arc::clone(dir));
        }
        wait_for_room(|| {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&self.dir)
        })?;
        for parent in self.dir.ancestors().skip(1) {
            // Those that cannot be synced belong to others, and are not new.
            let _ = File::open(parent).and_then(|parent| parent.sync_all());
        }
        let dir = LockableFile::from(File::open(&self.dir)?);
        if matches!(dir.try_lock(), Err(fs::TryLockError::WouldBlock)) {
            return Err(io::Error::other(
                "another node uses this --shard-dir: give each its own",
            ));
        }
        Ok(Arc::clone(locked.insert(Arc::new(dir))))
    }

    /// Reports whether shipped shards should make room.
    pub(crate) fn is_short(&self) -> bool {
        self.used.load(Ordering::Relaxed) > self.limit / 2
    }

    /// Reports whether the shard is here, sealed, and not damaged.
    pub(crate) fn is_sound(&self, mount: MountId, id: ShardId) -> bool {
        self.get(mount, id).is_ok_and(|shard| {
            let shard = shard.lock();
            matches!(shard.stage, Stage::Sealed(_)) && shard.replacement.is_none()
        })
    }

    /// Reports whether the shard has been damaged, and was written again here.
    pub(crate) fn was_replaced(&self, mount: MountId, id: ShardId) -> bool {
        self.get(mount, id).is_ok_and(|it| it.lock().was_replaced)
    }

    /// Notes that all of a shard could be read. Its damage was none, unless it is being replaced.
    pub(crate) fn note_sound(&self, mount: MountId, id: ShardId) {
        if let Ok(shard) = self.get(mount, id) {
            shard.lock().replacement.take_if(|it| it.bytes == 0);
        }
    }

    /// Reports whether a living writer has an unsealed shard of `mount` here.
    pub(crate) fn has_writer(&self, mount: MountId) -> bool {
        self.of_mount(mount).iter().any(|(_, shard)| {
            let shard = shard.lock();
            matches!(shard.stage, Stage::Open(_)) && shard.touched.elapsed() < WRITER_LEASE / 3
        })
    }

    pub(crate) fn mounts(&self) -> Vec<MountId> {
        self.shards.lock().keys().map(|(mount, _)| *mount).collect()
    }

    /// Stores a piece. A sealed shard has it already, unless it is damaged.
    pub(crate) fn write(
        &self,
        mount: MountId,
        id: ShardId,
        slot: u64,
        piece: &VerifiedData,
    ) -> Result<()> {
        check_slot(slot, piece.bytes.len())?;
        self.lock_dir()?;
        let new = Shard::empty;
        let shard = Arc::clone(self.shards.lock().entry((mount, id)).or_insert_with(new));
        let shard = &mut *shard.lock();
        shard.touched = Instant::now();
        let (digests, bytes) = match (&mut shard.stage, &mut shard.replacement) {
            (Stage::Open(digests), _) => (digests, &mut shard.bytes),
            (Stage::Sealed(_), Some(new)) => (&mut new.digests, &mut new.bytes),
            (Stage::Sealed(_), None) => return Ok(()),
            (Stage::Deleted, _) => return Err(missing()),
        };
        if digests.remove(&slot).is_none() {
            let label = if *bytes == 0 { 2 * HEADER } else { 0 };
            *bytes +=
                self.reserve(label + HEADER + (piece.bytes.len() as u64).next_multiple_of(HEADER))?;
        }
        let path = self.path(mount, id, UNSEALED);
        let file = wait_for_room(|| {
            OpenOptions::new()
                .write(true)
                .create(digests.is_empty())
                .truncate(false)
                .open(&path)
        })?;
        self.shard_file(file, id).write(slot, &piece.bytes)?;
        digests.insert(slot, piece_digest(slot, &piece.checksums));
        Ok(())
    }

    fn reserve(&self, bytes: u64) -> Result<u64> {
        let add = |used: u64| Some(used + bytes).filter(|used| *used <= self.limit);
        match self
            .used
            .try_update(Ordering::Relaxed, Ordering::Relaxed, add)
        {
            Ok(_) => Ok(bytes),
            Err(_) => Err(Failure::new(
                ErrorKind::Busy,
                "its room for shards is used up (--shard-size)",
            )),
        }
    }

    /// Makes a shard survive a power failure, if it has exactly the pieces that add up to `digest`.
    pub(crate) fn seal(
        &self,
        mount: MountId,
        id: ShardId,
        label: &Label,
        digest: u64,
    ) -> Result<()> {
        let shard = self.get(mount, id)?;
        let shard = &mut *shard.lock();
        match (&mut shard.stage, &mut shard.replacement) {
            (Stage::Open(digests), _) => {
                let is_inherited = std::mem::take(&mut shard.is_inherited);
                self.seal_file(mount, id, label, digest, digests, is_inherited)?;
            }
            (Stage::Sealed(_), Some(new)) => {
                self.seal_file(mount, id, label, digest, &mut new.digests, false)?;
                self.used.fetch_sub(shard.bytes, Ordering::Relaxed);
                shard.bytes = new.bytes;
                shard.replacement = None;
                shard.was_replaced = true;
            }
            (Stage::Sealed(_), None) => {}
            (Stage::Deleted, _) => return Err(missing()),
        }
        (shard.stage, shard.touched) = (Stage::sealed(label), Instant::now());
        Ok(())
    }

    /// Gives the unsealed file of a shard its `label` and its final name. `digests` are those of
    /// the slots that this process has written; an inherited file may have more.
    fn seal_file(
        &self,
        mount: MountId,
        id: ShardId,
        label: &Label,
        digest: u64,
        digests: &mut HashMap<u64, u64>,
        is_inherited: bool,
    ) -> Result<()> {
        let path = self.path(mount, id, UNSEALED);
        let file = OpenOptions::new().read(true).write(true).open(&path)?;
        let file = self.shard_file(file, id);
        // A piece that a power failure has torn does not match its checksum.
        let read = |slot| {
            let piece = is_inherited.then(|| file.read(slot).ok())??;
            Some(piece_digest(slot, &page_checksums(&piece)))
        };
        let mut stripes = Stripe::within(label.layout, &label.parts, 0..u64::MAX);
        let sum = stripes.try_fold(0_u64, |sum, Stripe { slot, .. }| {
            Some(sum.wrapping_add(digests.get(&slot).copied().or_else(|| read(slot))?))
        });
        if sum != Some(digest) {
            return Err(Failure::new(
                ErrorKind::Corrupt,
                "the shard lacks pieces that were sent",
            ));
        }
        // After a failed sync, another one may succeed without the data.
        digests.clear();
        file.write(0, &encode(label)?)?;
        file.file.sync_data()?;
        fs::rename(path, self.path(mount, id, ""))?;
        Ok(self.lock_dir()?.sync_all()?)
    }

    /// Reads a piece. A shard that turns out to be gone is forgotten. A sealed one that fails in
    /// another way is damaged from then on. Both are rebuilt.
    pub(crate) fn read(&self, mount: MountId, id: ShardId, slot: u64) -> Result<Bytes> {
        check_slot(slot, 0)?;
        let shared = self.get(mount, id)?;
        let mut shard = shared.lock();
        let is_sealed = !matches!(shard.stage, Stage::Open(_));
        let file = File::open(self.path(mount, id, if is_sealed { "" } else { UNSEALED }));
        if file
            .as_ref()
            .is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
        {
            self.delete(mount, id, &mut shard);
        }
        drop(shard);
        let read = || self.shard_file(file?, id).read(slot);
        read().inspect_err(|error| {
            let mut shard = shared.lock();
            if shard.replacement.is_none() {
                tracing::warn!(shard = file_name(mount, id), %error, "cannot read a shard");
                shard.replacement = is_sealed.then(Replacement::default);
            }
        })
    }

    /// Notes that the writer of a shard lives. A damaged shard counts as missing, so that a node
    /// with a sound copy takes it over.
    pub(crate) fn touch(&self, mount: MountId, id: ShardId) -> Result<()> {
        let shard = self.get(mount, id)?;
        let mut shard = shard.lock();
        shard.touched = Instant::now();
        shard
            .replacement
            .as_ref()
            .map_or(Ok(()), |_| Err(missing()))
    }

    /// Deletes a shard unless it is sealed: its writer cannot know that no record names it.
    pub(crate) fn abort(&self, mount: MountId, id: ShardId) -> Result<()> {
        let shard = self.get(mount, id)?;
        let mut shard = shard.lock();
        if matches!(shard.stage, Stage::Open(_)) {
            self.delete(mount, id, &mut shard);
        }
        self.drop_replacement(mount, id, &mut shard);
        Ok(())
    }

    /// Deletes what was written to replace a damaged shard.
    fn drop_replacement(&self, mount: MountId, id: ShardId, shard: &mut Shard) {
        if let Some(new) = shard.replacement.as_mut().filter(|it| it.bytes > 0) {
            self.used.fetch_sub(new.bytes, Ordering::Relaxed);
            *new = Replacement::default();
            // A file that stays is deleted at the next start.
            let _ = fs::remove_file(self.path(mount, id, UNSEALED));
        }
    }

    /// Deletes the unsealed shards of dead writers, and the sealed ones that `keep` rejects. It gets
    /// the time since the sealing, too.
    pub(crate) fn retain(
        &self,
        mount: MountId,
        mut keep: impl FnMut(ShardId, &mut Seal, Duration) -> bool,
    ) {
        for (id, shard) in self.of_mount(mount) {
            let mut shard = shard.lock();
            let idle = shard.touched.elapsed();
            let is_kept = match &mut shard.stage {
                Stage::Sealed(seal) => keep(id, seal, idle),
                Stage::Open(_) | Stage::Deleted => idle < WRITER_LEASE,
            };
            if !is_kept {
                self.delete(mount, id, &mut shard);
            }
        }
    }

    /// Replaces the file at `path` with `bytes`, which get the checksums or encryption of shards.
    pub(crate) fn write_file(&self, path: &Path, bytes: &[u8]) -> Result<()> {
        let (dir, new) = (path.parent().unwrap_or(path), path.with_extension("new"));
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        let file = self.shard_file(File::create(&new)?, NO_SHARD);
        for (slot, piece) in (0..).zip(bytes.chunks(PIECE as usize)) {
            file.write(slot, piece)?;
        }
        file.file.sync_data()?;
        Ok(fs::rename(new, path)?)
    }

    /// Returns the bytes of a file from [`write_file`](Self::write_file).
    pub(crate) fn read_file(&self, path: &Path) -> Result<Vec<u8>> {
        let file = self.shard_file(File::open(path)?, NO_SHARD);
        let slots = 0..file.file.metadata()?.len().div_ceil(HEADER + PIECE);
        let pieces: Result<Vec<_>> = slots.map(|slot| file.read(slot)).collect();
        Ok(pieces?.concat())
    }

    fn of_mount(&self, mount: MountId) -> Vec<(ShardId, SharedShard)> {
        let shards = self.shards.lock();
        let own = shards.iter().filter(|((of, _), _)| *of == mount);
        own.map(|((_, id), shard)| (*id, Arc::clone(shard)))
            .collect()
    }

    fn delete(&self, mount: MountId, id: ShardId, shard: &mut Shard) {
        self.drop_replacement(mount, id, shard);
        let suffix = match std::mem::replace(&mut shard.stage, Stage::Deleted) {
            Stage::Open(_) => UNSEALED,
            Stage::Sealed(_) => "",
            Stage::Deleted => return,
        };
        if let Err(error) = fs::remove_file(self.path(mount, id, suffix))
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(shard = file_name(mount, id), %error, "cannot delete a shard");
        }
        self.used.fetch_sub(shard.bytes, Ordering::Relaxed);
        self.shards.lock().remove(&(mount, id));
    }

    fn get(&self, mount: MountId, id: ShardId) -> Result<SharedShard> {
        self.shards
            .lock()
            .get(&(mount, id))
            .cloned()
            .ok_or_else(missing)
    }

    fn path(&self, mount: MountId, id: ShardId, suffix: &str) -> PathBuf {
        self.dir.join(file_name(mount, id) + suffix)
    }

    const fn shard_file(&self, file: File, id: ShardId) -> ShardFile<'_> {
        ShardFile {
            file,
            id,
            key: self.key.as_ref(),
        }
    }
}

fn check_slot(slot: u64, len: usize) -> Result<()> {
    match (1..=MAX_SLOT).contains(&slot) && len as u64 <= PIECE {
        true => Ok(()),
        false => Err(Failure::new(
            ErrorKind::Invalid,
            "no shard has such a piece",
        )),
    }
}

fn missing() -> Failure {
    Failure::new(ErrorKind::NotFound, "the node does not have this shard")
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::aead::{AES_256_GCM, UnboundKey};

    use super::*;
    use crate::shards::target::with_checksums;

    pub(super) const MOUNT: MountId = MountId(1);
    const ID: ShardId = ShardId {
        content: WriteId(7),
        place: 0,
    };

    pub(super) fn open(dir: &Path, encrypts: bool) -> io::Result<ShardStore> {
        let key =
            encrypts.then(|| LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &[1; 32]).unwrap()));
        ShardStore::open(ShardConfig {
            dir: dir.join("shards"),
            limit: Some(20_000),
            key,
        })
    }

    fn write(store: &ShardStore, text: &'static str) -> u64 {
        let piece = with_checksums(text.into());
        store.write(MOUNT, ID, 1, &piece).unwrap();
        piece_digest(1, &piece.checksums)
    }

    pub(super) fn label() -> Label {
        Label {
            log: 1,
            term: 0,
            written_ms: 0,
            path: "f".to_owned(),
            layout: "2".parse().unwrap(),
            parts: vec![(6, 1)],
        }
    }

    fn seal(store: &ShardStore, digest: u64) -> Result<()> {
        store.seal(MOUNT, ID, &label(), digest)
    }

    #[test]
    fn a_sealed_shard_survives_aborts_writes_and_restarts_and_shows_damage() {
        for encrypts in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let store = open(dir.path(), encrypts).unwrap();
            seal(&store, write(&store, "secret")).unwrap();
            write(&store, "others");
            store.abort(MOUNT, ID).unwrap();
            assert!(
                open(dir.path(), encrypts).is_err(),
                "two nodes share a directory"
            );
            drop(store);
            let store = open(dir.path(), encrypts).unwrap();
            assert_eq!(store.read(MOUNT, ID, 1).unwrap(), "secret");

            let path = store.path(MOUNT, ID, "");
            let mut bytes = fs::read(&path).unwrap();
            assert_eq!(bytes.ends_with(b"secret"), !encrypts);
            *bytes.last_mut().unwrap() ^= 1;
            fs::write(path, bytes).unwrap();
            assert_eq!(
                store.read(MOUNT, ID, 1).unwrap_err().kind(),
                ErrorKind::Corrupt
            );
            assert!(!store.is_sound(MOUNT, ID) && store.touch(MOUNT, ID).is_err());
        }
    }

    #[test]
    fn a_damaged_shard_keeps_its_good_pieces_until_its_new_file_is_sealed() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = open(dir.path(), false).unwrap();
        store.limit *= 2;
        seal(&store, write(&store, "secret")).unwrap();
        let used = store.used.load(Ordering::Relaxed);
        assert!(store.read(MOUNT, ID, 2).is_err());
        write(&store, "halted");
        store.abort(MOUNT, ID).unwrap();
        let digest = write(&store, "mended");
        assert_eq!(store.read(MOUNT, ID, 1).unwrap(), "secret");
        seal(&store, digest).unwrap();
        assert_eq!(store.read(MOUNT, ID, 1).unwrap(), "mended");
        assert!(store.is_sound(MOUNT, ID) && store.was_replaced(MOUNT, ID));
        assert_eq!(store.used.load(Ordering::Relaxed), used);
        assert_eq!(fs::read_dir(&store.dir).unwrap().count(), 1);
    }

    #[test]
    fn a_shard_with_a_late_or_lost_piece_is_not_sealed() {
        let dir = tempfile::tempdir().unwrap();
        let store = open(dir.path(), false).unwrap();
        let (new, old) = (write(&store, "second"), write(&store, "first!"));
        assert!(seal(&store, new).is_err());
        let path = store.path(MOUNT, ID, UNSEALED);
        drop(store);
        let mut bytes = fs::read(&path).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        fs::write(path, bytes).unwrap();
        assert!(seal(&open(dir.path(), false).unwrap(), old).is_err());
    }

    #[test]
    fn an_unsealed_shard_outlasts_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let digest = write(&open(dir.path(), true).unwrap(), "secret");
        let store = open(dir.path(), true).unwrap();
        assert!(store.has_writer(MOUNT) && !store.is_sound(MOUNT, ID));
        assert_eq!(store.read(MOUNT, ID, 1).unwrap(), "secret");
        seal(&store, digest).unwrap();
        assert!(store.is_sound(MOUNT, ID));
    }

    #[test]
    fn a_full_store_refuses_until_shards_are_released() {
        let dir = tempfile::tempdir().unwrap();
        let store = open(dir.path(), false).unwrap();
        seal(&store, write(&store, "secret")).unwrap();
        let another = || {
            store.write(
                MOUNT,
                ShardId { place: 1, ..ID },
                1,
                &with_checksums("x".into()),
            )
        };
        assert_eq!(another().unwrap_err().kind(), ErrorKind::Busy);
        store.retain(MOUNT, |_, _, _| false);
        another().unwrap();
    }
}
