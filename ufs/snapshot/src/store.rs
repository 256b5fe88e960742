//! A snapshot as a read-only store. Names and attributes come from its rows, and bytes from the
//! bucket under their ETags, so its blocks are those of the live mount.

mod files;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_proto::store_kind::is_snapshot;
use millpond_proto::{ErrorKind, FileVersion, MetadataOptions};
use millpond_ufs::name::{MALFORMED, is_well_formed};
use millpond_ufs::object_call::{
    KeyBatch, KeyQuery, KeyState, ObjectAnswer, ObjectCall, ObjectInfo, answer_for_plain_files,
};
use millpond_ufs::ufs::{ByteStream, EntryStream, RangeChooser};
use millpond_ufs::{Metadata, Ufs, UfsContext, UfsEntry, UfsError, UfsOp};
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use self::files::FileReader;
pub(crate) use self::files::is_changed;
use crate::address::{Location, SnapshotName, expand_option};
use crate::data_set::DataSet;
use crate::format::Hash;
use crate::object::{NodeCache, RangeCache};
use crate::pointer;
use crate::reader::Snapshot;
use crate::row::Row;

/// Frames whose rows make one page of a listing.
const FRAMES_PER_PAGE: usize = 4;

/// Opens the snapshot at `uri` without a request. If the URI has no id, the snapshot that is found
/// first under its name is the only one that this store ever shows.
///
/// # Errors
/// `Invalid` for a wrong URI or option; the errors of [`millpond_ufs::open()`].
pub async fn open(
    uri: &str,
    options: &BTreeMap<String, String>,
    context: UfsContext,
    cache: RangeCache,
    nodes: Option<Arc<dyn NodeCache>>,
) -> Result<Arc<dyn Ufs>, UfsError> {
    let (location, name) = Location::of_snapshot(uri, options)?;
    let data_set = DataSet::at(location, context, cache, nodes).await?;
    Ok(Arc::new(SnapshotUfs(Arc::new(SnapshotTree {
        uri: name.uri(data_set.uri()),
        object: name.object(),
        pointer: pointer::path_of(&name.object()),
        id: name.id.map(OnceLock::from).unwrap_or_default(),
        files: FileReader::new(Arc::clone(&data_set.store)),
        opened: Mutex::default(),
        data_set,
        name,
    }))))
}

/// Does the same as [`expand_option`], and adds the id to the URI of a snapshot that lacks one. All
/// hosts of a cluster then show the same snapshot, whenever they open it.
///
/// # Errors
/// The errors of [`open`]; the snapshot is missing or damaged.
pub async fn pin_id(
    uri: &str,
    options: &mut BTreeMap<String, String>,
    context: UfsContext,
) -> Result<String, UfsError> {
    let uri = expand_option(uri, options)?;
    if !is_snapshot(&uri) {
        return Ok(uri);
    }
    let (location, mut name) =
        Location::of_snapshot(&uri, &MetadataOptions::driver_options(options))?;
    if name.id.is_none() {
        let cache = RangeCache::for_memory(0);
        let data_set = DataSet::at(location.clone(), context, cache, None).await?;
        name.id = Some(data_set.snapshot(&name).await?.id);
    }
    Ok(name.uri(&location.source))
}

/// The store of a mounted snapshot.
// It is no layer, since a layer passes new calls on to the live bucket.
#[derive(Debug)]
struct SnapshotUfs(Arc<SnapshotTree>);

/// The state of a [`SnapshotUfs`], which its listings share.
#[derive(Debug)]
struct SnapshotTree {
    uri: String,
    data_set: DataSet,
    name: SnapshotName,
    /// The path at which cache nodes read the snapshot's own object.
    object: String,
    /// The path at which they read the [`pointer`](mod@pointer) to it.
    pointer: String,
    id: OnceLock<Hash>,
    opened: Mutex<Arc<OnceCell<Arc<Snapshot>>>>,
    files: FileReader,
}

impl SnapshotTree {
    /// Returns the snapshot, which the first caller opens.
    async fn snapshot(&self) -> Result<Arc<Snapshot>, UfsError> {
        let opened = Arc::clone(&self.opened.lock());
        let open = async || {
            let name = SnapshotName {
                id: self.id.get().copied(),
                ..self.name.clone()
            };
            let snapshot = Box::pin(self.data_set.snapshot(&name)).await?;
            self.id.get_or_init(|| snapshot.id);
            Ok(Arc::new(snapshot))
        };
        opened.get_or_try_init(open).await.map(Arc::clone)
    }

    /// Returns the bytes of the pointer. Does not open the snapshot, which would read the pointer.
    async fn pointer_bytes(&self) -> Result<Bytes, UfsError> {
        let opened = self.opened.lock().get().map(|it| it.object());
        pointer::encode(match opened {
            Some(object) => object,
            None => self.data_set.object_of(&self.name).await?,
        })
    }

    /// Has the next call search for the object anew if `error` says that it is lost or damaged. An
    /// operator may put it back.
    fn note_failure(&self, error: &UfsError) {
        if error.kind() == ErrorKind::Corrupt {
            *self.opened.lock() = Arc::default();
        }
    }

    /// Returns the row with exactly this `path`.
    async fn row(&self, snapshot: &Snapshot, path: &str) -> Result<Option<Row>, UfsError> {
        let found = snapshot.row(path).await;
        found.inspect_err(|error| self.note_failure(error))
    }

    async fn stat(&self, op: UfsOp, path: &str) -> Result<Metadata, UfsError> {
        if !is_well_formed(path) {
            return Err(self.error(ErrorKind::Invalid, op, path, MALFORMED));
        }
        let snapshot = self.snapshot().await?;
        let row = match path {
            "" => Some(Row::directory("/".to_owned())),
            _ => match self.row(&snapshot, path).await? {
                None => self.row(&snapshot, &format!("{path}/")).await?,
                file => file,
            },
        };
        let row = row.ok_or_else(|| self.not_found(op, path))?;
        Ok(row.metadata(snapshot.created))
    }

    /// Returns the pages of `dir`, which has no rows if it is empty or missing.
    async fn pages(self: Arc<Self>, dir: String) -> Result<EntryStream, UfsError> {
        if !self.stat(UfsOp::List, &dir).await?.is_directory() {
            return Err(self.not_found(UfsOp::List, &dir));
        }
        let snapshot = self.snapshot().await?;
        let created = snapshot.created;
        let entry = move |row: Row| UfsEntry {
            name: row.key().1.trim_end_matches('/').to_owned(),
            metadata: row.metadata(created),
        };
        let frames = snapshot.rows_in(&dir, "").try_chunks(FRAMES_PER_PAGE);
        let pages = frames.map(move |frames| match frames {
            Ok(frames) => Ok(frames.into_iter().flatten().map(entry).collect()),
            Err(stream::TryChunksError(_, error)) => {
                self.note_failure(&error);
                Err(error)
            }
        });
        Ok(pages.boxed())
    }

    /// Returns a page of the names in `dir`. A gateway lists subdirectories by itself.
    async fn list_keys(&self, dir: &str, query: &KeyQuery) -> Result<KeyBatch, UfsError> {
        // A token is the last name that was sent, behind two slashes. No other store has such.
        let sent = query.token.as_deref().and_then(|it| it.strip_prefix("//"));
        // Keys in the subdirectory in which `after` lies may still be needed.
        let after = query.after.split_inclusive('/').next().unwrap_or_default();
        let start = sent.unwrap_or(after).max(&query.prefix);
        let is_done = |name: &str| sent == Some(name) || (name == after && !name.ends_with('/'));
        let snapshot = self.snapshot().await?;
        let mut frames = snapshot.rows_in(dir, start);
        let mut batch = KeyBatch::default();
        let failed = |error: &UfsError| self.note_failure(error);
        while let Some(rows) = frames.try_next().await.inspect_err(failed)? {
            for row in rows.iter().filter(|row| !is_done(row.key().1)) {
                let name = row.key().1;
                if !name.starts_with(&query.prefix) {
                    return Ok(batch);
                }
                if batch.keys.len() >= query.limit.max(1) as usize {
                    batch.next = batch.keys.last().map(|(last, _)| format!("//{last}"));
                    return Ok(batch);
                }
                let info = ObjectInfo::plain(row.metadata(snapshot.created));
                let state = match row.is_directory() {
                    true => KeyState::Directory,
                    false => KeyState::Described(Box::new(info)),
                };
                batch.keys.push((name.to_owned(), state));
            }
        }
        Ok(batch)
    }

    /// Returns the size in the row of `path` if no store has confirmed it.
    async fn doubtful_size(&self, path: &str) -> Result<Option<u64>, UfsError> {
        let snapshot = self.snapshot().await?;
        match snapshot.root.has_true_sizes {
            true => Ok(None),
            false => Ok(self.row(&snapshot, path).await?.map(|row| row.size)),
        }
    }

    fn not_found(&self, op: UfsOp, path: &str) -> UfsError {
        let cause = "the snapshot has no such file or directory";
        self.error(ErrorKind::NotFound, op, path, cause)
    }

    fn error(&self, kind: ErrorKind, op: UfsOp, path: &str, cause: &str) -> UfsError {
        UfsError::new(kind, op, self.data_set.store.object_uri(path), cause)
    }
}

#[async_trait]
impl Ufs for SnapshotUfs {
    fn uri(&self) -> &str {
        &self.0.uri
    }

    fn object_uri(&self, path: &str) -> String {
        match path == self.0.object || path == self.0.pointer {
            true => self.0.data_set.place().object_uri(path),
            false => self.0.data_set.store.object_uri(path),
        }
    }

    async fn stat(&self, path: &str) -> Result<Metadata, UfsError> {
        self.0.stat(UfsOp::Stat, path).await
    }

    fn list(&self, dir: &str) -> EntryStream {
        let pages = Arc::clone(&self.0).pages(dir.to_owned());
        stream::once(pages).try_flatten().boxed()
    }

    async fn read(
        &self,
        path: &str,
        version: &FileVersion,
        range: Range<u64>,
    ) -> Result<ByteStream, UfsError> {
        let read = self.read_chosen(path, version, Box::new(|| Some(range)));
        Ok(read
            .await?
            .map_or_else(|| stream::empty().boxed(), |it| it.1))
    }

    async fn read_chosen(
        &self,
        path: &str,
        version: &FileVersion,
        choose: RangeChooser<'_>,
    ) -> Result<Option<(Range<u64>, ByteStream)>, UfsError> {
        let tree = &self.0;
        if path == tree.object {
            let place = tree.data_set.place();
            return place.read_chosen(path, version, choose).await;
        }
        if path == tree.pointer {
            let bytes = tree.pointer_bytes().await?;
            let part = |range: Range<u64>| {
                let part = bytes.get(range.start as usize..range.end as usize);
                let part = part.map(Bytes::copy_from_slice).ok_or_else(|| {
                    tree.error(
                        ErrorKind::Invalid,
                        UfsOp::Read,
                        path,
                        "the range is beyond its end",
                    )
                });
                (range, stream::iter([part]).boxed())
            };
            return Ok(choose().map(part));
        }
        let doubtful_size = tree.doubtful_size(path).await?;
        tree.files.read(path, version, doubtful_size, choose).await
    }

    async fn read_link(&self, path: &str) -> Result<String, UfsError> {
        let cause = "a snapshot has no links";
        Err((self.0).error(ErrorKind::Unsupported, UfsOp::ReadLink, path, cause))
    }

    async fn object_call(&self, path: &str, call: &ObjectCall) -> Result<ObjectAnswer, UfsError> {
        if let ObjectCall::ListKeys(query) = call {
            return self.0.list_keys(path, query).await.map(ObjectAnswer::Keys);
        }
        match answer_for_plain_files(self, path, call).await? {
            // As in a bucket, only files are objects.
            ObjectAnswer::Info(info) if info.metadata.is_directory() => {
                Err(self.0.not_found(call.op(), path))
            }
            answer => Ok(answer),
        }
    }
}
