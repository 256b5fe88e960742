//! The paths for which a job has failed, in a temporary file, so that memory does not grow with them.

use std::fs::File;
use std::io::{self, Seek as _};
use std::path::PathBuf;

use millpond_client::ListWriter;
use millpond_proto::job::ListId;

/// Most failed paths that are kept for a retry.
const MAX_PATHS: u64 = 1_000_000;

/// The paths that a retry has to repeat.
#[derive(Debug)]
pub(super) enum FailedPaths {
    /// None so far. Their file will be made in this directory.
    None(PathBuf),
    /// So many.
    Some(ListWriter<File>, u64),
    /// The whole job has failed, or the paths are too many or cannot be written.
    All,
}

impl FailedPaths {
    /// Adds `path`. An empty one stands for the whole job.
    pub(super) fn add(&mut self, path: &str) {
        let list = match std::mem::replace(self, Self::All) {
            _ if path.is_empty() => return,
            Self::All | Self::Some(_, MAX_PATHS) => return,
            Self::Some(list, count) => Ok((list, count)),
            Self::None(dir) => tempfile::tempfile_in(dir)
                .and_then(ListWriter::new)
                .map(|list| (list, 0)),
        };
        if let Ok((mut list, count)) = list
            && list.add(path).is_ok()
        {
            *self = Self::Some(list, count + 1);
        }
    }

    /// Returns the list with its name; `None` if there is none, or a retry has to repeat everything.
    pub(super) fn into_list(self) -> io::Result<Option<(ListId, File)>> {
        let Self::Some(list, _) = self else {
            return Ok(None);
        };
        let mut file = list.finish()?;
        file.rewind()?;
        Ok(Some((ListId::read(&file)?, file)))
    }
}
