//! Whole directory trees: their files, and their cached part.

use std::io::{Read, Seek};

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use millpond_proto::MountPath;
use millpond_proto::browse::{BrowseQuery, BrowsedPage};
use millpond_proto::cached::{CachedQuery, CachedReport};
use millpond_proto::job::ListId;

use super::FileSystem;
use crate::error::ClientError;
use crate::survey::{self, FindMode, FindPurpose, Refresher, WalkStep, WalkedEntries};

impl FileSystem {
    /// Returns all files at and below `roots`, in no particular order. Lists many directories at a time, and does not follow
    /// links.
    pub fn walk(
        &self,
        roots: Box<dyn Iterator<Item = String> + Send>,
    ) -> BoxStream<'static, WalkStep> {
        survey::find(&self.services.changing, roots, FindMode::AsStored)
    }

    /// Returns `path` and everything below it in the order of the listings, each directory before
    /// its contents. Does not follow links, and ends after the first error.
    pub fn walk_in_order(&self, path: &str) -> WalkedEntries {
        survey::walk_in_order(&self.services.changing, path.to_owned())
    }

    /// [Walks](Self::walk) as a reader would: follows links, and returns each file
    /// once, under its real path. A root that does not exist is taken as a shell pattern.
    /// Roots, links and patterns that lead out of the paths `within` are like broken links.
    pub fn find_files(
        &self,
        roots: Box<dyn Iterator<Item = String> + Send>,
        purpose: FindPurpose,
        within: Option<Vec<MountPath>>,
    ) -> BoxStream<'static, WalkStep> {
        let services = &self.services;
        let refresher = (purpose == FindPurpose::Load)
            .then(|| Refresher::new(&services.cluster, &services.metadata));
        let mode = FindMode::AsRead { refresher, within };
        survey::find(&services.changing, roots, mode)
    }

    /// Returns the path that [`find_files`](Self::find_files) takes in place of `path`, if that does
    /// not exist and [has stray characters](survey::has_stray_characters).
    pub async fn respelled(&self, path: &str) -> Option<String> {
        let is_absent =
            survey::has_stray_characters(path) && self.look_up(path).await.ok()?.attr.is_none();
        is_absent.then(|| survey::tidy(path))
    }

    /// Measures how much of a file or directory the cache nodes have.
    ///
    /// # Errors
    /// The errors of [`FileSystem::stat`]; `Unavailable` for a client without a cluster.
    pub fn measure_cached<'a>(
        &'a self,
        query: &'a CachedQuery,
    ) -> BoxFuture<'a, Result<CachedReport, ClientError>> {
        Box::pin(survey::measure(
            &self.services.cluster,
            &self.services.changing,
            query,
        ))
    }

    /// Returns one page of a directory with the cached part of each entry. Of large entries only
    /// the beginning is measured, so the cost does not depend on the size of the tree.
    ///
    /// # Errors
    /// The errors of [`FileSystem::list`]; `Unavailable` for a client without a cluster.
    pub fn browse<'a>(
        &'a self,
        query: &'a BrowseQuery,
    ) -> BoxFuture<'a, Result<BrowsedPage, ClientError>> {
        Box::pin(survey::browse(
            &self.services.cluster,
            &self.services.changing,
            query,
        ))
    }

    /// Stores the [list](crate::ListWriter) `id` on several cache nodes, so that a job can name it. Nodes
    /// delete a list an hour after no job needs it any more.
    ///
    /// # Errors
    /// `Unavailable` if no node takes it.
    pub fn share_list<'a>(
        &'a self,
        id: ListId,
        list: impl Read + Seek + Send + 'a,
    ) -> BoxFuture<'a, Result<ListId, ClientError>> {
        Box::pin(survey::share(&self.services.cluster, id, list))
    }
}
