//! This store's side of [joining parts by moving them](crate::shared_upload::joining).
//!
//! The hidden file is a staged version with the id of the join. Its note in [`UPLOADS`] has the key
//! of the list of parts, and the sweep spares it while that key exists. The length of a shard tells
//! how many parts it has, so a disk that has missed one is left out from then on.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;

use super::ErasureStore;
use super::disk::{Disk, DiskFile, STAGING, UPLOADS, if_present, replace_file};
use super::fault::Fault;
use super::read::Reader;
use super::shard::{Extent, Record};
use super::staged::Staged;
use crate::object_call::{JoinEnd, PartMove};
use crate::shared_upload::joining::id_of;
use crate::write::Condition;

/// The locked shards of a join.
struct JoinedShards {
    id: u64,
    files: Vec<Arc<DiskFile>>,
    /// Length of the longest.
    len: u64,
}

/// The state of a join on one disk.
enum JoinedShard {
    /// The disk lacks a part.
    Short,
    /// Another process has the lock.
    Taken,
    Locked(Arc<DiskFile>, u64),
}

impl ErasureStore {
    /// Moves `part`, whose paths are keys. Returns the position of the next one.
    pub(super) async fn move_part(self: &Arc<Self>, part: &PartMove) -> Result<u64, Fault> {
        let end = (part.position).saturating_add(self.geometry.shard_len(part.size));
        let source = match Reader::open(self, &part.path, Some(&part.version)).await {
            Err(Fault::NotFound) => {
                let joined = self.lock_joined(&part.list, end, false).await?;
                self.unlock(&joined.files).await;
                return Ok(end);
            }
            source => source?,
        };
        let is_first = part.position == 0;
        let joined = (self.lock_joined(&part.list, part.position, is_first)).await?;
        let staged = Staged::resume(self, joined.id, joined.files.clone(), part.position);
        let moved = async {
            if let Err(fault) = staged.append_from(source, 0..part.size).await {
                // Half a part would only keep the disks full.
                let len = joined.len;
                let cut = move |file: &Arc<DiskFile>| file.set_len(file.metadata()?.len().min(len));
                self.writing(0).each(&joined.files, cut).await;
                return Err(fault);
            }
            staged.sync().await?;
            self.remove(&part.path, &Condition::Any).await
        };
        let moved = Box::pin(moved).await;
        self.unlock(&joined.files).await;
        moved.map(|()| end)
    }

    /// Commits the moved parts with the key and headers of `record`.
    pub(super) async fn finish_join(
        &self,
        mut record: Record,
        end: &JoinEnd,
    ) -> Result<Arc<Record>, Fault> {
        let mut position = 0_u64;
        for &len in &end.sizes {
            record.push(self.geometry, Extent { position, len });
            position = position.saturating_add(self.geometry.shard_len(len));
        }
        let joined = self.lock_joined(&end.list, position, false).await?;
        // The footer goes behind that of an earlier attempt.
        let staged = Staged::resume(self, joined.id, joined.files.clone(), joined.len);
        let published = self.publish(&staged, record, &end.condition).await;
        self.unlock(&joined.files).await;
        published
    }

    /// Locks the shards of the join with the key `list` that have at least `min_len` bytes.
    async fn lock_joined(
        &self,
        list: &str,
        min_len: u64,
        creates: bool,
    ) -> Result<JoinedShards, Fault> {
        let id = id_of(list).and_then(|id| u64::from_str_radix(id, 16).ok());
        let id = id.ok_or_else(|| Fault::Invalid("it is no list of parts".to_owned()))?;
        let (need, list) = (self.geometry.write_quorum(), list.to_owned());
        let lock = move |disk: &Arc<Disk>| lock_shard(disk, (id, &list), min_len, creates);
        let answers = self.writing(need).each(&self.members().disks, lock).await;
        let answers = answers.enough()?;
        let is_complete = answers.done.len() == self.geometry.disks();
        let (mut files, mut len, mut is_taken) = (Vec::new(), 0, false);
        for shard in answers.values() {
            match shard {
                JoinedShard::Short => {}
                JoinedShard::Taken => is_taken = true,
                JoinedShard::Locked(file, own) => {
                    files.push(file);
                    len = len.max(own);
                }
            }
        }
        let fault = match files.len() {
            _ if is_taken => Fault::Locked,
            have if have >= need => return Ok(JoinedShards { id, files, len }),
            have if have > 0 && !is_complete => Fault::TooFewDisks {
                have,
                need,
                failures: Vec::new(),
            },
            _ => Fault::NotFound,
        };
        self.unlock(&files).await;
        Err(fault)
    }
}

fn lock_shard(
    disk: &Arc<Disk>,
    (id, list): (u64, &str),
    min_len: u64,
    creates: bool,
) -> io::Result<JoinedShard> {
    let (note, path) = (disk.path_of(UPLOADS, id), disk.path_of(STAGING, id));
    if creates && !path.exists() && disk.shard_path(list).exists() {
        replace_file(disk, &note, list.as_bytes())?;
        File::options().append(true).create(true).open(&path)?;
    }
    let is_own = if_present(fs::read(&note))?.is_some_and(|key| key == list.as_bytes());
    let file = if_present(File::options().read(true).write(true).open(&path))?;
    let Some(file) = file.filter(|_| is_own) else {
        return disk.check_present().map(|()| JoinedShard::Short);
    };
    let file = DiskFile::new(disk, file);
    match file.lockable().try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => return Ok(JoinedShard::Taken),
        Err(TryLockError::Error(error)) => return Err(error),
    }
    // The last holder of the lock may have committed the file.
    let (own, staged) = (file.metadata()?, if_present(path.metadata())?);
    if own.len() >= min_len && staged.is_some_and(|staged| staged.ino() == own.ino()) {
        return Ok(JoinedShard::Locked(file, own.len()));
    }
    file.unlock().map(|()| JoinedShard::Short)
}

/// Reports whether the staged file `id` may have the only copy of parts of an upload that goes on.
pub(super) fn is_open(disk: &Disk, id: u64) -> bool {
    let has_list = |list: &str| {
        id_of(list) == Some(&format!("{id:016x}"))
            && disk.shard_path(list).try_exists().unwrap_or(true)
    };
    if_present(fs::read(disk.path_of(UPLOADS, id))).map_or(true, |note| {
        note.is_some_and(|key| has_list(&String::from_utf8_lossy(&key)))
    })
}
