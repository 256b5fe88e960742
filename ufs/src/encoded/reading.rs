//! Sizes, listings and reads of encoded files.

use std::ops::Range;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_proto::path::join;
use millpond_proto::{ErrorKind, FileVersion};
use moka::future::Cache;
use moka::policy::EvictionPolicy;

use super::decoder::{ObjectDecoder, ObjectIndex};
use super::names::NameCipher;
use super::{EncodedUfs, etag};
use crate::error::{UfsError, UfsOp};
use crate::metadata::{EntryKind, Metadata, UfsEntry};
use crate::object_call::{ListedVersion, ObjectCall, ObjectInfo, VersionPage};
use crate::ufs::{ByteStream, EntryStream, PathErrors};

/// Memory for the indexes of one mount in bytes, and as much for sizes.
const CACHE_BYTES: u64 = 16 << 20;

/// Memory that an entry of these caches takes beside its path and index, in bytes.
const ENTRY_OVERHEAD: u64 = 256;

/// Objects up to this size that are read whole are fetched with their index, in one request.
const READ_WITH_INDEX: u64 = 1 << 20;

/// Files of a listing whose sizes are read at a time.
const PARALLEL_FILES: usize = 32;

/// Most entries of a page. Each may cost requests, and callers limit the time for a page.
const PAGE: usize = 250;

/// Attempts to find the size of a file that is replaced meanwhile.
const ATTEMPTS: usize = 4;

/// The path of a file, and the version of its object.
type VersionKey = (Box<str>, FileVersion);

/// The indexes and sizes of the objects that were used last. Clones share them.
#[derive(Clone)]
pub(super) struct IndexCache {
    indexes: Cache<VersionKey, ObjectIndex>,
    /// The bytes of the object and of the file. Far more of these fit than of indexes.
    sizes: Cache<VersionKey, (u64, u64)>,
}

impl IndexCache {
    pub(super) fn new() -> Self {
        Self {
            indexes: weighted_cache(ObjectIndex::weight),
            sizes: weighted_cache(|_| 0),
        }
    }
}

/// Creates a cache whose values take `weight` bytes.
fn weighted_cache<V: Clone + Send + Sync + 'static>(weight: fn(&V) -> u64) -> Cache<VersionKey, V> {
    // The index of a huge file must stay too, or it would be read again for every block.
    let weigh = move |(path, _): &VersionKey, value: &V| {
        (path.len() as u64 + weight(value) + ENTRY_OVERHEAD).min(CACHE_BYTES / 8) as u32
    };
    let builder = Cache::builder().max_capacity(CACHE_BYTES).weigher(weigh);
    builder.eviction_policy(EvictionPolicy::lru()).build()
}

impl EncodedUfs {
    /// Returns the metadata of the entry at `path`, whose object has the metadata `stored`.
    pub(super) async fn shown_metadata(
        &self,
        path: &str,
        mut stored: Metadata,
    ) -> Result<Metadata, UfsError> {
        for _ in 0..ATTEMPTS {
            let size = match (stored.kind, &stored.version) {
                (EntryKind::File, Some(version)) => {
                    match self.file_size(path, version, stored.size).await {
                        Err(error) if error.kind() == ErrorKind::Stale => None,
                        Err(error) if is_unreadable(&error) => {
                            return Ok(etag::unreadable_metadata(stored));
                        }
                        size => Some(size?),
                    }
                }
                (EntryKind::File, None) => None,
                (EntryKind::Symlink, _) if self.names.is_some() => {
                    Some(NameCipher::plain_len(stored.size))
                }
                _ => Some(stored.size),
            };
            if let Some(size) = size {
                return Ok(etag::shown_metadata(stored, size));
            }
            stored = self
                .inner
                .stat(&self.stored_path(UfsOp::Stat, path)?)
                .await?;
        }
        Err(self.error(
            ErrorKind::Busy,
            UfsOp::Stat,
            path,
            "the file is replaced all the time",
        ))
    }

    /// Does the same as [`shown_metadata`](Self::shown_metadata) for the version `id` of an object.
    pub(super) async fn shown_version(
        &self,
        path: &str,
        id: &str,
        stored: Metadata,
    ) -> Result<Metadata, UfsError> {
        let size = self
            .file_size(
                path,
                &FileVersion::of_id(id, stored.version.as_ref()),
                stored.size,
            )
            .await?;
        Ok(etag::shown_metadata(stored, size))
    }

    /// Converts a page with the versions of objects below `dir` to those of files.
    pub(super) async fn shown_versions(
        &self,
        dir: &str,
        mut page: VersionPage,
    ) -> Result<VersionPage, UfsError> {
        let convert = |mut version: ListedVersion| async move {
            let path = self.shown_path(&version.path);
            let Some(path) = path.filter(|path| !path.is_empty() && !path.ends_with('/')) else {
                return Ok(None);
            };
            if !version.is_delete_marker {
                version.metadata = self
                    .shown_version(&join(dir, &path), &version.id, version.metadata)
                    .await?;
            }
            Ok::<_, UfsError>(Some(ListedVersion { path, ..version }))
        };
        let versions = stream::iter(page.versions)
            .map(convert)
            .buffered(PARALLEL_FILES);
        let versions: Vec<_> = versions.try_collect().await?;
        page.versions = versions.into_iter().flatten().collect();
        Ok(page)
    }

    /// Lists the directory `dir`, whose stored path is `stored_dir`.
    pub(super) fn list_decoded(&self, dir: &str, stored_dir: &str) -> EntryStream {
        let state = (
            self.clone(),
            dir.to_owned(),
            self.inner.list(stored_dir),
            Vec::new(),
        );
        stream::try_unfold(state, |(ufs, dir, mut pages, mut page)| async move {
            if page.is_empty() {
                match pages.try_next().await? {
                    Some(next) => page = next,
                    None => return Ok(None),
                }
            }
            let rest = page.split_off(page.len().min(PAGE));
            let entries = stream::iter(page).map(|entry| ufs.shown_entry(&dir, entry));
            let entries: Vec<_> = entries.buffered(PARALLEL_FILES).try_collect().await?;
            Ok(Some((
                entries.into_iter().flatten().collect(),
                (ufs, dir, pages, rest),
            )))
        })
        .boxed()
    }

    /// Reads the bytes `range`, which is not empty, of the file at `path`.
    pub(super) async fn read_decoded(
        &self,
        path: &str,
        version: &FileVersion,
        range: Range<u64>,
    ) -> Result<ByteStream, UfsError> {
        let stored_path = self.stored_path(UfsOp::Read, path)?;
        if etag::is_unreadable(version) {
            let stored = self.inner.stat(&stored_path).await?;
            if let Some(present) = &stored.version {
                self.file_size(path, present, stored.size).await?;
            }
            return Err(self.error(
                ErrorKind::Stale,
                UfsOp::Read,
                path,
                "the file has become readable",
            ));
        }
        let version = etag::stored_version(version);
        let mut decoder = self.decoder(path, &stored_path, &version);
        let index = self
            .index(&mut decoder, None, range.end - range.start)
            .await?;
        if range.end > index.size {
            // The index may be cached, and a replaced object must be reported as such.
            self.stored_size(&stored_path, &version).await?;
            let cause = format!("bytes {range:?} are not within its {} bytes", index.size);
            return Err(self.error(ErrorKind::Invalid, UfsOp::Read, path, &cause));
        }
        decoder.read(&index, range).await
    }

    /// Converts an entry of the directory `dir`. Returns `None` if it is gone, or has a foreign name.
    async fn shown_entry(&self, dir: &str, stored: UfsEntry) -> Result<Option<UfsEntry>, UfsError> {
        let Some(name) = self.shown_path(&stored.name) else {
            self.foreign_names.call_once(|| {
                tracing::warn!(
                    ufs = self.inner.uri(),
                    dir,
                    "names that this keyset did not encrypt are hidden; logged once per mount"
                );
            });
            return Ok(None);
        };
        match self
            .shown_metadata(&join(dir, &name), stored.metadata)
            .await
        {
            Ok(metadata) => Ok(Some(UfsEntry { name, metadata })),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the size of the file at `path`, whose object has `stored` bytes in `version`.
    async fn file_size(
        &self,
        path: &str,
        version: &FileVersion,
        stored: u64,
    ) -> Result<u64, UfsError> {
        let key = (path.into(), version.clone());
        if let Some((_, size)) = self.indexes.sizes.get(&key).await {
            return Ok(size);
        }
        let keys = self.keys.as_ref().filter(|_| !self.compresses);
        let size = match keys.and_then(|keys| keys.layout.plain_size(stored)) {
            Some(size) if size > 0 => size,
            // Nobody reads an empty file, so it is authenticated here.
            _ => {
                let stored_path = self.stored_path(UfsOp::Stat, path)?;
                let mut decoder = self.decoder(path, &stored_path, version);
                self.index(&mut decoder, Some(stored), 0).await?.size
            }
        };
        self.indexes.sizes.insert(key, (stored, size)).await;
        Ok(size)
    }

    /// Returns the index of the decoder's object, which is read once for all callers. `stored` is the
    /// object's size if the caller knows it, and `wanted` the number of bytes that it will read.
    async fn index(
        &self,
        decoder: &mut ObjectDecoder<'_>,
        stored: Option<u64>,
        wanted: u64,
    ) -> Result<ObjectIndex, UfsError> {
        let key: VersionKey = (decoder.path.into(), decoder.version.clone());
        let read = Box::pin(async {
            let cached = self.indexes.sizes.get(&key).await.map(|(stored, _)| stored);
            let stored = match stored.or(cached) {
                Some(stored) => stored,
                None => {
                    self.stored_size(decoder.stored_path, decoder.version)
                        .await?
                }
            };
            let is_needed_whole = stored <= READ_WITH_INDEX && wanted >= stored / 2;
            decoder
                .read_index(
                    self.keys.as_deref(),
                    self.compresses,
                    stored,
                    is_needed_whole,
                )
                .await
        });
        let index = self.indexes.indexes.try_get_with_by_ref(&key, read).await;
        index.map_err(|error| UfsError::clone(&error))
    }

    /// Asks the store for the size of an object in `version`. Fails with `Stale` if it was replaced.
    async fn stored_size(&self, stored_path: &str, version: &FileVersion) -> Result<u64, UfsError> {
        if let Some(id) = version.store_id() {
            let call = ObjectCall::Describe(Some(id.to_owned()));
            let info = ObjectInfo::try_from(self.inner.object_call(stored_path, &call).await?)?;
            return Ok(info.metadata.size);
        }
        let metadata = self.inner.stat(stored_path).await?;
        match metadata.version.as_ref() == Some(version) {
            true => Ok(metadata.size),
            false => Err(self.error(
                ErrorKind::Stale,
                UfsOp::Read,
                stored_path,
                "the object was replaced",
            )),
        }
    }

    fn decoder<'a>(
        &'a self,
        path: &'a str,
        stored_path: &'a str,
        version: &'a FileVersion,
    ) -> ObjectDecoder<'a> {
        ObjectDecoder {
            ufs: &*self.inner,
            path,
            stored_path,
            version,
            head: Bytes::new(),
        }
    }
}

/// Reports whether `error` is about one object, which must not keep its directory from being listed.
fn is_unreadable(error: &UfsError) -> bool {
    matches!(error.kind(), ErrorKind::Corrupt | ErrorKind::Denied) || error.refusal().is_some()
}
