//! Files and directories over keys: the behaviour that all object stores share.
//!
//! [`ObjectUfs`] applies the rules of the crate's documentation to an [`ObjectBackend`], which
//! knows only keys. [`store`] has the backend of real stores, [`crate::memory`] that of the memory
//! store.

mod attributes;
mod awaited_reads;
pub(crate) mod azure;
mod backend;
mod backslash;
pub(crate) mod body_watch;
mod bucket_reader;
mod call_log;
mod changes;
mod client;
mod credentials;
mod exact_length;
mod failure;
pub(crate) mod gcs;
mod headers;
mod hidden_keys;
mod key_listing;
mod key_probe;
mod listing_xml;
mod lookup;
mod network;
mod nonce;
mod notices;
mod object_calls;
mod paged_keys;
mod pager;
mod parts;
mod permanent_refusal;
pub(crate) mod posix;
mod refusal_text;
mod rename;
mod resolver;
mod retry;
pub(crate) mod s3;
mod sorted_keys;
mod store;
mod tags;
mod target;
mod trusted_roots;
mod xml;

use std::collections::{HashSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use millpond_proto::{ErrorKind, FileVersion, Refusal, SpecialFile};

pub use awaited_reads::NextDescription;
pub(crate) use backend::{
    BackendTraits, DescribedObject, ExtraHeaders, HeadResult, JoinBackend, ObjectBackend,
    ObjectMeta, ObjectWriter, RawPage, RawUploads, TagBackend,
};
pub(crate) use call_log::is_throttled;
pub(crate) use exact_length::check_length;
pub(crate) use key_listing::relative_batch;
pub(crate) use network::install_crypto;
pub(crate) use parts::SentParts;
pub(crate) use retry::requested_pause;
pub(crate) use tags::{tags_from_header, tags_to_header};

use crate::context::UfsContext;
use crate::error::{UfsError, UfsOp};
use crate::held::HeldVersion;
use crate::metadata::{Metadata, NamePage, SortedKeys};
use crate::metrics::UfsMetrics;
use crate::name::{self, KeyPrefix, UNFINISHED};
use crate::object::awaited_reads::AwaitedReads;
use crate::object::backslash::TriedBackslash;
use crate::object::changes::{DirectoryMode, Expected};
use crate::object::headers::ContentTypes;
use crate::object::pager::EntryPager;
use crate::object::posix::PosixAttributes;
use crate::object_call::{ObjectAnswer, ObjectCall};
use crate::options::OptionSet;
use crate::ufs::{ByteStream, EntryStream, PathErrors, Ufs};
use crate::uri::UfsUri;
use crate::write::{
    Abilities, AttributeChange, Attributes, Condition, RemoveMode, RenameMode, Space,
    UnfinishedStream, Upload,
};

/// Most names that S3 returns on one page.
const MAX_PAGE: usize = 1000;

/// An object store, or the part of it below a prefix, as a file tree.
pub(crate) struct ObjectUfs(Arc<ObjectTree>);

/// The state of an [`ObjectUfs`], which its streams and uploads share.
struct ObjectTree {
    uri: String,
    prefix: KeyPrefix,
    backend: Box<dyn ObjectBackend>,
    /// Names that one request of a listing asks for.
    page_size: usize,
    /// False if the option `flat_listing` forbids listings without a delimiter.
    lists_flat: bool,
    /// See [`Ufs::lists_from_any_key`].
    lists_from_any_key: bool,
    directories: DirectoryMode,
    attributes: PosixAttributes,
    content_types: ContentTypes,
    metrics: Arc<UfsMetrics>,
    /// A warning about hidden names was logged.
    warned: AtomicBool,
    /// Looking up a path takes a HEAD and a listing, not only a listing.
    needs_head: AtomicBool,
    /// The store was found to list its keys in another order than that of their bytes.
    is_unordered: AtomicBool,
    backslash: TriedBackslash,
    /// The latest objects that were copied onto themselves.
    self_copies: parking_lot::Mutex<VecDeque<attributes::SelfCopy>>,
    awaited_reads: Arc<AwaitedReads>,
}

impl ObjectUfs {
    /// Creates the tree of the keys that `backend` has below the prefix of `uri`.
    pub(crate) fn new(
        backend: Box<dyn ObjectBackend>,
        uri: &UfsUri,
        options: &OptionSet<'_>,
        context: &UfsContext,
    ) -> Result<Self, UfsError> {
        let traits = backend.traits();
        Ok(Self(Arc::new(ObjectTree {
            uri: uri.to_string(),
            prefix: KeyPrefix::new(uri.root()),
            needs_head: AtomicBool::new(
                traits.prefers_head || !traits.sorts_keys || !traits.pages_show_their_prefix,
            ),
            lists_from_any_key: options.flag("list_from_any_key", traits.lists_from_any_key)?,
            backend,
            page_size: options.number("page_size", MAX_PAGE, 1, MAX_PAGE)?,
            lists_flat: options.flag("flat_listing", true)?,
            directories: DirectoryMode::from_options(options)?,
            attributes: PosixAttributes::from_options(options)?,
            content_types: ContentTypes::from_options(options)?,
            metrics: Arc::clone(&context.metrics),
            warned: AtomicBool::new(false),
            is_unordered: AtomicBool::new(false),
            backslash: TriedBackslash::default(),
            self_copies: parking_lot::Mutex::default(),
            awaited_reads: Arc::default(),
        })))
    }

    /// Lists the directory `dir`, and asks for the attributes of each entry if it `adds_attributes`.
    fn list_pages(&self, dir: &str, adds_attributes: bool) -> EntryStream {
        let below = match self.0.directory(dir) {
            Ok(below) => below,
            Err(error) => return futures::stream::iter([Err(error)]).boxed(),
        };
        let state = TreeListing {
            pager: EntryPager::new(&below, self.0.backend.traits().sorts_keys),
            inner: Arc::clone(&self.0),
            dir: dir.to_owned(),
            below,
            next: NextPage::First,
            folder_blobs: None,
        };
        futures::stream::try_unfold(state, move |mut state| async move {
            let token = match std::mem::replace(&mut state.next, NextPage::Done) {
                NextPage::First => None,
                NextPage::After(token) => Some(token),
                NextPage::Done => return Ok(None),
            };
            let inner = &state.inner;
            let mut raw = inner
                .backend
                .page(&state.below, token, inner.page_size)
                .await?;
            if let Some(token) = &raw.next {
                state.next = NextPage::After(token.clone());
            }
            if let Some(keys) = raw.folder_blobs.take() {
                state.folder_blobs.get_or_insert_default().extend(keys);
            }
            let mut page = state.pager.add_page(raw);
            page.hidden += inner.hide_backslashes(&mut page.entries);
            inner.count_hidden(&state.dir, page.hidden);
            // Only the last page shows that no key begins with the directory's name.
            if matches!(state.next, NextPage::Done)
                && !state.pager.exists()
                && !state.dir.is_empty()
                && !inner.is_stored_directory(&state.below).await?
            {
                return Err(inner.not_found(UfsOp::List, &state.dir));
            }
            inner
                .find_folder_blobs(&state.below, state.folder_blobs.as_ref(), &mut page.entries)
                .await?;
            let entries = match adds_attributes {
                true => inner.add_attributes(&state.below, page.entries).await?,
                false => page.entries,
            };
            Ok(Some((entries, state)))
        })
        .boxed()
    }
}

#[async_trait]
impl Ufs for ObjectUfs {
    fn uri(&self) -> &str {
        &self.0.uri
    }

    fn object_uri(&self, path: &str) -> String {
        self.0.object_uri(path)
    }

    async fn stat(&self, path: &str) -> Result<Metadata, UfsError> {
        self.0.stat(path).await
    }

    fn list(&self, dir: &str) -> EntryStream {
        self.list_pages(dir, self.0.attributes.are_read())
    }

    fn list_without_attributes(&self, dir: &str) -> EntryStream {
        self.list_pages(dir, false)
    }

    fn lists_cheaply(&self) -> bool {
        // Attributes take a request for each entry.
        !self.0.attributes.are_read()
    }

    fn lists_from_any_key(&self) -> bool {
        self.0.lists_from_any_key
    }

    async fn names(&self, dir: &str, start: &str, most: usize) -> Result<NamePage, UfsError> {
        self.0.names(dir, start, most).await
    }

    async fn sorted_keys(
        &self,
        dir: &str,
        after: &str,
        token: Option<String>,
    ) -> Result<SortedKeys, UfsError> {
        self.0.sorted_keys(dir, after, token).await
    }

    async fn read(
        &self,
        path: &str,
        version: &FileVersion,
        range: Range<u64>,
    ) -> Result<ByteStream, UfsError> {
        if range.is_empty() {
            return Ok(futures::stream::empty().boxed());
        }
        let key = self.0.key(UfsOp::Read, path)?;
        let len = range.end - range.start;
        // A read of a version id says nothing about the latest object.
        let waiter = self.0.awaited_reads.take(path);
        let waiter = waiter.filter(|_| matches!(version, FileVersion::ETag(_)));
        let (stream, found) = self
            .0
            .backend
            .get(&key, version, range, waiter.is_some())
            .await?;
        if let Some((waiter, found)) = waiter.zip(found) {
            // The waiter may have given up.
            let _ = waiter.send(self.0.info_of(found));
        }
        Ok(check_length(stream, len, self.0.object_uri(path)))
    }

    fn describe_next_read(&self, path: &str) -> Option<NextDescription> {
        let describes = self.0.backend.traits().describes_reads;
        describes.then(|| self.0.awaited_reads.add(path))
    }

    async fn read_link(&self, path: &str) -> Result<String, UfsError> {
        self.0.check(UfsOp::ReadLink, path)?;
        self.0.read_link(path).await
    }

    async fn check_name(&self, path: &str) -> Result<(), UfsError> {
        self.0.writable_key(UfsOp::Put, path).await.map(drop)
    }

    fn abilities(&self) -> Abilities {
        let abilities = self.0.writer().abilities();
        let kept = abilities.write && self.0.attributes.are_written();
        Abilities {
            attributes: kept,
            symlinks: kept,
            ..abilities
        }
    }

    async fn find_conditions(&self) -> Result<(), UfsError> {
        let trial = |key: String| async move { self.0.writer().find_conditions(&key).await };
        self.0.with_trial_key(trial).await
    }

    async fn space(&self) -> Result<Option<Space>, UfsError> {
        Ok(self.0.backend.space())
    }

    fn caveat(&self) -> Option<String> {
        self.0.writer().caveat().map(str::to_owned)
    }

    async fn put(
        &self,
        path: &str,
        data: Bytes,
        attributes: &Attributes,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        self.0.put(path, data, attributes, condition).await
    }

    async fn upload(
        &self,
        path: &str,
        attributes: &Attributes,
        is_conditional: bool,
    ) -> Result<Box<dyn Upload>, UfsError> {
        let tree = Arc::clone(&self.0);
        tree.upload(path, attributes, is_conditional).await
    }

    fn unfinished_uploads(&self, dir: &str) -> UnfinishedStream {
        Arc::clone(&self.0).unfinished_uploads(dir)
    }

    async fn abort_upload(&self, path: &str, id: &str) -> Result<(), UfsError> {
        let key = self.0.writable_key(UfsOp::Upload, path).await?;
        self.0.writer().abort(&key, id).await
    }

    async fn copy(
        &self,
        from: &str,
        seen: Option<&Metadata>,
        to: &str,
        condition: &Condition,
    ) -> Result<Metadata, UfsError> {
        self.0.copy(from, seen, to, condition).await
    }

    async fn rename(&self, from: &str, to: &str, mode: RenameMode) -> Result<(), UfsError> {
        self.0.rename(from, to, mode).await
    }

    async fn remove(&self, path: &str, mode: RemoveMode<'_>) -> Result<(), UfsError> {
        let (expected, directories) = match mode {
            RemoveMode::Any => (Expected::AnyFile, self.0.directories),
            RemoveMode::Copied(version) => (Expected::Version(version), self.0.directories),
            RemoveMode::BesideCopy(copied) => (Expected::Version(copied), DirectoryMode::Implicit),
            RemoveMode::Member => {
                let key = self.0.writable_key(UfsOp::Remove, path).await?;
                return self.0.writer().delete(UfsOp::Remove, &key).await;
            }
        };
        self.0.remove(path, expected, directories).await.map(drop)
    }

    async fn remove_seen(&self, path: &str) -> Result<bool, UfsError> {
        let removal = self.0.remove(path, Expected::SeenFile, self.0.directories);
        removal.await
    }

    async fn hold(
        &self,
        path: &str,
        version: &FileVersion,
    ) -> Result<Option<HeldVersion>, UfsError> {
        let key = self.0.key(UfsOp::Read, path)?;
        self.0.backend.hold(&key, version).await
    }

    async fn create_dir(&self, path: &str, attributes: &Attributes) -> Result<(), UfsError> {
        self.0.create_dir(path, attributes).await
    }

    async fn remove_dir(&self, path: &str) -> Result<(), UfsError> {
        self.0.remove_dir(path).await
    }

    async fn symlink(
        &self,
        path: &str,
        target: &str,
        attributes: &Attributes,
    ) -> Result<(), UfsError> {
        self.0.symlink(path, target, attributes).await
    }

    async fn hard_link(&self, _: &str, to: &str) -> Result<(), UfsError> {
        self.0.check(UfsOp::Link, to)?;
        let cause = "an object cannot have hard links";
        Err(self.refused(Refusal::NotPermitted, UfsOp::Link, to, cause))
    }

    async fn make_special(
        &self,
        path: &str,
        special: SpecialFile,
        _: &Attributes,
    ) -> Result<(), UfsError> {
        let op = UfsOp::MakeSpecial;
        self.0.check(op, path)?;
        let cause = format!("an object cannot be a {special}");
        Err(self.refused(Refusal::NotPermitted, op, path, &cause))
    }

    async fn attributes(
        &self,
        path: &str,
        seen: Option<&Metadata>,
    ) -> Result<Attributes, UfsError> {
        self.0.all_attributes(path, seen).await
    }

    async fn object_call(&self, path: &str, call: &ObjectCall) -> Result<ObjectAnswer, UfsError> {
        self.0.object_call(path, call).await
    }

    async fn check_attributes(&self, path: &str, attributes: &Attributes) -> Result<(), UfsError> {
        self.0.check_attributes(path, attributes).await
    }

    async fn set_attributes(
        &self,
        path: &str,
        seen: Option<&Metadata>,
        change: &AttributeChange,
    ) -> Result<Metadata, UfsError> {
        self.0.set_attributes(path, seen, change).await
    }
}

impl ObjectTree {
    /// Returns the part of the backend that changes objects.
    fn writer(&self) -> &dyn ObjectWriter {
        self.backend.writer()
    }

    fn object_uri(&self, path: &str) -> String {
        match self.prefix.key(path) {
            Some(key) => self.backend.uri_of(&key),
            None => format!("{}/{path}", self.uri),
        }
    }

    async fn stat(&self, path: &str) -> Result<Metadata, UfsError> {
        if path.is_empty() {
            return Ok(Metadata::directory());
        }
        let key = self.key(UfsOp::Stat, path)?;
        let below = format!("{key}/");
        let found = self.find_key(&key, &below).await?;
        let metadata = match found.object {
            _ if found.is_directory => {
                Some(self.directory_metadata(&below, found.is_flagged).await?)
            }
            Some(object) => self.file_metadata(&key, object).await?,
            None => None,
        };
        metadata.ok_or_else(|| self.not_found(UfsOp::Stat, path))
    }

    /// Returns the key at `path`. Fails with `Invalid` for a malformed path, and with `NotFound`
    /// for a path that no visible key has.
    fn key(&self, op: UfsOp, path: &str) -> Result<String, UfsError> {
        self.check(op, path)?;
        self.refuse_backslash(op, path)?;
        self.prefix
            .key(path)
            .ok_or_else(|| self.not_found(op, path))
    }

    /// Returns the prefix of all keys in the directory at `path`.
    fn directory(&self, path: &str) -> Result<String, UfsError> {
        self.check(UfsOp::List, path)?;
        self.refuse_backslash(UfsOp::List, path)?;
        self.prefix
            .directory(path)
            .ok_or_else(|| self.not_found(UfsOp::List, path))
    }

    /// Runs `trial` with a new key in the root of the mount, for an object that tests the store.
    async fn with_trial_key<T, F>(&self, trial: impl Fn(String) -> F) -> Result<T, UfsError>
    where
        F: Future<Output = Result<T, UfsError>>,
    {
        let root = self.directory("")?;
        // Listings hide names with this prefix, in case one is left behind.
        let hidden = format!("{root}{UNFINISHED}trial-{:016x}", rand::random::<u64>());
        match trial(hidden).await {
            // A Millpond gateway refuses the names that it would hide.
            Err(error) if error.kind() == ErrorKind::Invalid => {}
            tried => return tried,
        }
        trial(format!("{root}{}", crate::trial::unused_name())).await
    }

    /// Refuses a malformed path.
    fn check(&self, op: UfsOp, path: &str) -> Result<(), UfsError> {
        name::check_form(op, path, || format!("{}/{path}", self.uri))
    }

    fn not_found(&self, op: UfsOp, path: &str) -> UfsError {
        let cause = "there is neither an object nor a directory";
        self.error(ErrorKind::NotFound, op, path, cause)
    }

    fn error(&self, kind: ErrorKind, op: UfsOp, path: &str, cause: &str) -> UfsError {
        UfsError::new(kind, op, self.object_uri(path), cause)
    }

    /// Counts hidden names, and logs a warning the first time.
    fn count_hidden(&self, dir: &str, hidden: u64) {
        if hidden == 0 {
            return;
        }
        self.metrics.calls.hidden_names.inc_by(hidden);
        if !self.warned.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                ufs = self.uri,
                dir,
                hidden,
                "some keys are hidden because they cannot be file names: they are empty, \
                 . or .., too long, have control characters, or there \
                 is a directory of the same name; logged once per mount, \
                 counted in millpond_ufs_hidden_names_total"
            );
        }
    }
}

/// The state of a directory listing between two pages.
struct TreeListing {
    inner: Arc<ObjectTree>,
    dir: String,
    below: String,
    pager: EntryPager,
    next: NextPage,
    /// The folder blobs of all pages so far, because the pager holds entries back.
    folder_blobs: Option<HashSet<String>>,
}

/// The next page of a listing.
enum NextPage {
    First,
    After(String),
    Done,
}

millpond_proto::debug_fields!(ObjectUfs as it { uri: it.0.uri, backend: it.0.backend });
