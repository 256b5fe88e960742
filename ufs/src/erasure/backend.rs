//! The store as an [`ObjectBackend`].

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_proto::FileVersion;
use tokio::task::JoinSet;

use super::ErasureStore;
use super::fault::Fault;
use super::read::Reader;
use super::settings::Settings;
use super::shard::Record;
use super::upload::ErasureUpload;
use crate::context::UfsContext;
use crate::error::{UfsError, UfsOp};
use crate::held::{HeldVersion, HeldVersions};
use crate::metadata::Metadata;
use crate::object::{
    BackendTraits, DescribedObject, ExtraHeaders, HeadResult, JoinBackend, ObjectBackend,
    ObjectMeta, ObjectWriter, RawPage, RawUploads, TagBackend, relative_batch, tags_from_header,
    tags_to_header,
};
use crate::object_call::{
    JoinEnd, KeyBatch, KeyQuery, KeyState, ObjectInfo, ObjectTags, PartMove, STANDARD_HEADERS,
};
use crate::options::OptionSet;
use crate::ufs::ByteStream;
use crate::uri::UfsUri;
use crate::write::{Abilities, Condition, Space, Upload};

/// Name of the header with the tags.
const TAGS: &str = "tags";

/// Keys on a page of a flat listing.
const FLAT_PAGE: usize = 1000;

/// An open store, with its background work.
#[derive(Debug)]
pub(crate) struct ErasureBackend {
    store: Arc<ErasureStore>,
    held: HeldVersions<(String, FileVersion), Reader>,
    _background: JoinSet<()>,
}

impl ErasureBackend {
    /// Opens the store of `uri`, which must have enough disks to be read.
    pub(crate) async fn open(
        uri: &UfsUri,
        options: &OptionSet<'_>,
        context: &UfsContext,
    ) -> Result<Self, UfsError> {
        let store =
            ErasureStore::with_settings(Settings::new(uri, options, context)?, context).await?;
        store
            .check_readable()
            .map_err(|fault| fault.at(UfsOp::Open, uri.to_string()))?;
        let mut background = JoinSet::new();
        background.spawn(Arc::clone(&store).maintain());
        Ok(Self {
            store,
            held: HeldVersions::default(),
            _background: background,
        })
    }

    /// Returns the function that turns a fault into the error of `op` on `key`.
    fn failed(&self, op: UfsOp, key: &str) -> impl FnOnce(Fault) -> UfsError {
        move |fault| self.store.error(op, key, fault)
    }

    async fn object(&self, key: &str) -> Result<Option<Arc<Record>>, UfsError> {
        let survey = self.store.look_up(key, false).await;
        survey
            .and_then(|survey| survey.object())
            .map_err(self.failed(UfsOp::Stat, key))
    }
}

impl Drop for ErasureBackend {
    fn drop(&mut self) {
        self.store.metrics.hide(&self.store.settings.name);
    }
}

impl Record {
    /// Returns a record without content.
    pub(super) fn new(key: &str, extra: &ExtraHeaders) -> Self {
        let headers = extra
            .system
            .iter()
            .map(|(name, value)| ((*name).to_owned(), value.clone()));
        Self {
            key: key.to_owned(),
            headers: headers.collect(),
            user: extra.user.clone(),
            ..Self::default()
        }
    }

    pub(super) fn version(&self) -> FileVersion {
        FileVersion::ETag(self.etag.as_str().into())
    }

    pub(super) fn meta(&self) -> ObjectMeta {
        ObjectMeta {
            key: self.key.clone(),
            size: self.size(),
            version: Some(self.version()),
            mtime: Some(SystemTime::UNIX_EPOCH + Duration::from_nanos(self.modified)),
        }
    }

    fn extra(&self) -> ExtraHeaders {
        let stored = |name| Some((name, self.headers.get(name)?.clone()));
        let system = STANDARD_HEADERS
            .into_iter()
            .chain([TAGS])
            .filter_map(stored)
            .collect();
        ExtraHeaders {
            system,
            user: self.user.clone(),
        }
    }
}

#[async_trait]
impl ObjectBackend for ErasureBackend {
    fn uri_of(&self, key: &str) -> String {
        self.store.uri_of(key)
    }

    fn traits(&self) -> BackendTraits {
        BackendTraits {
            prefers_head: true,
            // A key of S3, below the name of its bucket and a prefix.
            max_key_len: 1024 + 256,
            describes_reads: false,
            ..BackendTraits::S3
        }
    }

    fn space(&self) -> Option<Space> {
        self.store.space()
    }

    async fn hold(
        &self,
        key: &str,
        version: &FileVersion,
    ) -> Result<Option<HeldVersion>, UfsError> {
        let reader = Reader::open(&self.store, key, Some(version)).await;
        let reader = reader.map_err(self.failed(UfsOp::Read, key))?;
        Ok(Some(
            self.held.hold((key.to_owned(), version.clone()), reader),
        ))
    }

    async fn any_names(&self, below: &str, most: usize) -> Result<Option<RawPage>, UfsError> {
        let page = self.store.sample(below.to_owned(), most).await;
        page.map(Some).map_err(self.failed(UfsOp::List, below))
    }

    async fn page(
        &self,
        prefix: &str,
        token: Option<String>,
        max: usize,
    ) -> Result<RawPage, UfsError> {
        let page = self.store.list(prefix, token, max, false).await;
        page.map_err(self.failed(UfsOp::List, prefix))
    }

    async fn flat_page(&self, prefix: &str, token: Option<String>) -> Result<RawPage, UfsError> {
        let page = self.store.list(prefix, token, FLAT_PAGE, true).await;
        page.map_err(self.failed(UfsOp::List, prefix))
    }

    async fn head(&self, key: &str) -> Result<HeadResult, UfsError> {
        let object = self.object(key).await?;
        Ok(object.map_or(HeadResult::Nothing, |record| {
            HeadResult::Object(record.meta())
        }))
    }

    async fn get(
        &self,
        key: &str,
        version: &FileVersion,
        range: Range<u64>,
        _: bool,
    ) -> Result<(ByteStream, Option<DescribedObject>), UfsError> {
        let reader = Reader::open(&self.store, key, Some(version)).await;
        let held = || self.held.get(&(key.to_owned(), version.clone()));
        let batches = reader
            .or_else(|fault| held().map(Arc::unwrap_or_clone).ok_or(fault))
            .and_then(|reader| reader.stream(range))
            .map_err(self.failed(UfsOp::Read, key))?;
        let uri = self.uri_of(key);
        let batches = batches.map_err(move |fault| fault.at(UfsOp::Read, uri.clone()));
        let pieces = batches.map_ok(|pieces| stream::iter(pieces).map(Ok));
        Ok((pieces.try_flatten().boxed(), None))
    }

    fn writer(&self) -> &dyn ObjectWriter {
        self
    }
}

#[async_trait]
impl ObjectWriter for ErasureBackend {
    fn abilities(&self) -> Abilities {
        Abilities::of_own_objects()
    }

    fn tagging(&self) -> Option<&dyn TagBackend> {
        Some(self)
    }

    fn joining(&self) -> Option<&dyn JoinBackend> {
        Some(self)
    }

    async fn describe(&self, key: &str) -> Result<Option<(ObjectMeta, ExtraHeaders)>, UfsError> {
        Ok(self
            .object(key)
            .await?
            .map(|record| (record.meta(), record.extra())))
    }

    async fn list_keys(&self, below: &str, query: &KeyQuery) -> Result<Option<KeyBatch>, UfsError> {
        let after = match query.after.split_once('/') {
            // That directory may have further keys.
            Some((dir, _)) if query.is_shallow => dir,
            _ => &query.after,
        };
        let after = query
            .token
            .clone()
            .or_else(|| (!after.is_empty()).then(|| [below, after].concat()));
        let prefix = [below, &query.prefix].concat();
        let page = self
            .store
            .list(&prefix, after, query.limit as usize, !query.is_shallow)
            .await;
        let page = page.map_err(self.failed(UfsOp::List, &prefix))?;
        let objects = page.objects.into_iter().map(|object| match object.version {
            Some(_) => (object.key, KeyState::Undescribed),
            // Describing a lost object would make the whole listing fail.
            None => {
                let info = ObjectInfo::plain(Metadata::file(object.size, None, None));
                (object.key, KeyState::Described(Box::new(info)))
            }
        });
        let directories = page
            .prefixes
            .into_iter()
            .map(|key| (key, KeyState::Directory));
        Ok(Some(relative_batch(
            below,
            objects.chain(directories),
            page.next,
        )))
    }

    async fn put_object(
        &self,
        op: UfsOp,
        key: &str,
        data: Bytes,
        extra: &ExtraHeaders,
        condition: &Condition,
    ) -> Result<ObjectMeta, UfsError> {
        let written = self
            .store
            .write(Record::new(key, extra), data, condition)
            .await;
        Ok(written.map_err(self.failed(op, key))?.meta())
    }

    async fn delete(&self, op: UfsOp, key: &str) -> Result<(), UfsError> {
        let removed = self.store.remove(key, &Condition::Any).await;
        removed.map_err(self.failed(op, key))
    }

    async fn delete_if(&self, key: &str, version: &FileVersion) -> Result<bool, UfsError> {
        let removed = self
            .store
            .remove(key, &Condition::Version(version.clone()))
            .await;
        removed
            .map(|()| true)
            .map_err(self.failed(UfsOp::Remove, key))
    }

    async fn copy(
        &self,
        op: UfsOp,
        from: &ObjectMeta,
        key: &str,
        extra: Option<&ExtraHeaders>,
        condition: &Condition,
    ) -> Result<ObjectMeta, UfsError> {
        let source = Reader::open(&self.store, &from.key, from.version.as_ref()).await;
        let source = source.map_err(self.failed(op, &from.key))?;
        let record = Record::new(
            key,
            &extra.cloned().unwrap_or_else(|| source.record.extra()),
        );
        // A copy onto itself must not undo a write that comes in between.
        let unchanged = Condition::Version(source.record.version());
        let is_in_place = from.key == key && *condition == Condition::Any;
        let copied = self
            .store
            .copy(
                source,
                record,
                if is_in_place { &unchanged } else { condition },
            )
            .await;
        Ok(copied.map_err(self.failed(op, key))?.meta())
    }

    async fn upload(&self, key: &str, extra: &ExtraHeaders) -> Result<Box<dyn Upload>, UfsError> {
        let upload = ErasureUpload::begin(&self.store, Record::new(key, extra)).await;
        Ok(Box::new(upload.map_err(self.failed(UfsOp::Upload, key))?))
    }

    async fn uploads(&self, prefix: &str, _: Option<String>) -> Result<RawUploads, UfsError> {
        let uploads = self
            .store
            .uploads(prefix)
            .await
            .map_err(self.failed(UfsOp::List, prefix))?;
        Ok(RawUploads {
            uploads,
            next: None,
        })
    }

    async fn abort(&self, key: &str, id: &str) -> Result<(), UfsError> {
        self.store
            .abort_upload(key, id)
            .await
            .map_err(self.failed(UfsOp::Upload, key))
    }
}

#[async_trait]
impl JoinBackend for ErasureBackend {
    async fn move_part(&self, part: &PartMove) -> Result<u64, UfsError> {
        let moved = self.store.move_part(part).await;
        moved.map_err(self.failed(UfsOp::Upload, &part.path))
    }

    async fn finish_join(
        &self,
        key: &str,
        extra: &ExtraHeaders,
        end: &JoinEnd,
    ) -> Result<ObjectMeta, UfsError> {
        let joined = self.store.finish_join(Record::new(key, extra), end).await;
        Ok(joined.map_err(self.failed(UfsOp::Upload, key))?.meta())
    }
}

#[async_trait]
impl TagBackend for ErasureBackend {
    fn tags_header(&self) -> &'static str {
        TAGS
    }

    async fn tags(&self, key: &str, _: Option<&str>) -> Result<ObjectTags, UfsError> {
        let record = self.object(key).await?.ok_or(Fault::NotFound);
        let record = record.map_err(self.failed(UfsOp::GetAttributes, key))?;
        Ok(tags_from_header(
            record.headers.get(TAGS).map_or("", String::as_str),
        ))
    }

    async fn set_tags(
        &self,
        key: &str,
        _: Option<&str>,
        tags: &ObjectTags,
    ) -> Result<(), UfsError> {
        let rewritten = async {
            let source = Reader::open(&self.store, key, None).await?;
            let mut record = Record::clone(&source.record);
            record.headers.insert(TAGS.to_owned(), tags_to_header(tags));
            let unchanged = Condition::Version(record.version());
            self.store.copy(source, record, &unchanged).await
        };
        rewritten
            .await
            .map(drop)
            .map_err(self.failed(UfsOp::SetAttributes, key))
    }
}
