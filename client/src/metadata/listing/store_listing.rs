//! One listing of a store, page by page. If it breaks off, it continues where it stopped.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use millpond_names::NamesPage;
use millpond_proto::{ErrorKind, MountId};
use millpond_ufs::Ufs;
use millpond_ufs::ufs::EntryStream;
use tokio::time::{sleep, timeout_at};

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
    /// Names that mounts hide.
    pub(super) hidden: HashSet<String>,
    /// True if it is no error if the store does not have the directory.
    pub(super) may_be_absent: bool,
}

/// The position that a listing has reached, from which another listing of the same directory can continue.
#[derive(Debug, Default, Clone)]
pub(super) struct ListingPosition {
    /// Entries so far, hidden ones included.
    count: usize,
    /// The names of the last few entries, in order.
    last: VecDeque<Arc<str>>,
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
    skip: Skip,
    /// True if the pages come from the directory's owner.
    by_owner: bool,
}

/// The entries that a repeated listing has to skip.
enum Skip {
    Nothing,
    /// All entries up to this name.
    To(Arc<str>),
    /// This many entries, since none of the remembered names exists any more.
    Count(usize),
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
                && self.passed.count == 0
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

    /// Returns the next page of the store or the owner, with the entries that are to be skipped. Opens the stream if
    /// there is none.
    async fn next_raw(
        &mut self,
        service: &Arc<MetadataService>,
    ) -> Result<Option<TimedPage>, ClientError> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            None => {
                let stream =
                    open_stream(service, &self.target, self.passed.skip(), self.direct).await?;
                self.stream.insert(stream)
            }
        };
        loop {
            match stream.pages.next().await {
                Some(Ok(page)) => return Ok(Some(page)),
                Some(Err(error)) => return Err(error),
                None => {}
            }
            if !matches!(stream.skip, Skip::To(_)) {
                return Ok(None);
            }
            // The last entry was removed meanwhile. The listing continues after the one before it.
            self.passed.forget_last();
            *stream = open_stream(service, &self.target, self.passed.skip(), self.direct).await?;
        }
    }

    /// Converts the entries of `page` that are new and not hidden, and moves the position past them. Returns `None` if
    /// there are none.
    fn accept(
        &mut self,
        service: &MetadataService,
        (mut page, asked_at): TimedPage,
    ) -> Option<RawPage> {
        let stream = self.stream.as_mut()?;
        match &mut stream.skip {
            Skip::Nothing => {}
            Skip::To(name) => {
                page.drain(..=page.iter().position(|entry| *entry.name == **name)?);
                stream.skip = Skip::Nothing;
            }
            Skip::Count(left) => {
                let passed = page.len().min(*left);
                page.drain(..passed);
                *left -= passed;
                if *left == 0 {
                    stream.skip = Skip::Nothing;
                }
            }
        }
        let ListedDirectory {
            path,
            mount,
            below,
            hidden,
            ..
        } = &self.target;
        self.passed
            .add(page.iter().map(|entry| entry.name.as_str()));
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

impl ListingPosition {
    /// Moves the position past `entries`.
    pub(super) fn skip_past(&mut self, entries: &[DirEntry]) {
        self.add(entries.iter().map(|entry| &*entry.name));
    }

    /// Moves the position past `names`.
    fn add<'a>(&mut self, names: impl ExactSizeIterator<Item = &'a str>) {
        let count = names.len();
        self.count += count;
        self.last
            .extend(names.skip(count.saturating_sub(REMEMBERED)).map(Arc::from));
        while self.last.len() > REMEMBERED {
            self.last.pop_front();
        }
    }

    /// Returns what a listing that continues from here has to skip. If none of the remembered names is left, it counts
    /// entries, which skips too many if further entries were removed.
    fn skip(&self) -> Skip {
        match self.last.back() {
            Some(name) => Skip::To(Arc::clone(name)),
            None if self.count > 0 => Skip::Count(self.count),
            None => Skip::Nothing,
        }
    }

    /// Moves the position back by one entry.
    fn forget_last(&mut self) {
        if self.last.pop_back().is_some() {
            self.count -= 1;
        }
    }
}

/// Starts a listing that skips `skip`. With `direct` it asks the store, otherwise the directory's owner if there is
/// one.
async fn open_stream(
    service: &Arc<MetadataService>,
    target: &ListedDirectory,
    skip: Skip,
    direct: bool,
) -> Result<ListingStream, ClientError> {
    let snapshot = service.cluster.snapshot();
    let ufs = service.cluster.open_store(&snapshot, target.mount).await?;
    // A listing that continues may have begun at the store, whose order the owner's copy need not share.
    let question = match direct || !matches!(skip, Skip::Nothing) {
        true => None,
        false => service.owner_query(&snapshot, target.mount, &target.below),
    };
    Ok(match question {
        Some(mut question) => {
            question.oldest.absence_ms *= u64::from(target.is_requested);
            ListingStream {
                pages: service.pages_by_owner(question),
                ufs,
                skip,
                by_owner: true,
            }
        }
        None => ListingStream {
            pages: timed_pages(ufs.list(&target.below)),
            ufs,
            skip,
            by_owner: false,
        },
    })
}

/// Pairs each page of a store with the time at which it was requested.
fn timed_pages(pages: EntryStream) -> BoxStream<'static, Result<TimedPage, ClientError>> {
    stream::unfold(pages, |mut pages| async {
        let asked_at = Instant::now();
        let page = pages.next().await?;
        let page = page.map(|entries| (entries, asked_at)).map_err(Into::into);
        Some((page, pages))
    })
    .boxed()
}

/// Names that a position remembers. A listing continues after the last of them that still exists.
const REMEMBERED: usize = 8;
