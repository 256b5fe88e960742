//! Finishes or removes the staged files of writers that have died.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::time::Duration;

use millpond_disk::LockableFile;

use super::disk::{Disk, STAGING, UPLOADS, if_present, read_record};
use super::fault::Fault;
use super::survey::Verdict;
use super::{ErasureStore, joining};

/// Age below which an empty file stays, since its writer may be about to lock it.
const MIN_EMPTY_AGE: Duration = Duration::from_secs(60);

/// Age below which an abandoned upload is still listed.
const MIN_NOTE_AGE: Duration = Duration::from_secs(24 * 3600);

impl ErasureStore {
    /// Empties the staging directories, as far as that is safe.
    pub(super) async fn sweep(&self) -> Result<(), Fault> {
        let lists = self
            .writing(0)
            .each(&self.members().disks, |disk| sweep_unsealed(disk))
            .await;
        let sealed: BTreeMap<_, _> = lists.values().into_iter().flatten().collect();
        for (name, key) in sealed {
            let lock = self.lock(&key, self.geometry.write_quorum()).await?;
            let survey = self.settle(&key, &lock, false).await?;
            // A disk that is absent or damaged may be the one that has committed the version.
            let is_known = survey.is_complete() && !matches!(survey.verdict(), Verdict::Lost);
            if is_known && survey.latest().is_none_or(|latest| latest.id != name) {
                self.writing(0)
                    .each(&lock.files, move |file| {
                        fs::remove_file(file.disk.path_of(STAGING, name))
                    })
                    .await;
            }
            self.unlock(&lock.files).await;
            self.suspect(&key);
        }
        Ok(())
    }
}

/// Removes the abandoned files that have no record. Returns the names and keys of the others.
fn sweep_unsealed(disk: &Disk) -> io::Result<Vec<(u64, String)>> {
    let mut sealed = Vec::new();
    for name in disk.ids_in(STAGING)? {
        if joining::is_open(disk, name) {
            continue;
        }
        let path = disk.path_of(STAGING, name);
        let Some(file) = if_present(File::open(&path))?.map(LockableFile::from) else {
            continue;
        };
        let is_new = file.metadata()?.len() == 0 && !is_older(&path, MIN_EMPTY_AGE);
        if is_new || file.try_lock().is_err() {
            continue;
        }
        match read_record(&file)? {
            Some(record) => sealed.push((name, record.key)),
            None => if_present(fs::remove_file(path)).map(drop)?,
        }
    }
    for name in disk.ids_in(UPLOADS)? {
        let note = disk.path_of(UPLOADS, name);
        if is_older(&note, MIN_NOTE_AGE) && !disk.path_of(STAGING, name).exists() {
            if_present(fs::remove_file(note))?;
        }
    }
    Ok(sealed)
}

fn is_older(path: &Path, age: Duration) -> bool {
    let changed = path.metadata().and_then(|file| file.modified());
    changed.is_ok_and(|time| time.elapsed().is_ok_and(|elapsed| elapsed > age))
}
