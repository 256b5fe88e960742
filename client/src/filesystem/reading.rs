//! Look-ups, listings and open files.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use futures::StreamExt as _;
use futures::TryStreamExt as _;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use millpond_proto::{ErrorKind, compiled_once};
use millpond_ufs::EntryKind;

use super::FileSystem;
use crate::attr::{Attr, DirEntry};
use crate::cluster::namespace::{self, MountedPath};
use crate::data::load::LoadSummary;
use crate::error::ClientError;
use crate::metadata::cache::Directory;
use crate::metadata::listing::ListingPage;
use crate::metadata::lookup::LookupAnswer;
use crate::reading::file::FileHandle;
use crate::reading::prefetch::Trace;

impl FileSystem {
    /// Returns the attributes of `path`, as old as the metadata mode of its mount allows. Does not follow links.
    ///
    /// # Errors
    /// `NotFound`; `Invalid` for a path that is not absolute and normalized; an error of the store.
    #[compiled_once]
    pub async fn stat(&self, path: &str) -> Result<Attr, ClientError> {
        self.services.changing.stat(path).await
    }

    /// Returns the attributes of `path` if they are known and fresh. Never waits; may be called on any thread.
    pub fn stat_cached(&self, path: &str) -> Option<Attr> {
        Some((*self.look_up_cached(path)?.attr?).clone())
    }

    /// Looks up `path`, and says for how long the answer may be believed. Does not follow links.
    ///
    /// # Errors
    /// The errors of [`FileSystem::stat`], but absence is no error.
    pub fn look_up<'a>(
        &'a self,
        path: &'a str,
    ) -> BoxFuture<'a, Result<LookupAnswer, ClientError>> {
        Box::pin(self.services.changing.look_up(path))
    }

    /// Does the same as [`look_up`](Self::look_up) for a caller that looks up each directory on the way to a file, as
    /// the kernel does. While files of a tree are being looked up all the time, its known directories are presumed to
    /// exist for half a second, since those files prove them at no cost.
    ///
    /// # Errors
    /// The errors of [`look_up`](Self::look_up).
    pub fn look_up_on_path<'a>(
        &'a self,
        path: &'a str,
    ) -> BoxFuture<'a, Result<LookupAnswer, ClientError>> {
        Box::pin(self.services.changing.look_up_on_path(path))
    }

    /// Does the same as [`look_up`](Self::look_up) from memory alone; `None` if the store would have to be asked.
    /// Never waits, allocates nothing, and may be called on any thread.
    pub fn look_up_cached(&self, path: &str) -> Option<LookupAnswer> {
        self.services.changing.look_up_cached(path)
    }

    /// Returns the whole directory `path` if its listing is cached and still believed; shared, not copied. Never
    /// waits; may be called on any thread.
    ///
    /// Directories with mounts or files being written in them are never cached, nor those too large for the cache.
    pub fn list_cached(&self, path: &str) -> Option<Arc<Directory>> {
        let cached = self.services.changing.list_cached(path)?;
        self.services.reading.note_listing(path);
        Some(cached)
    }

    /// Lists the directory `path`, page by page: first the names that exist because of mounts at or below them, then
    /// those of the UFS in its order. No name comes twice, no page is empty.
    ///
    /// The stream ends after its first error: `NotFound`; `Invalid` if `path` is no directory; an error of the store.
    pub fn list(&self, path: &str) -> BoxStream<'static, Result<Vec<DirEntry>, ClientError>> {
        let pages = self.pages(path);
        pages.map_ok(|page| page.entries().to_vec()).boxed()
    }

    /// Does the same as [`list`](Self::list) with pages that all readers of the directory share, and that say for how
    /// long they may be believed. The store is asked for each page once, when the first reader wants it.
    pub fn pages(&self, path: &str) -> BoxStream<'static, Result<ListingPage, ClientError>> {
        self.services.reading.note_listing(path);
        self.services.changing.pages(path, None)
    }

    /// Returns the names in the directory `path` with their kinds, as its store and the mount table
    /// have them now. No cache is asked or filled.
    ///
    /// # Errors
    /// `NotFound`; an error of the store.
    pub async fn stored_names(
        &self,
        path: &str,
    ) -> Result<HashMap<String, EntryKind>, ClientError> {
        let path = namespace::normalize(path)?;
        let mounts = MountedPath::of(&self.view().mounts, path).children;
        let mut names = HashMap::new();
        if let Some(target) = self.services.cluster.find_target(path).await? {
            let mut pages = target.ufs.list(&target.below);
            while let Some(page) = pages.next().await {
                match page {
                    // The directory only leads to other mounts.
                    Err(error) if error.kind() == ErrorKind::NotFound && !mounts.is_empty() => {}
                    page => names.extend(page?.into_iter().map(|it| (it.name, it.metadata.kind))),
                }
            }
        }
        names.extend(mounts.into_iter().map(|name| (name, EntryKind::Directory)));
        Ok(names)
    }

    /// Returns the target of the symbolic link `path`, as it is stored.
    ///
    /// # Errors
    /// The errors of [`FileSystem::stat`]; `Invalid` if `path` is no link.
    pub fn read_link<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<String, ClientError>> {
        Box::pin(self.services.reading.read_link(path))
    }

    /// Opens the file `path` in the version that the store has, as far as the metadata TTL tells. Bytes that this
    /// client writes to it are read through [`draft`](Self::draft). Does not follow links.
    ///
    /// # Errors
    /// The errors of [`FileSystem::stat`]; `Invalid` if `path` is no file.
    pub fn open<'a>(
        &'a self,
        path: &'a str,
    ) -> BoxFuture<'a, Result<Arc<FileHandle>, ClientError>> {
        Box::pin(self.services.reading.open(path))
    }

    /// Fills the cache nodes with the file `path`; returns when they hold it. Its data does not pass through this
    /// client. Calls `on_block` with the length of each block that a node holds.
    ///
    /// # Errors
    /// The errors of [`FileSystem::open`]; `Stale` if the file is replaced meanwhile; `Unavailable` if no node is in
    /// service; the error by which a node could not fill a block.
    pub async fn load(
        &self,
        path: &str,
        on_block: impl Fn(u64) + Sync,
    ) -> Result<LoadSummary, ClientError> {
        self.services.reading.load(path, &on_block).await
    }

    /// Fills the cache nodes with the blocks that hold `ranges` of open files, in about that order. Blocks that are cached
    /// cost no request of their own, so this suits many small files. The result counts the bytes of whole blocks.
    ///
    /// # Errors
    /// The first error of [`load`](Self::load), after all other blocks were tried.
    pub fn load_ranges<'a>(
        &'a self,
        ranges: &'a [(FileHandle, Range<u64>)],
    ) -> BoxFuture<'a, Result<LoadSummary, ClientError>> {
        let ranges = ranges
            .iter()
            .map(|(file, range)| (&**file.source(), range.clone()));
        Box::pin(self.services.data.load_ranges(ranges.collect()))
    }

    /// Returns the most bytes that the text of a hint list may have: a list takes memory from file data.
    pub fn hint_list_limit(&self) -> u64 {
        (self.config().memory / 32).clamp(1 << 20, 64 << 20)
    }

    /// Starts to record which files are opened, as a hint list called `name`. Ends a record under way.
    ///
    /// # Errors
    /// `Invalid` for a name that is no file name.
    pub fn record(&self, name: &str) -> Result<(), ClientError> {
        self.services.reading.prefetch.recorder.start(name)
    }

    /// Ends the record under way, if there is one.
    pub fn stop_record(&self) {
        self.services.reading.prefetch.recorder.stop();
    }

    /// Returns the last few records that were ended, the oldest first.
    pub fn traces(&self) -> Vec<Trace> {
        self.services.reading.prefetch.recorder.traces()
    }
}
