//! One listing of a store, page by page. If it breaks off, it continues where it stopped.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Instant;

use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use millpond_names::{NamesPage, age_in_ms};
use millpond_net::clock;
use millpond_proto::{ErrorKind, MountId};
use millpond_ufs::Ufs;
use millpond_ufs::ufs::EntryStream;
use tokio::time::{sleep, timeout_at};

use super::position::{ListingPosition, PositionLost, ReturnedNames};
use crate::attr::DirEntry;
use crate::error::ClientError;
use crate::metadata::MetadataService;
use crate::metadata::owner::TimedPage;
use crate::retry::StoreRetries;

/// A directory to be listed.
#[derive(Debug, Clone)]
pub(super) struct ListedDirectory {
    pub(super) path: String,
    pub(super) mount: MountId,
    /// The path below the mount.
    pub(super) below: String,
    /// False if the directory is only listed ahead of a program.
    pub(super) is_requested: bool,
    /// The start of the walk that wants the directory from a flat listing. That takes longer than
    /// answers may last, so whatever was valid at this time will do.
    pub(super) walk_began: Option<Instant>,
    /// True if it counts towards a [walk](super::walk), and the keys ahead of that may answer.
    pub(super) may_use_windows: bool,
    /// Names that mounts hide.
    pub(super) hidden: HashSet<String>,
    /// True if it is no error if the store does not have the directory.
    pub(super) may_be_absent: bool,
}

/// A listing of a store, and its position.
pub(super) struct StoreListing {
    target: ListedDirectory,
    passed: ListingPosition,
    stream: Option<ListingStream>,
    /// True if the store itself is asked, since the directory's owner failed.
    direct: bool,
}

/// The pages of one attempt, and the entries that it has to skip.
struct ListingStream {
    ufs: Arc<dyn Ufs>,
    pages: BoxStream<'static, Result<TimedPage, ClientError>>,
    returned: ReturnedNames,
    /// True if the pages come from the directory's owner.
    by_owner: bool,
}

/// A page as the store sent it.
pub(super) struct RawPage {
    pub(super) entries: Vec<DirEntry>,
    /// The same entries, for the cache.
    pub(super) encoded: Vec<NamesPage>,
    pub(super) asked_at: Instant,
}

impl StoreListing {
    /// Returns a listing of `target` that continues after `passed`.
    pub(super) const fn new(target: ListedDirectory, passed: ListingPosition) -> Self {
        Self {
            target,
            passed,
            stream: None,
            direct: false,
        }
    }

    /// Returns the next page that is not empty; `None` at the end. A transient failure is retried until the client's
    /// deadline.
    ///
    /// # Cancel safety
    /// Safe: the page that was waited for comes with the next call.
    pub(super) async fn next(
        &mut self,
        service: &Arc<MetadataService>,
    ) -> Result<Option<RawPage>, ClientError> {
        let next_deadline = || tokio::time::Instant::now() + service.cluster.config.deadline;
        let mut deadline = next_deadline();
        let mut retries = StoreRetries::until(deadline);
        loop {
            let error = match timeout_at(deadline, self.next_raw(service)).await {
                Ok(Ok(Some(page))) => match self.accept(service, page) {
                    Some(page) => return Ok(Some(page)),
                    // A listing that begins again may have to skip thousands of pages.
                    None => {
                        deadline = next_deadline();
                        continue;
                    }
                },
                Ok(Ok(None)) => return Ok(None),
                Ok(Err(error)) => error,
                Err(_) => {
                    self.stream = None;
                    return Err(service.cluster.timeout_error("listing", &self.target.path));
                }
            };
            let stream = self.stream.take();
            if stream.as_ref().is_some_and(|stream| stream.by_owner) {
                self.direct = true;
                continue;
            }
            // Without a stream, the store could not be opened. That does not mean that the directory is missing.
            let listed = stream.is_some();
            if error.kind() == ErrorKind::NotFound
                && listed
                && self.target.may_be_absent
                && self.passed.is_at_start()
            {
                return Ok(None);
            }
            let pause = match error.kind().is_transient() {
                true => retries.next_pause(),
                false => None,
            };
            let Some(pause) = pause else {
                return Err(self.target.explain(service, error).await);
            };
            tracing::debug!(
                path = self.target.path,
                error = &error as &dyn std::error::Error,
                "a listing was interrupted, trying again"
            );
            service.cluster.metrics.metadata_retries.inc();
            sleep(pause).await;
        }
    }

    /// Returns the next page of the store or the owner, without the entries that were returned. Opens the stream if
    /// there is none.
    async fn next_raw(
        &mut self,
        service: &Arc<MetadataService>,
    ) -> Result<Option<TimedPage>, ClientError> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            None => {
                let stream = open_stream(service, &self.target, &self.passed, self.direct).await?;
                self.stream.insert(stream)
            }
        };
        let Some((listed, asked_at)) = stream.pages.next().await.transpose()? else {
            return Ok(None);
        };
        let mut page = Vec::with_capacity(listed.len());
        for entry in listed {
            let is_new = stream.returned.is_new(&entry.name);
            if is_new.map_err(|PositionLost| self.target.lost_position())? {
                page.push(entry);
            }
        }
        Ok(Some((page, asked_at)))
    }

    /// Converts the entries of `page` that are not hidden, and moves the position past them. Returns `None` if
    /// there are none.
    fn accept(
        &mut self,
        service: &MetadataService,
        (mut page, asked_at): TimedPage,
    ) -> Option<RawPage> {
        let stream = self.stream.as_ref()?;
        let ListedDirectory {
            path,
            mount,
            below,
            hidden,
            ..
        } = &self.target;
        page.iter().for_each(|entry| self.passed.add(&entry.name));
        page.retain(|entry| !hidden.contains(&entry.name));
        service.cache.add_cached_attributes(path, &mut page);
        let convert = |entry| DirEntry::from_listed(entry, *mount, &*stream.ufs, below);
        (!page.is_empty()).then(|| RawPage {
            encoded: NamesPage::encode(&page),
            entries: page.into_iter().map(convert).collect(),
            asked_at,
        })
    }
}

impl ListedDirectory {
    /// Logs that the listing cannot be continued, and returns the error for that.
    fn lost_position(&self) -> ClientError {
        tracing::warn!(
            path = self.path,
            "the listing of a large directory that its store does not sort broke off; list it again"
        );
        ClientError::stale(&self.path)
    }

    /// Returns a better error than `error` if a look-up explains it: that the path does not exist, or is no directory.
    async fn explain(&self, service: &Arc<MetadataService>, error: ClientError) -> ClientError {
        let at_root = self.below.is_empty();
        if at_root || !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Invalid) {
            return error;
        }
        let path = self.path.clone();
        match service.look_up(&path).await {
            Ok(attr) if !attr.is_dir() => ClientError::NotADirectory { path },
            Err(error @ ClientError::NotFound { .. }) => error,
            Ok(_) | Err(_) => error,
        }
    }
}

/// Starts a listing after `passed`. With `direct` it asks the store, otherwise the directory's owner if there is
/// one.
async fn open_stream(
    service: &Arc<MetadataService>,
    target: &ListedDirectory,
    passed: &ListingPosition,
    direct: bool,
) -> Result<ListingStream, ClientError> {
    let returned = passed
        .filter()
        .map_err(|PositionLost| target.lost_position())?;
    let snapshot = service.cluster.snapshot();
    let ufs = service.cluster.open_store(&snapshot, target.mount).await?;
    let may_be_walked = target.may_use_windows && passed.is_at_start() && !direct;
    if may_be_walked
        && let Some(page) = Box::pin(service.walks.list_from_keys(service, target, &ufs)).await
    {
        return Ok(ListingStream {
            pages: stream::iter([Ok(page)]).boxed(),
            ufs,
            returned,
            by_owner: false,
        });
    }
    // A listing that continues may have begun at the store, whose order the owner's copy need not share.
    let question = match direct || !passed.is_at_start() {
        true => None,
        false => service.owner_query(&snapshot, target.mount, &target.below),
    };
    let by_owner = question.is_some();
    let mut pages = match question {
        Some(mut question) => {
            question.oldest.absence_ms *= u64::from(target.is_requested);
            let walked_ms = target.walk_began.map(|at| age_in_ms(at, clock::now()));
            question.oldest.presence_ms += walked_ms.unwrap_or(0);
            service.pages_by_owner(question)
        }
        None => timed_pages(ufs.list(&target.below)),
    };
    if may_be_walked && ufs.lists_cheaply() {
        let began = clock::now();
        let mut uncounted = Some((Arc::clone(service), target.path.clone()));
        let mount = target.mount;
        let count = move |(entries, asked_at): &TimedPage| {
            // An older page was cached at the owner.
            if let Some((service, dir)) = uncounted.take().filter(|_| *asked_at >= began) {
                service.walks.count(&service, mount, &dir, entries.len());
            }
        };
        pages = pages.inspect_ok(count).boxed();
    }
    Ok(ListingStream {
        ufs,
        pages,
        returned,
        by_owner,
    })
}

/// Pairs each page of a store with the time at which it was requested.
fn timed_pages(pages: EntryStream) -> BoxStream<'static, Result<TimedPage, ClientError>> {
    stream::unfold(pages, |mut pages| async {
        let asked_at = clock::now();
        let page = pages.next().await?;
        let page = page.map(|entries| (entries, asked_at)).map_err(Into::into);
        Some((page, pages))
    })
    .boxed()
}
