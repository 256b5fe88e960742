//! Keeps lists of paths for jobs, one file each.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use millpond_proto::ErrorKind;
use millpond_proto::job::{ListId, MAX_LIST_BYTES};
use millpond_proto::wire::manage::MAX_CALL_BYTES;
use tokio::task::spawn_blocking;

use crate::refusal::RequestRefusal;

/// Most bytes of all lists.
const MAX_ALL_BYTES: u64 = 1 << 30;
/// Most lists, including incomplete ones.
const MAX_LISTS: usize = 2000;
/// Time for which a list stays that no job names. Its job may be about to be submitted.
const UNUSED_TIME: Duration = Duration::from_secs(3600);

/// The lists in one directory, which is made for the first.
#[derive(Debug, Clone)]
pub struct ListStore {
    dir: PathBuf,
}

impl ListStore {
    /// Returns the store in the data directory `data_dir`.
    pub fn new(data_dir: &Path) -> Self {
        let dir = data_dir.join("job-lists");
        // Releases up to 0.9.0 left its mode to the umask.
        let _ = millpond_disk::make_private(&dir);
        Self { dir }
    }

    /// Stores the piece of a list at `offset`. Returns true if the list is complete.
    pub(crate) async fn put(
        &self,
        id: ListId,
        offset: u64,
        data: Vec<u8>,
        last: bool,
    ) -> Result<bool, RequestRefusal> {
        if offset.saturating_add(data.len() as u64) > MAX_LIST_BYTES as u64 {
            let message =
                format!("a list may have {MAX_LIST_BYTES} bytes after compression: split it");
            return Err(RequestRefusal::new(ErrorKind::Invalid, message));
        }
        self.on_disk(id, move |whole| {
            if let Ok(present) = File::open(whole) {
                return present.set_modified(SystemTime::now()).map(|()| true);
            }
            let dir = whole.parent().unwrap_or(whole);
            millpond_disk::make_private_dir(dir)?;
            check_room(dir)?;
            let part = whole.with_extension("part");
            let file = File::options()
                .create(true)
                .truncate(false)
                .write(true)
                .open(&part)?;
            file.write_all_at(&data, offset)?;
            if last {
                if ListId::read(File::open(&part)?)? != id {
                    fs::remove_file(&part)?;
                    return Err(io::Error::other("its content does not match its name"));
                }
                file.sync_all()?;
                fs::rename(&part, whole)?;
            }
            Ok(last)
        })
        .await
    }

    /// Returns the piece of a list at `offset`, which is empty at its end.
    pub(crate) async fn piece(&self, id: ListId, offset: u64) -> Result<Vec<u8>, RequestRefusal> {
        self.on_disk(id, move |path| {
            let mut piece = vec![0; MAX_CALL_BYTES];
            let len = File::open(path)?.read_at(&mut piece, offset)?;
            piece.truncate(len);
            Ok(piece)
        })
        .await
    }

    /// Opens a complete list. Returns `None` if it is missing or damaged.
    pub(crate) async fn open(&self, id: ListId) -> Option<File> {
        let opened = self.on_disk(id, move |path| {
            let file = File::open(path)?;
            if ListId::read(&file)? == id {
                return Ok(Some(file));
            }
            // Its name would keep a sound copy out.
            fs::remove_file(path).map(|()| None)
        });
        opened.await.ok()?
    }

    /// Deletes the lists that are not `needed` and were stored long ago.
    pub(crate) async fn delete_unused(&self, needed: &[ListId]) {
        let (dir, needed) = (
            self.dir.clone(),
            needed.iter().map(ToString::to_string).collect::<Vec<_>>(),
        );
        let deleted = spawn_blocking(move || {
            for file in fs::read_dir(dir).into_iter().flatten().flatten() {
                let age = file
                    .metadata()
                    .and_then(|file| file.modified())
                    .map(|at| at.elapsed().unwrap_or_default());
                if age.is_ok_and(|age| age > UNUSED_TIME)
                    && !needed.iter().any(|name| file.file_name() == **name)
                {
                    // A file that stays is tried again next time.
                    let _ = fs::remove_file(file.path());
                }
            }
        });
        let _ = deleted.await;
    }

    /// Runs `work` with the path of a list, on a blocking thread.
    async fn on_disk<T: Send + 'static>(
        &self,
        id: ListId,
        work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, RequestRefusal> {
        let path = self.dir.join(id.to_string());
        let done = spawn_blocking(move || work(&path))
            .await
            .unwrap_or_else(|panic| Err(io::Error::other(panic)));
        done.map_err(|error| {
            let kind = match error.kind() {
                io::ErrorKind::NotFound => ErrorKind::NotFound,
                _ => ErrorKind::Unavailable,
            };
            RequestRefusal::new(
                kind,
                format!("list {id} in {}: {error}", self.dir.display()),
            )
        })
    }
}

/// Checks that the lists in `dir` leave room for another piece.
fn check_room(dir: &Path) -> io::Result<()> {
    let sizes: Vec<u64> = fs::read_dir(dir)?
        .flatten()
        .filter_map(|file| Some(file.metadata().ok()?.len()))
        .collect();
    match sizes.len() <= MAX_LISTS && sizes.iter().sum::<u64>() < MAX_ALL_BYTES {
        true => Ok(()),
        false => Err(io::Error::other(
            "other lists take all the room; unused ones are deleted after an hour",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_list_is_served_only_when_it_is_complete_and_right() {
        let dir = tempfile::tempdir().unwrap();
        let (lists, id) = (ListStore::new(dir.path()), ListId::of(b"abcd"));
        assert!(lists.put(id, 0, b"abcX".to_vec(), true).await.is_err());
        assert_eq!(lists.put(id, 0, b"ab".to_vec(), false).await, Ok(false));
        assert_eq!(
            lists.piece(id, 0).await.unwrap_err().kind,
            ErrorKind::NotFound
        );
        assert_eq!(lists.put(id, 2, b"cd".to_vec(), true).await, Ok(true));
        lists.delete_unused(&[]).await;
        assert_eq!(lists.piece(id, 1).await.unwrap(), b"bcd");
    }
}
