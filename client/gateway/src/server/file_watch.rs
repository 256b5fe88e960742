//! Notices changes of small files, such as keys and certificates.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// Interval at which the files of a gateway are examined.
pub(crate) const INTERVAL: Duration = Duration::from_secs(1);

/// Follows changes of some files, by their attributes.
#[derive(Debug)]
pub(crate) struct FileWatch {
    paths: Vec<PathBuf>,
    interval: Duration,
    /// The state at the last change that was reported.
    reported: Option<FilesState>,
}

/// The inode, size and modification time of each file; `None` for a missing one.
type FilesState = Vec<Option<(u64, u64, Option<SystemTime>)>>;

impl FileWatch {
    /// Returns a watch that examines the files `paths` at each `interval`.
    pub(crate) fn new(paths: impl IntoIterator<Item = PathBuf>, interval: Duration) -> Self {
        Self {
            paths: paths.into_iter().collect(),
            interval,
            reported: None,
        }
    }

    /// Waits until a file has changed since the last call, and no file changes any more. The first call always returns,
    /// because the files may have changed since they were read.
    pub(crate) async fn changed(&mut self) {
        let mut before = None;
        loop {
            let now = self.state().await;
            // Files that still change may be half written.
            let is_settled = before.as_ref() == Some(&now);
            if is_settled && self.reported.as_ref() != Some(&now) {
                self.reported = Some(now);
                return;
            }
            before = Some(now);
            tokio::time::sleep(self.interval).await;
        }
    }

    /// Examines the files.
    async fn state(&self) -> FilesState {
        let mut state = Vec::with_capacity(self.paths.len());
        for path in &self.paths {
            state.push(examine(path).await);
        }
        state
    }
}

/// Returns inode, size and modification time of the file `path`.
async fn examine(path: &Path) -> Option<(u64, u64, Option<SystemTime>)> {
    let metadata = tokio::fs::metadata(path).await.ok()?;
    Some((metadata.ino(), metadata.len(), metadata.modified().ok()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_change_is_reported_once() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let interval = Duration::from_millis(1);
        let mut watch = FileWatch::new([path.clone()], interval);
        watch.changed().await;
        for text in ["a", "ab"] {
            std::fs::write(&path, text).unwrap();
            watch.changed().await;
        }
        std::fs::remove_file(&path).unwrap();
        watch.changed().await;
        let quiet = tokio::time::timeout(20 * interval, watch.changed()).await;
        assert!(quiet.is_err());
    }
}
