//! The shards of a version while they are written.

use std::io::{self, IoSlice};
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::{Bytes, BytesMut};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;
use rustix::fs::{Advice, fadvise, fstatvfs, statvfs};

use super::ErasureStore;
use super::code::Geometry;
use super::disk::{Disk, DiskFile, create_staged, free_bytes, has_room};
use super::fault::Fault;
use super::members::Members;
use super::quorum::{OnDrive, Quorum};
use super::read::Reader;
use super::shard::{Extent, MAX_FOOTER, PageAddress, Record};

/// Batches that a write has in flight.
const WRITE_AHEAD: usize = 2;

/// Bytes of a shard above which it is synced before its key is locked.
const EARLY_SYNC: u64 = 4 << 20;

/// Files in the disks' staging directories. They are removed when this is dropped.
#[derive(Debug)]
pub(super) struct Staged {
    /// Name of the files.
    pub(super) name: u64,
    /// Id of the version. It is the name too, except in a repair.
    id: u64,
    geometry: Geometry,
    quorum: Quorum,
    /// The files for which no call has failed.
    files: Mutex<Vec<Arc<DiskFile>>>,
    /// Position behind the last part.
    end: AtomicU64,
    purpose: Purpose,
    /// The disk that has had no room for an object, which ends its write.
    full_disk: OnceLock<(PathBuf, io::ErrorKind)>,
}

/// The kinds of write, which differ in their need for room.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// It fails if any disk is full. No repair could add the missing shard later.
    Object,
    /// It goes on without a full disk.
    Repair,
    /// So does this, and it may take the room that is held back.
    Tombstone,
}

impl Purpose {
    /// Returns the disk among the `failed` ones whose lack of room ends the write.
    fn full_disk<I: OnDrive>(
        self,
        failed: &[(Arc<I>, io::Error)],
    ) -> Option<(PathBuf, io::ErrorKind)> {
        let is_full = |kind| {
            matches!(
                kind,
                io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
            )
        };
        let mut failed = failed.iter().filter(|_| self == Self::Object);
        let (item, error) = failed.find(|(_, error)| is_full(error.kind()))?;
        Some((PathBuf::clone(&item.drive().path), error.kind()))
    }
}

impl Staged {
    /// Begins a new version or tombstone on all disks that work.
    pub(super) async fn new(store: &ErasureStore, purpose: Purpose) -> Result<Self, Fault> {
        let need = store.geometry.write_quorum();
        let create = |members: Arc<Members>| async move {
            Self::create(store, &members.disks, need, None, purpose).await
        };
        store.with_members(create, |_| false).await
    }

    /// Goes on with the `files` of the version `id` at the position `end`. They stay when this is
    /// dropped.
    pub(super) fn resume(
        store: &ErasureStore,
        id: u64,
        files: Vec<Arc<DiskFile>>,
        end: u64,
    ) -> Self {
        Self {
            name: id,
            id,
            geometry: store.geometry,
            quorum: store.writing(store.geometry.write_quorum()),
            files: Mutex::new(files),
            end: AtomicU64::new(end),
            purpose: Purpose::Object,
            full_disk: OnceLock::new(),
        }
    }

    /// Begins further shards of `version` on `disks`.
    pub(super) async fn for_repair(
        store: &ErasureStore,
        disks: &[Arc<Disk>],
        version: &Record,
    ) -> Result<Self, Fault> {
        let purpose = match version.removed {
            true => Purpose::Tombstone,
            false => Purpose::Repair,
        };
        Self::create(store, disks, 1, Some(version.id), purpose).await
    }

    async fn create(
        store: &ErasureStore,
        disks: &[Arc<Disk>],
        need: usize,
        id: Option<u64>,
        purpose: Purpose,
    ) -> Result<Self, Fault> {
        let (name, quorum) = (rand::random(), store.writing(need));
        let create = move |disk: &Arc<Disk>| match has_room(&statvfs(&disk.home)?) {
            false if purpose != Purpose::Tombstone => Err(io::ErrorKind::StorageFull.into()),
            _ => create_staged(disk, name),
        };
        let files = quorum.each(disks, create).await;
        if let Some((disk, kind)) = purpose.full_disk(&files.failed) {
            return Err(Fault::FullDisk(disk, kind));
        }
        Ok(Self {
            name,
            id: id.unwrap_or(name),
            geometry: store.geometry,
            quorum,
            files: Mutex::new(files.enough()?.values()),
            end: AtomicU64::new(0),
            purpose,
            full_disk: OnceLock::new(),
        })
    }

    /// Returns the disks that have everything so far.
    pub(super) fn disks(&self) -> Vec<Arc<Disk>> {
        self.files
            .lock()
            .iter()
            .map(|file| Arc::clone(&file.disk))
            .collect()
    }

    /// Leaves the files on the disks when this is dropped.
    pub(super) fn keep(&self) {
        for file in self.files.lock().iter() {
            file.temporary.lock().take();
        }
    }

    /// Writes `data` as a new part.
    pub(super) async fn append(&self, data: Bytes) -> Result<Extent, Fault> {
        let (part, step) = (self.reserve(data.len() as u64), self.geometry.batch_len());
        let writes = stream::iter((0..data.len()).step_by(step)).map(|start| {
            let position = part.position + self.geometry.shard_len(start as u64);
            self.write(position, data.slice(start..data.len().min(start + step)))
        });
        writes.buffered(WRITE_AHEAD).try_collect::<()>().await?;
        Ok(part)
    }

    /// Writes the bytes `range` of `source` as a new part.
    pub(super) async fn append_from(
        &self,
        source: Reader,
        range: Range<u64>,
    ) -> Result<Extent, Fault> {
        let mut batches = source.stream(range.clone())?;
        let (part, step) = (
            self.reserve(range.end - range.start),
            self.geometry.batch_len(),
        );
        let (mut position, mut buffer) = (part.position, BytesMut::new());
        while let Some(pieces) = batches.try_next().await? {
            for piece in pieces {
                buffer.extend_from_slice(&piece);
                if buffer.len() >= step {
                    self.write(position, buffer.split_to(step).freeze()).await?;
                    position += self.geometry.shard_len(step as u64);
                }
            }
        }
        self.write(position, buffer.freeze()).await?;
        Ok(part)
    }

    fn reserve(&self, len: u64) -> Extent {
        let position = self
            .end
            .fetch_add(self.geometry.shard_len(len), Ordering::Relaxed);
        Extent { position, len }
    }

    /// Encodes one batch, and writes its pages at `position`.
    pub(super) async fn write(&self, position: u64, data: Bytes) -> Result<(), Fault> {
        let (id, len) = (self.id, self.geometry.shard_len(data.len() as u64));
        self.end.fetch_max(position + len, Ordering::Relaxed);
        let stripes = self.geometry.encode(data);
        self.each(move |file| {
            let stats = fstatvfs(&**file)?;
            if stats.f_blocks > 0 && free_bytes(&stats) < len {
                return Err(io::ErrorKind::StorageFull.into());
            }
            let place = file.disk.place;
            let mut address = PageAddress {
                id,
                place,
                position,
            };
            let pages = || stripes.iter().map(|stripe| &stripe[place]);
            let checksums: Vec<_> = pages().map(|page| address.next_checksum(page)).collect();
            let slices = pages()
                .zip(&checksums)
                .flat_map(|(page, sum)| [IoSlice::new(page), IoSlice::new(sum)]);
            file.write_slices(position, &mut slices.collect::<Vec<_>>())?;
            // Starts to write the pages back, so that the disk works while the next are encoded.
            let _ = fadvise(&**file, position, NonZeroU64::new(len), Advice::DontNeed);
            Ok(())
        })
        .await
    }

    /// Syncs large shards, so that their key is locked only briefly.
    pub(super) async fn sync_early(&self) -> Result<(), Fault> {
        match self.end.load(Ordering::Relaxed) > EARLY_SYNC {
            true => self.each(|file| file.sync_data()).await,
            false => Ok(()),
        }
    }

    /// Makes all that was written durable.
    pub(super) async fn sync(&self) -> Result<(), Fault> {
        self.each(|file| file.sync_all()).await
    }

    /// Ends the shards with `record`, and makes them durable.
    pub(super) async fn seal(&self, record: &Arc<Record>) -> Result<(), Fault> {
        let (record, end) = (Arc::clone(record), self.end.load(Ordering::Relaxed));
        self.each(move |file| {
            if file.metadata()?.nlink() == 0 {
                return Err(io::Error::other("the upload was aborted"));
            }
            let footer = record.to_footer(file.disk.place);
            if footer.len() as u64 > MAX_FOOTER {
                return Err(io::Error::new(
                    io::ErrorKind::FileTooLarge,
                    "the headers and tags are too long",
                ));
            }
            file.write_all_at(&footer, end)?;
            // On ext4, XFS, Btrfs and ZFS this also makes the name of a new file durable.
            file.sync_all()
        })
        .await
    }

    /// Runs `job` on each file, and goes on without those for which it fails. Once a disk has
    /// had no room for an object, this and all later calls fail.
    async fn each(
        &self,
        job: impl Fn(&DiskFile) -> io::Result<()> + Send + Sync + 'static,
    ) -> Result<(), Fault> {
        let files = self.files.lock().clone();
        let answers = self.quorum.each(&files, move |file| job(file)).await;
        if let Some(full) = self.purpose.full_disk(&answers.failed) {
            self.full_disk.get_or_init(|| full);
        }
        if let Some((disk, kind)) = self.full_disk.get() {
            return Err(Fault::FullDisk(disk.clone(), *kind));
        }
        for (failed, error) in &answers.failed {
            tracing::warn!(disk = %failed.disk.drive.path.display(), %error, "cannot write a shard");
            self.files.lock().retain(|file| !Arc::ptr_eq(file, failed));
        }
        answers.enough().map(drop)
    }
}
