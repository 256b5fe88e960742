//! The calls that only mounts of the model hub need.

use std::time::Duration;

use futures::future::BoxFuture;

use super::FileSystem;
use crate::survey;

impl FileSystem {
    /// Returns the directories of the commits at or below `dir` of which the nodes have cached
    /// any file, in order. Returns `None` unless `dir` lies above the repositories of a hub.
    pub fn cached_commits<'a>(&'a self, dir: &'a str) -> BoxFuture<'a, Option<Vec<String>>> {
        Box::pin(survey::cached_commits(&self.services.cluster, dir))
    }

    /// Returns when a look-up or read of `path` waits for the hub's rate limit for longer than
    /// `bearable`, with the time that is left. Those calls go on until their deadline, so a
    /// caller who cannot wait runs this beside them.
    pub fn long_pause<'a>(&self, path: &'a str, bearable: Duration) -> BoxFuture<'a, Duration> {
        Box::pin((self.services.cluster.hub_pauses).next_long_one(path, bearable))
    }
}
