//! Takes the records of commits from a cluster's cache, so that the hub sends each only once.

use std::fmt::Debug;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _};
use millpond_proto::{ErrorKind, FileId, FileVersion};
use tokio::time::timeout;

use super::HubUfs;
use super::content::HubVersion;
use super::description::Description;
use super::mount::HubMount;
use super::place::{HubPlace, HubRevision};
use super::record::{Head, Record, RecordFile, Subject};
use super::remembered::RENEWAL_TIMEOUT;
use crate::error::{UfsError, UfsOp};
use crate::layer::{CallInfo, UfsLayer};
use crate::metadata::Metadata;
use crate::ufs::{ByteStream, PathErrors as _, RangeChooser, Ufs};

/// Reads whole files of one mount through the cache nodes.
#[async_trait]
pub trait CachedFiles: Debug + Send + Sync {
    /// Returns the `size` bytes of `version` of the file at `path`, which is cached under `id`. If
    /// it is not cached, the node that owns the file `head` fetches it, since that has its record.
    ///
    /// # Errors
    /// `Timeout` if a node is still fetching the file. Any other kind if no node can send it.
    async fn read(
        &self,
        path: &str,
        version: &FileVersion,
        id: FileId,
        size: u64,
        head: FileId,
    ) -> Result<Bytes, ErrorKind>;
}

/// Gives the driver the records that a call needs, before that call. Where the cluster cannot send
/// them, the driver asks the hub itself.
// Outside of the mount's limits: the node that fetches a record may be this one, and needs a slot.
#[derive(Debug, Clone)]
pub(crate) struct SharedRecords {
    inner: Arc<dyn Ufs>,
    driver: Arc<HubUfs>,
    cache: Arc<dyn CachedFiles>,
    timeout: Duration,
}

impl SharedRecords {
    /// `inner` is `driver` within its limits. A call waits for the cluster at most for `timeout`.
    pub(crate) fn new(
        inner: Arc<dyn Ufs>,
        driver: HubUfs,
        cache: Arc<dyn CachedFiles>,
        timeout: Duration,
    ) -> Self {
        driver.descriptions.leave_commits_to_cluster();
        Self {
            inner,
            driver: Arc::new(driver),
            cache,
            timeout,
        }
    }

    /// Gets the record that `op` on `path` needs. `version` is that of a read.
    async fn prepare(
        &self,
        op: UfsOp,
        path: &str,
        version: Option<&FileVersion>,
    ) -> Result<(), UfsError> {
        let (revision, subject) = match self.driver.place(op, path) {
            Ok(HubPlace::Tree(revision, _)) => (revision, Subject::Tree),
            Ok(HubPlace::Info(revision)) => (revision, Subject::Description),
            // A read of a record is the cluster's own fetch of it.
            Ok(HubPlace::Record(revision, file)) if file.is_rest && version.is_none() => {
                (revision, file.subject)
            }
            _ => return Ok(()),
        };
        let commit = match version.and_then(HubVersion::parse) {
            Some(version) => revision.at(&version.commit),
            None => self.commit_of(&revision).await?,
        };
        let sharing = self.share(op, &commit, subject);
        if subject == Subject::Description && !revision.is_commit() {
            // A branch has a description of its own. That of its commit is for a later outage.
            let _ = timeout(RENEWAL_TIMEOUT, sharing).await;
            return Ok(());
        }
        let late = |_| Err(self.still_fetching(op, path));
        timeout(self.timeout, sharing).await.unwrap_or_else(late)
    }

    /// Returns the commit that `revision` stands for.
    async fn commit_of(&self, revision: &HubRevision) -> Result<HubRevision, UfsError> {
        if let Some(commit) = self.driver.descriptions.known_commit(revision) {
            return Ok(commit);
        }
        // Through the limits, so that the request counts for the store's health.
        let head = self.path_of(revision, RecordFile::head(Subject::Tree));
        self.inner.stat(&head).await?;
        self.driver.commit(UfsOp::Stat, revision.clone()).await
    }

    /// Gives the driver the record about `subject` of `commit`, unless it has that.
    async fn share(
        &self,
        op: UfsOp,
        commit: &HubRevision,
        subject: Subject,
    ) -> Result<(), UfsError> {
        let read = self.read_record(op, commit, subject);
        let shared = match subject {
            Subject::Tree => self.driver.trees.offer(commit, read.boxed()).await,
            Subject::Description => {
                let parse = |record| Description::of_record(record, &commit.revision);
                let read = read.map(|read| read.map(parse)).boxed();
                self.driver.descriptions.offer(commit, read).await
            }
        };
        // The hub would list the commit for each process that gave up waiting.
        shared.or_else(|error| match error.kind() {
            ErrorKind::Timeout => Err(error),
            _ => Ok(()),
        })
    }

    async fn read_record(
        &self,
        op: UfsOp,
        commit: &HubRevision,
        subject: Subject,
    ) -> Result<Record, UfsError> {
        let version = self.driver.client.head_version(commit, subject);
        let path = self.path_of(commit, RecordFile::head(subject));
        let damaged = || self.error(ErrorKind::Corrupt, op, &path, "the record is damaged");
        let (head_id, head) = self.read_file(op, &path, version.metadata(), None).await?;
        let head = Head::parse(&head).ok_or_else(damaged)?;
        let rest = match head.rest(&version) {
            None => Bytes::new(),
            Some(rest) => {
                let path = self.path_of(commit, RecordFile::rest(subject));
                self.read_file(op, &path, rest, Some(head_id)).await?.1
            }
        };
        head.join(&rest).ok_or_else(damaged)
    }

    /// Returns the id and the content of `file`, which is a head or the rest of `head`.
    async fn read_file(
        &self,
        op: UfsOp,
        path: &str,
        file: Metadata,
        head: Option<FileId>,
    ) -> Result<(FileId, Bytes), UfsError> {
        let Some(version) = &file.version else {
            return Err(self.driver.missing(op, path));
        };
        let id = self.file_id(&self.object_uri(path), version, file.size);
        match self
            .cache
            .read(path, version, id, file.size, head.unwrap_or(id))
            .await
        {
            Ok(bytes) => Ok((id, bytes)),
            Err(ErrorKind::Timeout) => Err(self.still_fetching(op, path)),
            Err(_) => Err(self.error(ErrorKind::Unavailable, op, path, "no node can send it")),
        }
    }

    fn path_of(&self, revision: &HubRevision, file: RecordFile) -> String {
        let dir = HubMount::at(&self.driver.root).directory_of(revision);
        millpond_proto::path::join(&dir, file.name())
    }

    fn still_fetching(&self, op: UfsOp, path: &str) -> UfsError {
        let cause = "a cache node is still waiting for the hub to list the commit";
        self.error(ErrorKind::Timeout, op, path, cause)
    }
}

impl UfsLayer for SharedRecords {
    fn inner(&self) -> &Arc<dyn Ufs> {
        &self.inner
    }

    async fn wrap_call<T: Send>(
        &self,
        info: CallInfo<'_>,
        call: impl Future<Output = Result<T, UfsError>> + Send,
    ) -> Result<T, UfsError> {
        if matches!(info.op, UfsOp::Stat | UfsOp::GetAttributes) {
            self.prepare(info.op, info.path, None).boxed().await?;
        }
        call.await
    }

    fn wrap_pages<T: Send + 'static>(
        &self,
        op: UfsOp,
        dir: &str,
        pages: BoxStream<'static, Result<T, UfsError>>,
    ) -> BoxStream<'static, Result<T, UfsError>> {
        let (layer, dir) = (self.clone(), dir.to_owned());
        let prepared = async move {
            match layer.prepare(op, &dir, None).await {
                Ok(()) => pages,
                Err(error) => futures::stream::iter([Err(error)]).boxed(),
            }
        };
        prepared.flatten_stream().boxed()
    }

    async fn wrap_read(
        &self,
        path: &str,
        version: &FileVersion,
        range: Range<u64>,
    ) -> Result<ByteStream, UfsError> {
        let prepared = self.prepare(UfsOp::Read, path, Some(version));
        prepared.boxed().await?;
        self.inner.read(path, version, range).await
    }

    async fn wrap_chosen_read(
        &self,
        path: &str,
        version: &FileVersion,
        choose: RangeChooser<'_>,
    ) -> Result<Option<(Range<u64>, ByteStream)>, UfsError> {
        let prepared = self.prepare(UfsOp::Read, path, Some(version));
        prepared.boxed().await?;
        self.inner.read_chosen(path, version, choose).await
    }
}
